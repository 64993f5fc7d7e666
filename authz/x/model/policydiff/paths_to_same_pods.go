package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A gateway's policies protect the pods behind it, whichever Service or kind of route
// leads there. This file finds the old paths that reach those pods outside a path's own group.

// A samePodSearch searches the old paths through gateways.
type samePodSearch struct {
	resourceEdits *resourceEdits
	groups        map[pathGroup][]routedPath
	unseen        map[string][]*istio.Workload // see [unseenPods]
}

// find returns the old paths of other groups that lead to the same port of the same pods
// as p, in the form that they would have in the group of p.
func (r *samePodSearch) find(p *routedPath) (all []routedPath) {
	if !p.atGateway {
		return nil
	}
	own := p.group(r.resourceEdits.oldName)
	for _, to := range r.equivalentTargets(p) {
		for _, group := range r.comparableGroups(own, to.service) {
			if group == own {
				continue
			}
			for _, old := range r.groups[group] {
				mayShareTarget := old.targetPort == to.port || old.targetPort == "" || to.port == ""
				if mayShareTarget {
					old.targetPort = p.targetPort
					all = append(all, old)
				}
			}
		}
	}
	return all
}

// comparableGroups returns the groups of old paths to backend with which a new path
// of the group own is compared. A backend has one group for HTTP routes, and one for
// opaque routes, such as a TCPRoute, which are assumed to match any request.
//
// For example, a TCPRoute leads to cart, and an edit adds an HTTPRoute for /admin.
// If that is the first HTTP route to cart, it is compared with the TCPRoute, because
// it may avoid the policies of that route's gateway. If cart already had an HTTP
// route, it is compared only with HTTP routes. Otherwise, each new HTTP route would
// look like a detour around the TCPRoute.
func (r *samePodSearch) comparableGroups(own pathGroup, backend istio.Object) []pathGroup {
	httpRoutes := pathGroup{backend: backend}
	opaqueRoutes := pathGroup{backend: backend, isOpaque: true}
	switch {
	case own.isOpaque:
		return []pathGroup{opaqueRoutes, httpRoutes}
	case len(r.groups[own]) == 0:
		return []pathGroup{httpRoutes, opaqueRoutes}
	}
	return []pathGroup{httpRoutes}
}

// A serviceTarget is a targetPort of a Service, as it is written. The port is empty if it
// is unknown.
type serviceTarget struct {
	service istio.Object
	port    string
}

// equivalentTargets returns the targets of the old revision that lead where p does.
func (r *samePodSearch) equivalentTargets(p *routedPath) []serviceTarget {
	before, after := r.resourceEdits.before.Manifests, r.resourceEdits.after.Manifests
	backend := r.resourceEdits.oldName(p.backend)
	all := []serviceTarget{{backend, p.targetPort}}
	s := after.Service(p.backend)
	if s == nil {
		return all
	}
	port := portLeadingTo(after, p.backend, p.targetPort)
	for _, pods := range r.resourceEdits.podsOf(s, before.Service(backend), r.unseen[s.Namespace]) {
		reached := podPort(after, p.backend, port, pods.After)
		for _, other := range before.ServicesOf(pods.Before) {
			for _, otherPort := range other.Ports {
				to := serviceTarget{other.Object, before.TargetPort(other.Object, otherPort.Number)}
				mayBeSame := port == 0 || podPort(before, other.Object, otherPort.Number, pods.Before) == reached
				if mayBeSame && !slices.Contains(all, to) {
					all = append(all, to)
				}
			}
		}
	}
	return all
}
