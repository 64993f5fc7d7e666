package rollout

import (
	"fmt"
	"slices"
)

// retargetPolicies returns the steps that keep policies and extensions in
// effect when the given objects move to newWaypoint. Each resource that targets
// one of their current waypoints gets newWaypoint as an additional target.
// Without that, the new waypoint would allow requests that the old one denies.
//
// These steps must run before any traffic moves. If the resources cannot be
// retargeted, retargetPolicies returns an error so that no traffic moves.
func (sn *Snapshot) retargetPolicies(
	newWaypoint waypointRef, objects []*kubeObject,
) (steps []KubectlStep, notes []string, err error) {
	var oldWaypoints []string
	for _, moved := range objects {
		old := sn.effectiveWaypoint(moved)
		if old == newWaypoint {
			old = sn.movedFrom(moved) // a sync may have removed the targets since
		}
		if old == noWaypoint || sn.isMeantToDiffer(moved, newWaypoint) {
			continue
		}
		switch {
		case moved.Metadata.Labels[waypointNamespaceLabel] != "" && old.namespace != newWaypoint.namespace:
			return nil, nil, fmt.Errorf("%s has labels for a waypoint in namespace %s, which a rollback could not restore: move them to the Namespace first",
				describeObject(moved), old.namespace)
		case old.namespace != newWaypoint.namespace:
			// A policy cannot target a Gateway in another namespace.
			notes = append(notes, sn.in(old.namespace).unusedExtensionNotes(old.name, describeObject(moved))...)
		case !slices.Contains(oldWaypoints, old.name):
			oldWaypoints = append(oldWaypoints, old.name)
		}
	}
	if len(oldWaypoints) == 0 {
		return nil, notes, nil
	}
	if err := sn.checkNetworkPolicies(oldWaypoints, newWaypoint.name); err != nil {
		return nil, nil, err
	}
	for _, p := range slices.Concat(sn.policies, sn.extensionResources) {
		targetsOld := p.namespace() == newWaypoint.namespace && slices.ContainsFunc(oldWaypoints, p.targetsGateway)
		if !targetsOld || sn.hasEquivalentFor(&p, "Gateway", newWaypoint.name) {
			continue
		}
		refs := append(p.targetRefs(), gatewayTarget(newWaypoint.name))
		if len(refs) > maxTargetRefs {
			return nil, nil, fmt.Errorf("%s %s must also target Gateway %s, but already has Istio's maximum of %d targetRefs: "+
				"create a copy of it that targets %[3]s", p.Kind, p.Metadata.Name,
				newWaypoint.name, maxTargetRefs)
		}
		spec := jsonObject{"targetRefs": refs}
		if p.Spec.TargetRef != nil {
			spec["targetRef"] = nil // targetRef and targetRefs are exclusive
		}
		steps = append(steps, patchStep(&p, jsonObject{"spec": spec}))
		if sn.ByCommits {
			continue
		}
		notes = append(notes,
			fmt.Sprintf("%s %s is patched to also target Gateway %s: add this targetRef to its manifest, or the next kubectl apply will remove it",
				p.Kind, p.Metadata.Name, newWaypoint.name))
	}
	return steps, notes, nil
}

// maxTargetRefs is the maximum number of targetRefs that Istio's CRDs for
// policies and extensions allow.
const maxTargetRefs = 16

// checkNetworkPolicies returns an error if a NetworkPolicy selects the pods of
// one of oldWaypoints but none selects those of the new waypoint. The policy is
// not copied, because only its author knows which clients it must admit.
func (sn *Snapshot) checkNetworkPolicies(oldWaypoints []string, waypoint string) error {
	policyIndex := func(gateway string) int {
		return slices.IndexFunc(sn.networkPolicies, func(p kubeObject) bool {
			// A policy that selects every pod is not meant for the waypoint.
			return p.Spec.PodSelector.Selects(map[string]string{gatewayNameLabel: gateway}) &&
				!p.Spec.PodSelector.Selects(nil)
		})
	}
	for _, old := range oldWaypoints {
		if i := policyIndex(old); i >= 0 && policyIndex(waypoint) < 0 {
			return fmt.Errorf("NetworkPolicy %s restricts access to waypoint %s, but no NetworkPolicy covers waypoint %s: "+
				"first create one with the podSelector %s: %[3]s",
				sn.networkPolicies[i].Metadata.Name, old, waypoint, gatewayNameLabel)
		}
	}
	return nil
}

// unusedExtensionNotes returns a note for each extension of the named Gateway,
// which will stop applying to the traffic of what. sn may be nil.
func (sn *Snapshot) unusedExtensionNotes(gateway, what string) (notes []string) {
	if sn == nil {
		return nil
	}
	for _, e := range sn.extensionResources {
		if e.targetsGateway(gateway) {
			notes = append(notes, fmt.Sprintf("%s in namespace %s will no longer apply to %s", describeObject(&e),
				sn.namespaceName(), what))
		}
	}
	return notes
}

// targetsGateway reports whether the policy or extension o targets the named
// Gateway.
func (o *kubeObject) targetsGateway(gateway string) bool { return o.targets("Gateway", gateway) }

func (o *kubeObject) targets(kind, name string) bool {
	return slices.ContainsFunc(o.targetRefs(), func(r targetRef) bool { return r.Kind == kind && r.Name == name })
}

// targetRefs returns all targets of the policy or extension o, including one in
// the older singular targetRef field.
func (o *kubeObject) targetRefs() []targetRef {
	if o.Spec.TargetRef != nil {
		return append(slices.Clone(o.Spec.TargetRefs), *o.Spec.TargetRef)
	}
	return slices.Clone(o.Spec.TargetRefs)
}
