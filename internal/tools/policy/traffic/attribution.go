package traffic

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// An Attribution finds the Services that a client may have called. A waypoint
// applies the policies of the called Service, but its standard metrics name the
// Service that a route chose, or none for a redirect.
type Attribution struct {
	set *manifest.Set
	// routedFrom lists the other Services whose routes lead to a Service.
	routedFrom map[istio.Object][]istio.Object
	// backends is the inverse of routedFrom.
	backends map[istio.Object][]istio.Object
	// responding lists the Services with a route that has no backend, and opaque
	// those with a route that the model does not understand.
	responding, opaque []istio.Object
	// routesTo names the routes behind routedFrom. Its zero key has those behind opaque.
	routesTo map[istio.Object][]string
}

// NewAttribution returns the Attribution for the routes in set.
func NewAttribution(set *manifest.Set) *Attribution {
	a := &Attribution{
		set:        set,
		routedFrom: map[istio.Object][]istio.Object{},
		backends:   map[istio.Object][]istio.Object{},
		routesTo:   map[istio.Object][]string{},
	}
	for i := range set.Mesh.Services {
		s := set.Mesh.Services[i].Object
		for _, route := range set.MeshRoutes(s) {
			for _, rule := range route.Rules {
				if len(rule.Backends) == 0 {
					a.responding = appendOnce(a.responding, s)
				}
				for _, b := range rule.Backends {
					if to, ok := set.ServiceForHost(b.Host, route.Namespace); ok && !sameObject(to, s) {
						a.backends[s] = appendOnce(a.backends[s], to)
						to.Group = ""
						a.routedFrom[to] = appendOnce(a.routedFrom[to], s)
						a.routesTo[to] = appendOnce(a.routesTo[to], route.Kind+" "+route.Namespace+"/"+route.Name)
					}
				}
			}
		}
		for _, u := range set.UnknownsFor(manifest.AtRouter, s) {
			if strings.HasSuffix(u.Kind, "Route") || u.Kind == "VirtualService" {
				a.opaque = appendOnce(a.opaque, s)
				a.routesTo[istio.Object{}] = appendOnce(a.routesTo[istio.Object{}], u.Kind+" "+u.Namespace+"/"+u.Name)
			}
		}
	}
	return a
}

// Backends returns the other Services to which the routes of service lead.
func (a *Attribution) Backends(service istio.Object) []istio.Object { return a.backends[service] }

func sameObject(a, b istio.Object) bool { return manifest.ObjectName(a) == manifest.ObjectName(b) }

func appendOnce[T comparable](list []T, o T) []T {
	if slices.Contains(list, o) {
		return list
	}
	return append(list, o)
}

// Candidates returns the destinations that the client of e may have called,
// according to the input. The result is empty if the input does not explain e.
func (a *Attribution) Candidates(e *LogEntry) []istio.Object {
	to, known := e.Destination(a.set)
	var out []istio.Object
	if e.mayBeRouted && (e.ServiceHost != "" || !a.IsPodAddress(e)) {
		from := a.responding
		if e.ServiceHost != "" {
			from = a.routedFrom[istio.Object{Kind: to.Kind, Namespace: to.Namespace, Name: to.Name}]
		}
		for _, s := range slices.Concat(from, a.opaque) {
			if a.Serves(e.waypoint, s) && !sameObject(s, to) {
				out = appendOnce(out, s)
			}
		}
		// A backend that this waypoint does not serve was reached only by a route.
		known = known && e.ServiceHost != "" && (len(out) == 0 || a.Serves(e.waypoint, to))
	}
	if known {
		out = append(out, to)
	}
	return out
}

// Serves reports whether service may use the waypoint with the given
// NAMESPACE/NAME. A name that is not in the input stands for any waypoint of its
// namespace, and an empty name for any waypoint.
func (a *Attribution) Serves(waypoint string, service istio.Object) bool {
	s := a.set.Service(service)
	if s == nil || s.Waypoint == nil {
		return s == nil || s.WaypointUnknown
	}
	namespace, name, _ := strings.Cut(waypoint, "/")
	return waypoint == "" ||
		(s.Waypoint.Namespace == namespace && (s.Waypoint.Name == name || a.set.GatewayByName(namespace, name) == nil))
}

// IsPodAddress reports whether e is a call to a pod's address through a waypoint.
func (a *Attribution) IsPodAddress(e *LogEntry) bool {
	if e.atDestination || e.ServiceHost != "" || e.destinationWorkload.Name == "" {
		return false
	}
	// A waypoint for Services has no such calls, so the Service's label is missing.
	namespace, name, _ := strings.Cut(e.waypoint, "/")
	g := a.set.GatewayByName(namespace, name)
	return g == nil || g.Takes("workload")
}
