package rollout

import (
	"slices"
	"strconv"
	"time"
)

// propagationDelay is the time allowed for a change to reach the waypoints and
// all ztunnels. istiod reports no status for that, and usually needs a few
// hundred milliseconds.
const propagationDelay = 2 * time.Second

// A handover holds the steps that move Services from one waypoint to another
// without losing connections.
//
// Simply changing a Service's label would make istiod update ztunnel and both
// waypoints concurrently. ztunnel could then briefly send connections to a
// waypoint that has no configuration for the Service.
//
// The handover avoids this with Istio's canary waypoint feature, which splits a
// Service's traffic between two waypoints by weight. A waypoint with weight 0
// is configured for the Service but receives no traffic. Istio versions before
// 1.31 lack the feature, so the steps have no effect there.
type handover struct {
	// leftBehind is the result of [Snapshot.backendsLeftBehind].
	leftBehind map[*kubeObject]string

	setupSteps   []KubectlStep // configure the waypoint that gains traffic
	restartSteps []KubectlStep // give it the backends that istiod has left out
	shiftSteps   []KubectlStep // move the traffic while both waypoints are configured
}

// addService adds to h the steps that safely shift percent of the
// connections to the Service s to newWaypoint. It returns the Service with the
// labels that it will have after those steps. The caller must still add the
// steps that set the final labels.
func (h *handover) addService(
	sn *Snapshot, s *kubeObject, newWaypoint waypointRef, percent int,
) *kubeObject {
	own, _ := s.labeledWaypoint()
	canary, hasCanary := s.labeledCanary()
	fallback := sn.fallbackWaypoint(s, newWaypoint)
	_, inheritsCanary := sn.Namespace.Metadata.Labels[canaryLabel]
	isOtherCanary := hasCanary && canary != newWaypoint && !s.isRollingBack(newWaypoint, fallback)
	reason, needsRestart := h.leftBehind[s]
	canSwapRoles := sn.hasGateway(fallback) && !inheritsCanary
	// A split sets the canary label even without a handover.
	splitNeedsRestart := needsRestart && isSplit(percent)
	if isOtherCanary || (!canSwapRoles && !splitNeedsRestart) {
		return s
	}
	state := s.decode()
	record := func(phase *[]KubectlStep, step KubectlStep) {
		*phase = append(*phase, step)
		state = mergePatch(state, step.patch.mergePatch)
	}
	prepare := func(waypoint waypointRef) {
		labels := jsonObject{canaryLabel: waypoint.name}
		removeIfSet(labels, s.Metadata.Labels, canaryNamespaceLabel)
		record(&h.setupSteps, annotateStep(s, jsonObject{canaryWeightAnnotation: "0"}))
		record(&h.setupSteps, labelStep(s, labels))
	}
	weight := strconv.Itoa(percent)
	switch {
	case own == newWaypoint && percent < 100:
		prepare(fallback)
		// The waypoints swap roles, so the labels and the weight must change
		// together.
		labels := jsonObject{canaryLabel: newWaypoint.name}
		sn.restoreWaypointLabel(labels, s)
		record(&h.shiftSteps, patchStep(s, jsonObject{"metadata": jsonObject{
			"labels":      labels,
			"annotations": jsonObject{canaryWeightAnnotation: weight, previousWaypointAnnotation: nil},
		}}))
	case own != newWaypoint && (hasCanary || percent != 0):
		if needsRestart && percent > 0 {
			prepare(newWaypoint) // an existing label may have an invalid weight
			h.restartSteps = sn.restartSteps(newWaypoint, reason)
		} else if !hasCanary {
			prepare(newWaypoint)
		}
		if !isSplit(percent) {
			record(&h.shiftSteps, annotateStep(s, jsonObject{canaryWeightAnnotation: weight}))
		}
	}
	return newKubeObject(state)
}

// steps returns all planned steps for moving Services between
// waypoints, in phases. The first makes istiod configure the receiving waypoint,
// the second restarts that if necessary, and the last shifts the traffic to it.
// Each phase ends with a pause for the configuration to propagate.
func (h *handover) steps() (steps []KubectlStep) {
	for _, phase := range [][]KubectlStep{h.setupSteps, h.restartSteps, h.shiftSteps} {
		if len(phase) > 0 {
			steps = slices.Concat(steps, phase, []KubectlStep{sleepStep(propagationDelay)})
		}
	}
	return steps
}

// isRollingBack reports whether the Service o has only had the first phase of a
// handover from the waypoint w to fallback, because a command was interrupted.
func (o *kubeObject) isRollingBack(w, fallback waypointRef) bool {
	own, _ := o.labeledWaypoint()
	canary, _ := o.labeledCanary()
	return own == w && canary == fallback && o.Metadata.Annotations[canaryWeightAnnotation] == "0"
}

// isCanaryRollback reports whether percent is lower than the percentage of the
// connections to the Service s that currently use newWaypoint. If so, applying
// percent is a partial or full rollback to the old waypoint.
func isCanaryRollback(s *kubeObject, newWaypoint waypointRef, percent int) bool {
	own, _ := s.labeledWaypoint()
	canary, _ := s.labeledCanary()
	// Istio ignores an invalid weight, too.
	current, _ := strconv.Atoi(s.Metadata.Annotations[canaryWeightAnnotation])
	return (own == newWaypoint && percent < 100) || (canary == newWaypoint && percent < current)
}
