package rollout

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file compares the waypoint of a Service or pod with its previous one. A
// sync of unchanged manifests removes the new Gateway from the targets of their
// policies, but leaves the label in place.
//
// Three methods return such a waypoint, each more selectively than the last:
//
//   - [Snapshot.fallbackWaypoint]: where a rollback sends the traffic.
//   - [Snapshot.overriddenWaypoint]: the same, if its policies should also apply
//     at the current waypoint.
//   - [Snapshot.movedFrom]: the same, if a command has set the label.

// movedAnnotation marks a Service that a command has moved from its namespace's
// waypoint. A user sets it to movedForGood once the Service's waypoint is meant to
// differ from its previous one.
const movedAnnotation = "gowaypoint.io/moved"

// These are the values of movedAnnotation.
const (
	movedByCommand = "true"
	movedForGood   = "false"
	// movedBack follows a rollback from a waypoint that also handles pods. Without
	// it, they would seem to have lost their label.
	movedBack = "back"
)

func (o *kubeObject) isRolledBack() bool { return o.Metadata.Annotations[movedAnnotation] == movedBack }

// overriddenWaypoint returns the other waypoint of this namespace that the Service
// or pod o would use without its label, or the zero value.
func (sn *Snapshot) overriddenWaypoint(o *kubeObject) waypointRef {
	current := sn.effectiveWaypoint(o)
	old := sn.fallbackWaypoint(o, current)
	if !sn.hasGateway(current) || !sn.hasGateway(old) {
		return noWaypoint
	}
	if !o.isLive() || sn.isMeantToDiffer(o, current) {
		return noWaypoint
	}
	// "waypoint apply" gives pods even the policies of a waypoint for Services.
	isFromApply := sn.findGateway(current.name).Metadata.Annotations[accountsAnnotation] != ""
	hadNoWaypoint := o.Kind == "Pod" && !sn.findGateway(old.name).takes("workload")
	if hadNoWaypoint && !isFromApply {
		return noWaypoint
	}
	// After two moves, a sync takes the namespace's policies from both waypoints.
	first := sn.namespaceWaypoint()
	hasMovedTwice := sn.hasGateway(first) && first != current && len(sn.accountsOf(old)) > 0
	if hasMovedTwice && len(sn.onlyAt(old.name, current.name)) == 0 {
		return first
	}
	return old
}

// isMeantToDiffer reports whether o, or a Service for the same pods, uses the
// waypoint w and has declared that it needs no policies of its previous one.
func (sn *Snapshot) isMeantToDiffer(o *kubeObject, w waypointRef) bool {
	declares := func(s *kubeObject) bool {
		return s.Metadata.Annotations[movedAnnotation] == movedForGood && sn.effectiveWaypoint(s) == w
	}
	return declares(o) ||
		slices.ContainsFunc(sn.Services, func(s kubeObject) bool { return declares(&s) && sn.sharesPods(&s, o) })
}

// movedFrom returns the waypoint that a command has moved o from, or the zero
// value. Without a sign of that, o may override its namespace's waypoint in order
// to get other policies.
func (sn *Snapshot) movedFrom(o *kubeObject) waypointRef {
	current := sn.effectiveWaypoint(o)
	if !o.isLabeledFor(current) {
		return noWaypoint
	}
	if o.isMarkedAsMoved() || sn.runsAs(o, sn.accountsOf(current)...) {
		return sn.overriddenWaypoint(o)
	}
	return noWaypoint
}

// isMarkedAsMoved reports whether a command has recorded on o that it moved o from
// another waypoint.
func (o *kubeObject) isMarkedAsMoved() bool {
	_, relabeled := o.Metadata.Annotations[previousWaypointAnnotation]
	return relabeled || o.Metadata.Annotations[movedAnnotation] == movedByCommand
}

// onlyAt returns the policies and extensions that target the Gateway a and may
// affect a response, but neither target the Gateway b nor have a copy that does.
func (sn *Snapshot) onlyAt(a, b string) []kubeObject {
	return slices.DeleteFunc(slices.Concat(sn.policies, sn.extensionResources), func(o kubeObject) bool {
		mayAffectResponses := o.Kind != "Telemetry" && !o.isDryRun()
		return !mayAffectResponses || !o.targetsGateway(a) || sn.hasEquivalentFor(&o, "Gateway", b)
	})
}

// hasEquivalentFor reports whether o, or a copy of it, has the given target.
func (sn *Snapshot) hasEquivalentFor(o *kubeObject, kind, name string) bool {
	settings := func(o *kubeObject) jsonObject {
		return mergePatch(o.spec, jsonObject{"targetRef": nil, "targetRefs": nil})
	}
	isCopyForTarget := func(other kubeObject) bool {
		isAlike := other.Kind == o.Kind && other.isDryRun() == o.isDryRun()
		return isAlike && other.targets(kind, name) && reflect.DeepEqual(settings(&other), settings(o))
	}
	return o.targets(kind, name) ||
		slices.ContainsFunc(slices.Concat(sn.policies, sn.extensionResources), isCopyForTarget)
}

// withPreviousWaypoints returns a copy of s in which each Service and pod uses the
// waypoint that previous returns for it, unless that is the zero value.
func (sn *Snapshot) withPreviousWaypoints(s objectSet, previous func(*kubeObject) waypointRef) objectSet {
	s = maps.Clone(s)
	for _, o := range slices.Concat(sn.Services, sn.Pods) {
		if old := previous(&o); old.name != "" {
			s.useWaypoint(&o, old)
		}
	}
	return s
}

// checkMoves checks that each Service and pod that was moved to or from the
// report's waypoint has kept the policies and extensions of its previous one.
func (c *policyChecker) checkMoves() {
	sn, r := c.cluster, c.report
	seen := map[istio.Object]bool{}
	for _, o := range slices.Concat(sn.Services, sn.Pods) {
		d := o.destination()
		old, now := sn.overriddenWaypoint(&o), sn.effectiveWaypoint(&o)
		concernsReport := old == r.waypoint() || now == r.waypoint()
		if old.name == "" || seen[d] || !concernsReport {
			continue
		}
		lost := sn.onlyAt(old.name, now.name)
		isMoved := sn.movedFrom(&o) == old
		// A waypoint with policies of its own was probably set up that way.
		isDeliberate := !isMoved && len(sn.onlyAt(now.name, old.name)) > 0
		if len(lost) == 0 || isDeliberate {
			continue
		}
		seen[d] = true
		claim := fmt.Sprintf("%s has moved from waypoint %s to %s without %s", d, old, now, describeObjects(lost))
		effect, err := c.effectOfMove(d, lost)
		switch {
		case err != nil:
			r.addNotChecked("policy", claim, err)
		case effect != "":
			result := Warning
			hasClients := o.Kind != "Pod" || sn.servesRequests(&o)
			// Otherwise, only the name of a Gateway suggests the move.
			isKnownMove := o.isMarkedAsMoved() || sn.isKnownAccountWaypoint(now)
			if isMoved && isKnownMove && hasClients {
				result = Failed
			}
			r.addCheck("policy", result, claim+": "+effect, c.moveHint(&o, lost, isMoved))
			r.identifyLastCheck(failureID{problem: lostPolicy, object: d})
		}
	}
}

// moveHint returns the advice for the Service or pod o, whose waypoint lacks the
// given resources. A command restores them only if isMoved is true.
func (c *policyChecker) moveHint(o *kubeObject, lost []kubeObject, isMoved bool) string {
	sn := c.cluster
	now := sn.effectiveWaypoint(o)
	hint := fmt.Sprintf("If the difference is intended, annotate the %s with %s=false. Otherwise, add Gateway %s to the targetRefs in your manifests.",
		o.Kind, movedAnnotation, now.name)
	hasAllowPolicy := slices.ContainsFunc(sn.allPolicies(), func(p kubeObject) bool {
		return isAllowPolicy(p) && sn.attachesTo(&p, now)
	})
	if hasAllowPolicy && slices.ContainsFunc(lost, isAllowPolicy) {
		hint += " " + findingid.AllowCaution
	}
	accounts := sn.accountsOf(now)
	for _, p := range sn.podsOf(o) {
		accounts = append(accounts, p.serviceAccount())
	}
	if !isMoved || len(accounts) == 0 {
		return hint
	}
	return strings.TrimSpace(hint + " " + c.report.repairHint(sn, "To add it in the cluster, run", now, accounts[0], "", nil))
}

// effectOfMove describes how the loss of the given resources affects the requests
// to d. It returns "" if it does not.
func (c *policyChecker) effectOfMove(d istio.Object, lost []kubeObject) (_ string, err error) {
	if c.previousSet == nil {
		unmoved := c.cluster.withPreviousWaypoints(c.objects, c.cluster.overriddenWaypoint)
		if c.previousSet, err = c.model(unmoved); err != nil {
			return "", err
		}
	}
	change, err := policydiff.FindChange(c.previousSet, c.set, d, policydiff.AnyChange)
	if change != nil {
		return fmt.Sprintf("%v was %s and is now %s", &change.ExampleRequest, change.Before.Decision,
			change.After.Decision), nil
	}
	if slices.ContainsFunc(lost, func(o kubeObject) bool { return o.Kind != "AuthorizationPolicy" }) {
		return "its requests are no longer filtered as before", nil
	}
	return "", err
}
