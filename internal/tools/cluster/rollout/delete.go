package rollout

import (
	"fmt"
	"slices"
	"time"
)

// deletionTimeout is short, because "kubectl delete" has already waited.
const deletionTimeout = 10 * time.Second

// DeleteSteps returns the kubectl steps that delete a waypoint without losing
// requests. The steps first remove every label that refers to the waypoint, in
// any namespace, wait until no pod uses it, and then delete the Gateway. If a
// Service was moved from another waypoint, it is moved back.
//
// The steps do not remove the Gateway from the targetRefs of policies and
// extensions. A stale reference is harmless, whereas a policy without any
// targetRefs would apply to the whole namespace.
func DeleteSteps(sn *Snapshot, waypoint string) (steps []KubectlStep, notes []string, err error) {
	if err := sn.readError(ownNamespaceKind, serviceKind, gatewayKind); err != nil {
		return nil, nil, err
	}
	deleted := waypointRef{sn.namespaceName(), waypoint}
	if steps, notes, err = sn.detachAll(deleted); err != nil {
		return nil, nil, err
	}
	g := sn.findGateway(waypoint)
	switch {
	case g == nil && len(steps) == 0 && sn.ByCommits: // the last commit has removed it
		return nil, []string{sn.notFoundError(waypoint).Error()}, nil
	case g == nil && len(steps) == 0:
		return nil, nil, sn.notFoundError(waypoint)
	case g == nil:
		notes = append(notes, "Gateway "+waypoint+" does not exist, but labels still refer to it")
	case g.Spec.GatewayClassName != waypointClass:
		return nil, nil, fmt.Errorf("Gateway %s is not a waypoint: its class is %s", waypoint,
			g.Spec.GatewayClassName) //nolint:staticcheck // capitalized because Gateway is a kind
	default:
		steps = append(steps, KubectlStep{
			Args:   g.command("delete"),
			patch:  &objectPatch{kind: "Gateway", namespace: sn.namespaceName(), name: waypoint},
			target: g,
		}, waitGatewayStep(deleted, "delete", deletionTimeout)) // kubectl also exits with 0 if it has canceled the deletion
	}
	for _, p := range sn.extensionResources {
		if refs := p.targetRefs(); len(refs) == 1 && p.targetsGateway(waypoint) {
			notes = append(notes,
				fmt.Sprintf("%s %s targets only Gateway %s and will have no effect once the Gateway is deleted", p.Kind, p.Metadata.Name, waypoint))
		}
	}
	if g != nil && g.isManualGateway() {
		notes = append(notes,
			"istiod does not manage the Deployment of waypoint "+waypoint+", so it keeps running: "+
				"remove it with the tool that installed it, such as helm uninstall")
	}
	return steps, notes, nil
}

// detachAll returns the steps that take all traffic away from the waypoint deleted.
func (sn *Snapshot) detachAll(deleted waypointRef) (steps []KubectlStep, notes []string, err error) {
	var checks, waits []KubectlStep
	var h handover
	var services []kubeObject
	isAwaited := map[waypointRef]bool{}
	for _, s := range sn.Services {
		// If the fallback does not exist, Effects reports the consequences.
		fallback := sn.fallbackWaypoint(&s, deleted)
		if isCanaryRollback(&s, deleted, 0) && sn.hasGateway(fallback) && !isAwaited[fallback] {
			isAwaited[fallback] = true
			checks = append(checks, sn.waitFallbackStep(fallback))
		}
		services = append(services, *h.addService(sn, &s, deleted, 0))
	}
	for _, n := range sn.withUsers() {
		if n != sn {
			services = n.Services
		}
		detached, awaited, more, err := n.detachNamespace(deleted, services, sn.PodWaitTimeout)
		if err != nil {
			return nil, nil, err
		}
		steps = append(steps, detached...)
		waits = append(waits, awaited...)
		notes = append(notes, more...)
	}
	return slices.Concat(checks, h.steps(), steps, waits), notes, nil
}

// detachNamespace returns the steps that remove the labels for the waypoint
// deleted from sn, whose Services are services by then, and the steps that wait
// for the effect.
func (sn *Snapshot) detachNamespace(
	deleted waypointRef, services []kubeObject, timeout time.Duration,
) (steps, waits []KubectlStep, notes []string, err error) {
	// Change the namespace's label last, because every object without a label
	// inherits it.
	for _, o := range slices.Concat(services, sn.entries, []kubeObject{sn.Namespace}) {
		relabeled, fallback := sn.detachFromWaypointSteps(&o, deleted)
		steps = append(steps, relabeled...)
		if fallback != noWaypoint && len(relabeled) > 0 {
			steps = slices.Insert(steps, 0, waitProgrammedStep(fallback))
		}
		uses := sn.effectiveWaypoint(&o) == deleted
		isService := o.Kind == "Service" || o.Kind == "ServiceEntry"
		isAffected := uses || len(relabeled) > 0
		if !isService || !isAffected {
			continue
		}
		waits = append(waits, waitBindingStep(&o, deleted, true))
		for _, e := range sn.extensionResources {
			if uses && sn.fallbackWaypoint(&o, deleted) == noWaypoint && e.targets(o.Kind, o.Metadata.Name) {
				addOnce(&notes, "%s will have no effect on %s without a waypoint", describeObject(&e), describeObject(&o))
			}
		}
	}
	labeled, replaced, more, err := sn.detachPods(deleted, "", timeout)
	return append(steps, labeled...), append(waits, replaced...), append(notes, more...), err
}

// detachFromWaypointSteps returns the kubectl steps that remove all labels and
// annotations on o that refer to the waypoint being deleted. If o was moved
// from another waypoint, the steps also switch o back to that waypoint, which
// is returned as the second result.
func (sn *Snapshot) detachFromWaypointSteps(
	o *kubeObject, deleted waypointRef,
) (steps []KubectlStep, fallback waypointRef) {
	labels, annotations := jsonObject{}, jsonObject{}
	if own, _ := o.labeledWaypoint(); own == deleted {
		sn.restoreWaypointLabel(labels, o)
		removeIfSet(labels, o.Metadata.Labels, waypointNamespaceLabel) // it referred to the deleted waypoint
		if _, kept := o.Metadata.Annotations[previousWaypointAnnotation]; kept {
			annotations[previousWaypointAnnotation] = nil
			if old, ok := sn.labelBeforeRollout(o); ok && old != "none" {
				fallback = waypointRef{o.namespace(), old}
			}
		}
	}
	if canary, _ := o.labeledCanary(); canary == deleted {
		labels[canaryLabel] = nil
		removeIfSet(labels, o.Metadata.Labels, canaryNamespaceLabel)
		removeIfSet(annotations, o.Metadata.Annotations, canaryWeightAnnotation)
	}
	if len(labels) > 0 {
		if o.Metadata.Annotations[movedAnnotation] == movedByCommand {
			annotations[movedAnnotation] = nil
		}
		steps = append(steps, labelStep(o, labels))
	}
	if len(annotations) > 0 {
		steps = append(steps, annotateStep(o, annotations))
	}
	return steps, fallback
}
