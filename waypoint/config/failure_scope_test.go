package config

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// A yamlProxy describes the listener "l", its chains and the cluster "c". Each
// string is YAML in flow style that ends with a comma, in which "@http." starts the
// type of an HTTP filter.
type yamlProxy struct {
	listener, cluster string
	chains            []yamlChain
	resources         string
}

type yamlChain struct{ statPrefix, options, filters, router, routes, rds string }

func oneChain(c yamlChain) yamlProxy { return yamlProxy{chains: []yamlChain{c}} }

// addTo validates p and adds it to res.
func (p yamlProxy) addTo(t *testing.T, res *Resources) {
	t.Helper()
	text := `[` + p.resources + `{@envoy.config.cluster.v3.Cluster, ` + p.cluster + ` name: c},
		{@envoy.config.listener.v3.Listener, ` + p.listener + ` name: l, internal_listener: {}, filter_chains: [`
	for i, ch := range p.chains {
		routes := `route_config: {virtual_hosts: [{name: v, domains: ["*"], routes: [` + ch.routes +
			`{name: rest, match: {prefix: /}, route: {cluster: c}}]}]},`
		text += fmt.Sprintf(`{name: s%d, filters: [{name: h, typed_config: {@%s, stat_prefix: %s, %s %s
			http_filters: [%s {name: router, typed_config: {@http.router.v3.Router, %s}}]}}]},`,
			i, typeHCM, cmp.Or(ch.statPrefix, "s"), ch.options, cmp.Or(ch.rds, routes), ch.filters, ch.router)
	}
	const prefix = `"@type": type.googleapis.com/`
	text = strings.NewReplacer("@http.", prefix+"envoy.extensions.filters.http.", "@", prefix, "\t", " ").Replace(text)
	testutil.NoError(t, addYAMLResources(res, text+"]}]"))
	for typeURL, name := range map[string]string{TypeListener: "l", TypeCluster: "c"} {
		set := res.ByType(typeURL, false)
		accepted, errs := NewResourceValidator().ValidateUpdate(typeURL, name, set[name], Resource{})
		if len(errs) > 0 {
			t.Fatalf("resource %s was rejected: %v", name, errs)
		}
		set[name] = accepted
	}
}

// pushTo validates p and compiles it with c.
func (p yamlProxy) pushTo(t *testing.T, c *Compiler) (chains []*compiled.Chain, _ *Report) {
	t.Helper()
	var res Resources
	p.addTo(t, &res)
	_, report := c.Compile(res)
	checkProblemReportIsComplete(t, c)
	for _, ch := range c.listeners["l"].chains {
		chains = append(chains, ch.runtimeChain)
	}
	return chains, report
}

func invalidNotes(r *Report) []Note {
	return slices.DeleteFunc(slices.Clone(r.Notes), func(n Note) bool { return !n.Invalid })
}

func TestInvalidOptionalSettingIsDroppedAlone(t *testing.T) {
	options := func(s string) yamlProxy { return oneChain(yamlChain{options: s + ","}) }
	action := func(s string) yamlProxy {
		return oneChain(yamlChain{routes: "{match: {path: /a}, route: {cluster: c, " + s + "}},"})
	}
	cluster := func(s string) yamlProxy { return yamlProxy{cluster: s + ",", chains: []yamlChain{{}}} }
	listener := func(s string) yamlProxy { return yamlProxy{listener: s + ",", chains: []yamlChain{{}}} }
	for _, c := range []struct {
		place      func(string) yamlProxy
		text, note string // the mistake is between bars, and Istio's default follows a third bar
	}{
		{options, `tracing: {custom_tags: [|{tag: a},| {tag: b, literal: {value: b}}]}`, "tracing.custom_tags[0]"},
		{options, `tracing: {|random_sampling: {value: 101},| verbose: true}`, "tracing.random_sampling"},
		{options, `access_log: [{name: a}, |{name: b, filter: {}}|]`, "access_log[1]"},
		{options, `|server_name: "a\n",| merge_slashes: true`, "server_name"},
		{options, `http2_protocol_options: {|initial_stream_window_size: 1,| allow_connect: true}`, "window_size"},
		{action, `retry_policy: {num_retries: 2, |retry_back_off: {base_interval: 0s}|}`, "retry_back_off"},
		{action, `retry_policy: {|retry_back_off: {base_interval: 2s, max_interval: 1s}|}`, "retry_back_off"},
		{action, `hash_policy: [|{header: {}},| {header: {header_name: a}}]`, "hash_policy[0]"},
		{cluster, `outlier_detection: {|max_ejection_percent: 101,| consecutive_5xx: 2}`, "max_ejection_percent"},
		{cluster, `|connect_timeout: 0s,| lb_policy: RANDOM|connect_timeout: 10s,`, "connect_timeout"},
		{options, `|stream_idle_timeout: -1s,| request_timeout: 1s|stream_idle_timeout: 0s,`, "stream_idle_timeout"},
		{options, `common_http_protocol_options: {|idle_timeout: -0.5s,| max_headers_count: 9}`, "idle_timeout"},
		{action, `|timeout: -1s,| idle_timeout: 1s|timeout: 0s,`, "timeout"},
		{action, `retry_policy: {num_retries: 2, |per_try_timeout: -1s|}`, "per_try_timeout"},
		{cluster, `circuit_breakers: {thresholds: [{retry_budget: {|budget_interval: -1s|}}]}`, "budget_interval"},
		{listener, `|listener_filters_timeout: -1s,| stat_prefix: a`, "listener_filters_timeout"},
		{listener, `access_log: [|{name: b, filter: {}}|]`, "access_log[0]"},
	} {
		parts := strings.Split(c.text+"|", "|")
		valid, invalid := c.place(parts[0]+parts[3]+parts[2]), c.place(strings.Join(parts[:3], ""))
		var traced string
		o := fakeOptions()
		o.CompileTracer = func(m *hcmv3.HttpConnectionManager) (*tracing.Tracer, []string, error) {
			traced = m.GetTracing().String()
			return nil, nil, nil
		}
		result := func(c *Compiler) string {
			ch := c.listeners["l"].chains[0]
			h := ch.runtimeChain.HTTP
			return fmt.Sprint(dumpConfig(c.latestConfig), ch.version().decode().routes, h.OptionsHash,
				len(h.AccessLogs), traced, c.latestConfig.Clusters["c"].Outlier)
		}
		running := New(o)
		valid.pushTo(t, running)
		want := result(running)
		for _, compiler := range []*Compiler{running, New(o)} {
			_, report := invalid.pushTo(t, compiler)
			if got := result(compiler); got != want {
				t.Errorf("%s: the result differs from that without the mistake: %s", c.text, golden.Diff(got, want))
			}
			if n := invalidNotes(report); len(n) != 1 || !strings.Contains(n[0].Text, c.note+": ignored") {
				t.Errorf("%s: notes = %v, want one for %s", c.text, n, c.note)
			}
			if _, report = valid.pushTo(t, compiler); len(invalidNotes(report)) > 0 {
				t.Errorf("%s: notes after the fix = %v, want none", c.text, report.Notes)
			}
		}
	}
}

const (
	yamlPolicy        = `{name: p, typed_config: {@http.rbac.v3.RBAC}},`
	yamlFault         = `{name: f, typed_config: {@http.fault.v3.HTTPFault}},`
	yamlInvalidHeader = `request_headers_to_add: [{header: {key: a, value: "100%"}}]`
)

func TestMistakeThatCanAffectAccessFailsChain(t *testing.T) {
	rules := `rules: {policies: {p: {principals: [{any: true}], permissions: [{url_path: {path: {safe_regex: {regex: "("}}}}]}}}`
	for name, ch := range map[string]yamlChain{
		"policy": {filters: `{name: p, typed_config: {@http.rbac.v3.RBAC, ` + rules + `}},`},
		"route's policy": {filters: yamlPolicy, routes: `{match: {path: /a}, route: {cluster: c},
			typed_per_filter_config: {p: {@http.rbac.v3.RBACPerRoute, rbac: {` + rules + `}}}},`},
		"cluster's policy": {filters: yamlPolicy, routes: `{match: {path: /a}, ` + yamlInvalidHeader + `, route: {
			weighted_clusters: {clusters: [{name: c, weight: 1, typed_per_filter_config: {p: {@http.rbac.v3.RBACPerRoute}}}]}}},`},
		"header limit": {options: `max_request_headers_kb: 0,`},
		"negative duration in a guard": {filters: `{name: a, typed_config: {@http.ext_authz.v3.ExtAuthz,
			failure_mode_allow: true, grpc_service: {envoy_grpc: {cluster_name: c}, timeout: -1s}}},`},
		"optional type in a guard": {filters: `{name: j, typed_config: {@http.jwt_authn.v3.JwtAuthentication,
			providers: {p: {remote_jwks: {http_uri: {uri: u, cluster: c}}}}}},`},
	} {
		for _, other := range []string{"", `tracing: {custom_tags: [{}]},`} {
			ch.options += other
			c := New(fakeOptions())
			oneChain(yamlChain{}).pushTo(t, c)
			if chains, _ := oneChain(ch).pushTo(t, c); chains[0].ConfigErr == nil {
				t.Errorf("%s, beside %q: the chain serves, want it to fail closed", name, other)
			}
		}
	}
}

// TestInvalidRouteAffectsOnlyItself edits routes at random. A valid route must
// always be current. An invalid one must use its last valid version or fail closed,
// and it must not fail if all routes were valid before the edit.
func TestInvalidRouteAffectsOnlyItself(t *testing.T) {
	t.Parallel()
	const abort = `route: {cluster: c}, typed_per_filter_config: {f: {@http.fault.v3.HTTPFault, abort: {http_status: `
	actions := []struct{ valid, invalid string }{
		{`route: {cluster: c}`, `route: {cluster: c, regex_rewrite: {pattern: {regex: "("}}}`},
		{`route: {cluster: c, timeout: 1s}`, `route: {cluster: c}, request_headers_to_remove: [host]`},
		{valid: `route: {cluster_header: a}`},
		{valid: `route: {cluster: c}, metadata: {filter_metadata: {a: {}}}`},
		{valid: `route: {cluster: c, rate_limits: [{actions: [{remote_address: {}}]}]}`},
		{`redirect: {path_redirect: /b}`, `redirect: {path_redirect: "/b\n"}`},
		{valid: `direct_response: {status: 403}`},
		{valid: abort + `403}}}`},
		{invalid: abort + `600}}}`},
	}
	r, c := rand.New(rand.NewPCG(1, 2)), New(fakeOptions())
	var lastValid [4]string // the names of the versions
	wasValid := false
	for step := range testutil.Scaled(300) {
		ch := yamlChain{filters: yamlFault}
		var isInvalid [4]bool
		for _, i := range r.Perm(len(lastValid)) {
			a := actions[r.IntN(len(actions))]
			text := cmp.Or(a.invalid, a.valid+", "+yamlInvalidHeader)
			isInvalid[i] = step > 0 && r.IntN(6) == 0
			if !isInvalid[i] {
				text = cmp.Or(a.valid, actions[0].valid)
				lastValid[i] = fmt.Sprint("v", step)
			}
			ch.routes += fmt.Sprintf("{name: v%d, match: {path: /%d}, %s},", step, i, text)
		}
		chains, report := oneChain(ch).pushTo(t, c)
		testutil.NoError(t, chains[0].ConfigErr)
		reports := map[bool]bool{} // by ServesLastGood
		for i, want := range lastValid {
			got := servingRoute(chains[0], fmt.Sprint("/", i))
			fails := got.ConfigErr != nil
			mayFail := isInvalid[i] && !wasValid
			if (fails && !mayFail) || (!fails && got.Name != want) {
				t.Fatalf("route /%d has version %s and error %v, want version %q: %s", i, got.Name, got.ConfigErr, want, ch.routes)
			}
			if isInvalid[i] {
				reports[!fails] = true
			}
		}
		unexpected := func(u UnappliedResource) bool { return !reports[u.ServesLastGood] || !u.ShouldReportToIstiod }
		if len(report.Unapplied) != len(reports) || slices.ContainsFunc(report.Unapplied, unexpected) {
			t.Fatalf("report = %+v for the routes %s", report.Unapplied, ch.routes)
		}
		wasValid = !slices.Contains(isInvalid[:], true)
	}
}

func servingRoute(chain *compiled.Chain, path string) *route.Route {
	req := &route.Request{Head: &message.Head{Method: "GET", Authority: "a", Path: path}}
	return chain.HTTP.VersionFor(req).Routes.Match(req)
}

func TestFailingRouteKeepsItsPolicy(t *testing.T) {
	chains, _ := oneChain(yamlChain{filters: yamlPolicy, routes: `{match: {path: /a}, route: {cluster: c}, ` +
		yamlInvalidHeader + `, typed_per_filter_config: {p: {@http.rbac.v3.RBACPerRoute}}},`}).pushTo(t, New(fakeOptions()))
	if chains[0].HTTP.Routes.VirtualHosts[0].Routes[0].FilterConfig("p", nil) == nil {
		t.Error("the route has lost its policy, which a filter that selects another route would bypass")
	}
}

func TestInvalidRouteDoesNotKeepBackendExemption(t *testing.T) {
	const start = `{match: {path: /a}, route: {weighted_clusters: {clusters: [{name: c, weight: 1, `
	for old, wantFailure := range map[string]bool{
		`typed_per_filter_config: {p: {@http.rbac.v3.RBACPerRoute}}`: true,
		`request_headers_to_remove: [a]`:                             false,
	} {
		c := New(fakeOptions())
		oneChain(yamlChain{filters: yamlPolicy, routes: start + old + `}]}}},`}).pushTo(t, c)
		chains, _ := oneChain(yamlChain{filters: yamlPolicy, routes: start + yamlInvalidHeader + `}]}}},`}).pushTo(t, c)
		if err := servingRoute(chains[0], "/a").ConfigErr; (err != nil) != wantFailure {
			t.Errorf("after %s: the route's error = %v, want an error: %v", old, err, wantFailure)
		}
	}
}

// A mistake in the mesh's telemetry reaches every Service. Repairing each chain
// separately made compiling nine times slower.
func TestSharedMistakeIsRepairedOnce(t *testing.T) {
	for _, options := range []string{`tracing: {custom_tags: [{}]},`, `access_log: [{name: misspelled}],`} {
		o := fakeOptions()
		o.CompileAccessLogs = func([]*accesslogv3.AccessLog) ([]filter.AccessLogger, []string, error) {
			return nil, []string{"format: " + configwarning.StrayPercent}, nil
		}
		allocations := func(options string) float64 {
			var res Resources
			c := New(o)
			yamlProxy{chains: slices.Repeat([]yamlChain{{options: options}}, 200)}.addTo(t, &res)
			if _, report := c.Compile(res); options != "" && len(invalidNotes(report)) != 200 {
				t.Fatalf("%s: got %d invalid notes, want one for each chain", options, len(invalidNotes(report)))
			}
			return testing.AllocsPerRun(1, func() { New(o).Compile(res) })
		}
		if valid, invalid := allocations(""), allocations(options); invalid > 1.5*valid {
			t.Errorf("%s: compiling allocates %v objects, against %v without the mistake", options, invalid, valid)
		}
	}
}
