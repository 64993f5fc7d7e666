package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A gateway's policies protect the pods behind it, whichever Service or kind of route
// leads there. This file finds the old ways that reach those pods outside a way's own group.

// A relatedWays searches the old ways through gateways.
type relatedWays struct {
	edit   *edit
	groups map[wayGroup][]routedWay
	unseen map[string][]*istio.Workload // see [unseenPods]
}

// find returns the old ways of other groups that lead to the same port of the same pods
// as w, in the form that they would have in the group of w.
func (r *relatedWays) find(w *routedWay) (all []routedWay) {
	if !w.atGateway {
		return nil
	}
	own := w.group(r.edit.oldName)
	kinds := []bool{w.isOpaque}
	// An opaque route is taken to match any request. Beside established HTTP routes, that
	// would make each new path look like a detour around it.
	if w.isOpaque || len(r.groups[own]) == 0 {
		kinds = append(kinds, !w.isOpaque)
	}
	for _, to := range r.equivalentTargets(w) {
		for _, isOpaque := range kinds {
			group := wayGroup{backend: to.service, isOpaque: isOpaque}
			if group == own {
				continue
			}
			for _, old := range r.groups[group] {
				mayShareTarget := old.targetPort == to.port || old.targetPort == "" || to.port == ""
				if mayShareTarget {
					old.targetPort = w.targetPort
					all = append(all, old)
				}
			}
		}
	}
	return all
}

// A serviceTarget is a targetPort of a Service, as it is written. The port is empty if it
// is unknown.
type serviceTarget struct {
	service istio.Object
	port    string
}

// equivalentTargets returns the targets of the old revision that lead where w does.
func (r *relatedWays) equivalentTargets(w *routedWay) []serviceTarget {
	before, after := r.edit.before.Manifests, r.edit.after.Manifests
	backend := r.edit.oldName(w.backend)
	all := []serviceTarget{{backend, w.targetPort}}
	s := after.Service(w.backend)
	if s == nil {
		return all
	}
	port := portLeadingTo(after, w.backend, w.targetPort)
	for _, pods := range r.edit.podsOf(s, before.Service(backend), r.unseen[s.Namespace]) {
		reached := podPort(after, w.backend, port, pods.is)
		for _, other := range before.ServicesOf(pods.was) {
			for _, p := range other.Ports {
				to := serviceTarget{other.Object, before.TargetPort(other.Object, p.Number)}
				mayBeSame := port == 0 || podPort(before, other.Object, p.Number, pods.was) == reached
				if mayBeSame && !slices.Contains(all, to) {
					all = append(all, to)
				}
			}
		}
	}
	return all
}
