package manifests

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"
)

// attachRoutes determines the Services that each VirtualService applies to, and
// sorts the routes in the order in which istiod concatenates their rules.
func (r *meshReader) attachRoutes() {
	for _, route := range r.mesh.Routes {
		if route.IsVirtualService {
			r.attachVirtualService(route)
		}
		route.created = creationTime(route.sourceManifest)
	}
	slices.SortStableFunc(r.mesh.Routes, func(a, b *Route) int {
		return cmp.Or(cmp.Compare(r.routePrecedence(a), r.routePrecedence(b)), a.created.Compare(b.created),
			cmp.Compare(a.tieBreakName(), b.tieBreakName()), cmp.Compare(a.Namespace, b.Namespace))
	})
}

// attachVirtualService determines the Services to which the VirtualService
// route applies. It adds the Services that match a wildcard host to
// route.Parents, and removes the Services for which istiod would ignore the
// VirtualService.
func (r *meshReader) attachVirtualService(route *Route) {
	waypoint := r.mesh.Waypoint.Namespace
	// A waypoint that the manifests do not define may really be in the
	// Service's namespace.
	isExported := func(namespace string) bool {
		return route.isExportedTo(waypoint) || r.userManifestsLackWaypoint && route.isExportedTo(namespace)
	}
	isInScope := func(namespace string) bool { return route.Namespace == namespace || route.Namespace == waypoint }
	route.Parents = slices.DeleteFunc(route.Parents, func(p RouteParent) bool {
		switch {
		case !isInScope(p.Namespace):
			r.warnf(route.sourceManifest,
				"skipped for Service %s/%s because it is not in the namespace of the Service or "+
					"of the waypoint", p.Namespace, p.Name)
		case !isExported(p.Namespace):
			r.warnf(route.sourceManifest,
				"skipped because spec.exportTo does not include the waypoint's namespace, %s", waypoint)
		default:
			return false
		}
		return true
	})
	for _, suffix := range route.wildcardHostSuffixes {
		before := len(route.Parents)
		for _, s := range r.mesh.Services {
			if strings.HasSuffix(s.Host(), suffix) && isInScope(s.Namespace) && isExported(s.Namespace) {
				route.Parents = append(route.Parents, RouteParent{Namespace: s.Namespace, Name: s.Name})
			}
		}
		if len(route.Parents) == before {
			r.warnf(route.sourceManifest,
				"skipped for the host %q, which matches no Service that it can apply to", "*"+suffix)
		}
	}
}

// isExportedTo reports whether the route is visible in namespace.
func (r *Route) isExportedTo(namespace string) bool {
	return len(r.exportTo) == 0 || slices.ContainsFunc(r.exportTo, func(to string) bool {
		return to == "*" || to == namespace || to == "." && r.Namespace == namespace
	})
}

// routePrecedence returns a rank for sorting routes in the same order as
// istiod. Routes with a lower rank are matched first. The rank depends on the
// route's namespace and its exportTo setting, and has priority over other sort
// criteria.
func (r *meshReader) routePrecedence(route *Route) int {
	isLocal := route.Namespace == r.mesh.Waypoint.Namespace
	isPublic := len(route.exportTo) == 0 || slices.Contains(route.exportTo, "*")
	switch {
	case r.userManifestsLackWaypoint &&
		slices.ContainsFunc(route.Parents, func(p RouteParent) bool { return p.Namespace != route.Namespace }) &&
		!slices.ContainsFunc(route.Parents, func(p RouteParent) bool { return p.Namespace == route.Namespace }):
		// The route applies only because of where the demo put the waypoint, so
		// it must not hide the Service's own routes.
		return 4
	case !isPublic && isLocal:
		return 0
	case !isPublic:
		return 1
	case !route.IsVirtualService && (isLocal || r.userManifestsLackWaypoint):
		return 2
	}
	return 3
}

// tieBreakName returns the string by which istiod sorts routes that have the
// same creation time. For a VirtualService, it is the name. For an HTTPRoute,
// it is "namespace~name", because istiod converts the HTTPRoute to a
// VirtualService whose name is derived from the namespace.
func (r *Route) tieBreakName() string {
	if r.IsVirtualService {
		return r.Name
	}
	return r.Namespace + "~" + r.Name
}

// creationTime returns the creationTimestamp of the Kubernetes object d. An
// object without one has not been applied yet and must sort as the newest, so
// it gets a time in the far future.
func creationTime(d *manifestDocument) time.Time {
	var object struct {
		Metadata struct{ CreationTimestamp time.Time }
	}
	if json.Unmarshal(d.JSON(), &object) != nil || object.Metadata.CreationTimestamp.IsZero() {
		return time.Date(9999, time.January, 1, 0, 0, 0, 0, time.UTC)
	}
	return object.Metadata.CreationTimestamp
}
