package manifests

import (
	"cmp"
	"slices"

	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// attachRoutes determines the Services that each route applies to, and sorts
// the routes by age.
func (r *meshReader) attachRoutes() {
	for _, route := range r.mesh.Routes {
		r.attachRoute(route)
	}
	slices.SortStableFunc(r.mesh.Routes, func(a, b *Route) int { return cmp.Compare(a.Created, b.Created) })
	for _, route := range r.mesh.Routes {
		r.checkParents(route)
		r.checkBackends(route)
	}
	for _, s := range r.mesh.Services {
		for _, p := range s.Ports {
			r.checkRouteOrder(s, p.Number)
		}
	}
}

// checkRouteOrder warns if the order of the routes for a port of s depends on
// the order in which they are applied.
func (r *meshReader) checkRouteOrder(s *Service, port uint16) {
	var previous *Route
	for _, g := range r.mesh.RouteGroups(s, port) {
		route := g.routes[0]
		if len(g.Rules) == 0 {
			continue
		}
		if previous != nil && previous != route && previous.Created == notApplied &&
			r.mesh.routeRank(previous, s) == r.mesh.routeRank(route, s) {
			r.warnf(route.source, "the demo tries the rules of %s first, but a cluster may not, because it prefers the older object", previous.source)
		}
		previous = route
	}
}

// attachRoute adds the Services that match a wildcard host to route.Parents,
// and removes the Services for which istiod would ignore the route.
func (r *meshReader) attachRoute(route *Route) {
	waypoint := r.mesh.Waypoint.Namespace
	inScope := func(namespace string) bool { return route.Namespace == namespace || route.Namespace == waypoint }
	exported := func(namespace string) bool { return r.mesh.isVisible(route.exportTo, route.Namespace, namespace) }
	route.Parents = slices.DeleteFunc(route.Parents, func(p mesh.Parent) bool {
		switch {
		case !inScope(p.Namespace):
			r.warnf(route.source, "skipped for Service %s/%s because it is not in the namespace of the Service or of the waypoint", p.Namespace, p.Name)
		case !exported(p.Namespace):
			r.warnf(route.source, notExportedMessage, waypoint)
		default:
			return false
		}
		return true
	})
	for _, host := range route.wildcards {
		before := len(route.Parents)
		for _, s := range r.mesh.Services {
			if mesh.MatchesHost(host, s.Host()) && inScope(s.Namespace) && exported(s.Namespace) {
				route.Parents = append(route.Parents, mesh.Parent{Namespace: s.Namespace, Name: s.Name})
			}
		}
		if len(route.Parents) == before {
			r.warnf(route.source, "skipped for the host %q, which matches no Service that it can apply to", host)
		}
	}
}

const notExportedMessage = "skipped because spec.exportTo does not include the waypoint's namespace, %s"

// isVisible reports whether the waypoint of a Service in serviceNamespace sees
// an object in namespace that has the given exportTo.
func (m *Mesh) isVisible(exportTo []string, namespace, serviceNamespace string) bool {
	return len(exportTo) == 0 || slices.ContainsFunc(exportTo, func(to string) bool {
		if to == "." {
			to = namespace
		}
		// A waypoint that the manifests do not define may really be in the
		// Service's namespace.
		return to == "*" || to == m.Waypoint.Namespace || (m.assumedWaypoint && to == serviceNamespace)
	})
}

// checkParents warns about the Services and ports on which route has no effect.
// As in a cluster, these are not errors.
func (r *meshReader) checkParents(route *Route) {
	for _, p := range route.Parents {
		s := r.mesh.Service(p.Namespace, p.Name)
		switch {
		case s == nil:
			r.warnf(route.source, "has no effect on Service %s/%s, which does not exist or does not use the waypoint",
				p.Namespace, p.Name)
		case p.Port != 0 && s.Port(p.Port) == nil:
			r.warnf(route.source, "has no effect on Service %s/%s, which has no port %d", p.Namespace, p.Name, p.Port)
		case r.mesh.assumedWaypoint && route.Namespace != p.Namespace:
			r.warnf(route.source,
				"in a cluster, it applies to Service %s/%s only if the waypoint is in the namespace %s",
				p.Namespace, p.Name, route.Namespace)
		}
		for _, other := range r.mesh.Routes {
			if route.source.Kind == "GRPCRoute" && other.source.Kind == "HTTPRoute" &&
				slices.Contains(other.Parents, p) {
				r.warnf(route.source, "the demo merges it with %s, but a cluster may use only one of them",
					other.source)
			}
		}
	}
}

// checkBackends warns about the Services, ports and subsets that route refers
// to and that do not exist.
func (r *meshReader) checkBackends(route *Route) {
	for _, to := range route.destinations() {
		name := to.GetHost()
		if short, _, ok := mesh.SplitServiceHost(name); ok {
			name = short
		}
		port := uint16(to.GetPort().GetNumber())
		isSubset := func(subset *networkingv1.Subset) bool { return subset.GetName() == to.GetSubset() }
		s := r.mesh.ServiceForHost(to.GetHost())
		switch {
		case s == nil:
			r.warnf(route.source, "requests for the backend %s fail because it is not a Service in the manifests", name)
		case port != 0 && s.Port(port) == nil:
			r.warnf(route.source, "requests for the backend %s fail because it has no port %d", name, port)
		case to.GetSubset() != "" && !slices.ContainsFunc(s.Subsets(), isSubset):
			r.warnf(route.source, "requests for the subset %s of %s fail because no DestinationRule defines it",
				to.GetSubset(), name)
		case to.GetSubset() != "" && r.mesh.Service(s.Namespace, s.Name) == nil:
			r.warnf(route.source, "the demo reaches the subset %s of %s, but a cluster may not, because that Service does not use the waypoint",
				to.GetSubset(), name)
		case len(route.wildcards) > 0 && r.mesh.Service(s.Namespace, s.Name) == nil:
			// istiod looks up the backends outside of a waypoint by the exact host.
			r.warnf(route.source,
				"the demo reaches the backend %s, but a cluster may not, because that Service does not use the waypoint and spec.hosts has a wildcard", name)
		}
	}
}
