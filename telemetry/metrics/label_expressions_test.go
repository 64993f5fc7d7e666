package metrics

import (
	"strings"
	"testing"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

// TestLabelsFromCELExpressions verifies that a label expression is evaluated
// for each request, that each value gets its own series, and that a missing
// value becomes "unknown".
func TestLabelsFromCELExpressions(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime), CEL: cel.NewEnv(&corev3.Node{Id: "waypoint~1"})})
	c := mustCompileStatsFilter(t, m,
		&stats.PluginConfig{
			Reporter: stats.Reporter_SERVER_GATEWAY,
			Metrics: []*stats.MetricConfig{
				{
					Name: "requests_total",
					Dimensions: map[string]string{
						"request_host": "request.host", "app": "downstream_peer.labels['app'].value",
						"peer": "filter_state.upstream_peer.workload",
						"node": "node.id", "source_version": "request.headers['x-version']",
						"class": "response.code >= 500 ? 'bad' : 'good'",
					},
				},
			},
		})
	for i, host := range []string{"a", "a", "b", ""} {
		r := sampleHTTPTelemetryRecord()
		r.Authority = host
		r.ResponseCode = 200 + 100*i
		c.ObserveHTTP(&r)
	}
	got := renderMetrics(t, m)
	for _, want := range []string{
		`response_code="200",grpc_response_status="",response_flags="-",connection_security_policy="mutual_tls",app="productpage",class="good",node="waypoint~1",peer="reviews-v1",request_host="a"} 1`,
		`response_code="500",grpc_response_status="",response_flags="-",connection_security_policy="mutual_tls",app="productpage",class="bad",node="waypoint~1",peer="reviews-v1",request_host="unknown"} 1`,
		`request_host="b"} 1`, `source_version="unknown"`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the metrics do not contain %s:\n%s", want, got)
		}
	}
	_, sizes, _ := strings.Cut(got, "# TYPE istio_request_bytes histogram")
	sizes, _, _ = strings.Cut(sizes, "# TYPE")
	if sizes == "" || strings.Contains(sizes, ",app=") {
		t.Errorf("size metric = %s, want it without another metric's label", sizes)
	}
}

// TestMatchRestrictsOverride verifies that an override applies only to requests
// for which its match expression is true, and is skipped if the expression is
// invalid.
func TestMatchRestrictsOverride(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	c, unsupported := m.Chain(&stats.PluginConfig{Reporter: stats.Reporter_SERVER_GATEWAY,
		Metrics: []*stats.MetricConfig{
			{Name: "requests_total", Match: "request.path == '/healthz'", Drop: true},
			{Match: "response.code >= 500", Dimensions: map[string]string{"path": "request.path"}},
			{Name: "response_bytes", Match: "request.path ==", Drop: true},
			{Name: "request_bytes", Match: "request.pth == '/'", Drop: true},
		}})
	all := strings.Join(unsupported, "\n")
	if len(unsupported) != 2 {
		t.Errorf("unsupported settings = %q, want two", unsupported)
	}
	for _, want := range []string{
		"metrics[response_bytes].match", "metrics[request_bytes].match: attribute request.pth",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("list of unsupported settings does not contain %q:\n%s", want, all)
		}
	}
	for _, r := range []telemetry.Record{
		{Path: "/healthz", ResponseCode: 200}, {Path: "/a", ResponseCode: 200}, {Path: "/b", ResponseCode: 200},
		{Path: "/c", ResponseCode: 503},
	} {
		r.Start = testStartTime
		c.ObserveHTTP(&r)
	}
	got := renderMetrics(t, m)
	for _, want := range []string{
		`response_code="200",grpc_response_status="",response_flags="-",connection_security_policy="none"} 2`,
		`connection_security_policy="none",path="/c"} 1`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the metrics do not contain %s:\n%s", want, got)
		}
	}
	if n := strings.Count(got, "istio_requests_total{"); n != 2 {
		t.Errorf("%d series of istio_requests_total, want 2", n)
	}
	if n := strings.Count(got, "istio_response_bytes_count{"); n != 2 {
		t.Errorf("got %d series of istio_response_bytes, want 2, because the drop does not apply", n)
	}
}

// TestExpressionValuesAreSanitized verifies that label values are truncated,
// and that a value that contains the separator is not split in two.
func TestExpressionValuesAreSanitized(t *testing.T) {
	m := NewMesh(MeshOptions{Now: fixedClock(testStartTime)})
	c := mustCompileStatsFilter(t, m,
		&stats.PluginConfig{
			Reporter: stats.Reporter_SERVER_GATEWAY,
			Metrics: []*stats.MetricConfig{
				{Dimensions: map[string]string{"a": "request.path", "b": "request.method"}},
			},
		})
	r := telemetry.Record{Start: testStartTime, Path: "/\x00x", Method: strings.Repeat("é", 1000)}
	c.ObserveHTTP(&r)
	got := renderMetrics(t, m)
	if !strings.Contains(got, `,a="/?x",b="`+strings.Repeat("é", maxLabelValueBytes/2)+`"} 1`) {
		t.Errorf("metrics:\n%s\nwant label a sanitized and label b truncated", got)
	}
}

func BenchmarkObserveWithExpressions(b *testing.B) {
	m := NewMesh(MeshOptions{})
	c, _ := m.Chain(&stats.PluginConfig{
		Reporter: stats.Reporter_SERVER_GATEWAY,
		Metrics: []*stats.MetricConfig{
			{Name: "requests_total", Dimensions: map[string]string{"host": "request.host", "method": "request.method"}},
		},
	})
	r := sampleHTTPTelemetryRecord()
	r.Authority = "reviews"
	r.Method = "GET"
	b.ReportAllocs()
	for b.Loop() {
		c.ObserveHTTP(&r)
	}
}
