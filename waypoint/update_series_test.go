package waypoint_test

import (
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
	"weak"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
)

// meshVersion selects one of three values for each of the editableSettings.
type meshVersion map[string]uint32

var editableSettings = []string{
	"policy", "CONNECT policy", "buffer limit", "header limit", "route", "script", "route's script",
	"discovered script", "protocol", "requests per connection", "endpoint",
}

// publish sends all of v to the control plane of m.
func (v meshVersion) publish(m *fakeMeshEnvironment) {
	mark := func(setting string) string { return fmt.Sprint(setting, v[setting]) }
	discovered := testutil.Any(luaFilter(mark("discovered script")))
	m.ads.Set(&corev3.TypedExtensionConfig{Name: "ext", TypedConfig: discovered})

	l := m.sampleListener("main_internal")
	l.PerConnectionBufferLimitBytes = wrapperspb.UInt32(1000 + 50_000*v["buffer limit"])
	l.ListenerFiltersTimeout = durationpb.New(time.Hour)
	removeRBACFilters(l)
	disableRouteTimeouts(l)
	addWasmPluginFilter(l)
	editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters[0].GetConfigDiscovery().TypeUrls = []string{discovered.GetTypeUrl()}
		const readsBody = `function envoy_on_response(h) if h:headers():get("x-large") then h:body() end end`
		h.HttpFilters = slices.Insert(h.HttpFilters, 0,
			httpFilter(m.t, "script", luaFilter(mark("script"))),
			httpFilter(m.t, "body", luaFilterWithCode(readsBody)))
		h.MaxRequestHeadersKb = wrapperspb.UInt32(4 + 20*v["header limit"])
		route := directResponseRoute(201 + v["route"])
		if v["route's script"] > 0 {
			script := &luav3.LuaPerRoute_SourceCode{SourceCode: luaSource(mark("route's script"))}
			route.TypedPerFilterConfig = map[string]*anypb.Any{"script": testutil.Any(&luav3.LuaPerRoute{Override: script})}
		}
		newRoutePrepender("/direct", route)(h)
		newRoutePrepender("/fails", &routev3.Route{Action: &routev3.Route_Route{
			Route: &routev3.RouteAction{ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: "missing"}},
		}})(h)
	})(l)
	withDenyPolicyForPath(m.t, "/hello/"+mark("policy"))(l)
	m.ads.Set(l)

	l = m.sampleListener("connect_terminate")
	withDenyPolicyForPath(m.t, mark("CONNECT policy"))(l)
	m.ads.Set(l)

	protocol := &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig{
		ProtocolConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_Http2ProtocolOptions{},
	}
	if v["protocol"] == 2 {
		protocol.ProtocolConfig = &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_HttpProtocolOptions{}
	}
	var c clusterv3.Cluster
	m.getResource(httpClusterName, &c)
	c.TypedExtensionProtocolOptions = map[string]*anypb.Any{
		"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": testutil.Any(&upstreamv3.HttpProtocolOptions{
			CommonHttpProtocolOptions: &corev3.HttpProtocolOptions{
				MaxRequestsPerConnection: wrapperspb.UInt32(v["requests per connection"] % 2),
			},
			UpstreamProtocolOptions: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_{ExplicitHttpConfig: protocol},
		}),
	}
	m.ads.Set(&c)
	m.setEndpoints(httpClusterName, fmt.Sprintf("10.244.1.%d:5000", v["endpoint"]))
}

// start starts a waypoint with the configuration v.
func (v meshVersion) start(t *testing.T) *fakeMeshEnvironment {
	m := newSampleMesh(t)
	m.logger = slog.New(slog.DiscardHandler)
	m.drainTime = time.Hour
	for pod := range 3 {
		m.startHBONEPod(fmt.Sprint("10.244.1.", pod), func(c net.Conn) {
			id := fmt.Sprint(rand.Uint64())
			httpConnHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				switch r.URL.Path {
				case "/hello/stream":
					serveEndlessEcho(w, r)
				case "/hello/connection":
					fmt.Fprint(w, id)
				case "/hello/large":
					w.Header().Set("X-Large", "1")
					fmt.Fprint(w, strings.Repeat("x", 20_000))
				default:
					fmt.Fprint(w, pod, " ", r.Proto)
				}
			}))(c)
		})
	}
	m.startHBONEPod(podV2IP, func(c net.Conn) { _, _ = io.Copy(c, c) })
	m.setEndpoints("inbound-vip|9000|tcp|helloworld.default.svc.cluster.local", podV2IP+":9000")
	v.publish(m)
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: time.Millisecond})
	return m
}

// observeSettings returns the responses to requests that reveal a meshVersion.
// It sends the given paths first.
func observeSettings(t *testing.T, c *http.Client, first ...string) (seen []string) {
	t.Helper()
	get := func(path string) string {
		resp, err := c.Get("http://helloworld" + path)
		testutil.NoError(t, err)
		body, err := io.ReadAll(resp.Body)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		return fmt.Sprintf("%.20s: %d %q %.30s", path, resp.StatusCode, resp.Header.Values("X-Greeting"), body)
	}
	for _, path := range append(first, "/hello/large", "/hello/policy0", "/hello/policy1", "/direct", "/fails") {
		seen = append(seen, get(path))
	}
	// An HTTP/1.1 connection returns to the pool just after its response.
	const requests = 8
	conns := map[string]bool{}
	for range requests {
		conns[get("/hello/connection")] = true
	}
	return append(seen, fmt.Sprint("reuses connections: ", len(conns) < requests))
}

// configParts maps weak pointers to functions that describe their targets, and
// return "" once these have been collected.
type configParts map[any]func() string

func addPart[T any](parts configParts, p *T, name string) {
	w := weak.Make(p)
	parts[w] = func() string {
		if w.Value() == nil {
			return ""
		}
		return fmt.Sprintf("%T %s", w.Value(), name)
	}
}

func (parts configParts) addChain(c *compiled.Chain) {
	addPart(parts, c, c.Name)
	if c.HTTP != nil {
		addPart(parts, c.HTTP, c.Name)
		addPart(parts, c.HTTP.Routes, c.Name)
		addPart(parts, c.HTTP.RecheckPlan, c.Name)
	}
}

func (parts configParts) addConfig(config *compiled.Config) {
	addPart(parts, config, fmt.Sprint(config.Version))
	config.EachChain(parts.addChain)
	for _, l := range config.Listeners {
		parts.addChain(l.Chain)
	}
	for name, l := range config.InternalListeners {
		addPart(parts, l, name)
	}
	for name, c := range config.Clusters {
		addPart(parts, c, name)
	}
}

// TestUpdatesLeaveNothingBehind applies random edits while clients keep all kinds
// of connections open. New requests must get the responses of a new waypoint. Of
// the replaced configurations, only what in-flight work uses may stay alive.
func TestUpdatesLeaveNothingBehind(t *testing.T) {
	for seed := range testutil.Scaled[uint64](4) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { checkUpdateSeries(t, rand.New(rand.NewPCG(seed, 1))) })
	}
}

func checkUpdateSeries(t *testing.T, random *rand.Rand) {
	v := meshVersion{}
	m := v.start(t)
	c := m.newHBONEClient("sleep")
	http1, http2 := c.http1Client(httpServiceAddr), c.http2Client(httpServiceAddr)
	longPath := "/hello/" + strings.Repeat("x", 6000)
	observeSettings(t, http1)
	observeSettings(t, http2)
	all, inUse := configParts{}, configParts{}
	var streams []echoStream
	for step, i := range random.Perm(len(editableSettings)) {
		m.waitForConfigAfter(t, 0)
		all.addConfig(m.server.CompiledConfig())
		// These connections stay idle for the rest of the test.
		doRequest(t, c.http1Client(httpServiceAddr), "GET", "http://helloworld/hello", "")
		doRequest(t, c.http2Client(httpServiceAddr), "GET", "http://helloworld/hello", "")
		for _, addr := range []string{httpServiceAddr, protocolSniffingServiceAddr} {
			_, err := c.openTunnel(addr)
			testutil.NoError(t, err)
		}
		_, _ = c.openTunnel("10.96.9.9:80") // the failure's record must not keep the listener
		if step%4 == 1 {
			session, err := c.openTunnel(tcpServiceAddr)
			testutil.NoError(t, err)
			streams = append(streams, echoStream{session, session},
				openEchoStream(t, c.http2Client(httpServiceAddr), "/hello/stream"))
			addPart(inUse, m.server.CompiledConfig().Clusters[httpClusterName], "")
			m.server.CompiledConfig().EachChain(func(c *compiled.Chain) {
				if c.Name == httpFilterChainName || strings.Contains(c.Name, "|9000|") {
					inUse.addChain(c)
				}
			})
		}

		edited := editableSettings[i]
		next := (v[edited] + 1) % 3
		v[editableSettings[random.IntN(len(editableSettings))]] = random.Uint32N(3)
		v[edited] = next
		v.publish(m)
		m.waitForConfigAfter(t, 0)
		t.Run(edited, func(t *testing.T) {
			fresh := v.start(t).newHBONEClient("sleep")
			got := slices.Concat(observeSettings(t, http1, longPath), observeSettings(t, http2))
			want := slices.Concat(observeSettings(t, fresh.http1Client(httpServiceAddr), longPath),
				observeSettings(t, fresh.http2Client(httpServiceAddr)))
			for i := range want {
				if got[i] != want[i] {
					t.Errorf("with %v, got %s, want a new waypoint's %s", v, got[i], want[i])
				}
			}
		})
		for _, s := range streams {
			s.checkEcho(t)
		}
	}
	inUse.addConfig(m.server.CompiledConfig())
	testutil.Eventually(t, "replaced configurations to be collected", func() error {
		runtime.GC()
		for w, describe := range all {
			if name := describe(); name != "" && inUse[w] == nil {
				return fmt.Errorf("%s is still alive", name)
			}
		}
		return nil
	})
}

// An HTTP/2 client has been told the old limits, so it must reconnect.
func TestHTTP2ClientGetsNewHeaderLimit(t *testing.T) {
	t.Parallel()
	m := meshVersion{}.start(t)
	c := m.newHBONEClient("sleep").http2Client(httpServiceAddr)
	stream := openEchoStream(t, c, "/hello/stream")
	m.pushConfigAndWait(t, func() { meshVersion{"header limit": 1}.publish(m) })
	doRequest(t, c, "GET", "http://helloworld/hello", "")
	if status, _ := doRequest(t, c, "GET", "http://helloworld/hello/"+strings.Repeat("x", 6000), ""); status != 200 {
		t.Errorf("status = %d, want 200", status)
	}
	stream.checkEcho(t)
}

func TestUnknownFieldFailsClosedOnlyIfItCanAffectAccess(t *testing.T) {
	t.Parallel()
	field := protowire.AppendVarint(protowire.AppendTag(nil, 900, protowire.VarintType), 1)
	for where, want := range map[string]int{
		"tracing": 200, "request ID": 200, "grpc_stats": 200, "cors": 200, "fault": 200,
		"manager": 500, "rbac": 500, "router": 500,
	} {
		t.Run(where, func(t *testing.T) {
			m := newSampleMesh(t, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
				switch where {
				case "tracing":
					h.GetTracing().ProtoReflect().SetUnknown(field)
				case "request ID":
					h.GetRequestIdExtension().ProtoReflect().SetUnknown(field)
				case "manager":
					h.ProtoReflect().SetUnknown(field)
				}
				for _, f := range h.GetHttpFilters() {
					if config := f.GetTypedConfig(); strings.HasSuffix(f.GetName(), where) {
						config.Value = append(config.Value, field...)
					}
				}
			}))
			m.startHelloPods()
			m.startWaypoint(waypoint.DrainOptions{GracePeriod: time.Millisecond})
			testutil.WaitFor(t, "the report", func() bool {
				return strings.Contains(fmt.Sprint(m.server.Problems().ListActiveProblems()), "newer API")
			})
			c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
			if status, _ := doRequest(t, c, "GET", "http://helloworld/hello", ""); status != want {
				t.Errorf("status = %d, want %d", status, want)
			}
		})
	}
}
