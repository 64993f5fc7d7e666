package rollout

import (
	"encoding/json"
	"slices"
	"strconv"
	"time"
)

// propagationDelay is the time allowed for a change to reach the waypoints and
// all ztunnels. istiod reports no status for that, and usually needs a few
// hundred milliseconds.
const propagationDelay = 2 * time.Second

// A waypointHandover moves Services between two waypoints without losing
// connections.
//
// If a Service's label simply changes, istiod updates ztunnel and both
// waypoints concurrently. For a moment, ztunnel then sends connections to a
// waypoint that does not have the Service yet, or no longer has it. A canary
// with weight 0 avoids that, because it is configured for the Service but
// receives no traffic. Istio versions before 1.32 ignore the canary, so these
// steps have no effect there.
type gracefulWaypointSwitch struct {
	stepsToPrepareGainingWaypoint []KubectlStep // configure the waypoint that gains traffic
	stepsToShiftTraffic           []KubectlStep // move the traffic while both waypoints are configured
}

// addService plans the steps that send the given percentage of the connections
// of Service s to newWaypoint. It returns the Service as it will be after the
// handover, when only the final labels remain to be set.
func (h *gracefulWaypointSwitch) planTrafficShiftForService(
	f *NamespaceSnapshot, s *kubeObject, newWaypoint waypointRef, percent int,
) (*kubeObject, error) {
	own, _ := waypointFromLabels(s, useWaypointLabel, waypointNamespaceLabel)
	canary, shared := waypointFromLabels(s, canaryLabel, canaryNamespaceLabel)
	rest := f.fallbackWaypoint(s, newWaypoint)
	_, inheritsCanary := f.Namespace.Metadata.Labels[canaryLabel]
	resumed := own == newWaypoint && canary == rest && s.Metadata.Annotations[canaryWeightAnnotation] == "0"
	if rest.namespace != f.namespaceName() || f.findGateway(rest.name) == nil || inheritsCanary ||
		shared && canary != newWaypoint && !resumed {
		// There is no second waypoint, or the canary label is in use.
		return s, nil
	}
	var state jsonObject
	if err := json.Unmarshal(s.raw, &state); err != nil {
		return nil, err
	}
	record := func(phase *[]KubectlStep, step KubectlStep) {
		*phase, state = append(*phase, step), mergePatch(state, step.effectOnKubeObject.mergePatch)
	}
	prepare := func(waypoint waypointRef) {
		labels := jsonObject{canaryLabel: waypoint.name}
		if _, set := s.Metadata.Labels[canaryNamespaceLabel]; set {
			labels[canaryNamespaceLabel] = nil
		}
		record(&h.stepsToPrepareGainingWaypoint, annotateStep(s, jsonObject{canaryWeightAnnotation: "0"}))
		record(&h.stepsToPrepareGainingWaypoint, labelStep(s, labels))
	}
	weight := strconv.Itoa(percent)
	switch {
	case own == newWaypoint && percent < 100:
		prepare(rest)
		// The waypoints swap roles, so the labels and the weight must change
		// together.
		record(&h.stepsToShiftTraffic, patchStep(s, jsonObject{"metadata": jsonObject{
			"labels":      jsonObject{useWaypointLabel: waypointLabelBeforeRollout(s), canaryLabel: newWaypoint.name},
			"annotations": jsonObject{canaryWeightAnnotation: weight, previousWaypointAnnotation: nil},
		}}))
	case own == newWaypoint, !shared && percent == 0:
	default:
		if !shared {
			prepare(newWaypoint)
		}
		if percent%100 == 0 {
			record(&h.stepsToShiftTraffic, annotateStep(s, jsonObject{canaryWeightAnnotation: weight}))
		}
	}
	raw, err := json.Marshal(state)
	if err != nil {
		return nil, err
	}
	after := &kubeObject{}
	return after, json.Unmarshal(raw, after)
}

// steps returns the steps that configure the waypoint that gains traffic, and
// then the steps that move the traffic. Each group is followed by a pause.
func (h *gracefulWaypointSwitch) orderedKubectlSteps() (steps []KubectlStep) {
	for _, phase := range [][]KubectlStep{h.stepsToPrepareGainingWaypoint, h.stepsToShiftTraffic} {
		if len(phase) > 0 {
			steps = slices.Concat(steps, phase, []KubectlStep{pauseStep(propagationDelay)})
		}
	}
	return steps
}

// shiftsTrafficBack reports whether sending the given percentage of the
// connections of Service s to newWaypoint moves some connections back to the
// Service's other waypoint.
func reducesTrafficToNewWaypoint(s *kubeObject, newWaypoint waypointRef, percent int) bool {
	own, _ := waypointFromLabels(s, useWaypointLabel, waypointNamespaceLabel)
	canary, _ := waypointFromLabels(s, canaryLabel, canaryNamespaceLabel)
	// Istio ignores an invalid weight, too.
	current, _ := strconv.Atoi(s.Metadata.Annotations[canaryWeightAnnotation])
	return own == newWaypoint && percent < 100 || canary == newWaypoint && percent < current
}
