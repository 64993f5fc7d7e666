package manifests

import (
	"cmp"
	"fmt"
	"slices"

	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A Route is a VirtualService, or an HTTPRoute or GRPCRoute that is attached to
// Services. Its Parents are the Services to which it applies. A GRPCRoute has
// the Kind HTTPRoute.
type Route struct {
	mesh.Route

	rules     map[*mesh.Rule]*RouteRule
	source    *manifestDocument
	wildcards []string // the hosts that start with "*"
	exportTo  []string
}

// A RouteRule is one match of a route together with its action. Like istiod,
// the demo expresses all kinds of route in the notation of a VirtualService.
type RouteRule struct {
	Match *networkingv1.HTTPMatchRequest // nil matches every request
	// Action is the rule that contains Match. Its hosts are fully qualified.
	Action *networkingv1.HTTPRoute
}

// IsVirtualService reports whether r is a VirtualService.
func (r *Route) IsVirtualService() bool { return r.Kind == "VirtualService" }

// newRoute returns the route that d defines. spec is the JSON of its spec.
func newRoute(d *manifestDocument, kind string, spec []byte) *Route {
	r := &Route{source: d, rules: map[*mesh.Rule]*RouteRule{}}
	r.Route = mesh.Route{Kind: kind, Namespace: d.Namespace, Name: d.Name, Created: d.created()}
	// The spec is valid, so an error only says that a rule's effect cannot be
	// predicted. The demo leaves that to the proxy.
	_ = r.ParseSpec(spec)
	r.Parents = nil
	return r
}

// A RouteGroup holds rules that istiod treats as one VirtualService.
type RouteGroup struct {
	Namespace, Name string
	// GatewayAPI is true for the merged rules of HTTPRoutes or GRPCRoutes.
	GatewayAPI bool
	Rules      []*RouteRule

	routes []*Route
}

// RouteGroups returns the rules for a port of s, in the order in which the
// waypoint tries them.
func (m *Mesh) RouteGroups(s *Service, port uint16) []*RouteGroup {
	var groups []*RouteGroup
	for _, r := range m.Routes {
		for _, p := range r.Parents {
			if p.Namespace == s.Namespace && p.Name == s.Name && (p.Port == 0 || p.Port == port) {
				groups = addToGroup(groups, r, p)
			}
		}
	}
	slices.SortStableFunc(groups, func(a, b *RouteGroup) int {
		x, y := a.routes[0], b.routes[0]
		return cmp.Or(cmp.Compare(m.routeRank(x, s), m.routeRank(y, s)), cmp.Compare(x.Created, y.Created),
			cmp.Compare(a.Name, b.Name), cmp.Compare(a.Namespace, b.Namespace))
	})
	for _, g := range groups {
		var shared []*mesh.Route
		for _, r := range g.routes {
			shared = append(shared, &r.Route)
		}
		for _, rule := range mesh.NewTable(shared, "mesh", port) {
			g.Rules = append(g.Rules, g.routes[slices.Index(shared, rule.Route)].rules[rule])
		}
	}
	return groups
}

// addToGroup adds r to the group for its parent p. istiod merges the HTTPRoutes
// that have the same namespace and the same port in their parentRefs.
func addToGroup(groups []*RouteGroup, r *Route, p mesh.Parent) []*RouteGroup {
	name := r.Name
	host := mesh.ServiceHost(p.Namespace, p.Name)
	switch {
	case r.IsVirtualService():
	case p.Port == 0:
		name = r.Namespace + "~" + host
	default:
		name = fmt.Sprintf("%s~%d~%s", r.Namespace, p.Port, host)
	}
	for _, g := range groups {
		if g.Namespace == r.Namespace && g.Name == name {
			g.routes = append(g.routes, r)
			return groups
		}
	}
	return append(groups, &RouteGroup{
		Namespace:  r.Namespace,
		Name:       name,
		GatewayAPI: !r.IsVirtualService(),
		routes:     []*Route{r},
	})
}

// routeRank returns the rank of a route for s. Routes with a lower rank are
// tried first, whatever their age.
func (m *Mesh) routeRank(r *Route, s *Service) int {
	local := r.Namespace == m.Waypoint.Namespace
	public := len(r.exportTo) == 0 || slices.Contains(r.exportTo, "*")
	switch {
	case m.assumedWaypoint && r.Namespace != s.Namespace:
		// The route applies only because of where the demo put the waypoint, so
		// it must not hide the Service's own routes.
		return 4
	case !public && local:
		return 0
	case !public:
		return 1
	case !r.IsVirtualService() && (local || m.assumedWaypoint):
		return 2
	}
	return 3
}

// Backends returns the Services to which routes send requests.
func (m *Mesh) Backends() []*Service {
	var all []*Service
	for _, r := range m.Routes {
		for _, to := range r.destinations() {
			if s := m.ServiceForHost(to.GetHost()); s != nil && !slices.Contains(all, s) {
				all = append(all, s)
			}
		}
	}
	return all
}

func (r *Route) destinations() []*networkingv1.Destination {
	var all []*networkingv1.Destination
	for _, rule := range r.Rules {
		for _, to := range r.rules[rule].Action.GetRoute() {
			all = append(all, to.GetDestination())
		}
	}
	return all
}
