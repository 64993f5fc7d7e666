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
	"envoyfilters.networking.istio.io", "wasmplugins.extensions.istio.io", "trafficextensions.extensions.istio.io", "telemetries.telemetry.istio.io",
}

// entryKinds name a waypoint as Services and pods do.
var entryKinds = []string{"serviceentries.networking.istio.io", "workloadentries.networking.istio.io"}

// networkPolicies choose pods by labels, and so those of one waypoint.
const networkPolicies = "networkpolicies.networking.k8s.io"

// readExtensions reads the other resources that may apply to a single waypoint.
// If one call for all kinds fails, it reads each kind separately, because some
// may not be installed or readable. An error matters only if a Service leaves a
// waypoint, so it is saved for attach.
func (f *Found) readExtensions(ctx context.Context, k kubectl.Command, namespace string) {
	kinds := slices.Concat(extensionKinds, entryKinds, []string{networkPolicies})
	var all list
	if k.Get(ctx, &all, strings.Join(kinds, ","), "-n", namespace) == nil {
		f.add(all.Items)
		return
	}
	found, errs := make([]list, len(kinds)), make([]error, len(kinds))
	var calls sync.WaitGroup
	for i, kind := range kinds {
		calls.Go(func() { errs[i] = k.Get(ctx, &found[i], kind, "-n", namespace) })
	}
	calls.Wait()
	for i, err := range errs {
		switch {
		case err == nil:
			f.add(found[i].Items)
		case !missing(err):
			f.unread = append(f.unread, err.Error())
		}
	}
}

// attach has whatever names the waypoints that objects go through name another one, too: a policy or a filter that names a Gateway holds for that Gateway
// alone, and what it refuses would get through the other. These steps come before those that move traffic. Where that cannot be done, nothing moves.
func (f *Found) attach(to place, objects []*object) (steps []Step, notes []string, err error) {
	var left []string // waypoints
	for _, moved := range objects {
		old := f.waypointOf(moved)
		switch {
		case old == place{} || old == to:
		case old.namespace != to.namespace:
			return nil, nil, fmt.Errorf("%s uses a waypoint in namespace %s, whose policies cannot apply to a "+
				"waypoint in namespace %s: remove the label %s first", moved.Metadata.Name, old.namespace, to.namespace, useNamespace)
		case !slices.Contains(left, old.name):
			left = append(left, old.name)
		}
	}
	if len(left) == 0 {
		return nil, nil, nil
	}
	if f.unread != nil {
		return nil, nil, fmt.Errorf("cannot read all resources that may target waypoint %s, so waypoint %s might "+
			"allow requests that are denied today; rerun the command with permission to read them:\n%s",
			strings.Join(left, ", "), to.name, strings.Join(f.unread, "\n"))
	}
	if err := f.guarded(left, to.name); err != nil {
		return nil, nil, err
	}
	for _, p := range slices.Concat(f.policies, f.extensions) {
		if p.in() != to.namespace || p.names(to.name) || !slices.ContainsFunc(left, p.names) {
			continue
		}
		refs := append(p.targets(), targetRef{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: to.name})
		if len(refs) > mostTargets {
			return nil, nil, fmt.Errorf("%s %s must also target Gateway %s, but already has Istio's maximum of %d "+
				"targetRefs: create a copy of it that targets %[3]s", p.Kind, p.Metadata.Name, to.name, mostTargets)
		}
		spec := fields{"targetRefs": refs}
		if p.Spec.TargetRef != nil {
			spec["targetRef"] = nil // only one of the two may be there
		}
		steps = append(steps, patched(&p, fields{"spec": spec}))
		notes = append(notes, fmt.Sprintf("%s %s is patched to also target Gateway %s: add this targetRef to its "+
			"manifest, or the next kubectl apply will remove it", p.Kind, p.Metadata.Name, to.name))
	}
	return steps, notes, nil
}

// mostTargets is what the definitions of all these kinds allow.
const mostTargets = 16

// guarded refuses to leave a waypoint whose pods have a NetworkPolicy of their own, as long as those of the new one have none. Whom it has to let in, only
// its author can say.
func (f *Found) guarded(left []string, waypoint string) error {
	chooses := func(gateway string) int {
		return slices.IndexFunc(f.networkPolicies, func(p object) bool { return p.Spec.PodSelector.names(gateway) })
	}
	for _, old := range left {
		if i := chooses(old); i >= 0 && chooses(waypoint) < 0 {
			return fmt.Errorf("NetworkPolicy %s restricts access to waypoint %s, but no NetworkPolicy covers "+
				"waypoint %s: first create one with the podSelector %s: %[3]s",
				f.networkPolicies[i].Metadata.Name, old, waypoint, gatewayName)
		}
	}
	return nil
}

// names tells whether a selector chooses the pods of one waypoint by its name.
func (s *podSelector) names(gateway string) bool {
	return s.MatchLabels[gatewayName] == gateway || slices.ContainsFunc(s.MatchExpressions, func(e expression) bool {
		return e.Key == gatewayName && e.Operator == "In" && slices.Contains(e.Values, gateway)
	})
}

// names tells whether a policy or an extension names a Gateway.
func (o *object) names(gateway string) bool {
	return slices.ContainsFunc(o.targets(), func(r targetRef) bool { return r.Kind == "Gateway" && r.Name == gateway })
}

// targets are what a policy or an extension names; targetRef is the older way to name one.
func (o *object) targets() []targetRef {
	if o.Spec.TargetRef != nil {
		return append(slices.Clone(o.Spec.TargetRefs), *o.Spec.TargetRef)
	}
	return slices.Clone(o.Spec.TargetRefs)
}
