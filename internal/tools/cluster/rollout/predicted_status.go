package rollout

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// This file runs the checks of [Status] on the state that a plan would leave, so
// that a command never produces a state that status rejects.

// A problem is a kind of failure whose message can change when a Service moves.
type problem int

const (
	otherProblem     problem = iota
	policyNotInForce         // a policy has a serious pitfall
	outsideWaypoint          // a Service or workload bypasses its waypoint
	lostPolicy               // it has moved without a policy
	unevenCanary             // its two waypoints decide differently
	closedPort               // a policy closes one of its TCP ports by accident
)

// A failureID identifies a failed check in the reports for different states and
// waypoints.
type failureID struct {
	problem problem
	object  istio.Object
	port    uint16 // of a closedPort
	message string // of an otherProblem
}

// identifyLastCheck records what the check that was added last is about.
func (r *StatusReport) identifyLastCheck(id failureID) { r.Checks[len(r.Checks)-1].id = id }

// failureID returns the identity of c. By default, that is its message.
func (c *StatusCheck) failureID() failureID {
	if c.id.problem == otherProblem {
		return failureID{message: c.Message}
	}
	return c.id
}

// addNewFailures reports the checks that would start to fail in the state after.
func (c *comparison) addNewFailures(after objectSet) {
	waypoints := c.affectedWaypoints()
	next := c.cluster.withObjects(after)
	next.removePodsAwaitedByDelete(c.waypoint)
	var today map[waypointRef][]StatusCheck
	isUnsafe := len(c.Unsafe) > 0
	for _, w := range waypoints {
		if _, missing := next.gateway(w); missing {
			continue
		}
		for _, check := range next.predictFailures(w) {
			if isUnsafe && check.id.problem != closedPort {
				continue // it would repeat the changes that are listed already
			}
			if today == nil {
				today = map[waypointRef][]StatusCheck{}
				for _, each := range waypoints {
					today[each] = c.cluster.predictFailures(each)
				}
			}
			if c.isNewFailure(&check, w, today) {
				addOnce(&c.Unsafe, "status would fail: %s", check.Message)
				c.addFixForFailure(&check, after)
			}
		}
	}
}

// isNewFailure reports whether the plan causes check to fail at the waypoint w,
// given the failures of today.
func (c *comparison) isNewFailure(check *StatusCheck, w waypointRef, today map[waypointRef][]StatusCheck) bool {
	// A first move or a rollback may take a failure along. A later move must not
	// bring one to a waypoint that is free of it.
	known := slices.Concat(slices.Collect(maps.Values(today))...)
	if g, _ := c.cluster.gateway(w); g != nil && w == c.waypoint {
		known = today[w]
	}
	if check.id.problem == outsideWaypoint && len(known) > 0 {
		// If a policy is deployed before its waypoint, status fails until the rollout
		// is complete: first for the policy, and then for the Services.
		return false
	}
	return !slices.ContainsFunc(known, func(other StatusCheck) bool { return other.failureID() == check.failureID() })
}

func (c *comparison) addFixForFailure(check *StatusCheck, after objectSet) {
	isDeletion := after[c.waypoint.key()] == nil
	switch {
	case isDeletion && check.id.problem == policyNotInForce:
		addOnce(&c.Fixes,
			`once nothing uses waypoint %s, as after "waypoint canary 0%%", delete %s if it is meant only for that waypoint`,
			c.waypoint, check.id.object)
	case check.Hint != "":
		addOnce(&c.Fixes, "%s", check.Hint)
	}
	c.block(check.id.object)
}

// affectedWaypoints returns the waypoints whose status the plan may change. They
// include the namespace's default, which reports the policies for a deleted one.
func (c *comparison) affectedWaypoints() (all []waypointRef) {
	candidates := []waypointRef{c.waypoint, c.cluster.chooseWaypoint("")}
	for _, m := range c.moves {
		candidates = append(candidates, m.from, m.to)
	}
	for _, w := range candidates {
		if c.cluster.in(w.namespace) != nil && !slices.Contains(all, w) {
			all = append(all, w)
		}
	}
	return all
}

// predictFailures returns the failed checks of the waypoint w that follow from the
// labels, policies and routes alone.
func (sn *Snapshot) predictFailures(w waypointRef) []StatusCheck {
	r := &StatusReport{
		Namespace:    w.namespace,
		Gateway:      w.name,
		kubectl:      sn.kubectl,
		isPrediction: true,
	}
	r.checkTrafficUsesWaypoint(sn)
	r.checkPolicies(sn, nil)
	return slices.DeleteFunc(r.Checks, func(check StatusCheck) bool { return check.Result != Failed })
}

// withObjects returns a copy of sn and its related namespaces with the objects
// of s, which is a result of [Snapshot.objectsAfter].
func (sn *Snapshot) withObjects(s objectSet) *Snapshot {
	next := *sn
	if namespace := s.object(sn.Namespace.key()); namespace != nil {
		next.Namespace = *namespace
	}
	next.Pods, next.Services, next.entries, next.gateways = nil, nil, nil, nil
	next.policies, next.extensionResources, next.routing = nil, nil, nil
	for _, key := range slices.Sorted(maps.Keys(s)) {
		if stringAt(s[key], "metadata", "namespace") == sn.namespaceName() {
			next.addObjects([]kubeObject{*s.object(key)})
		}
	}
	next.others = nil
	for _, n := range sn.others {
		next.others = append(next.others, n.withObjects(s))
	}
	return &next
}

// removePodsAwaitedByDelete removes the pods that are labeled for w if w does not
// exist. [DeleteSteps] waits until those of Jobs have finished.
func (sn *Snapshot) removePodsAwaitedByDelete(w waypointRef) {
	if _, missing := sn.gateway(w); !missing {
		return
	}
	for _, n := range sn.namespaces() {
		n.Pods = slices.DeleteFunc(n.Pods, func(p kubeObject) bool { return p.isLabeledFor(w) })
	}
}
