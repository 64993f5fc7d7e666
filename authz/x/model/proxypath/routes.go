package proxypath

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A branch holds the paths that remain after some routing decisions.
type branch struct {
	paths []ProxySequence
	forks []fork
}

// A fork is a proxy's choice of a route rule.
type fork struct {
	hosts []manifest.VirtualHost
	// rules lists the results of choose, including nil, and next has a branch
	// for each.
	rules []*mesh.Rule
	next  []*branch
}

// choose returns the first of f.rules that a host selects for q, or nil.
func (f *fork) choose(q *query.Query) *mesh.Rule {
	for _, v := range f.hosts {
		if rule := v.Select(q); rule != nil && v.Serves(q.Host) && slices.Contains(f.rules, rule) {
			return rule
		}
	}
	return nil
}

// appendPaths appends the paths that q takes, or all paths if q is nil.
func (b *branch) appendPaths(out []ProxySequence, q *query.Query) []ProxySequence {
	out = append(out, b.paths...)
	for _, f := range b.forks {
		if q == nil {
			for _, next := range f.next {
				out = next.appendPaths(out, nil)
			}
			continue
		}
		rule := f.choose(q)
		routed := rule.Apply(*q)
		out = f.next[slices.Index(f.rules, rule)].appendPaths(out, &routed)
	}
	return out
}

// For returns the paths that the request q takes once routes are applied. If q
// is nil, the result has the paths of all requests.
func (c *Chains) For(q *query.Query) *Chains {
	if c.routed == nil {
		return c
	}
	out := *c
	out.Paths = c.routed.appendPaths(nil, q)
	out.routed = nil
	return &out
}

// addFork calls then once for each of rules and for nil, with a finder that
// collects the paths of the requests for which hosts select that rule.
func (f *pathFinder) addFork(rules []*mesh.Rule, hosts []manifest.VirtualHost, then func(*pathFinder, *mesh.Rule)) {
	k := fork{hosts: hosts, rules: append(slices.Clip(rules), nil)}
	for _, rule := range k.rules {
		g := *f
		g.out = &branch{}
		if rule != nil {
			g.rules = append(slices.Clip(g.rules), rule)
		}
		then(&g, rule)
		k.next = append(k.next, g.out)
	}
	f.out.forks = append(f.out.forks, k)
}

// appliesRoutes reports whether the finder must apply the routes that it has
// found. The first pass only notes that there are some.
func (f *pathFinder) appliesRoutes() bool {
	if f.ignoreRoutes && !f.TCP {
		f.foundPaths.routed = &branch{}
	}
	return !f.ignoreRoutes && !f.TCP
}

// routeAtGateway calls then for each way in which the client, a gateway, can
// send a request to the destination. A request that no route sends there is
// passed on unchanged.
func (f *pathFinder) routeAtGateway(then func(*pathFinder)) {
	destination := f.foundPaths.Destination
	f.addUnknowns(0, f.manifests.UnknownsFor(manifest.AtGateway, destination))
	hosts := slices.DeleteFunc(f.manifests.GatewayHosts(destination), func(v manifest.VirtualHost) bool {
		return f.client.gatewayName != "" && v.Gateway != f.client.gatewayName
	})
	if len(hosts) == 0 || !f.appliesRoutes() {
		then(f)
		return
	}
	var rules []*mesh.Rule
	for _, v := range hosts {
		f.foundPaths.Rules = append(f.foundPaths.Rules, v.Table...)
		for _, rule := range v.Table {
			if f.backendsOf(rule) != nil && !slices.Contains(rules, rule) {
				rules = append(rules, rule)
			}
		}
	}
	f.addFork(rules, hosts, func(g *pathFinder, rule *mesh.Rule) {
		if rule != nil && len(g.backendsOf(rule)) == 1 {
			to := g.backendsOf(rule)[0]
			g.subset = g.manifests.Subset(to.Host, to.Subset)
		}
		then(g)
	})
}

// backendsOf returns the backends of rule that are the destination.
func (f *pathFinder) backendsOf(rule *mesh.Rule) []mesh.Backend {
	var out []mesh.Backend
	for _, to := range rule.Backends {
		service, _ := f.manifests.ServiceForHost(to.Host, rule.Route.Namespace)
		if service == f.foundPaths.Destination && (to.Port == 0 || f.port == 0 || to.Port == f.port) {
			out = append(out, to)
		}
	}
	return out
}

// routeInMesh adds the paths from a proxy that routes the destination's
// requests to the pods that receive them. That proxy is the waypoint in before,
// or else the client's sidecar.
func (f *pathFinder) routeInMesh(before []Proxy) {
	if f.mayRejectClient() { // no route helps a client that connects to the pods
		f.addPathsToPods(before, f.servicePods())
		return
	}
	f.addUnknowns(len(before), f.manifests.UnknownsFor(manifest.AtRouter, f.foundPaths.Destination))
	f.subset = nil
	table := f.meshTable(before)
	if len(table) == 0 || !f.appliesRoutes() {
		f.addPathsToPods(before, f.servicePods())
		return
	}
	f.foundPaths.Rules = append(f.foundPaths.Rules, table...)
	f.addFork(table, []manifest.VirtualHost{{Host: "*", Table: table}}, func(g *pathFinder, rule *mesh.Rule) {
		switch {
		case rule == nil:
			g.addSequence(ProxySequence{
				Proxies: before,
				Routing: "no rule of " + table[0].Route.String() +
					" matches, so the client gets status 404 and no pod receives the request",
			})
		case len(rule.Backends) == 0:
			g.addSequence(ProxySequence{
				Proxies: before,
				Routing: rule.Route.String() +
					" responds by itself, so no pod receives the request",
			})
		default:
			for _, to := range rule.Backends {
				g.addBackend(before, rule, to)
			}
		}
	})
}

func (f *pathFinder) addBackend(before []Proxy, rule *mesh.Rule, to mesh.Backend) {
	g := f.when("")
	service, inMesh := f.manifests.ServiceForHost(to.Host, rule.Route.Namespace)
	if len(rule.Backends) > 1 {
		g = f.when(strings.TrimSpace(rule.Route.String() + " picks " + to.Host + " " + to.Subset))
	}
	if service != f.foundPaths.Destination {
		g.routing = rule.Route.String() + " sends the request to " + to.Host
	}
	if !inMesh {
		g.addSequence(ProxySequence{Proxies: before})
		return
	}
	if s := f.manifests.Service(service); s != nil && s.Headless && service != f.foundPaths.Destination {
		g.addRouteUnknown(len(before), rule.Route, "its backend "+to.Host+
			" is headless, so the proxy may keep the address that the client called")
	}
	if len(before) == 0 {
		g.addUnknowns(0, slices.DeleteFunc(f.manifests.ClientUnknowns(f.client.workload, service),
			func(u *manifest.Unknown) bool { return u.Kind != "ServiceEntry" }))
	}
	g.backend = service
	g.subset = f.manifests.Subset(to.Host, to.Subset)
	g.port = cmp.Or(to.Port, f.manifests.SingleServicePort(service), f.port)
	g.addPathsToPods(before, g.servicePods())
}

// meshTable returns the route table for the destination at the waypoint in
// before, or else at the client's sidecar.
func (f *pathFinder) meshTable(before []Proxy) mesh.Table {
	destination := f.foundPaths.Destination
	var proxyNamespace string
	if len(before) > 0 {
		proxyNamespace = before[0].GatewayOrWorkload.Namespace
	} else {
		proxyNamespace = f.client.workload.Namespace
	}
	// istiod merges the HTTPRoutes that have the same namespace and port. The
	// order of the resulting groups depends on the age of the objects.
	var groups [][]*mesh.Route
	index := map[[3]string]int{}
	routes := f.manifests.MeshRoutes(destination)
	for _, r := range routes {
		own := r.Namespace == destination.Namespace || r.Namespace == proxyNamespace
		if (!own && (len(before) > 0 || r.Kind == "HTTPRoute")) ||
			len(mesh.NewTable([]*mesh.Route{r}, "mesh", f.port)) == 0 {
			continue
		}
		key, attached := f.routeGroup(r)
		if !attached {
			continue
		}
		if _, ok := index[key]; !ok {
			index[key] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[key]] = append(groups[index[key]], r)
	}
	if len(groups) == 0 {
		return nil
	}
	var fallback []*mesh.Route
	if len(before) > 0 && len(groups) == 2 {
		groups, fallback = f.mergeAtWaypoint(groups, proxyNamespace)
	}
	for _, group := range groups[1:] {
		reason := "it competes with " + groups[0][0].String() + ", and the older one takes precedence"
		if group[0].Kind != groups[0][0].Kind {
			reason = "it competes with " + groups[0][0].String() + ", and the result depends on their namespaces and on the Istio version"
		}
		// Tutorials have one file for each state of a route.
		if files := f.manifests.RouteFiles(group[0]); len(files) > 1 && group[0].String() == groups[0][0].String() {
			reason = "it has several definitions; to keep only the first, pass"
			for _, name := range files[1:] {
				reason += " --exclude " + query.ShellQuote(name)
			}
		}
		f.addRouteUnknown(len(before), group[0], reason)
	}
	// At a sidecar, a route for a more specific host hides a wildcard, even if
	// the sidecar then does not use that route.
	isWildcard := func(host string) bool { return strings.HasPrefix(host, "*") }
	first := groups[0][0]
	if len(before) == 0 && len(groups) == 1 && first.Kind == "VirtualService" &&
		slices.ContainsFunc(first.Hosts, isWildcard) {
		if i := slices.IndexFunc(routes, func(r *mesh.Route) bool { return r != first }); i >= 0 {
			f.addRouteUnknown(0, first, "it has a wildcard host, and "+routes[i].String()+" may hide it")
		}
	}
	table := append(mesh.NewTable(groups[0], "mesh", f.port), mesh.NewTable(fallback, "mesh", f.port)...)
	if i := slices.IndexFunc(table, func(r *mesh.Rule) bool { return r.Port != 0 }); i >= 0 && f.port == 0 {
		f.addRouteUnknown(len(before), table[i].Route, "it applies to one port, so specify the port")
	}
	return table
}

// mergesRoutesSince is the first release that gives a waypoint all routes of a Service.
const mergesRoutesSince istio.Version = 30 << 8 // 1.30.0

// mergeAtWaypoint removes a VirtualService from two groups of routes if a waypoint in
// namespace gets its rules after those of the other group. istiod puts the HTTPRoutes of
// that namespace first, whatever their age.
func (f *pathFinder) mergeAtWaypoint(
	groups [][]*mesh.Route, namespace string,
) (rest [][]*mesh.Route, after []*mesh.Route) {
	if v := cmp.Or(f.Version, f.manifests.Mesh.Version); v != istio.Newest && v < mergesRoutesSince {
		return groups, nil
	}
	for i, group := range groups {
		other := groups[1-i]
		if group[0].Kind == "HTTPRoute" && group[0].Namespace == namespace && other[0].Kind == "VirtualService" {
			return groups[i : i+1], other
		}
	}
	return groups, nil
}

// routeGroup returns a key that is equal for the routes that istiod merges. It
// returns false if r is attached only to other ports of the destination.
func (f *pathFinder) routeGroup(r *mesh.Route) (key [3]string, attached bool) {
	if r.Kind == "VirtualService" {
		return [3]string{r.Namespace, r.Name, r.Location}, true
	}
	o := f.foundPaths.Destination
	for _, p := range r.Parents {
		if p.Kind != o.Kind || p.Namespace != o.Namespace || p.Name != o.Name {
			continue
		}
		if p.Port == 0 {
			return [3]string{r.Namespace}, true
		}
		if p.Port == f.port || f.port == 0 {
			key = [3]string{r.Namespace, "", "one port"}
			attached = true
		}
	}
	if attached && f.port == 0 && len(f.manifests.Ports(o)) > 1 {
		f.addRouteUnknown(0, r, "it applies to one port, so specify the port")
	}
	return key, attached
}

func (f *pathFinder) addRouteUnknown(after int, r *mesh.Route, reason string) {
	if !f.TCP {
		f.addUnknowns(after, []*manifest.Unknown{manifest.UnknownRoute(r, reason)})
	}
}

// addUnknowns records objects that take effect once the given number of proxies
// has allowed the request.
func (f *pathFinder) addUnknowns(after int, all []*manifest.Unknown) {
	for _, u := range all {
		if len(f.Disregard) == 0 || !slices.Contains(f.Disregard, manifest.ObjectName(u.Object)) {
			f.unknowns = append(slices.Clip(f.unknowns), Unknown{u, after})
		}
	}
}

// addProxyUnknowns records the unknown objects at p, which is at index i of its
// path.
func (f *pathFinder) addProxyUnknowns(i int, p *Proxy) {
	f.addUnknowns(i, f.manifests.UnknownsAt(manifest.BeforePolicies, &p.Target, p.Enforcer))
	if p.Enforcer != istio.ByZtunnel {
		f.addUnknowns(i+1, f.manifests.UnknownsAt(manifest.AfterPolicies, &p.Target, p.Enforcer))
	}
}

// when returns a copy of f whose paths apply only under conditions.
func (f *pathFinder) when(conditions ...string) *pathFinder {
	g := *f
	g.conditions = f.conditions.and(conditions...)
	return &g
}

// assuming is like when, for a condition that the input should have settled.
func (f *pathFinder) assuming(condition string) *pathFinder {
	f.foundPaths.uncertain = f.foundPaths.uncertain || condition != ""
	g := f.when(condition)
	g.setup = f.setup.and(condition)
	return g
}
