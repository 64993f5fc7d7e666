package waypoint_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	wasmhttpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// startWithExtension starts a test waypoint that runs the Go extension e with
// the given configuration. It returns the test mesh, and a function that sends
// one request through the waypoint and returns the response status.
func startWithExtension(t *testing.T, e extend.Extension, config string) (*fakeMeshEnvironment, func() int) {
	t.Helper()
	m := newSampleMesh(t, removeRBACFilters, addWasmPluginFilter)
	m.extensions = append(m.extensions, e)
	m.startHTTPBackend(helloHandler("v1"))
	m.pushWasmPluginConfig("oci://gowaypoint.invalid/"+e.Name(), config)
	m.startWaypoint()
	client := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	return m, func() int {
		status, _ := doRequest(t, client, http.MethodPost, "http://helloworld/hello", "body")
		return status
	}
}

func waitForStatus(t *testing.T, request func() int, want int) {
	t.Helper()
	testutil.WaitFor(t, http.StatusText(want), func() bool { return request() == want })
}

func TestExtensionConfigPanicKeepsPreviousVersion(t *testing.T) {
	t.Parallel()
	m, request := startWithExtension(t, extend.Filter("paths", func(c struct{ Deny string }) extend.Hooks {
		regexp.MustCompile(c.Deny)
		return extend.Hooks{}
	}), `{"deny": "^/admin"}`)
	m.pushWasmPluginConfig("oci://gowaypoint.invalid/paths", `{"deny": "*/admin"}`)
	m.awaitStale("panicked", "a new pod would fail closed")
	if got := request(); got != http.StatusOK {
		t.Errorf("got status %d, want 200", got)
	}
	m.pushWasmPluginConfig("oci://gowaypoint.invalid/paths", `{"deny": "/admin"}`)
	m.awaitStale()
}

type panickingReader struct{}

func (panickingReader) Read([]byte) (int, error) { panic("broken reader") }

func TestExtensionPanicsOnOtherGoroutines(t *testing.T) {
	t.Parallel()
	for name, handle := range map[string]func(http.Handler, http.ResponseWriter, *http.Request){
		"request body": func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			r.Body = io.NopCloser(panickingReader{})
			next.ServeHTTP(w, r)
		},
		"next with a foreign context": func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			done := make(chan struct{})
			go func() {
				defer close(done)
				next.ServeHTTP(w, r.WithContext(t.Context()))
			}()
			<-done
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, request := startWithExtension(t, newMiddlewareExtension("panics", handle), "")
			if got := request(); got != http.StatusInternalServerError {
				t.Errorf("got status %d, want 500", got)
			}
		})
	}
}

func newMiddlewareExtension(
	name string, handle func(next http.Handler, w http.ResponseWriter, r *http.Request),
) extend.Extension {
	return extend.Middleware(name, func(struct{}) func(http.Handler) http.Handler {
		return func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(next, w, r) })
		}
	})
}

// TestExtensionReconfiguredOnlyWhenItsConfigChanges verifies that an extension
// is reconfigured only when its own configuration changes. While the
// reconfiguration is in progress, the previous version serves requests and
// other Services are updated.
func TestExtensionReconfiguredOnlyWhenItsConfigChanges(t *testing.T) {
	t.Parallel()
	var calls atomic.Int32
	release := make(chan struct{})
	m, request := startWithExtension(t, extend.Filter("status", func(c struct{ Status int }) extend.Hooks {
		if calls.Add(1) > 1 {
			<-release
		}
		return extend.Hooks{Request: func(*extend.Request) *extend.Reply { return &extend.Reply{Status: c.Status} }}
	}), `{"status": 201}`)
	runtime.GC()
	m.pushConfigAndWait(t, func() { m.editMainListener(disableRouteTimeouts) })
	if got := request(); got != 201 || calls.Load() != 1 {
		t.Fatalf("got status %d after %d calls of configure, want 201 and 1", got, calls.Load())
	}

	m.pushConfigAndWait(t, func() { m.pushWasmPluginConfig("oci://gowaypoint.invalid/status", `{"status": 202}`) })
	m.pushConfigAndWait(t, func() { m.editMainListener(listenerEditDenyingTCP(t)) })
	if got := request(); got != 201 {
		t.Errorf("got status %d while the next version starts, want 201", got)
	}
	close(release)
	waitForStatus(t, request, 202)
	if calls.Load() != 2 {
		t.Errorf("configure was called %d times, want 2", calls.Load())
	}
}

func TestExtensionMetrics(t *testing.T) {
	t.Parallel()
	counter := prometheus.NewCounter(prometheus.CounterOpts{Name: "tenant_requests_total", Help: "Requests."})
	broken := prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "broken", Help: "Panics."},
		func() float64 { return 1 })
	m, request := startWithExtension(t,
		newMiddlewareExtension("count", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			counter.Inc()
			next.ServeHTTP(w, r)
		}).WithCollectors(counter, panickingCollector{broken}), "")
	request()
	page := httptest.NewRecorder()
	m.server.MetricsRegistry().MergedHandler().ServeHTTP(page, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for _, want := range []string{"\ntenant_requests_total 1\n", "\nwaypoint_requests_active "} {
		if !strings.Contains(page.Body.String(), want) {
			t.Errorf("the metrics lack %q", want)
		}
	}
}

type panickingCollector struct{ prometheus.Collector }

func (panickingCollector) Collect(chan<- prometheus.Metric) { panic("broken collector") }

// wasmFilter returns an xDS Wasm filter configuration that loads its module
// from the data source code. The argument name is used both as the plugin's
// name and as its configuration string. The test plugin uses that string as its
// greeting.
func wasmFilter(name string, code *corev3.AsyncDataSource) *wasmhttpv3.Wasm {
	return &wasmhttpv3.Wasm{Config: &wasmv3.PluginConfig{
		Name:          name,
		Configuration: testutil.Any(wrapperspb.String(name)),
		Vm:            &wasmv3.PluginConfig_VmConfig{VmConfig: &wasmv3.VmConfig{Code: code}},
	}}
}

func wasmModuleFileSource(name string) *corev3.AsyncDataSource {
	return &corev3.AsyncDataSource{Specifier: &corev3.AsyncDataSource_Local{Local: &corev3.DataSource{
		Specifier: &corev3.DataSource_Filename{Filename: "filters/wasm/testdata/" + name},
	}}}
}

// startWasmModuleServer starts an HTTP server that serves the test Wasm plugin,
// and returns its URL and two channels. A request for the path /stalled
// simulates a slow download: it signals on the first channel, and then blocks
// until the test closes the second.
func startWasmModuleServer(t *testing.T) (url string, requested, release chan struct{}) {
	t.Helper()
	module, err := os.ReadFile("filters/wasm/testdata/plugin.wasm")
	testutil.NoError(t, err)
	requested = make(chan struct{}, 10)
	release = make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stalled" {
			requested <- struct{}{}
			select {
			case <-release:
			case <-t.Context().Done():
			}
		}
		_, _ = w.Write(module)
	}))
	t.Cleanup(server.Close)
	return server.URL, requested, release
}

// TestWasmPluginRunsOnlyForItsService tests two ports whose Wasm plugins have
// the same filter name. While one port is downloading a new module, it must
// keep running its own previous plugin, and never the other port's plugin.
func TestWasmPluginRunsOnlyForItsService(t *testing.T) {
	url, requested, _ := startWasmModuleServer(t)
	setPlugin := func(chain, name, path string) func(*listenerv3.Listener) {
		f := httpFilter(t, "envoy.filters.http.wasm", wasmFilter(name, &corev3.AsyncDataSource{
			Specifier: &corev3.AsyncDataSource_Remote{
				Remote: &corev3.RemoteDataSource{
					Sha256: "nil",
					HttpUri: &corev3.HttpUri{
						Uri:              url + path,
						Timeout:          durationpb.New(time.Minute),
						HttpUpstreamType: &corev3.HttpUri_Cluster{Cluster: "_"},
					},
				},
			},
		}))
		return func(l *listenerv3.Listener) {
			for _, c := range l.GetFilterChains() {
				for _, n := range c.GetFilters() {
					var h hcmv3.HttpConnectionManager
					if c.GetName() != chain || n.GetTypedConfig().UnmarshalTo(&h) != nil {
						continue
					}
					if h.HttpFilters[0].GetName() == f.GetName() {
						h.HttpFilters = h.HttpFilters[1:]
					}
					h.HttpFilters = append([]*hcmv3.HttpFilter{f}, h.HttpFilters...)
					n.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: testutil.Any(&h)}
				}
			}
		}
	}
	m := newSampleMesh(t, removeRBACFilters, setPlugin(httpClusterName, "guard", "/first"))
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	m.pushConfigAndWait(t, func() { m.editMainListener(setPlugin(grpcClusterName, "other", "/first")) })
	m.pushConfigAndWait(t, func() { m.editMainListener(setPlugin(httpClusterName, "guard", "/stalled")) })
	<-requested
	req, err := http.NewRequest(http.MethodGet, "http://"+httpServiceAddr+"/hello/world", nil)
	testutil.NoError(t, err)
	req.Header.Set("X-Do", "greet response greeting")
	resp, err := m.newHBONEClient("sleep").http1Client(httpServiceAddr).Do(req)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
	if got := resp.Header.Get("X-Greeting"); resp.StatusCode != http.StatusOK || got != "guard" {
		t.Errorf("got status %d from plugin %q, want 200 from guard", resp.StatusCode, got)
	}
}

// TestNotReadyWhileWasmModuleLoads verifies that the proxy does not report
// ready until its Wasm module has loaded. This must hold even if the download
// takes longer than the proxy would wait for any other resource.
func TestNotReadyWhileWasmModuleLoads(t *testing.T) {
	url, requested, release := startWasmModuleServer(t)
	m := newSampleMesh(t, removeRBACFilters, addWasmPluginFilter)
	m.startHTTPBackend(helloHandler("v1"))
	m.pushWasmPluginConfig(url+"/stalled", "")
	go func() {
		<-requested
		time.AfterFunc(6*time.Second, func() { close(release) })
	}()
	m.startWaypoint()
	status, _ := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), http.MethodGet,
		"http://helloworld/hello",
		"")
	if status != 200 {
		t.Errorf("the first request to a ready pod got %d, want 200", status)
	}
}

// TestWasmPluginReadsPropertiesAndCallsHTTP runs a plugin that traps unless it
// can read the xds properties and dispatch an HTTP call with an empty
// authority.
func TestWasmPluginReadsPropertiesAndCallsHTTP(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHTTPBackend(helloHandler("v1"))
	var called atomic.Bool
	m.startNonHBONEPod("10.244.0.79:80",
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) { called.Store(true) }))
	m.ads.Set(&clusterv3.Cluster{
		Name:           "service",
		LoadAssignment: newLoadAssignment("service", "10.244.0.79", 80),
	})
	m.prependHTTPFilter("wasm", wasmFilter("xds", wasmModuleFileSource("wat/xds.wasm")))
	m.startWaypoint()
	status, _ := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), http.MethodGet,
		"http://helloworld/hello",
		"")
	if status != 200 {
		t.Errorf("got status %d, want 200", status)
	}
	testutil.WaitFor(t, "the plugin's call", called.Load)
}

// TestRequestDeniedByWasmBodyCheckNeverReachesUpstream verifies that, with
// allow_on_headers_stop_iteration, a request that the plugin denies because of
// its body never reaches the upstream.
func TestRequestDeniedByWasmBodyCheckNeverReachesUpstream(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	var arrived atomic.Int32
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		arrived.Add(1)
		respondWithBodySize(w, r)
	})
	plugin := wasmFilter("stop", wasmModuleFileSource("wat/stop-iteration.wasm"))
	plugin.Config.AllowOnHeadersStopIteration = wrapperspb.Bool(true)
	m.prependHTTPFilter("wasm", plugin)
	m.startWaypoint()
	client := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	if status, _ := doRequest(t, client, http.MethodPost, "http://helloworld/hello", "denied"); status != 403 {
		t.Errorf("got status %d, want 403", status)
	}
	status, body := doRequest(t, client, http.MethodPost, "http://helloworld/hello", strings.Repeat("x", 300_000))
	if status != 200 {
		t.Errorf("status = %d, want 200", status)
	}
	if body != "300000" {
		t.Errorf(`body = %q, want "300000"`, body)
	}
	if got := arrived.Load(); got != 1 {
		t.Errorf("upstream requests = %d, want 1", got)
	}
}

func TestLineBreakAfterResponseHeaderIsTrimmed(t *testing.T) {
	t.Parallel()
	const value = "1.2\r\n"
	hooks := func(h extend.Hooks) extend.Extension {
		return extend.Filter("version", func(struct{}) extend.Hooks { return h })
	}
	for name, e := range map[string]extend.Extension{
		"response hook": hooks(extend.Hooks{Response: func(_ *extend.Request, r *extend.Response) { r.SetHeader("x-version", value) }}),
		"reply": hooks(extend.Hooks{Request: func(*extend.Request) *extend.Reply {
			return &extend.Reply{Status: http.StatusOK, Header: http.Header{"X-Version": {value}}}
		}}),
		"middleware": newMiddlewareExtension("version", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Version", value)
			next.ServeHTTP(w, r)
		}),
		"wrapped writer": newMiddlewareExtension("version", func(next http.Handler, w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Version", value)
			next.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
		}),
		"middleware's own response": newMiddlewareExtension("version", func(_ http.Handler, w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("X-Version", value)
		}),
	} {
		t.Run(name, func(t *testing.T) {
			m, _ := startWithExtension(t, e, "")
			request := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, "http://helloworld/hello", nil))
			response, err := m.newHBONEClient("sleep").http1Client(httpServiceAddr).Do(request)
			testutil.NoError(t, err)
			defer func() { _ = response.Body.Close() }()
			if got := response.Header.Get("X-Version"); response.StatusCode != http.StatusOK || got != "1.2" {
				t.Errorf("got status %d and the header %q, want 200 and 1.2", response.StatusCode, got)
			}
		})
	}
}
