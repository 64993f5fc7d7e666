package metrics

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

func statsConfigWith(metrics ...*stats.MetricConfig) *stats.PluginConfig {
	return &stats.PluginConfig{
		DisableHostHeaderFallback: true,
		Reporter:                  stats.Reporter_SERVER_GATEWAY,
		Metrics:                   metrics,
	}
}

// TestCountersNeverDecrease covers a counter without the response_code label,
// which therefore counts both 200 and 404 responses. The counter must not
// decrease when the series for 404 responses expire as idle. Prometheus would
// treat a decrease as a restart, and rate() would show all past requests as one
// spike.
func TestCountersNeverDecrease(t *testing.T) {
	now := testStartTime
	m := NewMesh(MeshOptions{Now: func() time.Time { return now }, Idle: 10 * time.Minute})
	c := mustCompileStatsFilter(t, m, statsConfigWith(
		&stats.MetricConfig{Name: "requests_total", TagsToRemove: []string{"response_code"}},
		&stats.MetricConfig{Name: "request_bytes", Dimensions: map[string]string{"path": "request.url_path"}},
		&stats.MetricConfig{Name: "tcp_connections_opened_total", TagsToRemove: []string{"response_flags"}},
	))
	observe := func(c *Chain, code int, path string) {
		r := sampleHTTPTelemetryRecord()
		r.Start = now
		r.ResponseCode = code
		r.Path = path
		c.ObserveHTTP(&r)
	}
	for range 100 {
		observe(c, 404, "/a")
		observe(c, 200, "/b")
	}
	for i := range 25 {
		now = now.Add(time.Minute)
		observe(c, 200, "/c")
		got := renderMetrics(t, m)
		for _, want := range []string{
			fmt.Sprintf(`grpc_response_status="",response_flags="-",connection_security_policy="mutual_tls"} %d`+"\n",
				201+i),
			fmt.Sprintf(`istio_request_duration_milliseconds_count{%s} %d`+"\n",
				renderLabels(append(peerLabels(new(sampleHTTPTelemetryRecord()), false),
					httpLabels(new(sampleHTTPTelemetryRecord()))...)), 101+i),
		} {
			if !strings.Contains(got, want) {
				t.Fatalf("after %d minutes, metrics do not contain %s", i+1, want)
			}
		}
	}

	// The counter also survives a configuration change that does not affect its
	// metric.
	c = mustCompileStatsFilter(t, m, statsConfigWith(&stats.MetricConfig{
		Name:         "requests_total",
		TagsToRemove: []string{"response_code"},
	}, &stats.MetricConfig{Name: "response_bytes", Drop: true}))
	for i := range 15 {
		now = now.Add(time.Minute)
		observe(c, 200, "/c")
		got, want := renderMetrics(t, m), fmt.Sprintf(`connection_security_policy="mutual_tls"} %d`+"\n", 226+i)
		if !strings.Contains(got, want) {
			t.Fatalf("%d minutes after the change, metrics do not contain %s", i+1, want)
		}
	}
}

// TestRarelyUsedSeriesIsKept verifies that a time series survives if it is
// updated only once per day, so that PromQL's increase() shows those requests.
// The shorter idle timeout of ten minutes must apply only when there are many
// series.
func TestRarelyUsedSeriesIsKept(t *testing.T) {
	now := testStartTime
	m := NewMesh(MeshOptions{Now: func() time.Time { return now }, MaxSeries: 2})
	c := mustCompileStatsFilter(t, m, statsConfigWith())
	observe := func(code int) {
		r := sampleHTTPTelemetryRecord()
		r.Start = now
		r.ResponseCode = code
		c.ObserveHTTP(&r)
	}
	for day := range 3 {
		observe(200)
		for range 24 {
			now = now.Add(time.Hour)
			if got := renderMetrics(t, m); !strings.Contains(got, fmt.Sprintf(`mutual_tls"} %d`+"\n", day+1)) {
				t.Fatalf("day %d: want %d requests in:\n%s", day, day+1, got)
			}
		}
	}
	now = now.Add(idleSeriesSweepInterval / 2)
	observe(201)
	observe(202)
	got := renderMetrics(t, m)
	if strings.Contains(got, `response_code="200"`) {
		t.Errorf("metrics:\n%s\nwant the series for 200 evicted", got)
	}
	for _, want := range []string{`response_code="201"`, `response_code="202"`} {
		if !strings.Contains(got, want) {
			t.Errorf("metrics:\n%s\nwant the series with %s kept", got, want)
		}
	}
}

// TestSeriesCacheDoesNotRetainReplacedService verifies that the time series
// cache stops referencing a Service that a configuration update has replaced.
// That must happen even if the series stays in use, with or without scrapes. A
// retained Service would keep its whole replaced configuration in memory.
func TestSeriesCacheDoesNotRetainReplacedService(t *testing.T) {
	t.Run("scraped", func(t *testing.T) { checkReplacedServiceIsReleased(t, 2*time.Minute, true) })
	t.Run("not scraped", func(t *testing.T) { checkReplacedServiceIsReleased(t, 11*time.Minute, false) })
}

func checkReplacedServiceIsReleased(t *testing.T, every time.Duration, scraped bool) {
	now := testStartTime
	m := NewMesh(MeshOptions{Now: func() time.Time { return now }})
	c := mustCompileStatsFilter(t, m, statsConfigWith())
	freed := make(chan struct{})
	observe := func(watch bool) {
		service := &telemetry.Service{
			Host:      reviewsService.Host,
			Name:      reviewsService.Name,
			Namespace: reviewsService.Namespace,
		}
		if watch {
			runtime.AddCleanup(service, func(ch chan struct{}) { close(ch) }, freed)
		}
		r := sampleHTTPTelemetryRecord()
		r.Start = now
		r.Service = service
		c.ObserveHTTP(&r)
		c.ObserveHTTP(&r)
	}
	observe(true)
	for range 3 {
		now = now.Add(every)
		if scraped {
			_ = renderMetrics(t, m)
		}
		observe(false)
	}
	runtime.GC()
	select {
	case <-freed:
	case <-time.After(testutil.WaitLimit):
		t.Error("the replaced Service is still referenced, want it collected")
	}
	if got := renderMetrics(t, m); !strings.Contains(got, "} 8\n") {
		t.Errorf("metrics:\n%s\nwant a count of 8", got)
	}
}

// TestRemovedLabelsReduceCardinality verifies that removing a label from all
// metrics reduces the number of label sets, as the log and /series advise.
func TestRemovedLabelsReduceCardinality(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime), MaxSeries: 3})
	c := mustCompileStatsFilter(t, m, statsConfigWith(&stats.MetricConfig{TagsToRemove: []string{"source_principal"}}))
	for i := range 10 {
		r := sampleHTTPTelemetryRecord()
		r.PeerPrincipal = fmt.Sprintf("spiffe://cluster.local/ns/x/sa/%d", i)
		c.ObserveHTTP(&r)
	}
	if card := m.Cardinality(); card.LabelSets != 1 || card.Refused != 0 {
		t.Errorf("Cardinality() = %+v, want one label set and none refused", card)
	}
}

// TestOverrideDoesNotAddStandardLabel verifies that an override of a standard
// label applies only to the metrics that have the label. TCP metrics must not
// gain a response_code.
func TestOverrideDoesNotAddStandardLabel(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	c := mustCompileStatsFilter(t, m, statsConfigWith(&stats.MetricConfig{
		Dimensions: map[string]string{"response_code": "'2xx'", "mine": "'1'"},
	}))
	r := sampleHTTPTelemetryRecord()
	c.ObserveHTTP(&r)
	conn := c.OpenTCP(&r)
	conn.Close(&r)
	for line := range strings.Lines(renderMetrics(t, m)) {
		if (strings.HasPrefix(line, "istio_tcp") &&
			(strings.Contains(line, "response_code") || !strings.Contains(line, `mine="1"`))) ||
			(strings.HasPrefix(line, "istio_requests_total") && !strings.Contains(line, `response_code="2xx"`)) {
			t.Errorf(`series = %v, want response_code="2xx" on HTTP metrics, and mine="1" but no response_code on TCP metrics`,
				line)
		}
	}
}

// TestAddedLabelsAreSorted verifies that configurations that add the same
// labels in a different order share a series, because Prometheus rejects
// duplicate series.
func TestAddedLabelsAreSorted(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	x, y := &stats.MetricConfig{Dimensions: map[string]string{"x": "'1'"}},
		&stats.MetricConfig{Dimensions: map[string]string{"y": "'2'"}}
	r := sampleHTTPTelemetryRecord()
	mustCompileStatsFilter(t, m, statsConfigWith(x, y)).ObserveHTTP(&r)
	mustCompileStatsFilter(t, m, statsConfigWith(y, x)).ObserveHTTP(&r)
	if got := renderMetrics(t, m); !strings.Contains(got, `x="1",y="2"} 2`) {
		t.Errorf("metrics:\n%s\nwant one series with a count of 2", got)
	}
}
