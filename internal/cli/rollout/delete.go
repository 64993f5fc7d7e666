package rollout

import (
	"context"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// DeleteSteps returns the kubectl steps that delete a waypoint without losing
// requests. The steps first remove every label that refers to the waypoint, in
// any namespace, and then delete the Gateway. If a Service was moved from
// another waypoint, it is moved back.
//
// The steps do not remove the Gateway from the targetRefs of policies and
// extensions. A stale reference is harmless, whereas a policy without any
// targetRefs would apply to the whole namespace.
func DeleteSteps(
	ctx context.Context, k kubectl.Command, f *NamespaceSnapshot, waypoint string,
) (steps []KubectlStep, notes []string, err error) {
	f.findWaypointUseInOtherNamespaces(ctx, k, waypoint)
	return f.planDelete(waypoint)
}

func (f *NamespaceSnapshot) planDelete(waypoint string) (steps []KubectlStep, notes []string, err error) {
	deleted := waypointRef{f.namespaceName(), waypoint}
	var waits []KubectlStep
	var checks []KubectlStep
	var h waypointCutoverPlan
	services := slices.Clone(f.Services)
	for i := range services {
		s := &f.Services[i]
		// If the remaining waypoint does not exist,
		// FindPoliciesUnenforcedAfterSteps reports the consequences.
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
	// Change the namespace's label last, because every object without a label
	// inherits it.
	for _, list := range [][]kubeObject{
		services, f.serviceAndWorkloadEntries, f.waypointUsersInOtherNamespaces, {f.Namespace},
	} {
		for i := range list {
			o := &list[i]
			relabelled, rest := f.detachFromWaypointSteps(o, deleted)
			steps = append(steps, relabelled...)
			if len(relabelled) > 0 && (o.Kind == "Service" || o.Kind == "ServiceEntry") {
				waits = append(waits, newWaitForWaypointBindingStep(o, deleted, true))
			}
			if rest != (waypointRef{}) && len(relabelled) > 0 {
				steps = slices.Insert(steps, 0, newWaitForGatewayProgrammedStep(rest))
			}
		}
	}
	if f.namespaceWaypoint() == deleted {
		for i := range f.Services {
			if _, named := waypointFromLabels(&f.Services[i], useWaypointLabel, waypointNamespaceLabel); !named {
				waits = append(waits, newWaitForWaypointBindingStep(&f.Services[i], deleted, true))
			}
		}
	}
	var pods []*kubeObject
	for i := range f.Pods {
		if own, _ := waypointFromLabels(&f.Pods[i], useWaypointLabel, waypointNamespaceLabel); own == deleted {
			pods = append(pods, &f.Pods[i])
		}
	}
	labelled, notes, err := f.stepsToSetPodWaypointLabel(pods, "")
	if err != nil {
		return nil, nil, err
	}
	steps = slices.Concat(checks, h.listStepsInOrder(), steps, labelled, waits)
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
			equivalentMergePatch: &kubeObjectMergePatch{kind: "Gateway", namespace: f.namespaceName(), name: waypoint},
		})
	}
	for _, p := range f.extensionResources {
		if refs := p.targetRefs(); len(refs) == 1 && p.targetsGateway(waypoint) {
			notes = append(notes, fmt.Sprintf("%s %s targets only Gateway %s and will have no effect once the "+
				"Gateway is deleted", p.Kind, p.Metadata.Name, waypoint))
		}
	}
	if len(f.otherNamespaceReadErrors) > 0 && g != nil {
		notes = append(notes, "cannot check other namespaces for mesh-wide policies or for labels that refer to this "+
			"waypoint: "+f.otherNamespaceReadErrors[0])
	}
	return steps, notes, nil
}

// detachFromWaypointSteps returns the kubectl steps that remove all labels and
// annotations on o that refer to the waypoint being deleted. If o was moved
// from another waypoint, the steps also switch o back to that waypoint, which
// is returned as the second result.
func (f *NamespaceSnapshot) detachFromWaypointSteps(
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
