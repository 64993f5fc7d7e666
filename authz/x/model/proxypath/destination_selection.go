package proxypath

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// resolveTarget returns the destination that the options select, or the only
// possible destination if they select none.
func (f *pathFinder) resolveTarget() (istio.Object, error) {
	if f.TargetName == "" {
		if len(f.manifests.CandidateTargets()) == 0 && f.manifests.HasWorkloadPolicies() {
			return f.pickBySelector()
		}
		if len(f.manifests.CandidateTargets()) == 0 && f.hasClassPolicy() {
			// The same policies apply to all of them.
			return f.classDestinations()[0], nil
		}
		return f.manifests.ChooseTarget(f.TargetOptions)
	}
	kind, rest, ok := strings.Cut(f.TargetName, "/")
	if !ok || !istioname.IsWorkloadKind(kind) {
		if f.SkipNameCheck {
			return manifest.ParseObjectInNamespace(f.TargetName, f.Namespace)
		}
		o, err := f.manifests.ChooseTarget(f.TargetOptions)
		if err != nil {
			return o, err
		}
		return o, cmp.Or(f.rejectUnsupportedDestination(o), f.rejectMisspelledDestination(o))
	}
	namespace, name, ok := strings.Cut(rest, "/")
	if !ok {
		namespace = cmp.Or(f.Namespace, "default")
		name = rest
	}
	o := istio.Object{Kind: "Workload", Namespace: namespace, Name: name}
	if f.SkipNameCheck {
		return o, nil
	}
	if strings.Contains(name, "=") || name == wildcardWorkloadName {
		return o, f.rejectUnsupportedDestination(o)
	}
	var names []string
	for _, w := range f.manifests.Workloads(namespace) {
		if w.Name == name {
			return o, nil
		}
		names = append(names, kind+"/"+namespace+"/"+w.Name)
	}
	if near := manifest.SuggestName(name, f.serviceNames(namespace)); names == nil && near != "" {
		return o, fmt.Errorf("%s is not in the input; did you mean Service/%s/%s?", f.TargetName, namespace, near)
	}
	if names == nil {
		return o, fmt.Errorf("%s is not in the input, which has no workloads in namespace %s; you can also select pods by label, as in --for Pod/%s/app=%s",
			f.TargetName, namespace, namespace, name)
	}
	return o, fmt.Errorf("%s is not in the input; did you mean %s?", f.TargetName,
		manifest.ClosestName(kind+"/"+namespace+"/"+name, names))
}

// rejectUnsupportedDestination returns an error if nothing supports a decision
// for o: it is known not to exist, or the input has neither o nor any policy.
func (f *pathFinder) rejectUnsupportedDestination(o istio.Object) error {
	set := f.manifests
	if set.Defines(o) || (o.Kind == "Workload" && len(set.Workloads(o.Namespace)) > 0) {
		return nil
	}
	if o.Kind != "Workload" && o.Name != wildcardResourceName && set.IsComplete(o.Kind, o.Namespace) {
		return fmt.Errorf("%s does not exist; check its name and namespace", manifest.ObjectName(o))
	}
	if !set.HasSecurityResources() && set.Unreadable(o.Namespace) == nil {
		return fmt.Errorf("the input has no policies and does not define %s; "+
			"pass the manifests that are deployed, and check that the command that renders them succeeded", manifest.ObjectName(o))
	}
	return nil
}

// serviceNames returns the names of the Services in namespace that are in the
// input or that policies refer to.
func (f *pathFinder) serviceNames(namespace string) []string {
	var out []string
	for _, o := range f.manifests.Targets() {
		if o.Kind == "Service" && o.Namespace == namespace {
			out = append(out, o.Name)
		}
	}
	return out
}

// rejectMisspelledDestination returns an error if the name of the destination o
// is probably misspelled, because evaluating requests for it would give a
// misleading result. A destination that is missing from the manifests is
// considered misspelled in any of these cases:
//   - The manifests contain a similar name.
//   - They contain nothing in the namespace of o.
//   - They contain other objects of the same kind in that namespace.
func (f *pathFinder) rejectMisspelledDestination(o istio.Object) error {
	if f.manifests.Defines(o) || f.manifests.IsTargeted(o) || o.Name == wildcardResourceName {
		return nil
	}
	var names, same []string
	for _, other := range f.manifests.Targets() {
		if other.Namespace == o.Namespace && other.Name == o.Name {
			return fmt.Errorf("%s is not in the input; did you mean %s?", manifest.ObjectName(o),
				manifest.ObjectName(other))
		}
		if other.Kind == o.Kind {
			names = append(names, manifest.ObjectName(other))
			if other.Namespace == o.Namespace {
				same = append(same, other.Name)
			}
		}
	}
	near := manifest.SuggestName(o.Name, same)
	if len(names) == 0 ||
		(near == "" && f.manifests.HasNamespace(o.Namespace) && !f.manifests.HasKind(o.Kind, o.Namespace)) {
		if o.Kind == "Gateway" && !f.isGatewayUsedAsWaypoint(o) {
			return fmt.Errorf("%s is not in the input, and no policy targets it; add its manifest to the input",
				manifest.ObjectName(o))
		}
		return nil
	}
	mayDefine := func(k manifest.Skipped) bool { return f.manifests.MayAffectTarget(&k, o) }
	switch {
	case near != "":
		near = manifest.ObjectName(istio.Object{Kind: o.Kind, Namespace: o.Namespace, Name: near})
	case o.Kind == "Service" && slices.ContainsFunc(f.manifests.SkippedInputs, mayDefine):
		return nil
	default:
		near = manifest.ClosestName(manifest.ObjectName(o), names)
	}
	return fmt.Errorf("%s is not in the input, and no policy targets it; did you mean %s?",
		manifest.ObjectName(o), near)
}

// isGatewayUsedAsWaypoint reports whether a label in the input selects gateway
// as a waypoint.
func (f *pathFinder) isGatewayUsedAsWaypoint(gateway istio.Object) bool {
	inherited, _ := f.manifests.NamespaceWaypoint(gateway.Namespace)
	return (inherited != nil && *inherited == gateway) ||
		slices.ContainsFunc(f.manifests.Mesh.Services, func(s istio.Service) bool {
			return s.Waypoint != nil && *s.Waypoint == gateway
		})
}

// A destinationMatchedBySelector is a Service or workload whose pods are
// covered by a policy with a label selector, or by a namespace-wide or
// mesh-wide policy. Two such destinations have the same key if they have the
// same data plane mode and the same policies.
type destinationMatchedBySelector struct {
	istio.Object
	key string
}

// pickBySelector picks the Service or workload to evaluate when the user names
// none and the policies use selectors instead of targetRefs. It returns a
// destination that those policies apply to. It returns an error if there is no
// such destination, or if the candidates differ in their policies or data plane
// mode.
func (f *pathFinder) pickBySelector() (istio.Object, error) {
	all := f.destinationsMatchedBySelectors(false)
	switch {
	case len(all) == 0:
		return istio.Object{}, errors.New("no policy applies to any Service or workload in the input; specify a target with --for")
	case slices.ContainsFunc(all, func(t destinationMatchedBySelector) bool {
		return t.key != all[0].key
	}):
		var names []istio.Object
		for _, t := range all {
			names = append(names, t.Object)
		}
		return istio.Object{}, manifest.AmbiguousTargetError(names)
	}
	return all[0].Object, nil
}

// AffectedDestinations returns the destinations that a policy change can
// affect:
//
//   - the Services, ServiceEntries and Gateways that policies refer to or that
//     use a waypoint,
//   - the Services and workloads whose pods policies select, and
//   - the pods that are known only from the selector of a policy.
func AffectedDestinations(set *manifest.Set) []istio.Object {
	f := &pathFinder{manifests: set, foundPaths: &Chains{}}
	out := set.CandidateTargets()
	known := map[istio.Object]bool{}
	for _, o := range out {
		known[o] = true
	}
	add := func(o istio.Object) {
		if !known[o] {
			known[o] = true
			out = append(out, o)
		}
	}
	for _, t := range f.destinationsMatchedBySelectors(true) {
		add(t.Object)
	}
	for i := range set.Mesh.Workloads {
		if w := &set.Mesh.Workloads[i]; f.workloadWaypoint(w) != nil {
			add(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name})
		}
	}
	// Namespace-wide and mesh-wide policies also apply to gateways. A waypoint
	// for workloads may serve pods that are not in the input.
	for i := range set.Mesh.Gateways {
		if g := &set.Mesh.Gateways[i]; !g.IsWaypoint() || !g.Takes("service") {
			add(manifest.GatewayObject(g.Namespace, g.Name))
		}
	}
	if f.hasClassPolicy() {
		for _, o := range f.classDestinations() {
			if o.Kind != "Gateway" || len(out) == 0 || (o.Name != wildcardResourceName && len(set.Mesh.Services) == 0) {
				add(o)
			}
		}
	}
	return out
}

// classDestinations returns additional destinations for evaluating a policy
// that targets the waypoint GatewayClass, and therefore all waypoints. Services
// that are labeled to use a waypoint are not included. The result lists, in
// order:
//   - the Services for which the manifests do not show whether they use a
//     waypoint;
//   - the waypoint Gateways;
//   - a dummy Gateway that represents any other waypoint.
func (f *pathFinder) classDestinations() []istio.Object {
	var out []istio.Object
	for i := range f.manifests.Mesh.Services {
		if s := &f.manifests.Mesh.Services[i]; s.WaypointUnknown {
			out = append(out, s.Object)
		}
	}
	for i := range f.manifests.Mesh.Gateways {
		if g := &f.manifests.Mesh.Gateways[i]; g.IsWaypoint() {
			out = append(out, manifest.GatewayObject(g.Namespace, g.Name))
		}
	}
	return append(out, manifest.GatewayObject(f.manifests.RootNamespace(), wildcardResourceName))
}

// destinationsMatchedBySelectors returns the destinations that are covered by
// policies without targetRefs, which apply to pods by label or by namespace.
//
// Normally the destinations are the Services of those pods. If there are no
// such Services, or if all is set, the result also has two other kinds of
// destination. These are workloads without a Service, and dummy workloads that
// are built from a policy's matchLabels.
func (f *pathFinder) destinationsMatchedBySelectors(all bool) []destinationMatchedBySelector {
	var out []destinationMatchedBySelector
	known := map[istio.Object]bool{}
	add := func(o istio.Object, w istio.Workload) {
		if known[o] {
			return
		}
		t := f.newTarget(o)
		t.Workload = &w
		enforced := fmt.Sprint(w.Mode)
		some := false
		for _, p := range f.manifests.PoliciesFor(&t.Target) {
			if t.IsSelectedBy(p.Namespace, p.Spec) {
				enforced += " " + p.Namespace + "/" + p.Name
				some = true
			}
		}
		if some {
			known[o] = true
			out = append(out, destinationMatchedBySelector{o, enforced})
		}
	}
	served := map[*istio.Workload]bool{}
	for i := range f.manifests.Mesh.Services {
		s := &f.manifests.Mesh.Services[i]
		if len(s.Selector) == 0 {
			continue
		}
		found := false
		for _, w := range f.manifests.WorkloadsWithLabels(s.Namespace, s.Selector) {
			add(s.Object, *w)
			served[w] = true
			found = true
		}
		if !found {
			add(s.Object, istio.Workload{
				Namespace: s.Namespace,
				Labels:    s.Selector,
				Mode:      f.manifests.DataplaneMode(s.Namespace),
			})
		}
	}
	if len(out) == 0 || all {
		for i := range f.manifests.Mesh.Workloads {
			if w := &f.manifests.Mesh.Workloads[i]; !served[w] {
				add(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}, *w)
			}
		}
	}
	if len(out) == 0 || all {
		f.addSyntheticWorkloadTargets(all, func(o istio.Object, w istio.Workload) {
			if !all || !f.hasPodsWithLabels(w.Namespace, w.Labels) {
				add(o, w)
			}
		})
	}
	return out
}

// hasPodsWithLabels reports whether the input has pods in namespace with the
// given labels, or a Service or Gateway whose pods would have them.
func (f *pathFinder) hasPodsWithLabels(namespace string, labels map[string]string) bool {
	return len(f.manifests.WorkloadsWithLabels(namespace, labels)) > 0 ||
		(len(labels) > 0 && f.manifests.SelectsGateway(namespace, labels)) ||
		f.manifests.HasServiceForPodLabels(namespace, labels)
}

// addSyntheticWorkloadTargets creates a dummy workload for each policy without
// targetRefs, and passes it to the callback add. The workload has exactly the
// labels that the policy selects. For a policy without a selector, the workload
// has no labels and represents any pod in the namespace.
func (f *pathFinder) addSyntheticWorkloadTargets(all bool, add func(istio.Object, istio.Workload)) {
	for i := range f.manifests.Policies {
		p := &f.manifests.Policies[i]
		if len(manifest.TargetRefs(&p.Policy)) > 0 {
			continue
		}
		namespace := p.Namespace
		if namespace == f.manifests.RootNamespace() && cmp.Or(f.Namespace, "default") != "default" {
			namespace = f.Namespace // the policy is mesh-wide
		}
		labels := maps.Clone(p.Spec.GetSelector().GetMatchLabels())
		if !all && len(labels) == 0 && len(f.manifests.PoliciesWithWorkloadSelector(namespace)) > 0 {
			// Policies with a selector give more specific targets, and this
			// policy applies to those too.
			continue
		}
		add(istio.Object{Kind: "Workload", Namespace: namespace, Name: formatLabels(labels)},
			istio.Workload{Namespace: namespace, Labels: labels, Mode: f.manifests.DataplaneMode(namespace)})
	}
}
