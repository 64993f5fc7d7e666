package rollout

import (
	"fmt"
	"slices"
	"strconv"
)

// trafficShiftSteps returns the steps that send the given percentage of the
// Services' connections to newWaypoint. All precondition checks are first, so
// that a failed check changes no label. The waits for istiod are last.
func (sn *Snapshot) trafficShiftSteps(
	services []*kubeObject, newWaypoint waypointRef, percent int,
) ([]KubectlStep, error) {
	var checks, changes, waits []KubectlStep
	h := handover{leftBehind: sn.backendsLeftBehind(services, newWaypoint)}
	for _, s := range services {
		handedOver := h.addService(sn, s, newWaypoint, percent)
		first, then, err := sn.shiftSteps(handedOver, newWaypoint, percent)
		if err != nil {
			return nil, err
		}
		fallback := sn.fallbackWaypoint(s, newWaypoint)
		if fallback != noWaypoint && isCanaryRollback(s, newWaypoint, percent) {
			first = slices.Insert(first, 0, sn.waitFallbackStep(fallback))
		}
		for _, step := range first {
			isSame := func(c KubectlStep) bool { return slices.Equal(c.Args, step.Args) }
			if step.patch != nil {
				changes = append(changes, step)
			} else if !slices.ContainsFunc(checks, isSame) {
				checks = append(checks, step)
			}
		}
		waits = append(waits, then...)
	}
	return slices.Concat(checks, h.steps(), changes, waits), nil
}

// shiftSteps returns the kubectl steps that route percent of the connections to
// the Service s through newWaypoint. The other connections use the Service's
// previous waypoint. The steps work whatever the current percentage is.
//
// The first list of steps checks that the previous waypoint exists and changes
// the Service's labels. The second list must run afterward. It waits for istiod
// to apply the change, and removes annotations that are no longer needed.
func (sn *Snapshot) shiftSteps(
	s *kubeObject, newWaypoint waypointRef, percent int,
) (steps, after []KubectlStep, err error) {
	canary, hasCanary := s.labeledCanary()
	fallback := sn.fallbackWaypoint(s, newWaypoint)
	// The label that an interrupted rollback has left is removed like our own.
	isOurCanary := hasCanary && (canary == newWaypoint || s.isRollingBack(newWaypoint, fallback))
	inherited, _ := declaredCanary(s, &sn.Namespace)
	switch {
	case hasCanary && !isOurCanary && percent > 0:
		return nil, nil, fmt.Errorf("%s already sends canary traffic to %s: stop that first with \"waypoint canary 0%% --name %s\"",
			describeObject(s), canary, canary.name)
	case !hasCanary && inherited == newWaypoint && percent == 0:
		return nil, nil, sn.inheritedCanaryError(s, newWaypoint)
	case isSplit(percent) && fallback == noWaypoint:
		return nil, nil, fmt.Errorf("%s has no current waypoint to handle the remaining traffic: use 0%% or 100%%",
			describeObject(s))
	}
	labels := sn.shiftLabels(s, newWaypoint, percent, isOurCanary)
	if len(labels) == 0 && percent == 0 {
		return nil, nil, nil // the waypoint already gets no traffic
	}
	if len(labels) > 0 && fallback != noWaypoint && percent < 100 {
		steps = append(steps, waitProgrammedStep(fallback))
	}
	if percent == 100 {
		steps = append(steps, recordMoveSteps(s, newWaypoint, fallback)...)
	} else if percent > 0 {
		// Set the weight before the label, so that no other percentage is ever
		// in effect.
		steps = append(steps, annotateStep(s, jsonObject{canaryWeightAnnotation: strconv.Itoa(percent)}))
	}
	if len(labels) > 0 {
		steps = append(steps, labelStep(s, labels))
	}
	after = shiftWaitSteps(s, newWaypoint, fallback, percent)
	if isOurCanary && !isSplit(percent) {
		after = append(after, annotateStep(s, jsonObject{canaryWeightAnnotation: nil}))
	}
	if percent < 100 {
		after = append(after, sn.forgetMoveSteps(s, newWaypoint, percent)...)
	}
	return steps, after, nil
}

// shiftLabels returns the changes to the labels of the Service s.
func (sn *Snapshot) shiftLabels(s *kubeObject, newWaypoint waypointRef, percent int, isOurCanary bool) jsonObject {
	labels := jsonObject{}
	if own, _ := s.labeledWaypoint(); own != newWaypoint && percent == 100 {
		labels[useWaypointLabel] = newWaypoint.name
	} else if own == newWaypoint && percent < 100 {
		sn.restoreWaypointLabel(labels, s)
	}
	if isSplit(percent) {
		if s.Metadata.Labels[canaryLabel] != newWaypoint.name {
			labels[canaryLabel] = newWaypoint.name
		}
		removeIfSet(labels, s.Metadata.Labels, canaryNamespaceLabel)
	} else if isOurCanary {
		labels[canaryLabel] = nil
	}
	return labels
}

// recordMoveSteps returns the steps that record on the Service s where it comes
// from, before all of its traffic moves to newWaypoint.
func recordMoveSteps(s *kubeObject, newWaypoint, fallback waypointRef) (steps []KubectlStep) {
	own, named := s.labeledWaypoint()
	if _, kept := s.Metadata.Annotations[previousWaypointAnnotation]; named && own != newWaypoint && !kept {
		previous := s.Metadata.Labels[useWaypointLabel]
		steps = append(steps, annotateStep(s, jsonObject{previousWaypointAnnotation: previous}))
	}
	leavesNamespaceWaypoint := !named && fallback != noWaypoint
	if leavesNamespaceWaypoint || s.isRolledBack() {
		steps = append(steps, annotateStep(s, jsonObject{movedAnnotation: movedByCommand}))
	}
	return steps
}

// forgetMoveSteps undoes [recordMoveSteps] for a percentage below 100.
func (sn *Snapshot) forgetMoveSteps(s *kubeObject, newWaypoint waypointRef, percent int) (steps []KubectlStep) {
	if _, kept := s.Metadata.Annotations[previousWaypointAnnotation]; kept {
		steps = append(steps, annotateStep(s, jsonObject{previousWaypointAnnotation: nil}))
	}
	g := sn.findGateway(newWaypoint.name)
	handlesPods := g != nil && g.takes("workload")
	switch moved := s.Metadata.Annotations[movedAnnotation]; {
	case percent == 0 && moved != movedForGood && handlesPods:
		steps = append(steps, annotateStep(s, jsonObject{movedAnnotation: movedBack}))
	case moved == movedByCommand || moved == movedBack:
		steps = append(steps, annotateStep(s, jsonObject{movedAnnotation: nil}))
	}
	return steps
}

// inheritedCanaryError says how to stop the canary w, which the Service s inherits
// from its namespace.
func (sn *Snapshot) inheritedCanaryError(s *kubeObject, w waypointRef) error {
	stop := labelStep(&sn.Namespace, jsonObject{canaryLabel: nil})
	if risk := sn.riskOfAdvice(w, []KubectlStep{stop}, ""); risk != "" {
		return fmt.Errorf("%s inherits its canary from its namespace, and removing the label %s there %s",
			describeObject(s), canaryLabel, risk)
	}
	return fmt.Errorf("%s inherits its canary from its namespace, so stop it there: %s", describeObject(s), stop.adviseEdit(sn.kubectl))
}

// shiftWaitSteps returns the steps that wait until istiod reports that Service
// s is bound to the intended waypoints.
func shiftWaitSteps(s *kubeObject, newWaypoint, fallback waypointRef, percent int) []KubectlStep {
	switch {
	case percent == 100:
		return []KubectlStep{waitBindingStep(s, newWaypoint, false)}
	case fallback == noWaypoint:
		return []KubectlStep{waitBindingStep(s, newWaypoint, true)}
	case percent == 0:
		return []KubectlStep{waitBindingStep(s, fallback, false)}
	}
	canaryAccepted := waitBindingStep(s, fallback, false)
	canaryAccepted.RepeatUntil = &ExpectedKubectlOutput{Substring: canaryRejectedMessage, MustNotContain: true}
	return []KubectlStep{waitBindingStep(s, fallback, false), canaryAccepted}
}

// canaryRejectedMessage appears in a Service's status if istiod rejects its
// canary waypoint.
const canaryRejectedMessage = "Canary waypoint not attached"

// fallbackWaypoint returns the old waypoint of the Service s during a rollout
// to the new waypoint rolledOut. The old waypoint handles the connections that
// have not been moved yet. If the Service has already been moved completely,
// the result is the waypoint that it used before. The result is the zero value
// if the Service had no waypoint.
func (sn *Snapshot) fallbackWaypoint(s *kubeObject, rolledOut waypointRef) waypointRef {
	now := sn.effectiveWaypoint(s)
	if now != rolledOut {
		return now
	}
	old, kept := sn.labelBeforeRollout(s)
	switch {
	case old == "none":
		return noWaypoint
	case kept:
		return waypointRef{s.Metadata.Namespace, old}
	}
	if r := sn.namespaceWaypoint(); r != rolledOut {
		return r
	}
	return noWaypoint
}

// labelBeforeRollout returns the waypoint label that o had before it was moved to
// another waypoint. It returns false if o had none, or cannot return there.
func (sn *Snapshot) labelBeforeRollout(o *kubeObject) (string, bool) {
	old, kept := o.Metadata.Annotations[previousWaypointAnnotation]
	_, missing := sn.gateway(waypointRef{o.namespace(), old})
	isGone := missing && old != "none"
	isRestored := old == o.Metadata.Labels[useWaypointLabel]
	if !kept || isGone || isRestored {
		return "", false
	}
	return old, true
}

// restoreWaypointLabel makes labels, a patch for the labels of o, restore the
// waypoint label from before the rollout, or remove it if there is none to restore.
func (sn *Snapshot) restoreWaypointLabel(labels jsonObject, o *kubeObject) {
	if old, ok := sn.labelBeforeRollout(o); ok {
		labels[useWaypointLabel] = old
	} else {
		labels[useWaypointLabel] = nil
	}
}

// keptConnectionNotes returns a note for each Envoy that the Services will leave
// for good. istiod removes a Service's cluster before Envoy has drained.
func (sn *Snapshot) keptConnectionNotes(services []*kubeObject, newWaypoint waypointRef, percent int) (notes []string) {
	for _, s := range services {
		old := sn.effectiveWaypoint(s)
		leavesForGood := old != newWaypoint && percent == 100
		if g, _ := sn.gateway(old); g != nil && leavesForGood && sn.requestsEnvoy(g) {
			addOnce(&notes,
				`waypoint %s runs Envoy, which may respond with 503 on connections that are open during the move; "waypoint switch" makes failures rarer`,
				old)
		}
	}
	return notes
}
