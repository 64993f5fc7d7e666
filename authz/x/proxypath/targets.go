package proxypath

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// workloadKinds may be named where there is no Service, or where pods are called by their own address.
var workloadKinds = []string{
	"workload", "pod", "deployment", "replicaset", "statefulset", "daemonset", "job", "cronjob",
}

// chosen finds what is called.
func (f *pathFinder) resolveTarget() (istio.Object, error) {
	if f.For == "" {
		if len(f.set.CandidateTargets()) == 0 && f.set.HasWorkloadPolicies() {
			return f.onlySelectorTarget()
		}
		if len(f.set.CandidateTargets()) == 0 && f.hasGatewayClassPolicy() {
			return f.gatewayClassTargets()[0], nil // the same policies hold for all of them
		}
		return f.set.ChooseTarget(f.TargetOptions)
	}
	kind, rest, ok := strings.Cut(f.For, "/")
	if !ok || !slices.Contains(workloadKinds, strings.ToLower(kind)) {
		if f.SkipNameCheck {
			return manifest.ParseObjectIn(f.For, f.Namespace)
		}
		o, err := f.set.ChooseTarget(f.TargetOptions)
		if err != nil {
			return o, err
		}
		return o, f.checkTargetName(o)
	}
	namespace, name, ok := strings.Cut(rest, "/")
	if !ok {
		namespace, name = firstNonEmpty(f.Namespace, "default"), rest
	}
	o := istio.Object{Kind: "Workload", Namespace: namespace, Name: name}
	if strings.Contains(name, "=") || name == anyPod || f.SkipNameCheck {
		return o, nil
	}
	var names []string
	for _, w := range f.set.Workloads(namespace) {
		if w.Name == name {
			return o, nil
		}
		names = append(names, kind+"/"+namespace+"/"+w.Name)
	}
	if near := manifest.SuggestName(name, f.serviceNames(namespace)); names == nil && near != "" {
		return o, fmt.Errorf("%s is not in the input; did you mean Service/%s/%s?", f.For, namespace, near)
	}
	if names == nil {
		return o, fmt.Errorf("%s is not in the input, which has no workloads in namespace %s; you can also select "+
			"pods by label, as in --for Pod/%s/app=%s", f.For, namespace, namespace, name)
	}
	return o, fmt.Errorf("%s is not in the input; did you mean %s?", f.For,
		manifest.ClosestName(kind+"/"+namespace+"/"+name, names))
}

func firstNonEmpty(a, b string) string {
	if a == "" {
		return b
	}
	return a
}

// serviceNames are the Services of a namespace that the input has or that policies name.
func (f *pathFinder) serviceNames(namespace string) []string {
	var out []string
	for _, o := range f.set.Targets() {
		if o.Kind == "Service" && o.Namespace == namespace {
			out = append(out, o.Name)
		}
	}
	return out
}

// misspelt returns an error for a name that is nearly that of something in the input, and itself is not there: what is decided for it would be an answer
// to another question. So would one about a namespace of which the input has nothing, or of which it has all objects of the kind.
func (f *pathFinder) checkTargetName(o istio.Object) error {
	all := f.set.Targets()
	if slices.Contains(all, o) || o.Name == placeholderName {
		return nil
	}
	var names, same []string
	for _, other := range all {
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
	if len(names) == 0 || near == "" && f.set.HasNamespace(o.Namespace) && !f.set.HasKind(o.Kind, o.Namespace) {
		if o.Kind == "Gateway" && !f.isUsedAsWaypoint(o) {
			return fmt.Errorf("%s is not in the input, and no policy targets it; add its manifest to the input",
				manifest.ObjectName(o))
		}
		return nil
	}
	if near != "" {
		near = manifest.ObjectName(istio.Object{Kind: o.Kind, Namespace: o.Namespace, Name: near})
	} else {
		near = manifest.ClosestName(manifest.ObjectName(o), names)
	}
	return fmt.Errorf("%s is not in the input, and no policy targets it; did you mean %s?",
		manifest.ObjectName(o), near)
}

// usesWaypoint reports whether a label in the input selects the Gateway as a
// waypoint.
func (f *pathFinder) isUsedAsWaypoint(gateway istio.Object) bool {
	inherited, _ := f.set.NamespaceWaypoint(gateway.Namespace)
	return inherited != nil && *inherited == gateway ||
		slices.ContainsFunc(f.set.Mesh.Services, func(s istio.Service) bool {
			return s.Waypoint != nil && *s.Waypoint == gateway
		})
}

// selectedTarget is what policies without targetRefs are for, with what is enforced there.
type selectedTarget struct {
	istio.Object
	enforcementKey string
}

// only finds what policies without targetRefs are for, if that is one Service, one workload, or pods of one kind.
func (f *pathFinder) onlySelectorTarget() (istio.Object, error) {
	all := f.selectorTargets(false)
	switch {
	case len(all) == 0:
		return istio.Object{}, errors.New("no policy applies to any Service or workload in the input; specify a " +
			"target with --for")
	case slices.ContainsFunc(all, func(t selectedTarget) bool { return t.enforcementKey != all[0].enforcementKey }):
		var names []istio.Object
		for _, t := range all {
			names = append(names, t.Object)
		}
		return istio.Object{}, manifest.AmbiguousTargetError(names)
	}
	return all[0].Object, nil
}

// Targets are what a change of policies may matter for: the Services, ServiceEntries and Gateways that policies name or that use a waypoint, the Services and
// workloads whose pods policies select, and the pods that only a selector of a policy tells of.
func Targets(set *manifest.Set) []istio.Object {
	f := &pathFinder{set: set, plan: &Plan{}}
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
	for _, t := range f.selectorTargets(true) {
		add(t.Object)
	}
	for i := range set.Mesh.Workloads {
		if w := &set.Mesh.Workloads[i]; f.workloadWaypoint(w) != nil {
			add(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name})
		}
	}
	// What is for a whole namespace or the mesh holds at its gateways, too. And a waypoint for workloads may lead to pods that the input does not have.
	for i := range set.Mesh.Gateways {
		if g := &set.Mesh.Gateways[i]; !g.IsWaypoint() || !g.Takes("service") {
			add(istio.Object{Group: gatewayGroup, Kind: "Gateway", Namespace: g.Namespace, Name: g.Name})
		}
	}
	if f.hasGatewayClassPolicy() {
		for _, o := range f.gatewayClassTargets() {
			if o.Kind != "Gateway" || len(out) == 0 || o.Name != placeholderName && len(set.Mesh.Services) == 0 {
				add(o)
			}
		}
	}
	return out
}

// underClass are what policies for all waypoints may hold for although no label tells it: Services, else waypoints, else one that stands for any.
func (f *pathFinder) gatewayClassTargets() []istio.Object {
	var out []istio.Object
	for i := range f.set.Mesh.Services {
		if s := &f.set.Mesh.Services[i]; s.WaypointUnknown {
			out = append(out, s.Object)
		}
	}
	for i := range f.set.Mesh.Gateways {
		if g := &f.set.Mesh.Gateways[i]; g.IsWaypoint() {
			out = append(out, istio.Object{Group: gatewayGroup, Kind: "Gateway", Namespace: g.Namespace, Name: g.Name})
		}
	}
	return append(out, istio.Object{
		Group: gatewayGroup, Kind: "Gateway", Namespace: f.set.RootNamespace(), Name: placeholderName,
	})
}

// selected finds the Services whose pods policies select. Without any, or with all, also the workloads without a Service, and pods of which only the
// selector of a policy tells.
func (f *pathFinder) selectorTargets(all bool) []selectedTarget {
	var out []selectedTarget
	known := map[istio.Object]bool{}
	add := func(o istio.Object, w istio.Workload) {
		if known[o] {
			return
		}
		t := f.newTarget(o)
		t.Workload = &w
		enforced := fmt.Sprint(w.Mode)
		some := false
		for _, p := range f.set.PoliciesFor(&t.Target) {
			if t.IsTargetedBy(p.Namespace, p.Spec) {
				enforced, some = enforced+" "+p.Namespace+"/"+p.Name, true
			}
		}
		if some {
			known[o] = true
			out = append(out, selectedTarget{o, enforced})
		}
	}
	served := map[*istio.Workload]bool{}
	for i := range f.set.Mesh.Services {
		s := &f.set.Mesh.Services[i]
		if len(s.Selector) == 0 {
			continue
		}
		found := false
		for _, w := range f.set.WorkloadsWithLabels(s.Namespace, s.Selector) {
			add(s.Object, *w)
			served[w], found = true, true
		}
		if !found {
			add(s.Object, istio.Workload{
				Namespace: s.Namespace, Labels: s.Selector, Mode: f.set.NamespaceMode(s.Namespace),
			})
		}
	}
	if len(out) == 0 || all {
		for i := range f.set.Mesh.Workloads {
			if w := &f.set.Mesh.Workloads[i]; !served[w] {
				add(istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}, *w)
			}
		}
	}
	if len(out) == 0 || all {
		f.addSelectorOnlyTargets(all, func(o istio.Object, w istio.Workload) {
			if !all || !f.hasPodsWithLabels(w.Namespace, w.Labels) {
				add(o, w)
			}
		})
	}
	return out
}

// selects tells whether the input has pods with some labels, or a Service that may have them.
func (f *pathFinder) hasPodsWithLabels(namespace string, labels map[string]string) bool {
	return len(f.set.WorkloadsWithLabels(namespace, labels)) > 0 ||
		len(labels) > 0 && f.set.SelectsGateway(namespace, labels) || f.set.HasServiceSelecting(namespace, labels)
}

// bySelector adds the pods that policies select, or all of their namespace.
func (f *pathFinder) addSelectorOnlyTargets(all bool, add func(istio.Object, istio.Workload)) {
	for i := range f.set.Policies {
		p := &f.set.Policies[i]
		if len(manifest.TargetRefs(&p.Policy)) > 0 {
			continue
		}
		namespace := p.Namespace
		if namespace == f.set.RootNamespace() && firstNonEmpty(f.Namespace, "default") != "default" {
			namespace = f.Namespace // it is for all of the mesh
		}
		labels := maps.Clone(p.Spec.GetSelector().GetMatchLabels())
		if !all && len(labels) == 0 && len(f.set.SelectorPolicies(namespace)) > 0 {
			continue // those that select are more to the point, and this one counts for them too
		}
		add(istio.Object{Kind: "Workload", Namespace: namespace, Name: formatLabels(labels)},
			istio.Workload{Namespace: namespace, Labels: labels, Mode: f.set.NamespaceMode(namespace)})
	}
}
