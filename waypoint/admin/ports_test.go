package admin

import (
	"compress/gzip"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

func TestHealthPortServesOnlyReadiness(t *testing.T) {
	e := newTestEnv(t)
	health := e.adminServer.HealthListenerAddr()
	if a := e.do(http.MethodGet, health, "/healthz/ready"); a.status != http.StatusOK || a.body != "" {
		t.Errorf("GET /healthz/ready = %+v, want 200 with an empty body", a)
	}
	for _, path := range []string{"/", "/ready", "/config_dump", "/stats/prometheus", "/healthz"} {
		if a := e.do(http.MethodGet, health, path); a.status != http.StatusNotFound {
			t.Errorf("GET %s = %+v, want 404", path, a)
		}
	}
	reason := errors.New("config not received from XDS server (is Istiod running?): cds updates: 0 successful")
	e.readyErr.Store(&reason)
	for range 3 {
		a := e.do(http.MethodGet, health, "/healthz/ready")
		if a.status != http.StatusServiceUnavailable || !strings.Contains(a.body, "is Istiod running?") {
			t.Errorf(`GET /healthz/ready = %+v, want 503 with "is Istiod running?"`, a)
		}
	}
	if n := strings.Count(e.log.String(), "Envoy proxy is NOT ready: config not received"); n != 1 {
		t.Errorf("the readiness failure was logged %d times, want once:\n%s", n, e.log)
	}
}

func TestFirstKubeletProbeEnablesRouteCounters(t *testing.T) {
	e := newTestEnv(t)
	e.do(http.MethodGet, e.adminServer.HealthListenerAddr(), "/healthz/ready")
	if e.adminServer.dataSources.MetricsRegistry().Routes.On() {
		t.Error("routes are counted before the kubelet's first probe")
	}
	e.doWithHeader(http.MethodGet, e.adminServer.HealthListenerAddr(), "/healthz/ready",
		http.Header{"User-Agent": {"kube-probe/1.34"}})
	if !e.adminServer.dataSources.MetricsRegistry().Routes.On() {
		t.Error("routes are not counted after the kubelet's first probe")
	}
}

func TestStatusPort(t *testing.T) {
	e := newTestEnv(t)
	status := e.adminServer.StatusAddr()
	if a := e.do(http.MethodGet, status, "/healthz/ready"); a.status != http.StatusOK {
		t.Errorf("GET /healthz/ready = %+v, want 200", a)
	}
	for _, path := range []string{"/stats/prometheus", "/metrics"} {
		a := e.do(http.MethodGet, status, path)
		agent, proxy := strings.Index(a.body, "istio_agent_startup_duration_seconds"),
			strings.Index(a.body, "envoy_server_live")
		if a.status != http.StatusOK {
			t.Errorf("GET %s: status = %d, want %d", path, a.status, http.StatusOK)
		}
		if agent < 0 || proxy < agent {
			t.Errorf("GET %s: body = %q, want agent metrics followed by proxy metrics", path, a.body)
		}
		if got, want := a.header.Get("Content-Type"), "text/plain; version=0.0.4"; !strings.HasPrefix(got, want) {
			t.Errorf("GET %s: Content-Type = %q, want prefix %q", path, got, want)
		}
		for _, want := range []string{`istio_agent_cert_expiry_seconds{resource_name="ROOTCA"}`,
			`istio_agent_cert_expiry_seconds{resource_name="default"}`, "istio_agent_xds_proxy_responses",
			"istio_agent_go_goroutines",
			"istio_agent_xds_proxy_requests", `istio_agent_istiod_connection_terminations{type="error"}`,
			`istio_agent_istiod_connection_terminations{type="cancelled"}`} {
			if !strings.Contains(a.body, want) {
				t.Errorf("GET %s does not contain %s", path, want)
			}
		}
	}
	zipped := e.doWithHeader(http.MethodGet, status, "/metrics", http.Header{"Accept-Encoding": {"gzip"}})
	z, err := gzip.NewReader(strings.NewReader(zipped.body))
	if err != nil || zipped.header.Get("Content-Encoding") != "gzip" {
		t.Fatalf("gzip.NewReader() = %v with headers %v, want a gzip response", err, zipped.header)
	}
	if text, err := io.ReadAll(z); err != nil || !strings.Contains(string(text), "istio_build{") {
		t.Errorf("decompressed metrics = %s, %v, want them to contain istio_build", text, err)
	}

	for path, want := range map[string]int{
		"/app-health/app/livez": http.StatusBadRequest, "/app-lifecycle/app/prestopz": http.StatusBadRequest,
		"/debug/ndsz": http.StatusNotFound,
		"/":           http.StatusNotFound, "/config_dump": http.StatusNotFound,
		"/quitquitquit":                  http.StatusMethodNotAllowed,
		"/drain":                         http.StatusMethodNotAllowed,
		"/debug/pprof/goroutine?debug=1": http.StatusOK, "/debug/pprof/": http.StatusOK,
		"/app-health": http.StatusBadRequest,
	} {
		if a := e.do(http.MethodGet, status, path); a.status != want {
			t.Errorf("GET %s = %d %s, want %d", path, a.status, a.body, want)
		}
	}
	if a := e.do(http.MethodPost, status, "/drain"); a.status != http.StatusOK || !<-e.drainCalls {
		t.Errorf("POST /drain = %+v, want 200 and a drain", a)
	}
	if a := e.do(http.MethodPost, status, "/quitquitquit"); a.status != http.StatusOK {
		t.Errorf("POST /quitquitquit = %+v, want 200", a)
	}
	<-e.quitCalls
}

func TestCSRObserverUsesAgentMetricNames(t *testing.T) {
	r := metrics.NewRegistry(metrics.MeshOptions{}, nil)
	observe := NewCertRequestMetricsRecorder(r.Agent)
	observe(1500*time.Microsecond, errors.New("unavailable"))
	observe(500*time.Microsecond, nil)
	observe(time.Millisecond, nil)
	var b strings.Builder
	testutil.NoError(t, r.WriteAgent(&b))
	for _, want := range []string{
		"num_outgoing_requests", "num_failed_outgoing_requests", "num_outgoing_retries", "outgoing_latency",
	} {
		n := map[string]string{"num_outgoing_requests": "3", "outgoing_latency": "3"}[want]
		if n == "" {
			n = "1"
		}
		if line := "istio_agent_" + want + `{request_type="csr"} ` + n + "\n"; !strings.Contains(b.String(), line) {
			t.Errorf("output does not contain %s:\n%s", line, b.String())
		}
	}
}

// TestStatusPortRestrictsRemoteClients verifies that other machines can read
// metrics, but cannot use the debug, quit or drain endpoints.
func TestStatusPortRestrictsRemoteClients(t *testing.T) {
	e := newTestEnv(t)
	h := e.adminServer.statusHandler()
	for _, remote := range []string{"10.0.0.9:40000", "[fd00::9]:40000", "[::ffff:10.0.0.9]:40000", "nonsense", ""} {
		for _, r := range []*http.Request{
			httptest.NewRequest(http.MethodGet, "/debug/pprof/heap", nil),
			httptest.NewRequest(http.MethodGet, "/debug/pprof/", nil),
			httptest.NewRequest(http.MethodGet, "//debug/pprof/cmdline", nil),
			httptest.NewRequest(http.MethodGet, "/debug/ndsz", nil),
			httptest.NewRequest(http.MethodPost, "/quitquitquit", nil),
			httptest.NewRequest(http.MethodPost, "/drain", nil),
		} {
			r.RemoteAddr = remote
			r.Host = "localhost:15020"
			r.Header.Set("X-Forwarded-For", "127.0.0.1")
			out := httptest.NewRecorder()
			h.ServeHTTP(out, r)
			if out.Code != http.StatusForbidden {
				t.Errorf("%s from %q: status = %d, want 403", r.URL, remote, out.Code)
			}
		}
		r := httptest.NewRequest(http.MethodGet, "/metrics", nil)
		r.RemoteAddr = remote
		out := httptest.NewRecorder()
		h.ServeHTTP(out, r)
		if out.Code != http.StatusOK {
			t.Errorf("metrics from %q: status = %d, want 200", remote, out.Code)
		}
	}
	select {
	case <-e.drainCalls:
		t.Error("the request started a drain, want it rejected")
	case <-e.quitCalls:
		t.Error("the request stopped the server, want it rejected")
	default:
	}
	for _, local := range []string{"127.0.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"} {
		r := httptest.NewRequest(http.MethodGet, "/debug/pprof/cmdline", nil)
		r.RemoteAddr = local
		r.Host = "localhost:15020"
		out := httptest.NewRecorder()
		h.ServeHTTP(out, r)
		if out.Code != http.StatusOK {
			t.Errorf("pprof from %s: status = %d, want 200", local, out.Code)
		}
	}
}

// TestCrossSiteRequestsAreRejected verifies that a web page cannot read or
// change anything through a forwarded port, either by DNS rebinding or with a
// cross-origin request. Probes and scrapers may use any host name.
func TestCrossSiteRequestsAreRejected(t *testing.T) {
	e := newTestEnv(t)
	const own, foreign = http.StatusOK, http.StatusForbidden
	quit := func() { <-e.quitCalls }
	for _, c := range []struct {
		host, origin string // PORT is replaced by the actual port
		want         int
	}{
		{"localhost:PORT", "", own},
		{"LOCALHOST.:9", "", own}, // as with a port-forward
		{"localhost", "", own},
		{"127.0.0.1:PORT", "", own},
		{"127.8.8.8", "", own},
		{"[::1]:PORT", "", own},
		{"localhost:PORT", "http://localhost:PORT", own},
		{"rebound.example:PORT", "", foreign},
		{"rebound.example:PORT", "http://rebound.example:PORT", foreign},
		{"localhost.rebound.example", "", foreign},
		{"127.0.0.1.rebound.example:PORT", "", foreign},
		{"10.0.0.1:PORT", "", foreign},
		{"0.0.0.0:PORT", "", foreign},
		{"localhost:PORT", "http://rebound.example", foreign},
		{"localhost:PORT", "http://localhost:3000", foreign},
		{"localhost:PORT", "null", foreign},
	} {
		for _, p := range []struct {
			addr        net.Addr
			method      string
			path        string
			open        bool   // allowed for any host and origin
			awaitEffect func() // waits for the request's side effect
		}{
			{e.adminServer.AdminAddr(), http.MethodGet, "/config_dump", false, nil},
			{e.adminServer.AdminAddr(), http.MethodGet, "/", false, nil},
			{e.adminServer.AdminAddr(), http.MethodGet, "/ready", false, nil},
			{e.adminServer.AdminAddr(), http.MethodPost, "/logging?level=info", false, nil},
			{e.adminServer.AdminAddr(), http.MethodPost, "/quitquitquit", false, quit},
			{e.adminServer.StatusAddr(), http.MethodPost, "/quitquitquit", false, quit},
			{e.adminServer.StatusAddr(), http.MethodPost, "/drain", false, func() { <-e.drainCalls }},
			{e.adminServer.StatusAddr(), http.MethodGet, "/debug/pprof/cmdline", false, nil},
			{e.adminServer.StatusAddr(), http.MethodGet, "/healthz/ready", true, nil},
			{e.adminServer.StatusAddr(), http.MethodGet, "/stats/prometheus", true, nil},
			{e.adminServer.HealthListenerAddr(), http.MethodGet, "/healthz/ready", true, nil},
			{e.adminServer.PrometheusAddr(), http.MethodGet, "/stats/prometheus", true, nil},
		} {
			_, port, _ := net.SplitHostPort(p.addr.String())
			header := http.Header{"Host": {strings.ReplaceAll(c.host, "PORT", port)}}
			if c.origin != "" {
				header["Origin"] = []string{strings.ReplaceAll(c.origin, "PORT", port)}
			}
			want := c.want
			if p.open {
				want = own
			}
			a := e.doWithHeader(p.method, p.addr, p.path, header)
			if a.status != want {
				t.Errorf("%s %s for %s, page of %q: %d %.80s, want %d", p.method, p.path, c.host, c.origin,
					a.status, a.body, want)
			}
			if a.status == own && p.awaitEffect != nil {
				p.awaitEffect()
			}
		}
	}
	select {
	case <-e.quitCalls:
		t.Error("a rejected request took effect, want none")
	case <-e.drainCalls:
		t.Error("a rejected request took effect, want none")
	default:
	}
}

func TestPrometheusPortServesOnlyProxyMetrics(t *testing.T) {
	e := newTestEnv(t)
	a := e.do(http.MethodGet, e.adminServer.PrometheusAddr(), "/stats/prometheus")
	if a.status != http.StatusOK {
		t.Errorf("status = %d, want %d", a.status, http.StatusOK)
	}
	if want := `istio_build{component="proxy",tag="1.31.0"} 1`; !strings.Contains(a.body, want) {
		t.Errorf("body = %q, want it to contain %q", a.body, want)
	}
	if strings.Contains(a.body, "istio_agent_") {
		t.Errorf("body = %q, want no agent metrics", a.body)
	}
	for _, path := range []string{"/", "/metrics", "/config_dump", "/stats"} {
		if a := e.do(http.MethodGet, e.adminServer.PrometheusAddr(), path); a.status != http.StatusNotFound {
			t.Errorf("GET %s = %d, want 404", path, a.status)
		}
	}
}

func TestListenAddresses(t *testing.T) {
	e := newTestEnv(t)
	src := e.adminDataSources()
	err := New(src, Options{AdminAddr: "0.0.0.0:0"}).Listen()
	if err == nil || !strings.Contains(err.Error(), "loopback") {
		t.Errorf("Listen() on 0.0.0.0 = %v, want an error that requires loopback", err)
	}
	src = e.adminDataSources()
	taken := New(src, Options{StatusAddr: e.adminServer.StatusAddr().String(), HealthAddr: "127.0.0.1:0"})
	var op *net.OpError
	if err := taken.Run(t.Context()); !errors.As(err, &op) || !strings.Contains(err.Error(), "status port") {
		t.Errorf("Run() on an address in use = %v, want an error that names the status port", err)
	}
	src = e.adminDataSources()
	none := New(src, Options{HealthAddr: "127.0.0.1:0"})
	if err := none.Listen(); err != nil {
		t.Fatalf("Listen() with only a health address: %v", err)
	}
	if got := none.AdminAddr(); got != nil {
		t.Errorf("AdminAddr() = %v, want nil", got)
	}
	if none.HealthListenerAddr() == nil {
		t.Error("HealthListenerAddr() = nil, want an address")
	}
	none.Close()
	none.Close()
}
