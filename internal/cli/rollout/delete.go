package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// DeleteSteps returns the kubectl steps that delete a waypoint without losing
// requests. The steps first remove every label that refers to the waypoint, in
// any namespace, wait until no pod uses it, and then delete the Gateway. If a
// Service was moved from another waypoint, it is moved back.
//
// The steps do not remove the Gateway from the targetRefs of policies and
// extensions. A stale reference is harmless, whereas a policy without any
// targetRefs would apply to the whole namespace.
func DeleteSteps(f *Snapshot, waypoint string) (steps []KubectlStep, notes []string, err error) {
	if err := cmp.Or(f.unread["namespace"], f.unread[serviceKind], f.unread[gatewayKind]); err != nil {
		return nil, nil, err
	}
	deleted := waypointRef{f.namespaceName(), waypoint}
	var waits []KubectlStep
	var checks []KubectlStep
	var h waypointCutoverPlan
	services := slices.Clone(f.Services)
	for i := range services {
		s := &f.Services[i]
		// If the remaining waypoint does not exist, Effects reports the consequences.
		rest := f.fallbackWaypoint(s, deleted)
		if isCanaryRollback(s, deleted, 0) && rest.namespace == f.namespaceName() &&
			f.findGateway(rest.name) != nil &&
			!slices.ContainsFunc(checks, func(c KubectlStep) bool { return c.awaitedReadiness.waypoint == rest }) {
			checks = append(checks, f.awaitFallbackWaypointStep(rest))
		}
		handedOver, err := h.addStepsForService(f, s, deleted, 0)
		if err != nil {
			return nil, nil, err
		}
		services[i] = *handedOver
	}
	for _, n := range f.withUsers() {
		if n != f {
			services = n.Services
		}
		detached, awaited, more, err := n.detachNamespace(deleted, services, f.PodWaitTimeout)
		if err != nil {
			return nil, nil, err
		}
		steps, waits, notes = append(steps, detached...), append(waits, awaited...), append(notes, more...)
	}
	steps = slices.Concat(checks, h.listStepsInOrder(), steps, waits)
	g := f.findGateway(waypoint)
	switch {
	case g == nil && len(steps) == 0:
		return nil, nil, fmt.Errorf("waypoint %s not found in namespace %s%s", waypoint, f.namespaceName(),
			existingWaypointsHint(f.waypointNames()))
	case g == nil:
		notes = append(notes, "Gateway "+waypoint+" does not exist, but labels still refer to it")
	case g.Spec.GatewayClassName != waypointClass:
		return nil, nil, fmt.Errorf("Gateway %s is not a waypoint: its class is %s", waypoint,
			g.Spec.GatewayClassName) //nolint:staticcheck // capitalized because Gateway is a kind
	default:
		steps = append(steps, KubectlStep{
			Args: []string{
				"delete", "gateway.gateway.networking.k8s.io", waypoint, "-n", f.namespaceName(),
			},
			patch: &kubeObjectMergePatch{kind: "Gateway", namespace: f.namespaceName(), name: waypoint},
		})
	}
	for _, p := range f.extensionResources {
		if refs := p.targetRefs(); len(refs) == 1 && p.targetsGateway(waypoint) {
			notes = append(notes, fmt.Sprintf("%s %s targets only Gateway %s and will have no effect once the "+
				"Gateway is deleted", p.Kind, p.Metadata.Name, waypoint))
		}
	}
	if g != nil && g.isManualGateway() {
		notes = append(notes, "istiod does not manage the Deployment of waypoint "+waypoint+", so it keeps running: "+
			"remove it with the tool that installed it, such as helm uninstall")
	}
	return steps, notes, nil
}

// detachNamespace returns the steps that remove the labels for the waypoint
// deleted from f, whose Services are services by then, and the steps that wait
// for the effect.
func (f *Snapshot) detachNamespace(
	deleted waypointRef, services []kubeObject, timeout time.Duration,
) (steps, waits []KubectlStep, notes []string, err error) {
	// Change the namespace's label last, because every object without a label
	// inherits it.
	for _, o := range slices.Concat(services, f.entries, []kubeObject{f.Namespace}) {
		relabeled, rest := f.detachFromWaypointSteps(&o, deleted)
		steps = append(steps, relabeled...)
		if rest != (waypointRef{}) && len(relabeled) > 0 {
			steps = slices.Insert(steps, 0, waitProgrammedStep(rest))
		}
		uses := f.effectiveWaypoint(&o) == deleted
		if o.Kind != "Service" && o.Kind != "ServiceEntry" || len(relabeled) == 0 && !uses {
			continue
		}
		waits = append(waits, waitBindingStep(&o, deleted, true))
		for _, e := range f.extensionResources {
			if uses && f.fallbackWaypoint(&o, deleted) == (waypointRef{}) && e.targets(o.Kind, o.Metadata.Name) {
				addOnce(&notes, "%s will have no effect on %s without a waypoint", describeObject(&e), describeObject(&o))
			}
		}
	}
	labeled, replaced, more, err := f.detachPods(deleted, "", timeout)
	return append(steps, labeled...), append(waits, replaced...), append(notes, more...), err
}

// detachFromWaypointSteps returns the kubectl steps that remove all labels and
// annotations on o that refer to the waypoint being deleted. If o was moved
// from another waypoint, the steps also switch o back to that waypoint, which
// is returned as the second result.
func (f *Snapshot) detachFromWaypointSteps(
	o *kubeObject, deleted waypointRef,
) (steps []KubectlStep, rest waypointRef) {
	labels, annotations := jsonObject{}, jsonObject{}
	if own, _ := waypointFromLabels(o, useWaypointLabel, waypointNamespaceLabel); own == deleted {
		labels[useWaypointLabel] = waypointLabelBeforeRollout(o)
		if _, exists := o.Metadata.Labels[waypointNamespaceLabel]; exists {
			labels[waypointNamespaceLabel] = nil // it referred to the deleted waypoint
		}
		if old, kept := o.Metadata.Annotations[previousWaypointAnnotation]; kept {
			annotations[previousWaypointAnnotation] = nil
			if old != "none" {
				rest = waypointRef{o.namespace(), old}
			}
		}
	}
	if canary, _ := waypointFromLabels(o, canaryLabel, canaryNamespaceLabel); canary == deleted {
		labels[canaryLabel] = nil
		for name, where := range map[string]jsonObject{canaryNamespaceLabel: labels} {
			if _, exists := o.Metadata.Labels[name]; exists {
				where[name] = nil
			}
		}
		if _, exists := o.Metadata.Annotations[canaryWeightAnnotation]; exists {
			annotations[canaryWeightAnnotation] = nil
		}
	}
	if len(labels) > 0 {
		steps = append(steps, newSetLabelsStep(o, labels))
	}
	if len(annotations) > 0 {
		steps = append(steps, newSetAnnotationsStep(o, annotations))
	}
	return steps, rest
}
