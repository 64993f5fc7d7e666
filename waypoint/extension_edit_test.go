package waypoint_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	matchingv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/common/matching/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	wasmfilterv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// An editedMesh is a mesh whose Service runs extensions that a test edits.
type editedMesh struct{ *fakeMeshEnvironment }

// startEditedMesh starts a mesh with the extensions that configure adds. Its Go
// filter "mark" responds with the configured mark in x-greeting.
func startEditedMesh(t *testing.T, configure func(editedMesh)) editedMesh {
	m := editedMesh{newSampleMesh(t, removeRBACFilters)}
	m.extensions = append(m.extensions, extend.Middleware("mark",
		func(c struct{ Mark string }) func(http.Handler) http.Handler {
			return func(next http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Set("X-Greeting", c.Mark)
					next.ServeHTTP(w, r)
				})
			}
		}))
	m.startHTTPBackend(helloHandler("v1"))
	configure(m)
	m.startWaypoint()
	return m
}

// setInline replaces the filters named "ext" with the given ones.
func (m editedMesh) setInline(configs ...proto.Message) {
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters = slices.DeleteFunc(h.HttpFilters, func(f *hcmv3.HttpFilter) bool { return f.GetName() == "ext" })
		for _, c := range configs {
			h.HttpFilters = slices.Insert(h.HttpFilters, 0, httpFilter(m.t, "ext", c))
		}
	}))
}

// setDiscovered publishes the filter "ext" through ECDS.
func (m editedMesh) setDiscovered(config proto.Message) {
	packed := testutil.Any(config)
	m.ads.Set(&corev3.TypedExtensionConfig{Name: "ext", TypedConfig: packed})
	if m.server != nil {
		return
	}
	m.editMainListener(addWasmPluginFilter, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters[0].GetConfigDiscovery().TypeUrls = []string{packed.GetTypeUrl()}
	}))
}

// setRouteScript gives the route for /hello its own settings for "ext".
func (m editedMesh) setRouteScript(config *luav3.LuaPerRoute) {
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		for _, r := range h.GetRouteConfig().GetVirtualHosts()[0].GetRoutes() {
			if r.GetRoute() != nil {
				r.TypedPerFilterConfig = map[string]*anypb.Any{"ext": testutil.Any(config)}
			}
		}
	}))
}

// get returns the status of a request, followed by its x-greeting headers.
func (m editedMesh) get(path string) string {
	req, err := http.NewRequest(http.MethodGet, "http://helloworld"+path, nil)
	testutil.NoError(m.t, err)
	req.Header.Set("X-Do", "greet response greeting")
	resp, err := m.newHBONEClient("sleep").http1Client(httpServiceAddr).Do(req)
	testutil.NoError(m.t, err)
	testutil.NoError(m.t, resp.Body.Close())
	return strings.Join(append([]string{fmt.Sprint(resp.StatusCode)}, resp.Header.Values("X-Greeting")...), " ")
}

func (m editedMesh) await(path, want string) {
	m.t.Helper()
	testutil.Eventually(m.t, "GET "+path, func() error {
		if got := m.get(path); got != want {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
}

// denyAdmin adds a policy that denies /hello/admin, and checks that it applies.
// It sends the request only once the policy is active, because the proxy resets
// an earlier request whose response has begun.
func (m editedMesh) denyAdmin() {
	m.t.Helper()
	m.editMainListener(withDenyPolicyForPath(m.t, "/hello/admin"))
	testutil.WaitFor(m.t, "the new policy", func() bool {
		found := false
		m.server.CompiledConfig().EachFilter(func(f any) {
			found = found || f.(interface{ Name() string }).Name() == "deny"
		})
		return found
	})
	if got := m.get("/hello/admin"); !strings.HasPrefix(got, "403") {
		m.t.Errorf("with the new policy, got %q, want status 403", got)
	}
}

// awaitStale waits until the proxy reports stale configuration with each of the
// words in its reason. Without words, it waits until no such report is left.
func (m *fakeMeshEnvironment) awaitStale(words ...string) {
	m.t.Helper()
	testutil.Eventually(m.t, fmt.Sprintf("the report of stale configuration to match %q", words), func() error {
		reasons := ""
		for _, p := range m.server.Problems().ListActiveProblems() {
			if p.Kind == problems.ConfigStale {
				reasons += p.Reason
			}
		}
		missing := slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(reasons, w) })
		if missing || (len(words) == 0 && reasons != "") {
			return fmt.Errorf("got %q", reasons)
		}
		return nil
	})
}

// luaSource returns a script that adds mark to x-greeting. A quote in mark makes
// it invalid.
func luaSource(mark string) *corev3.DataSource {
	code := `function envoy_on_response(h) h:headers():add("x-greeting", "` + mark + `") end`
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: code}}
}

func luaFilter(mark string) proto.Message { return &luav3.Lua{DefaultSourceCode: luaSource(mark)} }

func luaFilterWithCode(code string) proto.Message {
	return &luav3.Lua{DefaultSourceCode: &corev3.DataSource{
		Specifier: &corev3.DataSource_InlineString{InlineString: code},
	}}
}

// pluginFilter returns a plugin with the given module, which is a file name or
// the image of a compiled-in filter.
func pluginFilter(module, config string, policy wasmv3.FailurePolicy) proto.Message {
	code := wasmModuleFileSource(module)
	if strings.HasPrefix(module, "oci:") {
		code.Specifier = &corev3.AsyncDataSource_Remote{
			Remote: &corev3.RemoteDataSource{HttpUri: &corev3.HttpUri{Uri: module}},
		}
	}
	f := wasmFilter(config, code)
	f.Config.Name = "default.guard"
	f.Config.FailurePolicy = policy
	return f
}

func TestInvalidEditKeepsRunningExtension(t *testing.T) {
	type edit struct {
		first, invalid, fixed proto.Message
		wantFirst, wantFixed  string
		newPod                string
	}
	wrapped := func(m proto.Message) proto.Message {
		return &matchingv3.ExtensionWithMatcher{
			ExtensionConfig: &corev3.TypedExtensionConfig{Name: "inner", TypedConfig: testutil.Any(m)},
		}
	}
	edits := map[string]edit{
		"Lua": {luaFilter("one"), luaFilter(`"`), luaFilter("two"), "200 one", "200 two", "fail closed"},
		// istiod drops a mistyped field, such as inline_strng.
		"Lua without a source": {
			luaFilter("one"), &luav3.Lua{DefaultSourceCode: &corev3.DataSource{}}, luaFilter("two"),
			"200 one", "200 two", "fail closed",
		},
		"Lua with a matcher": {
			wrapped(luaFilter("one")), wrapped(luaFilter(`"`)), wrapped(luaFilter("two")),
			"200 one", "200 two", "fail closed",
		},
	}
	for policy, newPod := range map[wasmv3.FailurePolicy]string{
		wasmv3.FailurePolicy_FAIL_CLOSED: "fail closed",
		wasmv3.FailurePolicy_FAIL_OPEN:   "skip the plugin",
	} {
		const mark, limit = "oci://gowaypoint.invalid/mark", "oci://gowaypoint.invalid/ratelimit"
		plugin := func(module, config string) proto.Message { return pluginFilter(module, config, policy) }
		one, two := plugin("plugin.wasm", "one"), plugin("plugin.wasm", "two")
		mistakes := map[string]proto.Message{
			"Wasm configuration": plugin("plugin.wasm", "refuse"),
			"unknown Go filter":  plugin(mark+"s", "{}"),
		}
		if policy == wasmv3.FailurePolicy_FAIL_OPEN { // see TestOnlyMissingModuleFailsClosed
			mistakes["missing module"] = plugin("plugni.wasm", "one")
			mistakes["invalid module"] = plugin("wat/xds.wat", "one")
		}
		for name, invalid := range mistakes {
			edits[name+", "+policy.String()] = edit{one, invalid, two, "200 one", "200 two", newPod}
		}
		edits["Go filter, "+policy.String()] = edit{
			plugin(mark, `{"mark": "one"}`), plugin(mark, `{"mrak": "two"}`), plugin(mark, `{"mark": "two"}`),
			"200 one", "200 two", newPod,
		}
		rate := func(rate string) proto.Message {
			return plugin(limit, `{"limits": [{"rate": "`+rate+`", "paths": ["/hello"]}]}`)
		}
		edits["rate limit, "+policy.String()] = edit{rate("1/h"), rate("9rps"), rate("999/s"), "429", "200", newPod}
	}
	sources := map[string]func(editedMesh, proto.Message){
		"ECDS":   editedMesh.setDiscovered,
		"inline": func(m editedMesh, config proto.Message) { m.setInline(config) },
	}
	for source, set := range sources {
		for name, tc := range edits {
			t.Run(source+"/"+name, func(t *testing.T) {
				m := startEditedMesh(t, func(m editedMesh) { set(m, tc.first) })
				m.await("/hello", tc.wantFirst)

				set(m, tc.invalid)
				m.awaitStale("a new pod would " + tc.newPod)
				if source == "ECDS" {
					m.waitForNACK(t, "a new pod would "+tc.newPod)
				}
				m.denyAdmin()
				m.waitForNACK(t, "a new pod would "+tc.newPod)
				if got := m.get("/hello"); got != tc.wantFirst {
					t.Errorf("after the invalid edit, got %q, want %q", got, tc.wantFirst)
				}
				if line := m.findMetricLine(`waypoint_config_behind{serves="last_good"}`); !strings.HasSuffix(line, " 1") {
					t.Errorf("metric = %q, want the value 1", line)
				}

				set(m, tc.fixed)
				m.await("/hello", tc.wantFixed)
				m.awaitStale()
			})
		}
	}
}

func TestOnlyMissingModuleFailsClosed(t *testing.T) {
	plugin := func(module string) proto.Message {
		return pluginFilter(module, "one", wasmv3.FailurePolicy_FAIL_CLOSED)
	}
	for source, set := range map[string]func(editedMesh, proto.Message){
		"ECDS":   editedMesh.setDiscovered,
		"inline": func(m editedMesh, config proto.Message) { m.setInline(config) },
	} {
		t.Run(source, func(t *testing.T) {
			m := startEditedMesh(t, func(m editedMesh) { set(m, plugin("plugin.wasm")) })
			for module, reason := range map[string]string{"wat/xds.wat": "WebAssembly", "wat": "is a directory"} {
				set(m, plugin(module))
				m.awaitStale(reason, "a new pod would fail closed")
				if got := m.get("/hello"); got != "200 one" {
					t.Errorf("after an update to %s, got %q, want the previous version", module, got)
				}
			}
			set(m, plugin("plugni.wasm"))
			m.await("/hello", "500")
			set(m, plugin("plugin.wasm"))
			m.await("/hello", "200 one")
		})
	}
}

// One edit can change both a listener and an ECDS resource.
func TestInvalidDiscoveredEditKeepsOtherScripts(t *testing.T) {
	setOther := func(m editedMesh, mark string) {
		m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			h.HttpFilters = slices.DeleteFunc(h.HttpFilters, func(f *hcmv3.HttpFilter) bool { return f.GetName() == "other" })
			h.HttpFilters = slices.Insert(h.HttpFilters, 0, httpFilter(t, "other", luaFilter(mark)))
		}))
	}
	m := startEditedMesh(t, func(m editedMesh) {
		m.setDiscovered(luaFilter("a"))
		setOther(m, "b")
	})
	m.setDiscovered(&luav3.Lua{DefaultSourceCode: &corev3.DataSource{}})
	m.awaitStale("a new pod would fail closed")
	setOther(m, "c")
	m.denyAdmin()
	if got := m.get("/hello"); got != "200 a b" {
		t.Errorf("got %q, want both previous scripts", got)
	}
}

// A plugin that requests skip is not a running version.
func TestSkippedPluginIsNotKept(t *testing.T) {
	m := startEditedMesh(t, func(m editedMesh) {
		m.setDiscovered(pluginFilter("plugin.wasm", "refuse", wasmv3.FailurePolicy_FAIL_OPEN))
	})
	m.await("/hello", "200")
	m.setDiscovered(pluginFilter("plugin.wasm", "refuse", wasmv3.FailurePolicy_FAIL_CLOSED))
	m.await("/hello", "500")
}

// EnvoyFilters often give all their scripts the same name.
func TestInvalidEditAmongScriptsWithOneName(t *testing.T) {
	a, b, c, typo := luaFilter("a"), luaFilter("b"), luaFilter("c"), luaFilter(`"`)
	m := startEditedMesh(t, func(m editedMesh) { m.setInline(a, b) })
	m.await("/hello", "200 a b")
	m.setInline(typo, c) // a is deleted, b has a typo, and c is new
	m.awaitStale("a new pod would fail closed")
	m.denyAdmin()
	m.await("/hello", "200 a b")
	m.setInline(c, a)
	m.await("/hello", "200 c a")
	m.setInline(typo, c, a) // a new script has no previous version
	m.await("/hello", "500")
}

func TestInvalidEditKeepsScriptOfRoute(t *testing.T) {
	script := func(mark string) *luav3.LuaPerRoute {
		return &luav3.LuaPerRoute{Override: &luav3.LuaPerRoute_SourceCode{SourceCode: luaSource(mark)}}
	}
	m := startEditedMesh(t, func(m editedMesh) {
		m.setInline(&luav3.Lua{})
		m.setRouteScript(script("one"))
	})
	m.setRouteScript(script(`"`))
	m.waitForNACK(t, "a new pod would fail closed")
	m.editMainListener(editHTTPConnManager(newRoutePrepender("/hello/new", &routev3.Route{
		Action: &routev3.Route_DirectResponse{DirectResponse: &routev3.DirectResponseAction{Status: 418}},
	})))
	m.await("/hello/new", "418") // only the invalid route waits
	m.await("/hello", "200 one")

	// istiod drops a mistyped field, such as inline_strng.
	m.setRouteScript(&luav3.LuaPerRoute{Override: &luav3.LuaPerRoute_SourceCode{SourceCode: &corev3.DataSource{}}})
	m.denyAdmin()
	m.await("/hello", "200 one")

	// With another match, it is a new route, whose script has no previous version.
	m.setRouteScript(script(`"`))
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		for _, r := range h.GetRouteConfig().GetVirtualHosts()[0].GetRoutes() {
			if r.GetRoute() != nil {
				r.Match = &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/he"}}
			}
		}
	}))
	m.await("/hello", "500")
	m.setRouteScript(script("two"))
	m.await("/hello", "200 two")
	m.await("/hello/new", "418")
	m.awaitStale()
}

func TestInvalidEditThatAlsoAddsFilter(t *testing.T) {
	plugin := func(name, config string) proto.Message {
		f := pluginFilter("oci://gowaypoint.invalid/mark", config, wasmv3.FailurePolicy_FAIL_OPEN)
		f.(*wasmfilterv3.Wasm).Config.Name = name
		return f
	}
	const a, b, typo, typo2 = `{"mark": "a"}`, `{"mark": "b"}`, `{"mrak": "a"}`, `{"mrak": "b"}`
	type filters = []proto.Message
	guard := filters{plugin("guard", a)}
	for name, tc := range map[string]struct {
		before, after filters
		want          string
	}{
		"Lua":                 {filters{luaFilter("a")}, filters{luaFilter(`"`), luaFilter("b")}, "200 a"},
		"another plugin name": {guard, filters{plugin("guard", typo), plugin("new", typo)}, "200 a"},
		"the same name":       {guard, filters{plugin("guard", typo), plugin("guard", b)}, "200 a"},
		"both invalid":        {guard, filters{plugin("guard", typo), plugin("guard", typo2)}, "200 a"},
		"renamed":             {guard, filters{plugin("x", typo), plugin("y", b)}, "200 a"},
		"one of two removed": {
			filters{plugin("guard", a), plugin("guard", b)}, filters{plugin("guard", typo)}, "200 a b",
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := startEditedMesh(t, func(m editedMesh) { m.setInline(tc.before...) })
			m.setInline(tc.after...)
			m.awaitStale("a new pod would")
			m.denyAdmin() // the result must survive the next update
			if got := m.get("/hello"); got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// istiod puts the Lua of a TrafficExtension in the listener, and sends its Wasm
// through ECDS under the same name.
func TestInvalidEditThatChangesKind(t *testing.T) {
	plugin := func(config string) proto.Message {
		return pluginFilter("plugin.wasm", config, wasmv3.FailurePolicy_FAIL_OPEN)
	}
	m := startEditedMesh(t, func(m editedMesh) { m.setInline(luaFilter("lua")) })
	m.await("/hello", "200 lua")
	m.setDiscovered(plugin("refuse"))
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpFilters = h.GetHttpFilters()[1:]
	}), addWasmPluginFilter)
	m.awaitStale("a new pod would skip the plugin")
	m.await("/hello", "200 lua")

	m.setDiscovered(plugin("wasm"))
	m.await("/hello", "200 wasm")
	m.setInline(luaFilter(`"`))
	m.awaitStale("a new pod would fail closed")
	m.await("/hello", "200 wasm")
	m.setInline(luaFilter("two"))
	m.await("/hello", "200 two")
	m.awaitStale()
}

// A route's first script is a new guard, even if its filter is not new.
func TestNewInvalidScriptOfRouteFailsClosed(t *testing.T) {
	m := startEditedMesh(t, func(m editedMesh) { m.setInline(luaFilter("one")) })
	m.setRouteScript(&luav3.LuaPerRoute{Override: &luav3.LuaPerRoute_SourceCode{SourceCode: luaSource(`"`)}})
	testutil.WaitFor(t, "status 500", func() bool { return strings.HasPrefix(m.get("/hello"), "500") })
}
