package rollout

import (
	"cmp"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file decides whether a plan may allow a request that is denied today. It
// may not, unless the destination is cut off by accident: its pods require a
// waypoint that it does not use, so that no client can reach it.
//
// The baseline of a destination is today's cluster without that accident. A
// plan never allows a request that the baseline denies.

// baselineWaypoint names the waypoint that enforces a Service's own policies in
// its baseline, if the Service has none.
const baselineWaypoint = "gowaypoint-baseline"

// mayAllow reports whether the plan may allow a request that is denied today.
func (c *comparison) mayAllow(t *transition) bool {
	key := baselineQuery{t.destination, modelPair{Before: t.before, After: t.after}}
	allowed, known := c.withinBaseline[key]
	if !known {
		allowed = c.staysWithinBaseline(t)
		c.withinBaseline[key] = allowed
	}
	return allowed
}

// staysWithinBaseline reports whether the destination of t is cut off today,
// and the plan allows no more than its baseline. It returns false in doubt.
func (c *comparison) staysWithinBaseline(t *transition) bool {
	sn, d := c.cluster, t.destination
	members := sn.objectsOf(d)
	if len(members) == 0 || t.to.waypoint == noWaypoint {
		return false
	}
	o := members[0]
	if !c.reconnects(t, o) {
		return false
	}

	s := maps.Clone(c.today)
	s.removeBypassProtection()
	waypoint := t.from.waypoint
	if waypoint == noWaypoint {
		// The policies of a deleted waypoint still show what its users need.
		waypoint = cmp.Or(sn.deletedWaypointOf(o), waypointRef{d.Namespace, baselineWaypoint})
		s.addWaypoint(waypoint)
	}
	for _, member := range slices.Concat(members, sn.podsOf(o)) {
		s.pinWaypoint(member, waypoint)
	}
	baseline, err := c.model(s, thisSide)
	return err == nil && rulesOut(baseline, t.after, d, policydiff.AllowsMore)
}

// reconnects reports whether the Service or pod o is cut off today, and the plan
// takes it to its account's waypoint, or away from one that does not work.
func (c *comparison) reconnects(t *transition, o *kubeObject) bool {
	sn, d := c.cluster, t.destination
	isRollback := t.from.waypoint == c.waypoint && t.to.waypoint != c.waypoint
	joins := c.repairs.joining[d] && t.from.waypoint != c.waypoint
	deleted := sn.deletedWaypointOf(o)
	isRepair := isRollback || joins || deleted != noWaypoint
	if !isRepair || !isUnreachable(t.before, d) {
		return false
	}
	returns := isRollback || t.to.waypoint == deleted
	if !returns && sn.lacksPolicyOfSibling(o) {
		return false // o would become a way around that policy
	}
	// Behind a waypoint, the pods cannot tell one client from another.
	return t.from.waypoint != noWaypoint || c.admitsOnlyWaypoints(t, o)
}

// admitsOnlyWaypoints reports whether the pods behind o, which has no waypoint,
// deny every client that is not a waypoint.
func (c *comparison) admitsOnlyWaypoints(t *transition, o *kubeObject) bool {
	waypoints := proxypath.WaypointPrincipals(t.before, t.after.WaypointPrincipal(t.to.waypoint.object()))
	if deleted := c.cluster.deletedWaypointOf(o); deleted != noWaypoint {
		waypoints = append(waypoints, t.before.WaypointPrincipal(deleted.object()))
	}
	// If denying the other clients changes nothing, they were denied already.
	others := jsonObject{"from": []any{jsonObject{"source": jsonObject{"notPrincipals": waypoints}}}}
	s := maps.Clone(c.today)
	s.putPolicy(o.namespace(), "gowaypoint-baseline", jsonObject{"action": "DENY", "rules": []any{others}})
	restricted, err := c.model(s, thisSide)
	return err == nil && rulesOut(restricted, t.before, t.destination, policydiff.AllowsMore)
}

// deletedWaypointOf returns the waypoint that o is labeled to use if that does
// not exist, and otherwise the zero value.
func (sn *Snapshot) deletedWaypointOf(o *kubeObject) waypointRef {
	w := sn.effectiveWaypoint(o)
	if _, missing := sn.gateway(w); !missing {
		return noWaypoint
	}
	return w
}

// objectsOf returns the Service d, or the live pods of the workload d. It returns
// nil for a destination in another namespace.
func (sn *Snapshot) objectsOf(d istio.Object) (objects []*kubeObject) {
	for _, o := range slices.Concat(sn.Services, sn.Pods) {
		if o.destination() == d && o.isLive() {
			objects = append(objects, &o)
		}
	}
	return objects
}

// A baselineQuery is the key of a cached result of [comparison.mayAllow].
type baselineQuery struct {
	destination istio.Object
	models      modelPair
}
