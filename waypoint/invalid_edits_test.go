package waypoint_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

var editedPaths = []string{"/a", "/a/b", "/b", "/c"}

// A serviceVersion is one version of a Service's configuration. Each part adds its
// mark to the requests that it handles, so the backend shows which versions a
// request has passed.
type serviceVersion struct {
	routes      []routeVersion
	scripts     []codeVersion
	guard       codeVersion // a FAIL_CLOSE plugin
	optional    codeVersion // a FAIL_OPEN plugin
	denied      []string    // one DENY policy for each path
	invalidHost bool
}

type routeVersion struct {
	prefix, mark string
	denies       bool
	hasScript    bool
	mistake      string // "header", "script" or "match"
}

type codeVersion struct {
	name, mark string
	denies     string // a path
	invalid    bool
}

func (v serviceVersion) clone() serviceVersion {
	v.routes = slices.Clone(v.routes)
	v.scripts = slices.Clone(v.scripts)
	v.denied = slices.Clone(v.denied)
	return v
}

// failsAll reports whether a mistake concerns every request.
func (v serviceVersion) failsAll() bool {
	return v.invalidHost || v.guard.invalid ||
		slices.ContainsFunc(v.scripts, func(s codeVersion) bool { return s.invalid }) ||
		slices.ContainsFunc(v.routes, func(r routeVersion) bool { return r.mistake == "match" })
}

// fails reports whether a mistake concerns the requests for path.
func (v serviceVersion) fails(path string) bool {
	i := slices.IndexFunc(v.routes, func(r routeVersion) bool { return strings.HasPrefix(path, r.prefix) })
	return v.failsAll() || (i >= 0 && v.routes[i].mistake != "")
}

func (v serviceVersion) isValid() bool {
	return !v.failsAll() && !v.optional.invalid &&
		!slices.ContainsFunc(v.routes, func(r routeVersion) bool { return r.mistake != "" })
}

func (c codeVersion) lua() *corev3.DataSource {
	code := fmt.Sprintf(`function envoy_on_request(h)
		if h:headers():get(":path") == %q then h:respond({[":status"] = "403"}, "") end
		h:headers():add("x-mark", %q)
	end`, c.denies, c.mark)
	if c.invalid {
		code += " edn"
	}
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: code}}
}

func (c codeVersion) plugin(policy wasmv3.FailurePolicy) *corev3.TypedExtensionConfig {
	image := "oci://gowaypoint.invalid/mark"
	if c.invalid {
		image += "s"
	}
	config := pluginFilter(image, fmt.Sprintf(`{"mark": %q, "denies": %q}`, c.mark, c.denies), policy)
	return &corev3.TypedExtensionConfig{Name: c.name, TypedConfig: testutil.Any(config)}
}

var markingPlugin = extend.Middleware("mark", func(c struct{ Mark, Denies string }) func(http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == c.Denies {
				w.WriteHeader(http.StatusForbidden)
				return
			}
			r.Header.Add("X-Mark", c.Mark)
			next.ServeHTTP(w, r)
		})
	}
})

func addedHeader(name, value string) []*corev3.HeaderValueOption {
	return []*corev3.HeaderValueOption{{Header: &corev3.HeaderValue{Key: name, Value: value}}}
}

func (r routeVersion) route() *routev3.Route {
	out := &routev3.Route{
		Match: &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: r.prefix}},
		Action: &routev3.Route_Route{Route: &routev3.RouteAction{
			ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: httpClusterName},
			PrefixRewrite:    "/" + r.mark + "/",
		}},
	}
	if r.denies {
		out.Action = directResponseRoute(http.StatusForbidden).GetAction()
	}
	if r.hasScript || r.mistake == "script" {
		code := codeVersion{mark: r.mark, invalid: r.mistake == "script"}
		script := &luav3.LuaPerRoute{Override: &luav3.LuaPerRoute_SourceCode{SourceCode: code.lua()}}
		out.TypedPerFilterConfig = map[string]*anypb.Any{"route script": testutil.Any(script)}
	}
	switch r.mistake {
	case "header":
		out.RequestHeadersToAdd = addedHeader("x-share", "100%")
	case "match":
		out.Match.PathSpecifier = &routev3.RouteMatch_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: "("}}
	}
	return out
}

// resources returns the listener and the plugins of v.
func (v serviceVersion) resources(m *fakeMeshEnvironment) []proto.Message {
	l := m.sampleListener("main_internal")
	removeRBACFilters(l)
	addWasmPluginFilter(l)
	editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		var filters []*hcmv3.HttpFilter
		for _, path := range v.denied {
			filters = append(filters, httpFilter(m.t, "deny", &httprbacv3.RBAC{Rules: denyRules(path)}))
		}
		for _, name := range []string{v.guard.name, v.optional.name} {
			filters = append(filters, &hcmv3.HttpFilter{Name: name, ConfigType: h.GetHttpFilters()[0].GetConfigType()})
		}
		for _, s := range v.scripts {
			filters = append(filters, httpFilter(m.t, s.name, &luav3.Lua{DefaultSourceCode: s.lua()}))
		}
		filters = append(filters, httpFilter(m.t, "route script", &luav3.Lua{}))
		h.HttpFilters = slices.Concat(filters, h.GetHttpFilters()[1:])
		host := h.GetRouteConfig().GetVirtualHosts()[0]
		host.Routes = nil
		for _, r := range v.routes {
			host.Routes = append(host.Routes, r.route())
		}
		if v.invalidHost {
			host.ResponseHeadersToAdd = addedHeader("link", "</a%20b.css>")
		}
	})(l)
	return []proto.Message{
		l, v.guard.plugin(wasmv3.FailurePolicy_FAIL_CLOSED), v.optional.plugin(wasmv3.FailurePolicy_FAIL_OPEN),
	}
}

func (v serviceVersion) start(t *testing.T) *fakeMeshEnvironment {
	m := newSampleMesh(t)
	m.logger = slog.New(slog.DiscardHandler)
	m.extensions = append(m.extensions, markingPlugin)
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.URL.Path, r.Header.Values("X-Mark"))
	})
	for _, r := range v.resources(m) {
		m.ads.Set(r)
	}
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: time.Millisecond})
	return m
}

// observePaths returns the status of each path, and what the backend saw.
func observePaths(t *testing.T, c *http.Client) map[string]string {
	seen := map[string]string{}
	for _, path := range editedPaths {
		status, body := doRequest(t, c, http.MethodGet, "http://helloworld"+path, "")
		if status != http.StatusOK {
			body = ""
		}
		seen[path] = fmt.Sprint(status, body)
	}
	return seen
}

// A serviceEditor makes random edits, with and without mistakes.
type serviceEditor struct {
	*rand.Rand
	marks int
}

func (e *serviceEditor) mark() string {
	e.marks++
	return fmt.Sprint("v", e.marks)
}

func (e *serviceEditor) path() string { return editedPaths[e.IntN(len(editedPaths))] }

func (e *serviceEditor) code(name string, invalid bool) codeVersion {
	c := codeVersion{name: name, mark: name + e.mark(), invalid: invalid}
	if e.IntN(3) == 0 {
		c.denies = e.path()
	}
	return c
}

func (e *serviceEditor) route(prefix string, invalid bool) routeVersion {
	r := routeVersion{prefix: prefix, mark: e.mark(), denies: e.IntN(5) == 0, hasScript: e.IntN(2) == 0}
	if invalid {
		r.mistake = []string{"header", "header", "header", "script", "script", "match"}[e.IntN(6)]
	}
	return r
}

// editListener changes one route, script or policy of v.
func (e *serviceEditor) editListener(v *serviceVersion, invalid bool) {
	r, s := e.IntN(len(v.routes)), e.IntN(len(v.scripts))
	switch e.IntN(10) {
	case 0, 1:
		v.routes = slices.Insert(v.routes, r, e.route(e.path(), invalid))
	case 2, 3, 4:
		v.routes[r] = e.route(v.routes[r].prefix, invalid)
	case 5:
		if len(v.routes) > 1 {
			v.routes = slices.Delete(v.routes, r, r+1)
		}
		v.invalidHost = v.invalidHost || invalid
	case 6:
		v.scripts[s] = e.code(v.scripts[s].name, invalid)
	case 7:
		if len(v.scripts) > 1 {
			v.scripts = slices.Delete(v.scripts, s, s+1)
		} else {
			v.scripts = append(v.scripts, e.code("script"+e.mark(), invalid))
		}
	default:
		if len(v.denied) > 0 && e.IntN(2) == 0 {
			v.denied = v.denied[1:]
		} else {
			v.denied = append(v.denied, e.path())
		}
	}
}

// edit returns the next version of v. Each plugin is a resource of its own, so an
// update changes either one plugin or the listener.
func (e *serviceEditor) edit(v serviceVersion) serviceVersion {
	v = v.clone()
	invalid := e.IntN(2) == 0
	switch n := e.IntN(12); {
	case n == 0 || (n < 6 && v.guard.invalid):
		v.guard = e.code(v.guard.name, invalid && !v.guard.invalid)
	case n == 1 || (n < 6 && v.optional.invalid):
		v.optional = e.code(v.optional.name, invalid && !v.optional.invalid)
	case n < 6 && !v.isValid():
		v.invalidHost = false
		for i := range v.routes {
			v.routes[i].mistake = ""
		}
		for i := range v.scripts {
			v.scripts[i].invalid = false
		}
	default:
		e.editListener(&v, invalid)
		for range e.IntN(3) {
			e.editListener(&v, false)
		}
	}
	return v
}

// An editSeries is a proxy that receives a series of edits, with the versions that
// it may still use.
type editSeries struct {
	mesh   *fakeMeshEnvironment
	client *http.Client
	newest serviceVersion
	// earlier holds all previous versions. An invalid FAIL_OPEN plugin is replaced by
	// its last valid version, which is the first exception to the rule.
	earlier []serviceVersion
	// followsValid is true if the version before the newest had no mistake.
	followsValid bool
	// freshResponses caches the responses of new proxies.
	freshResponses map[string]map[string]string
}

func (s *editSeries) fresh(t *testing.T, v serviceVersion, path string) string {
	key := fmt.Sprint(v)
	if s.freshResponses[key] == nil {
		t.Run("new proxy", func(t *testing.T) {
			s.freshResponses[key] = observePaths(t, v.start(t).newHBONEClient("sleep").http1Client(httpServiceAddr))
		})
	}
	return s.freshResponses[key][path]
}

func (s *editSeries) push(t *testing.T, next serviceVersion) {
	old := s.newest.resources(s.mesh)
	for i, r := range next.resources(s.mesh) {
		if !proto.Equal(r, old[i]) {
			s.mesh.pushConfigAndWait(t, func() { s.mesh.ads.Set(r) })
		}
	}
	s.earlier = append(s.earlier, s.withRunningPlugin(s.newest))
	s.followsValid = s.newest.isValid()
	s.newest = next
}

func (s *editSeries) withRunningPlugin(v serviceVersion) serviceVersion {
	if v.optional.invalid {
		v.optional = s.earlier[len(s.earlier)-1].optional
	}
	return v
}

// lastValid returns the versions that a held request for path may use. One is the
// last that was valid for this request. All held routes share one version, so the
// other is the last in which the routes of all requests were valid.
func (s *editSeries) lastValid(path string) (versions []serviceVersion) {
	for _, isValid := range []func(serviceVersion) bool{
		func(v serviceVersion) bool { return !v.fails(path) },
		func(v serviceVersion) bool { return !slices.ContainsFunc(editedPaths, v.fails) },
	} {
		i := len(s.earlier) - 1
		for !isValid(s.earlier[i]) {
			i--
		}
		versions = append(versions, s.earlier[i])
	}
	return versions
}

// isEarlierResponse reports whether got is the response of one of the versions,
// possibly with plugins from a later valid update, which is the third exception.
func (s *editSeries) isEarlierResponse(t *testing.T, versions []serviceVersion, path, got string) bool {
	for _, v := range versions {
		if got == s.fresh(t, v, path) {
			return true
		}
		for _, later := range slices.Backward(append(slices.Clone(s.earlier), s.newest)) {
			if later.guard == v.guard && later.optional == v.optional {
				break
			}
			updated := v
			updated.guard = later.guard
			updated.optional = later.optional
			if !later.guard.invalid && !later.optional.invalid && got == s.fresh(t, updated, path) {
				return true
			}
		}
	}
	return false
}

// mustHold reports whether the previous version certainly serves in place of the
// newest: it was valid, and no invalid script can be new.
func (s *editSeries) mustHold() bool {
	previous := s.earlier[len(s.earlier)-1]
	hasNewInvalidScript := slices.ContainsFunc(s.newest.scripts, func(c codeVersion) bool {
		existed := slices.ContainsFunc(previous.scripts, func(old codeVersion) bool { return old.name == c.name })
		return c.invalid && !existed
	})
	hasInvalidRouteScript := slices.ContainsFunc(s.newest.routes, func(r routeVersion) bool {
		return r.mistake == "script"
	})
	return s.followsValid && !hasNewInvalidScript && !hasInvalidRouteScript
}

// check compares the responses with those of new proxies. It returns how many
// requests a mistake concerns, and how many of those were served.
func (s *editSeries) check(t *testing.T) (affected, served int) {
	newest := s.withRunningPlugin(s.newest)
	for path, got := range observePaths(t, s.client) {
		isServed := strings.HasPrefix(got, "200")
		describe := func() string {
			return fmt.Sprintf("GET %s: got %q\nnewest: %+v\nearlier: %+v", path, got, s.newest, s.earlier)
		}
		if isServed && slices.Contains(newest.denied, path) {
			t.Fatalf("a new DENY does not apply to %s", describe())
		}
		if !newest.fails(path) {
			// A FAIL_OPEN plugin that cannot run holds an update that changes a check.
			if want := s.fresh(t, newest, path); got == want && got != "500" {
				continue
			} else if !s.newest.optional.invalid {
				t.Fatalf("want the newest version's %q for %s", want, describe())
			}
		}
		affected++
		if got == "500" && s.mustHold() {
			t.Fatalf("want the previous version's response to %s", describe())
		}
		if isServed {
			served++
			if !s.isEarlierResponse(t, s.lastValid(path), path, got) {
				t.Fatalf("no single version gives this response to %s", describe())
			}
		}
	}
	return affected, served
}

// TestInvalidEditsNeverMixVersions applies random edits to routes, extensions and
// policies, with mistakes among them. A request that no mistake concerns must get
// the response of a new proxy. Any other must be denied, or get the response of a new
// proxy with the last valid configuration. It may fail only after an earlier mistake,
// or if the invalid script is new.
func TestInvalidEditsNeverMixVersions(t *testing.T) {
	t.Parallel()
	affected, served := 0, 0
	for seed := range testutil.Scaled[uint64](30) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			e := &serviceEditor{Rand: rand.New(rand.NewPCG(seed, 113))}
			first := serviceVersion{
				routes:   []routeVersion{{prefix: "/a", mark: e.mark(), hasScript: true}, {prefix: "/", mark: e.mark()}},
				scripts:  []codeVersion{e.code("script", false)},
				guard:    codeVersion{name: "guard", mark: "guard"},
				optional: codeVersion{name: "optional", mark: "optional"},
			}
			s := &editSeries{mesh: first.start(t), newest: first, freshResponses: map[string]map[string]string{}}
			s.client = s.mesh.newHBONEClient("sleep").http1Client(httpServiceAddr)
			for range 12 {
				s.push(t, e.edit(s.newest))
				a, n := s.check(t)
				affected += a
				served += n
			}
		})
	}
	t.Logf("mistakes concerned %d requests, of which %d were served", affected, served)
	if served == 0 {
		t.Errorf("none of the %d requests that a mistake concerned was served, want the held ones to be", affected)
	}
}
