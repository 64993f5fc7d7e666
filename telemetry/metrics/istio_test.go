package metrics

import (
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"google.golang.org/protobuf/types/known/durationpb"
	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

var (
	productpagePeer = &telemetry.Peer{
		Workload:          "productpage-v1",
		Namespace:         "default",
		CanonicalService:  "productpage",
		CanonicalRevision: "v1",
		App:               "productpage",
		Version:           "v1",
		Cluster:           "Kubernetes",
	}
	reviewsPeer = &telemetry.Peer{
		Workload:          "reviews-v1",
		Namespace:         "default",
		CanonicalService:  "reviews",
		CanonicalRevision: "v1",
		App:               "reviews",
		Version:           "v1",
		Cluster:           "Kubernetes",
		Identity:          "spiffe://cluster.local/ns/default/sa/reviews",
	}
	reviewsService = &telemetry.Service{
		Host:      "reviews.default.svc.cluster.local",
		Name:      "reviews",
		Namespace: "default",
	}
	testStartTime       = time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)
	waypointStatsConfig = &stats.PluginConfig{DisableHostHeaderFallback: true, Reporter: stats.Reporter_SERVER_GATEWAY}
)

func sampleHTTPTelemetryRecord() telemetry.Record {
	return telemetry.Record{
		Start:             testStartTime,
		Duration:          telemetry.MillisOf(12 * time.Millisecond),
		Protocol:          telemetry.HTTP11,
		ResponseCode:      200,
		WireBytesReceived: 180,
		WireBytesSent:     1200,
		Source:            productpagePeer,
		Destination:       reviewsPeer,
		Service:           reviewsService,
		UpstreamCluster:   "inbound-vip|9080|http|reviews.default.svc.cluster.local",
		PeerPrincipal:     "spiffe://cluster.local/ns/frontend/sa/productpage",
		LocalPrincipal:    "spiffe://cluster.local/ns/default/sa/waypoint",
	}
}

func fixedClock(t time.Time) func() time.Time { return func() time.Time { return t } }

func mustCompileStatsFilter(t *testing.T, m *Mesh, c *stats.PluginConfig) *Chain {
	t.Helper()
	ch, unsupported := m.Chain(c)
	if len(unsupported) > 0 {
		t.Fatalf("unsupported settings = %q, want none", unsupported)
	}
	return ch
}

func renderMetrics(t *testing.T, m *Mesh) string {
	t.Helper()
	var b strings.Builder
	testutil.NoError(t, m.WritePrometheus(&b))
	return b.String()
}

// TestMetricsMatchGoldenFile compares the complete output for one request of
// each kind and one TCP connection with a golden file. Do not update the file
// lightly: renaming a metric or label breaks every user's dashboards.
func TestMetricsMatchGoldenFile(t *testing.T) {
	golden.Check(t, "testdata/istio.txt", abbreviatePeerLabels(renderSampleTraffic(t)))
}

// abbreviatePeerLabels lists each distinct set of peer labels once, and refers to
// it by name in the series, so that a change to the golden file can be reviewed.
func abbreviatePeerLabels(text string) string {
	var definitions strings.Builder
	names := map[string]string{}
	peerLabels := regexp.MustCompile(`reporter=.*?destination_cluster="[^"]*"`)
	text = peerLabels.ReplaceAllStringFunc(text, func(labels string) string {
		if names[labels] == "" {
			names[labels] = fmt.Sprint("PEERS", len(names)+1)
			fmt.Fprintf(&definitions, "%s:\n  %s\n", names[labels], strings.ReplaceAll(labels, `",`, "\"\n  "))
		}
		return names[labels]
	})
	return definitions.String() + text
}

// renderSampleTraffic returns the metrics of a few requests and a TCP session.
func renderSampleTraffic(t *testing.T) string {
	t.Helper()
	m := NewMesh(MeshOptions{Version: "1.31.4", Now: fixedClock(testStartTime)})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)

	r := sampleHTTPTelemetryRecord()
	c.ObserveHTTP(&r)

	r = sampleHTTPTelemetryRecord() // denied; nothing was sent upstream
	r.ResponseCode = 403
	r.Destination = nil
	r.Duration = telemetry.MillisOf(0)
	c.ObserveHTTP(&r)

	r = sampleHTTPTelemetryRecord() // upstream connection failure
	r.ResponseCode = 503
	r.Flags = telemetry.FlagsOf(telemetry.FlagUpstreamConnectionFailure, telemetry.FlagUpstreamRetryLimitExceeded)
	c.ObserveHTTP(&r)

	r = sampleHTTPTelemetryRecord() // gRPC, with messages
	r.GRPCStatus = telemetry.GRPC(0)
	r.GRPC = true
	c.ObserveMessages(&r, "", 2, 5)
	c.ObserveHTTP(&r)

	r = telemetry.Record{Start: testStartTime} // plaintext client, no route, no response
	c.ObserveHTTP(&r)

	r = sampleHTTPTelemetryRecord()
	r.WireBytesReceived = 0
	r.WireBytesSent = 0
	conn := c.OpenTCP(&r)
	r.WireBytesReceived = 10
	r.WireBytesSent = 20
	conn.Report(&r)
	r.WireBytesReceived = 15
	r.WireBytesSent = 21
	conn.Close(&r)
	conn.Close(&r) // the second Close has no effect

	return renderMetrics(t, m)
}

// TestMetricNamesAndLabelsMatchIstio verifies that the metrics can be
// parsed by Prometheus and have the metric and label names of Istio's waypoint.
// The names are listed here independently of the code and the golden file.
func TestMetricNamesAndLabelsMatchIstio(t *testing.T) {
	peers := "reporter source_workload source_canonical_service source_canonical_revision " +
		"source_workload_namespace source_principal source_app source_version source_cluster " +
		"destination_workload destination_workload_namespace destination_principal destination_app " +
		"destination_version destination_service destination_canonical_service " +
		"destination_canonical_revision destination_service_name destination_service_namespace destination_cluster"
	http := peers + " request_protocol response_code grpc_response_status response_flags connection_security_policy"
	tcp := peers + " request_protocol response_flags connection_security_policy"
	want := map[string]string{
		"istio_requests_total": http, "istio_request_duration_milliseconds": http, "istio_request_bytes": http,
		"istio_response_bytes":         http,
		"istio_request_messages_total": peers, "istio_response_messages_total": peers,
		"istio_tcp_connections_opened_total": tcp, "istio_tcp_connections_closed_total": tcp,
		"istio_tcp_sent_bytes_total": tcp, "istio_tcp_received_bytes_total": tcp,
		"istio_build": "component tag",
	}
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(renderSampleTraffic(t)))
	testutil.NoError(t, err)
	for name, labels := range want {
		f := families[name]
		if f == nil {
			t.Errorf("metric %s is missing", name)
			continue
		}
		for _, metric := range f.GetMetric() {
			var got []string
			for _, l := range metric.GetLabel() {
				got = append(got, l.GetName())
			}
			if g := strings.Join(got, " "); g != labels {
				t.Errorf("%s has labels\n  %s\nwant\n  %s", name, g, labels)
			}
		}
	}
}

func BenchmarkObserveHTTP(b *testing.B) {
	m := NewMesh(MeshOptions{})
	c, _ := m.Chain(waypointStatsConfig)
	r := sampleHTTPTelemetryRecord()
	b.ReportAllocs()
	for b.Loop() {
		c.ObserveHTTP(&r)
	}
}

func BenchmarkObserveHTTPParallel(b *testing.B) {
	m := NewMesh(MeshOptions{})
	c, _ := m.Chain(waypointStatsConfig)
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		r := sampleHTTPTelemetryRecord()
		for pb.Next() {
			c.ObserveHTTP(&r)
		}
	})
}

func TestSteadyStateDoesNotAllocate(t *testing.T) {
	c := mustCompileStatsFilter(t, NewMesh(MeshOptions{}), waypointStatsConfig)
	r := sampleHTTPTelemetryRecord()
	r.Flags = telemetry.FlagsOf(telemetry.FlagUpstreamConnectionFailure, telemetry.FlagUpstreamRetryLimitExceeded)
	c.ObserveHTTP(&r)
	if n := testing.AllocsPerRun(200, func() { c.ObserveHTTP(&r) }); n != 0 {
		t.Errorf("ObserveHTTP allocates %v times, want 0", n)
	}
	if n := testing.AllocsPerRun(200, func() { c.ObserveMessages(&r, "", 1, 1) }); n != 0 {
		t.Errorf("ObserveMessages allocates %v times, want 0", n)
	}
	if n := testing.AllocsPerRun(200, func() {
		conn := c.OpenTCP(&r)
		conn.Close(&r)
	}); n != 0 {
		t.Errorf("OpenTCP and Close allocate %v times, want 0", n)
	}
}

// TestEqualPeersShareASeries verifies that a new Peer with the same field
// values is counted in the existing series.
func TestEqualPeersShareASeries(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	for range 3 {
		r := sampleHTTPTelemetryRecord()
		again := *productpagePeer
		r.Source = &again
		c.ObserveHTTP(&r)
	}
	got := renderMetrics(t, m)
	if strings.Count(got, "istio_requests_total{") != 1 || !strings.Contains(got, "mutual_tls\"} 3\n") {
		t.Errorf("metrics:\n%s\nwant one series with 3 requests", got)
	}
}

// TestIdleSeriesExpire verifies that idle series are removed, while series that
// are in use or belong to open connections keep their counts.
func TestIdleSeriesExpire(t *testing.T) {
	now := testStartTime
	m := NewMesh(MeshOptions{Now: func() time.Time { return now }, Idle: 10 * time.Minute})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	gone, kept := sampleHTTPTelemetryRecord(), sampleHTTPTelemetryRecord()
	gone.ResponseCode = 404
	c.ObserveHTTP(&gone)
	c.ObserveHTTP(&kept)
	open := sampleHTTPTelemetryRecord()
	conn := c.OpenTCP(&open)
	for range 11 {
		now = now.Add(time.Minute)
		kept.Start = now
		c.ObserveHTTP(&kept)
		_ = renderMetrics(t, m)
	}
	got := renderMetrics(t, m)
	if strings.Contains(got, `response_code="404"`) {
		t.Error("the idle series is present, want it expired")
	}
	if !strings.Contains(got, `mutual_tls"} 12`) {
		t.Errorf("metrics:\n%s\nwant a count of 12 in the used series", got)
	}
	if !strings.Contains(got, "istio_tcp_connections_opened_total") {
		t.Error("the series of an open connection expired, want it kept")
	}
	conn.Close(&open)
	now = now.Add(12 * time.Minute)
	if got = renderMetrics(t, m); strings.Contains(got, "istio_requests_total") || strings.Contains(got, "istio_tcp") {
		t.Errorf("metrics:\n%s\nwant all idle series expired", got)
	}
	now = now.Add(time.Minute)
	kept.Start = now
	c.ObserveHTTP(&kept)
	if got = renderMetrics(t, m); !strings.Contains(got, `mutual_tls"} 1`) {
		t.Errorf("an expired series did not restart at 1:\n%s", got)
	}
}

// TestSeriesBeyondLimitOverflow verifies that requests beyond MaxSeries are
// counted in a series without peer labels, and that the overflow is visible in
// the metrics and the log.
func TestSeriesBeyondLimitOverflow(t *testing.T) {
	var log strings.Builder
	m := NewMesh(MeshOptions{
		Now:       fixedClock(testStartTime),
		MaxSeries: 3,
		Logger:    slog.New(slog.NewTextHandler(&log, nil)),
	})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	for i := range 10 {
		r := sampleHTTPTelemetryRecord()
		r.PeerPrincipal = fmt.Sprintf("spiffe://cluster.local/ns/x/sa/%d", i)
		c.ObserveHTTP(&r)
		c.ObserveHTTP(&r)
	}
	got := renderMetrics(t, m)
	if n := strings.Count(got, "istio_requests_total{"); n != 4 {
		t.Errorf("%d series, want 3 and the overflow", n)
	}
	if !strings.Contains(got, `connection_security_policy="none"} 14`) {
		t.Errorf("metrics:\n%s\nwant 14 requests in the overflow series", got)
	}
	if !strings.Contains(got, "waypoint_telemetry_series_overflow_total 7\n") ||
		!strings.Contains(got, "waypoint_telemetry_series 3\n") {
		t.Errorf("metrics:\n%s\nwant 7 overflows and 3 series reported", got)
	}
	if n := strings.Count(log.String(), "\n"); n != 1 || !strings.Contains(log.String(), "label_sets=3") {
		t.Errorf("log = %q, want one line with label_sets=3", log.String())
	}
	card := m.Cardinality()
	if card.LabelSets != 3 {
		t.Errorf("LabelSets = %d, want 3", card.LabelSets)
	}
	if card.Max != 3 {
		t.Errorf("Max = %d, want 3", card.Max)
	}
	if card.Refused != 7 {
		t.Errorf("Refused = %d, want 7", card.Refused)
	}
	if want := (LabelValues{"source_principal", 3}); card.Labels[0] != want {
		t.Errorf("Labels[0] = %+v, want %+v", card.Labels[0], want)
	}
	if card.Labels[1].Values != 1 {
		t.Errorf("Labels[1].Values = %d, want 1", card.Labels[1].Values)
	}
}

// TestMetricOverrides verifies dropped metrics, removed tags and constant
// dimensions, and that unsupported settings are reported by name.
func TestMetricOverrides(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	c, unsupported := m.Chain(&stats.PluginConfig{
		DisableHostHeaderFallback: true,
		Reporter:                  stats.Reporter_SERVER_GATEWAY,
		TcpReportingDuration:      durationpb.New(7 * time.Second),
		Metrics: []*stats.MetricConfig{
			{Name: "request_bytes", Drop: true},
			{
				Name:         "requests_total",
				TagsToRemove: []string{"source_app", "response_flags"},
				Dimensions:   map[string]string{"team": `"blue"`, "source_cluster": "'c1'", "path": "request.path +"},
			},
			{Name: "response_bytes", Match: "x.lower()", Drop: true},
			{Name: "no_such", Drop: true},
		},
	})
	r := sampleHTTPTelemetryRecord()
	c.ObserveHTTP(&r)
	r.Source = &telemetry.Peer{
		Workload:          "productpage-v1",
		Namespace:         "default",
		CanonicalService:  "productpage",
		CanonicalRevision: "v1",
		App:               "other",
		Version:           "v1",
	}
	// This request differs only in labels that the overrides hide in
	// requests_total.
	c.ObserveHTTP(&r)
	got := renderMetrics(t, m)
	if strings.Contains(got, "istio_request_bytes") || !strings.Contains(got, "istio_response_bytes") {
		t.Error("drop did not remove exactly istio_request_bytes, want istio_response_bytes kept")
	}
	want := `istio_requests_total{reporter="waypoint",source_workload="productpage-v1",source_canonical_service="productpage",source_canonical_revision="v1",source_workload_namespace="frontend",source_principal="spiffe://cluster.local/ns/frontend/sa/productpage",source_version="v1",source_cluster="c1",`
	if !strings.Contains(got, want) ||
		!strings.Contains(got, `connection_security_policy="mutual_tls",path="unknown",team="blue"} 2`) {
		t.Errorf("metrics:\n%s\nwant the configured labels", got)
	}
	if c.ReportingInterval() != 7*time.Second {
		t.Errorf("ReportingInterval() = %v, want 7s", c.ReportingInterval())
	}
	all := strings.Join(unsupported, "\n")
	for _, name := range []string{
		"metrics[requests_total].dimensions[path]", "metrics[response_bytes].match", "metrics[no_such]",
	} {
		if !strings.Contains(all, name) {
			t.Errorf("unsupported settings = %q, want one about %s", unsupported, name)
		}
	}
	if _, un := m.Chain(&stats.PluginConfig{}); len(un) != 1 || !strings.Contains(un[0], "reporter") {
		t.Errorf("unsupported settings for another reporter = %q, want one about the reporter", un)
	}
}

// TestSimilarConfigsAreNotMerged verifies that two different configurations get
// separate series even if their naive string forms are equal.
func TestSimilarConfigsAreNotMerged(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	r := sampleHTTPTelemetryRecord()
	for _, labels := range []map[string]string{{"x": "'1 -1} {y 2'"}, {"x": "'1'", "y": "'2'"}} {
		mustCompileStatsFilter(t, m, &stats.PluginConfig{
			Reporter: stats.Reporter_SERVER_GATEWAY,
			Metrics:  []*stats.MetricConfig{{Dimensions: labels}},
		}).ObserveHTTP(&r)
	}
	if got := renderMetrics(t, m); !strings.Contains(got, `,x="1",y="2"} 1`) {
		t.Errorf("metrics:\n%s\nwant each config's labels only on its own requests", got)
	}
}

// TestDestinationServiceFallbacks covers destinations for which the control
// plane provides no service, or an incomplete one.
func TestDestinationServiceFallbacks(t *testing.T) {
	for _, c := range []struct {
		r         telemetry.Record
		fallback  bool
		host, nam string
	}{
		{telemetry.Record{Authority: "a.b:80"}, false, "", ""},
		{telemetry.Record{Authority: "a.b:80"}, true, "a.b:80", "a.b:80"},
		{telemetry.Record{UpstreamCluster: "BlackHoleCluster"}, false, "", "BlackHoleCluster"},
		{telemetry.Record{RouteName: "allow_any"}, false, "", "PassthroughCluster"},
		{telemetry.Record{Service: &telemetry.Service{Host: "x.y.svc"}}, false, "x.y.svc", "x"},
	} {
		host, name, _ := destinationServiceLabels(&c.r, c.fallback)
		if host != c.host || name != c.nam {
			t.Errorf("destinationServiceLabels(%+v) = %q %q, want %q %q",
				c.r.UpstreamCluster, host, name, c.host, c.nam)
		}
	}
}

// TestCacheLookupIgnoresRemovedTimeSeries simulates a race between a request
// and the removal of idle time series, which leaves a removed series in the
// lookup cache. It verifies that the next request ignores that stale entry and
// is counted in an exported series.
func TestCacheLookupIgnoresRemovedTimeSeries(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	r := sampleHTTPTelemetryRecord()
	c.ObserveHTTP(&r) // creates the series
	c.ObserveHTTP(&r) // finds it and sets lastFoundEntry
	i := 0
	for m.seriesCacheShards[i].lastFoundEntry.Load() == nil {
		i++
	}
	in, found := &m.seriesCacheShards[i], m.seriesCacheShards[i].lastFoundEntry.Load()
	m.removeIdleLocked(testStartTime.Add(time.Hour), highCardinalityIdleTimeout)
	if in.lastFoundEntry.Load() != nil || len(m.seriesByLabels) != 0 {
		t.Fatal("an idle series is still cached, want it removed")
	}
	in.lastFoundEntry.Store(found)
	c.ObserveHTTP(&r)
	if got := renderMetrics(t, m); !strings.Contains(got, "} 1\n") || len(m.seriesByLabels) != 1 {
		t.Errorf("got %d series, want one with a count of 1:\n%s", len(m.seriesByLabels), got)
	}
}

// TestConcurrentSweepLosesNoCounts verifies that no count is lost when
// requests, scrapes and the removal of idle time series run concurrently.
func TestConcurrentSweepLosesNoCounts(t *testing.T) {
	m := NewMesh(MeshOptions{})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	const workers, each = 8, 2000
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			r := sampleHTTPTelemetryRecord()
			r.Start = time.Now()
			for i := range each {
				r.ResponseCode = 200 + (w+i)%5
				c.ObserveHTTP(&r)
			}
		})
	}
	for range 20 {
		_ = renderMetrics(t, m)
		m.mu.Lock()
		m.removeIdleLocked(time.Now(), highCardinalityIdleTimeout)
		m.mu.Unlock()
	}
	wg.Wait()
	var sum uint64
	for _, s := range m.seriesByLabels {
		sum += s.valuePerMetric[0].sum.Load()
	}
	if sum != workers*each {
		t.Errorf("counted %d requests, want %d", sum, workers*each)
	}
}

// TestGRPCResponseStatusLabel verifies that the label grpc_response_status is
// computed as in Envoy: from grpc-status if the response has one, and from the
// HTTP status otherwise.
func TestGRPCResponseStatusLabel(t *testing.T) {
	for _, c := range []struct {
		grpc   bool
		status telemetry.GRPCStatus
		code   int
		want   string
	}{
		{true, telemetry.GRPC(0), 200, "0"}, {true, telemetry.GRPC(16), 200, "16"},
		{true, telemetry.GRPC(17), 200, "-1"},
		{true, telemetry.MalformedGRPC, 200, "-1"}, {true, 0, 200, "2"}, {true, 0, 503, "14"}, {true, 0, 403, "7"},
		{true, 0, 0, ""},
		{false, telemetry.GRPC(5), 200, ""},
	} {
		r := telemetry.Record{GRPC: c.grpc, GRPCStatus: c.status, ResponseCode: c.code}
		if got := httpLabels(&r)[2]; got != (labelPair{"grpc_response_status", c.want}) {
			t.Errorf("%+v: label = %v, want grpc_response_status=%q", c, got, c.want)
		}
	}
}

// TestLaterOverrideWins verifies that a later override of a label replaces an
// earlier one, and that label names are sanitized for Prometheus.
func TestLaterOverrideWins(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	c, unsupported := m.Chain(&stats.PluginConfig{Reporter: stats.Reporter_SERVER_GATEWAY,
		Metrics: []*stats.MetricConfig{
			{
				TagsToRemove: []string{"source_app", "reporter"},
				Dimensions: map[string]string{
					"mine": "'1'", "x-a.b": "'2'", "1st": "'3'", "le": "'4'", "__name__": "'5'",
				},
			},
			{
				Name:         "requests_total",
				TagsToRemove: []string{"mine"},
				Dimensions:   map[string]string{"source_app": "'back'", "x_a_b": "'6'", "source-version": "'7'"},
			},
		}})
	if len(unsupported) != 2 {
		t.Fatalf("unsupported settings = %q, want two", unsupported)
	}
	for _, want := range []string{"[__name__]", "[le]"} {
		if !strings.Contains(unsupported[0]+unsupported[1], want) {
			t.Errorf("unsupported settings = %q, want one with %q", unsupported, want)
		}
	}
	r := sampleHTTPTelemetryRecord()
	c.ObserveHTTP(&r)
	got := renderMetrics(t, m)
	parser := expfmt.NewTextParser(model.LegacyValidation)
	if _, err := parser.TextToMetricFamilies(strings.NewReader(got)); err != nil {
		t.Error(err)
	}
	for _, want := range []string{
		`istio_requests_total{source_workload=`, `source_app="back",source_version="7",`,
		`connection_security_policy="mutual_tls",_1st="3",x_a_b="6"} 1`,
		`connection_security_policy="mutual_tls",_1st="3",mine="1",x_a_b="2",le="0.5"} 0`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("output does not contain %s:\n%s", want, got)
		}
	}
}

func TestCustomHistogramBuckets(t *testing.T) {
	m := NewMesh(MeshOptions{
		Now: fixedClock(testStartTime),
		Buckets: map[string][]float64{
			"istiocustom.istio_request_duration": {20, 10}, "istiocustom.istio_res": {1},
			"istiocustom.istio_response_bytes": {2}, "istio_request_bytes": {3},
		},
	})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	r := sampleHTTPTelemetryRecord()
	c.ObserveHTTP(&r)
	got := renderMetrics(t, m)
	for _, want := range []string{`le="10"} 0`, `le="20"} 1`, `le="+Inf"} 1`, `le="1"} 0`} {
		if !strings.Contains(got, want) {
			t.Errorf("the metrics do not contain %s", want)
		}
	}
	// Only istio_request_bytes keeps the default bounds, because its name in
	// Envoy starts with none of the configured prefixes.
	if n := strings.Count(got, `le="0.5"`); n != 1 {
		t.Errorf("%d histograms have the default bounds, want 1:\n%s", n, got)
	}
	for _, unwanted := range []string{`le="2"`, `le="3"`} {
		if strings.Contains(got, unwanted) {
			t.Errorf("metrics:\n%s\nwant no bucket with %s", got, unwanted)
		}
	}
}

// TestLabelValuesAreEscaped verifies that a scrape can still be parsed if label
// values contain quotes, line breaks and invalid UTF-8.
func TestLabelValuesAreEscaped(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	// Allows the Host header as a label value.
	c, _ := m.Chain(&stats.PluginConfig{Reporter: stats.Reporter_SERVER_GATEWAY})
	r := telemetry.Record{Start: testStartTime, Authority: "a\"b\\c\nd\xff}"}
	c.ObserveHTTP(&r)
	parser := expfmt.NewTextParser(model.LegacyValidation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(renderMetrics(t, m)))
	testutil.NoError(t, err)
	for _, l := range families["istio_requests_total"].GetMetric()[0].GetLabel() {
		if l.GetName() == "destination_service" && l.GetValue() != "a\"b\\c\nd\uFFFD}" {
			t.Errorf("destination_service = %q, want the value with invalid UTF-8 replaced", l.GetValue())
		}
	}
}
