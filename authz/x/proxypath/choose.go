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
var workloadKinds = []string{"workload", "pod", "deployment", "replicaset", "statefulset", "daemonset", "job", "cronjob"}

// chosen finds what is called.
func (f *finder) chosen() (istio.Object, error) {
	if f.For == "" {
		if len(f.set.Candidates()) == 0 && f.set.Selects() {
			return f.only()
		}
		if len(f.set.Candidates()) == 0 && f.forAllWaypoints() {
			return f.underClass()[0], nil // the same policies hold for all of them
		}
		return f.set.Choose(f.Choice)
	}
	kind, rest, ok := strings.Cut(f.For, "/")
	if !ok || !slices.Contains(workloadKinds, strings.ToLower(kind)) {
		if f.Exact {
			return manifest.ParseObjectIn(f.For, f.Namespace)
		}
		o, err := f.set.Choose(f.Choice)
		if err != nil {
			return o, err
		}
		return o, f.misspelt(o)
	}
	namespace, name, ok := strings.Cut(rest, "/")
	if !ok {
		namespace, name = cmpOr(f.Namespace, "default"), rest
	}
	o := istio.Object{Kind: "Workload", Namespace: namespace, Name: name}
	if strings.Contains(name, "=") || name == anyPod || f.Exact {
		return o, nil
	}
	var names []string
	for _, w := range f.set.Workloads(namespace) {
		if w.Name == name {
			return o, nil
		}
		names = append(names, kind+"/"+namespace+"/"+w.Name)
	}
	if near := manifest.Nearest(name, f.serviceNames(namespace)); names == nil && near != "" {
		return o, fmt.Errorf("%s is not in the input; did you mean Service/%s/%s?", f.For, namespace, near)
	}
	if names == nil {
		return o, fmt.Errorf("%s is not in the input, which has no workloads in namespace %s; you can also select "+
			"pods by label, as in --for Pod/%s/app=%s", f.For, namespace, namespace, name)
	}
	return o, fmt.Errorf("%s is not in the input; did you mean %s?", f.For, manifest.Closest(kind+"/"+namespace+"/"+name, names))
}

func cmpOr(a, b string) string {
	if a == "" {
		return b
	}
	return a
}

// serviceNames are the Services of a namespace that the input has or that policies name.
func (f *finder) serviceNames(namespace string) []string {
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
func (f *finder) misspelt(o istio.Object) error {
	all := f.set.Targets()
	if slices.Contains(all, o) || o.Name == elsewhere {
		return nil
	}
	var names, same []string
	for _, other := range all {
		if other.Namespace == o.Namespace && other.Name == o.Name {
			return fmt.Errorf("%s is not in the input; did you mean %s?", manifest.ObjectName(o), manifest.ObjectName(other))
		}
		if other.Kind == o.Kind {
			names = append(names, manifest.ObjectName(other))
			if other.Namespace == o.Namespace {
				same = append(same, other.Name)
			}
		}
	}
	near := manifest.Nearest(o.Name, same)
	if len(names) == 0 || near == "" && f.set.HasNamespace(o.Namespace) && !f.set.HasKind(o.Kind, o.Namespace) {
		if o.Kind == "Gateway" && !f.usesWaypoint(o) {
			return fmt.Errorf("%s is not in the input, and no policy targets it; add its manifest to the input",
				manifest.ObjectName(o))
		}
		return nil
	}
	if near != "" {
		near = manifest.ObjectName(istio.Object{Kind: o.Kind, Namespace: o.Namespace, Name: near})
	} else {
		near = manifest.Closest(manifest.ObjectName(o), names)
	}
	return fmt.Errorf("%s is not in the input, and no policy targets it; did you mean %s?", manifest.ObjectName(o), near)
}

// usesWaypoint reports whether a label in the input selects the Gateway as a
// waypoint.
func (f *finder) usesWaypoint(gateway istio.Object) bool {
	inherited, _ := f.set.WaypointIn(gateway.Namespace)
	return inherited != nil && *inherited == gateway ||
		slices.ContainsFunc(f.set.Mesh.Services, func(s istio.Service) bool {
			return s.Waypoint != nil && *s.Waypoint == gateway
		})
}

// selectedTarget is what policies without targetRefs are for, with what is enforced there.
type selectedTarget struct {
	istio.Object
	enforced string
}

// only finds what policies without targetRefs are for, if that is one Service, one workload, or pods of one kind.
func (f *finder) only() (istio.Object, error) {
	all := f.selected(false)
	switch {
	case len(all) == 0:
		return istio.Object{}, errors.New("no policy applies to any Service or workload in the input; specify a " +
			"target with --for")
	case slices.ContainsFunc(all, func(t selectedTarget) bool { return t.enforced != all[0].enforced }):
		var names []istio.Object
		for _, t := range all {
			names = append(names, t.Object)
		}
		return istio.Object{}, manifest.SeveralTargets(names)
	}
	return all[0].Object, nil
}

// Targets are what a change of policies may matter for: the Services, ServiceEntries and Gateways that policies name or that use a waypoint, the Services and
// workloads whose pods policies select, and the pods that only a selector of a policy tells of.
func Targets(set *manifest.Set) []istio.Object {
	f := &finder{set: set, plan: &Plan{}}
	out := set.Candidates()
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
	for _, t := range f.selected(true) {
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
	if f.forAllWaypoints() {
		for _, o := range f.underClass() {
			if o.Kind != "Gateway" || len(out) == 0 || o.Name != elsewhere && len(set.Mesh.Services) == 0 {
				add(o)
			}
		}
	}
	return out
}

// underClass are what policies for all waypoints may hold for although no label tells it: Services, else waypoints, else one that stands for any.
func (f *finder) underClass() []istio.Object {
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
	return append(out, istio.Object{Group: gatewayGroup, Kind: "Gateway", Namespace: f.set.RootNamespace(), Name: elsewhere})
}

// selected finds the Services whose pods policies select. Without any, or with all, also the workloads without a Service, and pods of which only the
// selector of a policy tells.
func (f *finder) selected(all bool) []selectedTarget {
	var out []selectedTarget
	known := map[istio.Object]bool{}
	add := func(o istio.Object, w istio.Workload) {
		if known[o] {
			return
		}
		t := f.target(o)
		t.Workload = &w
		enforced := fmt.Sprint(w.Mode)
		some := false
		for _, p := range f.set.PoliciesFor(&t.Target) {
			if t.Names(p.Namespace, p.Spec) {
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
		for _, w := range f.set.Selected(s.Namespace, s.Selector) {
			add(s.Object, *w)
			served[w], found = true, true
		}
		if !found {
			add(s.Object, istio.Workload{Namespace: s.Namespace, Labels: s.Selector, Mode: f.set.ModeIn(s.Namespace)})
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
		f.bySelector(all, func(o istio.Object, w istio.Workload) {
			if !all || !f.selects(w.Namespace, w.Labels) {
				add(o, w)
			}
		})
	}
	return out
}

// selects tells whether the input has pods with some labels, or a Service that may have them.
func (f *finder) selects(namespace string, labels map[string]string) bool {
	return len(f.set.Selected(namespace, labels)) > 0 || len(labels) > 0 && f.set.SelectsGateway(namespace, labels) || f.set.LeadsTo(namespace, labels)
}

// bySelector adds the pods that policies select, or all of their namespace.
func (f *finder) bySelector(all bool, add func(istio.Object, istio.Workload)) {
	for i := range f.set.Policies {
		p := &f.set.Policies[i]
		if len(manifest.Refs(&p.Policy)) > 0 {
			continue
		}
		namespace := p.Namespace
		if namespace == f.set.RootNamespace() && cmpOr(f.Namespace, "default") != "default" {
			namespace = f.Namespace // it is for all of the mesh
		}
		labels := maps.Clone(p.Spec.GetSelector().GetMatchLabels())
		if !all && len(labels) == 0 && len(f.set.Selecting(namespace)) > 0 {
			continue // those that select are more to the point, and this one counts for them too
		}
		add(istio.Object{Kind: "Workload", Namespace: namespace, Name: labelText(labels)},
			istio.Workload{Namespace: namespace, Labels: labels, Mode: f.set.ModeIn(namespace)})
	}
}
