package metrics

import (
	"strings"
	"testing"
	"time"

	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// TestCustomMetricDefinitions verifies that metrics defined in the
// configuration are recorded at the end of requests and TCP sessions, and have
// only the configured labels.
func TestCustomMetricDefinitions(t *testing.T) {
	now := testStartTime
	m := NewMesh(MeshOptions{
		Now:       func() time.Time { return now },
		Idle:      10 * time.Minute,
		MaxSeries: 3,
		Buckets:   map[string][]float64{"istiocustom.istio_upload": {10, 100}},
	})
	c, unsupported := m.Chain(&stats.PluginConfig{
		Reporter: stats.Reporter_SERVER_GATEWAY,
		Definitions: []*stats.MetricDefinition{
			{Name: "errors", Value: "response.code >= 500 ? 1 : 0"},
			{Name: "last_code", Value: "response.code", Type: stats.MetricType_GAUGE},
			{Name: "upload-size", Value: "request.total_size", Type: stats.MetricType_HISTOGRAM},
			{Name: "errors", Value: "2"},
			{Name: "requests_total", Value: "1"},
			{Name: "build", Value: "1"},
			{Name: "broken", Value: "response.code >="},
		},
		Metrics: []*stats.MetricConfig{
			{Dimensions: map[string]string{"mesh": "'blue'"}},
			{Name: "errors", Dimensions: map[string]string{"path": "request.path", "reporter": "'me'"}},
			{Name: "errors", Drop: true},
		},
	})
	all := strings.Join(unsupported, "\n")
	if len(unsupported) != 5 {
		t.Errorf("unsupported settings = %q, want five", unsupported)
	}
	if n := strings.Count(all, "a metric with this name already exists"); n != 3 {
		t.Errorf("got %d name conflicts, want 3:\n%s", n, all)
	}
	for _, want := range []string{"definitions[broken].value", "metrics[errors].drop"} {
		if !strings.Contains(all, want) {
			t.Errorf("list of unsupported settings does not contain %q:\n%s", want, all)
		}
	}
	for _, r := range []telemetry.Record{
		{Path: "/a", ResponseCode: 503}, {Path: "/a", ResponseCode: 500}, {Path: "/a", ResponseCode: 201},
	} {
		r.Start = testStartTime
		r.RequestHeaders = fakeHeadersWithOneValue("1234567890")
		r.BytesReceived = 40
		c.ObserveHTTP(&r)
	}
	got := renderMetrics(t, m)
	for _, want := range []string{
		"# TYPE istio_errors counter\nistio_errors{mesh=\"blue\",path=\"/a\",reporter=\"me\"} 2\n",
		"# TYPE istio_last_code gauge\nistio_last_code{mesh=\"blue\"} 201\n",
		"# TYPE istio_upload_size histogram\nistio_upload_size_bucket{mesh=\"blue\",le=\"10\"} " +
			"0\nistio_upload_size_bucket{mesh=\"blue\",le=\"100\"} 3\n",
		"istio_upload_size_count{mesh=\"blue\"} 3\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the metrics do not contain %s:\n%s", want, got)
		}
	}
	if n := strings.Count(got, "istio_requests_total{"); n != 3 { // one series per response code
		t.Errorf("got %d series of istio_requests_total, want 3", n)
	}

	// Over the limit, so counted without labels.
	r := telemetry.Record{Start: testStartTime, Path: "/b", ResponseCode: 503}
	c.ObserveHTTP(&r)
	if got = renderMetrics(t, m); !strings.Contains(got, "istio_errors{} 1\n") {
		t.Errorf("metrics lack istio_errors with a count of 1:\n%s", got)
	}
	now = now.Add(time.Hour)
	session := c.OpenTCP(&telemetry.Record{Start: now})
	if got = renderMetrics(t, m); strings.Contains(got, "istio_errors{") {
		t.Errorf("metrics:\n%s\nwant no istio_errors series, neither an expired one nor one of an open session", got)
	}
	session.Close(&telemetry.Record{Start: now})
	if got = renderMetrics(t, m); !strings.Contains(got, "istio_errors{") {
		t.Errorf("a session does not count:\n%s", got)
	}
}

// fakeHeadersWithOneValue is a minimal fake of HTTP headers. Iterating over it
// yields one header, whose name is "" and whose value is the string itself. Get
// never finds a header.
type fakeHeadersWithOneValue string

func (h fakeHeadersWithOneValue) Get(string) (string, bool)             { return "", false }
func (h fakeHeadersWithOneValue) Lines(yield func(string, string) bool) { yield("", string(h)) }
