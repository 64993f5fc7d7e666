package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// extensionKinds are the resource kinds, other than policies, that can target a
// Gateway. An EnvoyFilter, a WasmPlugin or a TrafficExtension can deny
// requests.
var extensionKinds = []string{
	"envoyfilters.networking.istio.io", "wasmplugins.extensions.istio.io", "trafficextensions.extensions.istio.io",
	"telemetries.telemetry.istio.io",
}

// serviceAndWorkloadEntryKinds are the resource kinds, other than Services and
// pods, that can use a waypoint.
var serviceAndWorkloadEntryKinds = []string{"serviceentries.networking.istio.io", "workloadentries.networking.istio.io"}

// networkPolicyKind is the resource kind of NetworkPolicies. They select pods
// by label, so one can apply to the pods of a single waypoint.
const networkPolicyKind = "networkpolicies.networking.k8s.io"

// readExtensions uses kubectl to load the namespace's EnvoyFilters, WasmPlugins
// and other resources that can be attached to a waypoint, apart from
// authorization policies. If reading all kinds in one call fails, it reads each
// kind separately, because some may not be installed or readable.
//
// Read errors are saved in f instead of being returned. retargetPolicies
// reports them only if a Service is moved away from a waypoint.
func (f *NamespaceSnapshot) readExtensions(ctx context.Context, k kubectl.Command, namespace string) {
	kinds := slices.Concat(extensionKinds, serviceAndWorkloadEntryKinds, []string{networkPolicyKind})
	var all objectList
	if k.Get(ctx, &all, strings.Join(kinds, ","), "-n", namespace) == nil {
		f.addObjects(all.Items)
		return
	}
	found, errs := make([]objectList, len(kinds)), make([]error, len(kinds))
	var calls sync.WaitGroup
	for i, kind := range kinds {
		calls.Go(func() { errs[i] = k.Get(ctx, &found[i], kind, "-n", namespace) })
	}
	calls.Wait()
	for i, err := range errs {
		switch {
		case err == nil:
			f.addObjects(found[i].Items)
		case !isUnknownKind(err):
			f.extensionReadErrors = append(f.extensionReadErrors, err.Error())
		}
	}
}

// retargetPolicies returns the steps that keep policies and extensions in
// effect when the given objects move to newWaypoint. Each resource that targets
// one of their current waypoints gets newWaypoint as an additional target.
// Without that, the new waypoint would allow requests that the old one denies.
//
// These steps must run before any traffic moves. If the resources cannot be
// retargeted, retargetPolicies returns an error so that no traffic moves.
func (f *NamespaceSnapshot) retargetPolicies(
	newWaypoint waypointRef, objects []*kubeObject,
) (steps []KubectlStep, notes []string, err error) {
	var oldWaypoints []string
	for _, moved := range objects {
		old := f.effectiveWaypointOfObject(moved)
		switch {
		case old == waypointRef{} || old == newWaypoint:
		case old.namespace != newWaypoint.namespace:
			return nil, nil, fmt.Errorf("%s uses a waypoint in namespace %s, whose policies cannot apply to a "+
				"waypoint in namespace %s: remove the label %s first", moved.Metadata.Name, old.namespace,
				newWaypoint.namespace,
				waypointNamespaceLabel)
		case !slices.Contains(oldWaypoints, old.name):
			oldWaypoints = append(oldWaypoints, old.name)
		}
	}
	if len(oldWaypoints) == 0 {
		return nil, nil, nil
	}
	if f.extensionReadErrors != nil {
		return nil, nil, fmt.Errorf("cannot read all resources that may target waypoint %s, so waypoint %s might "+
			"allow requests that are denied today; rerun the command with permission to read them:\n%s",
			strings.Join(oldWaypoints, ", "), newWaypoint.name, strings.Join(f.extensionReadErrors, "\n"))
	}
	if err := f.checkNetworkPolicies(oldWaypoints, newWaypoint.name); err != nil {
		return nil, nil, err
	}
	for _, p := range slices.Concat(f.policies, f.extensionResources) {
		if p.namespace() != newWaypoint.namespace || p.targetsGateway(newWaypoint.name) ||
			!slices.ContainsFunc(oldWaypoints, p.targetsGateway) {
			continue
		}
		refs := append(p.targetRefs(), targetRef{
			Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: newWaypoint.name,
		})
		if len(refs) > maxTargetRefs {
			return nil, nil, fmt.Errorf("%s %s must also target Gateway %s, but already has Istio's maximum of %d "+
				"targetRefs: create a copy of it that targets %[3]s", p.Kind, p.Metadata.Name,
				newWaypoint.name, maxTargetRefs)
		}
		spec := jsonObject{"targetRefs": refs}
		if p.Spec.TargetRef != nil {
			spec["targetRef"] = nil // targetRef and targetRefs are exclusive
		}
		steps = append(steps, patchStep(&p, jsonObject{"spec": spec}))
		notes = append(notes, fmt.Sprintf("%s %s is patched to also target Gateway %s: add this targetRef to its "+
			"manifest, or the next kubectl apply will remove it", p.Kind, p.Metadata.Name, newWaypoint.name))
	}
	return steps, notes, nil
}

// maxTargetRefs is the maximum number of targetRefs that Istio's CRDs for
// policies and extensions allow.
const maxTargetRefs = 16

// checkNetworkPolicies returns an error if a NetworkPolicy selects the pods of
// one of oldWaypoints but none selects those of the new waypoint. The policy is
// not copied, because only its author knows which clients it must admit.
func (f *NamespaceSnapshot) checkNetworkPolicies(oldWaypoints []string, waypoint string) error {
	policyIndex := func(gateway string) int {
		return slices.IndexFunc(f.networkPolicies, func(p kubeObject) bool {
			return p.Spec.PodSelector.selectsGateway(gateway)
		})
	}
	for _, old := range oldWaypoints {
		if i := policyIndex(old); i >= 0 && policyIndex(waypoint) < 0 {
			return fmt.Errorf("NetworkPolicy %s restricts access to waypoint %s, but no NetworkPolicy covers "+
				"waypoint %s: first create one with the podSelector %s: %[3]s",
				f.networkPolicies[i].Metadata.Name, old, waypoint, gatewayNameLabel)
		}
	}
	return nil
}

// selectsGateway reports whether s selects the pods of the given Gateway by the
// gateway name label.
func (s *podSelector) selectsGateway(gateway string) bool {
	return s.MatchLabels[gatewayNameLabel] == gateway ||
		slices.ContainsFunc(s.MatchExpressions, func(e matchExpression) bool {
			return e.Key == gatewayNameLabel && e.Operator == "In" && slices.Contains(e.Values, gateway)
		})
}

// targetsGateway reports whether the policy or extension o targets the named
// Gateway.
func (o *kubeObject) targetsGateway(gateway string) bool {
	return slices.ContainsFunc(o.targetRefs(), func(r targetRef) bool {
		return r.Kind == "Gateway" && r.Name == gateway
	})
}

// targetRefs returns all targets of the policy or extension o, including one in
// the older singular targetRef field.
func (o *kubeObject) targetRefs() []targetRef {
	if o.Spec.TargetRef != nil {
		return append(slices.Clone(o.Spec.TargetRefs), *o.Spec.TargetRef)
	}
	return slices.Clone(o.Spec.TargetRefs)
}
