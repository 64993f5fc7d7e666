package rollout

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
)

// This file decides which new denials are the purpose of a plan. For the
// requests that a plan would allow, see baseline.go.

// repairs lists what a plan puts right at a service account's existing waypoint.
type repairs struct {
	joining  map[istio.Object]bool // members that end up at the waypoint
	restored map[istio.Object]bool // regain policies of their previous waypoint
}

func (sn *Snapshot) findRepairs(w waypointRef, steps []KubectlStep) repairs {
	r := repairs{joining: map[istio.Object]bool{}, restored: map[istio.Object]bool{}}
	after := sn.objectsAfter(steps)
	for _, account := range sn.accountsOf(w) {
		m := sn.membersOf(w, account)
		for _, o := range slices.Concat(m.services, m.pods) {
			hasLabel := stringAt(after[o.key()], "metadata", "labels", useWaypointLabel) == w.name
			if (hasLabel || o.isHeadless()) && sn.findGateway(w.name).takes(o.trafficType()) {
				r.joining[o.destination()] = true
			}
		}
		for _, o := range m.labeled {
			origin := sn.movedFrom(o)
			r.restored[o.destination()] = origin.name != "" && retargetsOnlyFrom(steps, origin)
		}
	}
	return r
}

// retargetsOnlyFrom reports whether each policy and extension that steps edit
// targets the waypoint w.
func retargetsOnlyFrom(steps []KubectlStep, w waypointRef) bool {
	return !slices.ContainsFunc(steps, func(s KubectlStep) bool {
		return s.target != nil && len(s.target.targetRefs()) > 0 && !s.target.targetsGateway(w.name)
	})
}

// mayDeny reports whether the plan is meant to deny a request that is allowed
// today.
func (c *comparison) mayDeny(t *transition) bool {
	switch {
	case t.to.deniedIdentity != "":
		return false // the pods deny the waypoint itself
	case t.from.waypoint == noWaypoint:
		return t.to.waypoint != noWaypoint // a first waypoint starts to enforce the policies
	case t.from.waypoint != c.waypoint:
		return t.to.waypoint == c.waypoint && c.repairs.joining[t.destination]
	case t.to.waypoint == c.waypoint && c.repairs.restored[t.destination]:
		return true
	}
	return c.matchesPrimary(t)
}

// matchesPrimary reports whether the waypoint is a canary for the destination
// today or has replaced another one, and the plan decides every request to the
// destination as that other waypoint does today.
func (c *comparison) matchesPrimary(t *transition) bool {
	d := t.destination
	if w := waypointOf(c.primary, d); w == c.waypoint || w == noWaypoint {
		return false
	}
	return rulesOut(c.primary, t.after, d, policydiff.AnyChange)
}
