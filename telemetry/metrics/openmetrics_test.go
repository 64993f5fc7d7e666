package metrics

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// prometheusAcceptHeader is the Accept header that Prometheus sends by default.
const prometheusAcceptHeader = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,application/openmetrics-text;version=0.0.1;q=0.5," +
	"text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4,text/plain;version=0.0.4;q=0.3,*/*;q=0.2"

func scrapeWithAccept(t *testing.T, h http.Handler, accept string) (contentType, body string) {
	t.Helper()
	req := httptest.NewRequest(http.MethodGet, "/stats/prometheus", nil)
	req.Header.Set("Accept", accept)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, req)
	return w.Header().Get("Content-Type"), w.Body.String()
}

// TestExemplarsLinkToSampledTraces verifies that a duration bucket has an
// exemplar for its latest sampled request. Unsampled requests and the text
// format produce no exemplars.
func TestExemplarsLinkToSampledTraces(t *testing.T) {
	r := NewRegistry(MeshOptions{Now: fixedClock(testStartTime)}, nil)
	c := mustCompileStatsFilter(t, r.Mesh, waypointStatsConfig)
	observe := func(d time.Duration, trace string, sampled bool) {
		x := sampleHTTPTelemetryRecord()
		x.Duration = telemetry.MillisOf(d)
		x.TraceID = trace
		x.Sampled = sampled
		c.ObserveHTTP(&x)
	}
	observe(12*time.Millisecond, "aaaa", true)
	observe(20*time.Millisecond, "bbbb", true) // replaces the exemplar in the same bucket
	observe(80*time.Millisecond, "cccc", false)
	observe(2*time.Hour, "dddd", true)

	kind, text := scrapeWithAccept(t, r.ProxyHandler(), prometheusAcceptHeader)
	if kind != "application/openmetrics-text; version=1.0.0; charset=utf-8" ||
		!strings.HasSuffix(text, "\n# EOF\n") {
		t.Errorf("Content-Type = %s with the ending %q, want OpenMetrics with one final EOF",
			kind, text[max(len(text)-40, 0):])
	} else if strings.Count(text, "# EOF") != 1 {
		t.Errorf("got %d EOF markers, want 1", strings.Count(text, "# EOF"))
	}
	var got []string
	for line := range strings.Lines(text) {
		if before, exemplar, ok := strings.Cut(line, " # "); ok {
			name, _, _ := strings.Cut(before, "{")
			_, le, _ := strings.Cut(before, `le="`)
			got = append(got, name+" "+le+" "+strings.TrimSpace(exemplar))
		}
	}
	want := []string{
		`istio_request_duration_milliseconds_bucket 25"} 2 {trace_id="bbbb"} 20 ` +
			exemplarTimestamp(20*time.Millisecond),
		`istio_request_duration_milliseconds_bucket +Inf"} 4 {trace_id="dddd"} 7200000 ` +
			exemplarTimestamp(2*time.Hour),
	}
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("exemplars\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}

	for accept, open := range map[string]bool{
		"":                    false,
		"*/*":                 false,
		"text/plain":          false,
		"text/html,*/*;q=0.8": false,
		"text/plain;version=0.0.4;q=0.5,application/openmetrics-text;q=0.4": false,
		"application/openmetrics-text":                                      true,
		prometheusAcceptHeader:                                              true,
		// With native histograms enabled, Prometheus prefers protobuf, which is
		// not supported.
		"application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited;q=0.7," +
			prometheusAcceptHeader: true,
	} {
		kind, _ := scrapeWithAccept(t, r.ProxyHandler(), accept)
		if strings.HasPrefix(kind, "application/openmetrics-text") != open {
			t.Errorf("Content-Type for Accept %q = %s, want OpenMetrics = %v", accept, kind, open)
		}
	}
	kind, text = scrapeWithAccept(t, r.ProxyHandler(), "text/plain")
	if kind != "text/plain; version=0.0.4; charset=utf-8" {
		t.Errorf("Content-Type = %s, want the text format without exemplars or EOF", kind)
	} else if strings.Contains(text, "trace_id") {
		t.Error("the text format has an exemplar, want none")
	} else if strings.Contains(text, "EOF") {
		t.Error("the text format has an EOF marker, want none")
	}
}

func exemplarTimestamp(after time.Duration) string {
	return fmt.Sprintf("%.3f", float64(testStartTime.Add(after).UnixMilli())/1000)
}

// TestOpenMetricsKeepsSampleNames verifies that sample names are the same as in
// the text format, whether or not a counter's name ends in _total.
func TestOpenMetricsKeepsSampleNames(t *testing.T) {
	r := NewRegistry(MeshOptions{}, nil)
	r.Stats.Counter("cluster_manager.cds.update_success").Inc()
	r.Proxy.MustRegister(prometheus.NewCounter(prometheus.CounterOpts{
		Name: "waypoint_things_total",
		Help: `Things, "quoted".`,
	}),
		prometheus.NewGauge(prometheus.GaugeOpts{Name: "waypoint_size", Help: "Size."}))
	_, text := scrapeWithAccept(t, r.MergedHandler(), prometheusAcceptHeader)
	for _, want := range []string{
		"# TYPE envoy_cluster_manager_cds_update_success counter\nenvoy_cluster_manager_cds_update_success{} 1\n",
		"# HELP waypoint_things Things, \\\"quoted\\\".\n# TYPE waypoint_things counter\nwaypoint_things_total 0\n",
		"# HELP waypoint_size Size.\n# TYPE waypoint_size gauge\nwaypoint_size 0\n",
		"# TYPE istio_agent_scrapes counter\nistio_agent_scrapes_total 1\n",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the metrics do not contain %s", want)
		}
	}
}

// TestOpenMetricsFamiliesAreUnique verifies that no family is declared twice,
// because strict parsers reject such a response.
func TestOpenMetricsFamiliesAreUnique(t *testing.T) {
	_, text := scrapeWithAccept(t, NewRegistry(MeshOptions{}, nil).MergedHandler(), prometheusAcceptHeader)
	families := map[string]bool{}
	for line := range strings.Lines(text) {
		if declared, ok := strings.CutPrefix(line, "# TYPE "); ok {
			name, _, _ := strings.Cut(declared, " ")
			if families[name] {
				t.Errorf("family %s is declared twice, want once", name)
			}
			families[name] = true
		}
	}
	if !strings.Contains(text,
		"# TYPE istio_agent_go_memstats_alloc_bytes_total counter\nistio_agent_go_memstats_alloc_bytes_total ") {
		t.Errorf("the metrics lack istio_agent_go_memstats_alloc_bytes_total:\n%s", text)
	}
}

// TestExemplarsAreBounded verifies that the number of exemplars is limited, and
// that they are removed with their series.
func TestExemplarsAreBounded(t *testing.T) {
	now := testStartTime
	m := NewMesh(MeshOptions{Now: func() time.Time { return now }, Idle: 10 * time.Minute})
	c := mustCompileStatsFilter(t, m, waypointStatsConfig)
	for i := range 600 {
		for _, d := range defaultBucketBounds {
			x := sampleHTTPTelemetryRecord()
			x.ResponseCode = i
			x.TraceID = "aaaa"
			x.Sampled = true
			x.Duration = telemetry.MillisOf(time.Duration(d * float64(time.Millisecond)))
			c.ObserveHTTP(&x)
		}
	}
	if n := m.exemplarCount.Load(); n != maxExemplars {
		t.Errorf("stored %d exemplars, want %v", n, maxExemplars)
	}
	now = now.Add(3 * time.Hour) // the longest request took one hour
	renderMetrics(t, m)
	if n := m.exemplarCount.Load(); n != 0 {
		t.Errorf("%d exemplars remain after their series expired, want 0", n)
	}
}
