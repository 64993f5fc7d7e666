package config

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	matchersv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// pushed is a listener whose chains are edited between pushes, as istiod's are.
type pushed struct {
	t   *testing.T
	c   *Compiler
	k   *Checker
	res Resources
}

func push(t *testing.T) *pushed {
	return &pushed{t, New(doubles()), NewChecker(), samples(t)}
}

// edit changes the connection manager of a chain of main_internal.
func (p *pushed) edit(chain string, change func(*hcmv3.HttpConnectionManager)) {
	p.t.Helper()
	found := false
	edit(p.t, p.res.Listeners, "main_internal", &listenerv3.Listener{}, func(l *listenerv3.Listener) {
		for _, fc := range l.FilterChains {
			f := fc.Filters[len(fc.Filters)-1]
			m := &hcmv3.HttpConnectionManager{}
			if fc.GetName() != chain || f.GetTypedConfig().UnmarshalTo(m) != nil {
				continue
			}
			found = true
			change(m)
			f.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: pack(p.t, m)}
		}
	})
	if !found {
		p.t.Fatalf("there is no chain %s for HTTP", chain)
	}
}

// compile is what a push does: check, then compile.
func (p *pushed) compile() (map[string]*compiled.Chain, *Report) {
	p.t.Helper()
	for name, r := range p.res.Listeners {
		accepted, problems := p.k.Accept(TypeListener, name, r, Resource{})
		if len(problems) > 0 {
			p.t.Fatal(problems)
		}
		p.res.Listeners[name] = accepted
	}
	prog, report := p.c.Compile(p.res)
	faultsAreAll(p.t, p.c)
	return chainsOf(prog), report
}

func httpFilter(t *testing.T, name string, config *anypb.Any) *hcmv3.HttpFilter {
	t.Helper()
	return &hcmv3.HttpFilter{Name: name, ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: config}}
}

func deny(t *testing.T, name string, who *rbacv3.Principal) *hcmv3.HttpFilter {
	t.Helper()
	return httpFilter(t, name, pack(t, &httprbacv3.RBAC{Rules: &rbacv3.RBAC{Action: rbacv3.RBAC_DENY, Policies: map[string]*rbacv3.Policy{
		name: {Permissions: []*rbacv3.Permission{{Rule: &rbacv3.Permission_Any{Any: true}}}, Principals: []*rbacv3.Principal{who}},
	}}}))
}

var anybody = &rbacv3.Principal{Identifier: &rbacv3.Principal_Any{Any: true}}

// first puts filters before all others.
func first(fs ...*hcmv3.HttpFilter) func(*hcmv3.HttpConnectionManager) {
	return func(m *hcmv3.HttpConnectionManager) { m.HttpFilters = append(fs, m.HttpFilters...) }
}

// firstRoutes puts routes before all others.
func firstRoutes(rs ...*routev3.Route) func(*hcmv3.HttpConnectionManager) {
	return func(m *hcmv3.HttpConnectionManager) {
		v := m.GetRouteConfig().GetVirtualHosts()[0]
		v.Routes = append(slices.Clone(rs), v.Routes...)
	}
}

func answers(path string, status uint32) *routev3.Route {
	return &routev3.Route{
		Name: "answers", Match: &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: path}},
		Action: &routev3.Route_DirectResponse{DirectResponse: &routev3.DirectResponseAction{Status: status}},
	}
}

var noRegex = &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_SafeRegex{SafeRegex: &matchersv3.RegexMatcher{Regex: "/(("}}}

// mistyped is a route to hello5000 whose regular expression is none.
func mistyped(change ...func(*routev3.Route)) *routev3.Route {
	r := &routev3.Route{Name: "mistyped", Match: noRegex, Action: &routev3.Route_Route{Route: &routev3.RouteAction{
		ClusterSpecifier: &routev3.RouteAction_Cluster{Cluster: hello5000}}}}
	for _, c := range change {
		c(r)
	}
	return r
}

// TestPushGivesWhatAFreshWaypointGives reads as the promise: whatever served before, a push comes to what a waypoint makes of it that starts with it.
// A filter that is not known to be harmless refuses its service, a route that cannot be honoured what comes to it. Everybody else gets what is new, and
// istiod is told.
func TestPushGivesWhatAFreshWaypointGives(t *testing.T) {
	typo := httpFilter(t, "typo", typed(t, "example.com.Typo"))
	const nobody, some, all = "nobody is served", "a route refuses", "all are served"
	for name, x := range map[string]struct {
		serves string
		change func(*hcmv3.HttpConnectionManager)
	}{
		"an unknown filter":       {nobody, first(typo)},
		"passwords":               {nobody, first(httpFilter(t, "basic", typed(t, "envoy.extensions.filters.http.basic_auth.v3.BasicAuth")))},
		"an external processor":   {nobody, first(httpFilter(t, "ext", typed(t, "envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor")))},
		"policy without its rest": {nobody, first(typo, deny(t, "new", anybody))},
		"a policy that is none":   {nobody, first(httpFilter(t, "broken", pack(t, &httprbacv3.RBAC{Rules: &rbacv3.RBAC{}})))},
		"a refusal beside a route that is not supported": {some, firstRoutes(answers("/secret", 403), &routev3.Route{
			Name: "odd", Match: &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/odd"}},
			Action: &routev3.Route_FilterAction{FilterAction: &routev3.FilterAction{}},
		})},
		"a filter that decides nothing":  {all, first(httpFilter(t, "inert", typed(t, "envoy.extensions.filters.http.grpc_stats.v3.FilterConfig")))},
		"an option that decides nothing": {all, func(m *hcmv3.HttpConnectionManager) { m.Via = "new" }},
	} {
		t.Run(name, func(t *testing.T) {
			p := push(t)
			p.compile()
			p.edit(hello5000, x.change)
			other := "inbound-vip|7000|http|helloworld.default.svc.cluster.local"
			p.edit(other, func(m *hcmv3.HttpConnectionManager) { m.ServerName = "new" })
			chains, report := p.compile()
			fresh := &pushed{t, New(doubles()), NewChecker(), p.res}
			fresh.compile()
			if got, want := dump(p.c.program), dump(fresh.c.program); got != want {
				t.Error("a waypoint that starts now gives something else: " + firstDifference(want, got))
			}
			serves := all
			switch {
			case chains[hello5000].Refused != nil:
				serves = nobody
			case len(report.Behind) > 0:
				serves = some
			}
			if serves != x.serves {
				t.Errorf("%s, want that %s: %+v", serves, x.serves, report.Behind)
			}
			if serves != all {
				if b := report.Behind; len(b) != 1 || b[0].LastGood || !b[0].News || !strings.Contains(b[0].Resource, hello5000) || b[0].Reason == "" {
					t.Errorf("the report has %+v", b)
				}
			}
			if chains[other].HTTP.ServerName != "new" {
				t.Error("another service is held back")
			}
			p.res = samples(t)
			if chains, report = p.compile(); chains[hello5000].Refused != nil || len(report.Behind) > 0 {
				t.Errorf("it is taken back, and still %+v", report.Behind)
			}
		})
	}
}

// A route whose regular expression has a typing error takes nothing down that works, and lets nobody through: the routes from before serve on, beside
// new ones that refuse and under new policy. Where more has changed the service refuses, as a waypoint does that starts with it.
func TestRoutesThatNoEnvoyWouldTake(t *testing.T) {
	replaced := func(m *hcmv3.HttpConnectionManager) { m.GetRouteConfig().VirtualHosts[0].Routes[0].Match = noRegex }
	both := func(changes ...func(*hcmv3.HttpConnectionManager)) func(*hcmv3.HttpConnectionManager) {
		return func(m *hcmv3.HttpConnectionManager) {
			for _, c := range changes {
				c(m)
			}
		}
	}
	for name, x := range map[string]struct {
		change func(*hcmv3.HttpConnectionManager)
		as     func(*hcmv3.HttpConnectionManager) // serves as if this had been pushed; nil: it refuses
	}{
		"a new route":              {firstRoutes(mistyped()), both()},
		"a route from before":      {replaced, both()},
		"beside a refusal":         {firstRoutes(mistyped(), answers("/secret", 403)), firstRoutes(answers("/secret", 403))},
		"beside new policy":        {both(replaced, first(deny(t, "new", anybody))), first(deny(t, "new", anybody))},
		"beside an unknown filter": {both(replaced, first(httpFilter(t, "typo", typed(t, "example.com.Typo")))), nil},
		"beside another mistake":   {both(replaced, func(m *hcmv3.HttpConnectionManager) { m.StatPrefix = "" }), nil},
		"beside a new way in":      {firstRoutes(mistyped(), mistyped(func(r *routev3.Route) { r.Match = answers("/x", 0).Match })), nil},
		"where a route has gone":   {both(firstRoutes(mistyped()), func(m *hcmv3.HttpConnectionManager) { v := m.GetRouteConfig().VirtualHosts[0]; v.Routes = v.Routes[:1] }), nil},
		"it has policy of its own": {firstRoutes(mistyped(func(r *routev3.Route) {
			r.TypedPerFilterConfig = map[string]*anypb.Any{"x": pack(t, &httprbacv3.RBACPerRoute{})}
		})), nil},
		"it would go to a subset":     {firstRoutes(mistyped(func(r *routev3.Route) { r.GetRoute().MetadataMatch = &corev3.Metadata{} })), nil},
		"it has a rate limit":         {firstRoutes(mistyped(func(r *routev3.Route) { r.GetRoute().RateLimits = []*routev3.RateLimit{{}} })), nil},
		"it would refuse":             {firstRoutes(mistyped(func(r *routev3.Route) { r.Action = answers("", 403).Action })), nil},
		"beside other hosts' routing": {both(replaced, func(m *hcmv3.HttpConnectionManager) { m.GetRouteConfig().VirtualHosts[0].Domains = []string{"other"} }), nil},
	} {
		t.Run(name, func(t *testing.T) {
			p := push(t)
			p.compile()
			p.edit(hello5000, x.change)
			chains, report := p.compile()
			if len(report.Behind) != 1 || report.Behind[0].LastGood != (x.as != nil) || !report.Behind[0].News {
				t.Errorf("the report has %+v", report.Behind)
			}
			if x.as == nil {
				if chains[hello5000].Refused == nil {
					t.Error("it serves")
				}
			} else {
				want := push(t)
				want.edit(hello5000, x.as)
				want.compile()
				if got, want := dump(p.c.program), dump(want.c.program); got != want {
					t.Error(firstDifference(want, got))
				}
				held := chains[hello5000]
				p.edit("inbound-vip|7000|http|helloworld.default.svc.cluster.local", func(m *hcmv3.HttpConnectionManager) { m.ServerName = "new" })
				if chains, _ = p.compile(); chains[hello5000] != held {
					t.Error("a push that is about others changes it")
				}
				p.edit(hello5000, func(m *hcmv3.HttpConnectionManager) { m.ServerName = "newer" })
				if chains, _ = p.compile(); chains[hello5000].Refused != nil || chains[hello5000].HTTP.ServerName != "newer" {
					t.Error("the next push with the same mistake takes it down, or is not in force")
				}
			}
			fresh := &pushed{t, New(doubles()), NewChecker(), p.res}
			if chains, report := fresh.compile(); chains[hello5000].Refused == nil || len(report.Behind) != 1 || report.Behind[0].LastGood {
				t.Errorf("a new replica serves it: %+v", report.Behind)
			}
			p.res = samples(t)
			if chains, report := p.compile(); chains[hello5000].Refused != nil || len(report.Behind) > 0 {
				t.Errorf("the mistake is taken back, and still %+v", report.Behind)
			}
		})
	}
}

// What a service had is forgotten with the service: one that comes again with a mistake never was good.
func TestChainIsDeletedWhileItIsHeldBack(t *testing.T) {
	p := push(t)
	p.compile()
	p.edit(hello5000, firstRoutes(mistyped()))
	broken := p.res.Listeners["main_internal"]
	if chains, _ := p.compile(); chains[hello5000].Refused != nil {
		t.Fatal("nothing is held")
	}
	edit(t, p.res.Listeners, "main_internal", &listenerv3.Listener{}, func(l *listenerv3.Listener) {
		l.FilterChains = slices.DeleteFunc(l.FilterChains, func(fc *listenerv3.FilterChain) bool { return fc.GetName() == hello5000 })
	})
	if _, report := p.compile(); slices.ContainsFunc(report.Behind, func(b Behind) bool { return b.LastGood }) {
		t.Errorf("it is still there: %+v", report.Behind)
	}
	p.res.Listeners["main_internal"] = broken
	if chains, _ := p.compile(); chains[hello5000].Refused == nil {
		t.Error("a chain that was deleted serves again")
	}
}
