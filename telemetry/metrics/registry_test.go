package metrics

import (
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestStatsOutputFormats(t *testing.T) {
	s := NewStats()
	s.Counter("cluster_manager.cds.update_success").Inc()
	s.Gauge("cluster.{cluster_name}.upstream_cx_active", "xds-grpc").Set(2)
	s.Gauge("cluster.{cluster_name}.upstream_cx_active", "inbound-vip|80|http|a.b.svc").Add(-3)
	s.Counter("http.{http_conn_manager_prefix}.rbac.allowed", "inbound_0.0.0.0:80").Add(7)
	s.GaugeFunc(func() uint64 { return 0 }, "server.state")
	s.GaugeFunc(func() uint64 { return 42 }, "server.uptime")

	var text, prom, js strings.Builder
	for _, err := range []error{
		s.WriteText(&text, nil), s.WritePrometheus(&prom),
		s.WriteJSON(&js, func(n string) bool { return n == "server.uptime" }),
	} {
		testutil.NoError(t, err)
	}
	got, want := text.String(), `cluster.inbound-vip|80|http|a.b.svc.upstream_cx_active: 0
cluster.xds-grpc.upstream_cx_active: 2
cluster_manager.cds.update_success: 1
http.inbound_0.0.0.0_80.rbac.allowed: 7
server.state: 0
server.uptime: 42
`
	if got != want {
		t.Errorf("text:\n%s\nwant:\n%s", got, want)
	}
	if got, want := prom.String(), `# TYPE envoy_cluster_manager_cds_update_success counter
envoy_cluster_manager_cds_update_success{} 1
# TYPE envoy_cluster_upstream_cx_active gauge
envoy_cluster_upstream_cx_active{cluster_name="inbound-vip|80|http|a.b.svc"} 0
envoy_cluster_upstream_cx_active{cluster_name="xds-grpc"} 2
# TYPE envoy_http_rbac_allowed counter
envoy_http_rbac_allowed{http_conn_manager_prefix="inbound_0.0.0.0:80"} 7
# TYPE envoy_server_state gauge
envoy_server_state{} 0
# TYPE envoy_server_uptime gauge
envoy_server_uptime{} 42
`; got != want {
		t.Errorf("prometheus:\n%s\nwant:\n%s", got, want)
	}
	var parsed struct {
		Stats []struct {
			Name  string
			Value int
		}
	}
	err := json.Unmarshal([]byte(js.String()), &parsed)
	if err != nil {
		t.Fatalf("decoding the JSON output: %v\n%s", err, js.String())
	}
	if len(parsed.Stats) != 1 || parsed.Stats[0].Value != 42 {
		t.Errorf("JSON output = %s, want one stat with the value 42", js.String())
	}
	if v, ok := s.Lookup("server.uptime"); !ok || v != 42 {
		t.Errorf(`Lookup("server.uptime") = %d, %v, want 42, true`, v, ok)
	}
	s.RemoveFunc("cluster_name", func(name string) bool { return name == "xds-grpc" })
	if _, ok := s.Lookup("cluster.xds-grpc.upstream_cx_active"); ok {
		t.Error("a removed stat is still shown")
	}
}

func scrape(t *testing.T, h http.Handler, encoding string) string {
	t.Helper()
	srv := httptest.NewServer(h)
	defer srv.Close()
	req, err := http.NewRequest(http.MethodGet, srv.URL+"/stats/prometheus", nil)
	testutil.NoError(t, err)
	req.Header.Set("Accept-Encoding", encoding)
	resp, err := http.DefaultClient.Do(req)
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusOK ||
		!strings.HasPrefix(resp.Header.Get("Content-Type"), "text/plain; version=0.0.4") {
		t.Errorf("got status %d, content type %q, want 200 in the text format",
			resp.StatusCode, resp.Header.Get("Content-Type"))
	}
	body := io.Reader(resp.Body)
	if resp.Header.Get("Content-Encoding") == "gzip" {
		if body, err = gzip.NewReader(body); err != nil {
			t.Fatal(err)
		}
	} else if encoding == "gzip" {
		t.Error("the response is not compressed, want gzip")
	}
	out, err := io.ReadAll(body)
	testutil.NoError(t, err)
	return string(out)
}

// TestProxyAndMergedHandlers verifies that port 15090 serves the proxy's
// metrics, that port 15020 serves the agent's followed by the proxy's, and that
// Prometheus can parse the output.
func TestProxyAndMergedHandlers(t *testing.T) {
	r := NewRegistry(MeshOptions{Version: "1.31.4"}, nil)
	r.Stats.Counter("cluster_manager.cds.update_success").Inc()
	r.Agent.MustRegister(prometheus.NewCounter(prometheus.CounterOpts{Name: "istiod_connection_failures", Help: "x"}))
	r.Proxy.MustRegister(prometheus.NewGauge(prometheus.GaugeOpts{Name: "waypoint_config_age_seconds", Help: "x"}))
	rec := sampleHTTPTelemetryRecord()
	mustCompileStatsFilter(t, r.Mesh, waypointStatsConfig).ObserveHTTP(&rec)

	proxy := scrape(t, r.ProxyHandler(), "identity")
	for _, want := range []string{
		"istio_requests_total{", `istio_build{component="proxy",tag="1.31.4"} 1`,
		"envoy_cluster_manager_cds_update_success{} 1", "waypoint_config_age_seconds 0",
	} {
		if !strings.Contains(proxy, want) {
			t.Errorf("the proxy's metrics do not contain %s", want)
		}
	}
	if strings.Contains(proxy, AgentPrefix) || strings.Contains(proxy, "# HELP istio_") {
		t.Error("the proxy's metrics include agent metrics or HELP lines, want neither")
	}
	merged := scrape(t, r.MergedHandler(), "gzip")
	for _, want := range []string{
		"istio_agent_go_goroutines ", "istio_agent_process_cpu_seconds_total ",
		"istio_agent_istiod_connection_failures 0", "istio_agent_scrapes_total 1", "istio_requests_total{",
	} {
		if !strings.Contains(merged, want) {
			t.Errorf("the merged metrics do not contain %s", want)
		}
	}
	if strings.Index(merged, "istio_agent_go_goroutines") > strings.Index(merged, "istio_requests_total") {
		t.Error("the agent's metrics are not first")
	}
	parser := expfmt.NewTextParser(model.LegacyValidation)
	if _, err := parser.TextToMetricFamilies(strings.NewReader(merged)); err != nil {
		t.Errorf("parsing the merged metrics: %v", err)
	}
}

type failingCollector struct{ prometheus.Collector }

func (failingCollector) Describe(ch chan<- *prometheus.Desc) { ch <- failingCollectorDesc }
func (failingCollector) Collect(ch chan<- prometheus.Metric) {
	ch <- prometheus.NewInvalidMetric(failingCollectorDesc, errors.New("cannot read"))
}

var failingCollectorDesc = prometheus.NewDesc("waypoint_broken", "x", nil, nil)

// TestFailingCollectorIsIsolated verifies that a failing collector affects
// neither the response status nor the other metrics, and that the failure is
// counted.
func TestFailingCollectorIsIsolated(t *testing.T) {
	r := NewRegistry(MeshOptions{}, nil)
	r.Proxy.MustRegister(failingCollector{})
	if got := scrape(t, r.ProxyHandler(), "identity"); !strings.Contains(got, "istio_build{") {
		t.Error("istio_build is missing after a collector failed, want it kept")
	}
	got := scrape(t, r.MergedHandler(), "identity")
	if !strings.Contains(got, `istio_agent_scrape_failures_total{type="envoy"} 1`) {
		t.Errorf("metrics:\n%s\nwant one counted scrape failure", got)
	}
}
