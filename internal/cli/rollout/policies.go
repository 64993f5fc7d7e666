package rollout

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// extensionKinds can name a Gateway as policies do. An EnvoyFilter, a WasmPlugin or a TrafficExtension may be what refuses requests.
var extensionKinds = []string{
	"envoyfilters.networking.istio.io", "wasmplugins.extensions.istio.io", "trafficextensions.extensions.istio.io",
	"telemetries.telemetry.istio.io",
}

// entryKinds name a waypoint as Services and pods do.
var entryKinds = []string{"serviceentries.networking.istio.io", "workloadentries.networking.istio.io"}

// networkPolicies choose pods by labels, and so those of one waypoint.
const networkPolicyKind = "networkpolicies.networking.k8s.io"

// readExtensions reads the other resources that may apply to a single waypoint.
// If one call for all kinds fails, it reads each kind separately, because some
// may not be installed or readable. An error matters only if a Service leaves a
// waypoint, so it is saved for attach.
func (f *NamespaceState) readExtensions(ctx context.Context, k kubectl.Command, namespace string) {
	kinds := slices.Concat(extensionKinds, entryKinds, []string{networkPolicyKind})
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
			f.extensionErrors = append(f.extensionErrors, err.Error())
		}
	}
}

// attach has whatever names the waypoints that objects go through name another one, too: a policy or a filter that names a Gateway holds for that Gateway
// alone, and what it refuses would get through the other. These steps come before those that move traffic. Where that cannot be done, nothing moves.
func (f *NamespaceState) retargetPolicies(
	to waypointRef, objects []*kubeObject,
) (steps []Step, notes []string, err error) {
	var oldWaypoints []string // waypoints
	for _, moved := range objects {
		old := f.waypointOf(moved)
		switch {
		case old == waypointRef{} || old == to:
		case old.namespace != to.namespace:
			return nil, nil, fmt.Errorf("%s uses a waypoint in namespace %s, whose policies cannot apply to a "+
				"waypoint in namespace %s: remove the label %s first", moved.Metadata.Name, old.namespace, to.namespace,
				waypointNamespaceLabel)
		case !slices.Contains(oldWaypoints, old.name):
			oldWaypoints = append(oldWaypoints, old.name)
		}
	}
	if len(oldWaypoints) == 0 {
		return nil, nil, nil
	}
	if f.extensionErrors != nil {
		return nil, nil, fmt.Errorf("cannot read all resources that may target waypoint %s, so waypoint %s might "+
			"allow requests that are denied today; rerun the command with permission to read them:\n%s",
			strings.Join(oldWaypoints, ", "), to.name, strings.Join(f.extensionErrors, "\n"))
	}
	if err := f.checkNetworkPolicies(oldWaypoints, to.name); err != nil {
		return nil, nil, err
	}
	for _, p := range slices.Concat(f.policies, f.extensions) {
		if p.namespace() != to.namespace || p.targetsGateway(to.name) ||
			!slices.ContainsFunc(oldWaypoints, p.targetsGateway) {
			continue
		}
		refs := append(p.targetRefs(), targetRef{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: to.name})
		if len(refs) > maxTargetRefs {
			return nil, nil, fmt.Errorf("%s %s must also target Gateway %s, but already has Istio's maximum of %d "+
				"targetRefs: create a copy of it that targets %[3]s", p.Kind, p.Metadata.Name, to.name, maxTargetRefs)
		}
		spec := jsonObject{"targetRefs": refs}
		if p.Spec.TargetRef != nil {
			spec["targetRef"] = nil // only one of the two may be there
		}
		steps = append(steps, patchStep(&p, jsonObject{"spec": spec}))
		notes = append(notes, fmt.Sprintf("%s %s is patched to also target Gateway %s: add this targetRef to its "+
			"manifest, or the next kubectl apply will remove it", p.Kind, p.Metadata.Name, to.name))
	}
	return steps, notes, nil
}

// mostTargets is what the definitions of all these kinds allow.
const maxTargetRefs = 16

// guarded refuses to leave a waypoint whose pods have a NetworkPolicy of their own, as long as those of the new one have none. Whom it has to let in, only
// its author can say.
func (f *NamespaceState) checkNetworkPolicies(oldWaypoints []string, waypoint string) error {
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

// names tells whether a selector chooses the pods of one waypoint by its name.
func (s *podSelector) selectsGateway(gateway string) bool {
	return s.MatchLabels[gatewayNameLabel] == gateway ||
		slices.ContainsFunc(s.MatchExpressions, func(e matchExpression) bool {
			return e.Key == gatewayNameLabel && e.Operator == "In" && slices.Contains(e.Values, gateway)
		})
}

// names tells whether a policy or an extension names a Gateway.
func (o *kubeObject) targetsGateway(gateway string) bool {
	return slices.ContainsFunc(o.targetRefs(), func(r targetRef) bool {
		return r.Kind == "Gateway" && r.Name == gateway
	})
}

// targets are what a policy or an extension names; targetRef is the older way to name one.
func (o *kubeObject) targetRefs() []targetRef {
	if o.Spec.TargetRef != nil {
		return append(slices.Clone(o.Spec.TargetRefs), *o.Spec.TargetRef)
	}
	return slices.Clone(o.Spec.TargetRefs)
}
