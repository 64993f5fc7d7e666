package manifest

import (
	"maps"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// index finds what is in a Set by name, so that questions about big folders cost what they are about. It is made at the first question.
type setIndex struct {
	once                 sync.Once
	services             map[istio.Object]int
	policies             map[string]int
	policiesByScope      map[Scope][]int
	workloadPolicies     map[string][]int   // policies without targetRefs by namespace
	workloadsByNamespace map[string][]int   // workloads by namespace
	workloadsByLabel     map[labelKey][]int // workloads
	servicesBySelector   map[labelKey][]int // Services, by their selectors
	gateways             map[string]int
	authentications      map[string][]int // RequestAuthentications by namespace
	// toGateways is true if a policy names a Gateway.
	hasGatewayTargetRefs bool
	referencedTargets    []istio.Object        // by targetRefs, in the order of the policies
	waypoints            func() []istio.Object // see Set.waypoints
}

// label is one in a namespace.
type labelKey struct{ namespace, name, value string }

// rarest is the shortest of the lists that some labels have: whatever has all of them is in it.
func shortestLabelList(by map[labelKey][]int, namespace string, labels map[string]string) []int {
	var out []int
	for name, value := range labels {
		list := by[labelKey{namespace, name, value}]
		if list == nil {
			return nil
		}
		if out == nil || len(list) < len(out) {
			out = list
		}
	}
	return out
}

func (s *Set) index() *setIndex {
	x := &s.lazyIndex
	x.once.Do(func() {
		x.services, x.policies = map[istio.Object]int{}, map[string]int{}
		x.policiesByScope, x.workloadPolicies, x.workloadsByNamespace = map[Scope][]int{}, map[string][]int{},
			map[string][]int{}
		for i := len(s.Mesh.Services) - 1; i >= 0; i-- { // of two of a name the first counts
			x.services[s.Mesh.Services[i].Object] = i
		}
		for i := len(s.Policies) - 1; i >= 0; i-- {
			x.policies[s.Policies[i].Namespace+"/"+s.Policies[i].Name] = i
		}
		for i := range s.Policies {
			p := &s.Policies[i].Policy
			refs := TargetRefs(p)
			for j, o := range refs {
				if !slices.Contains(refs[:j], o) {
					by := Scope{Object: o}
					if x.policiesByScope[by] == nil {
						x.referencedTargets = append(x.referencedTargets, o)
					}
					x.policiesByScope[by] = append(x.policiesByScope[by], i)
					x.hasGatewayTargetRefs = x.hasGatewayTargetRefs || o.Kind == "Gateway"
				}
			}
			if len(refs) == 0 {
				x.workloadPolicies[p.Namespace] = append(x.workloadPolicies[p.Namespace], i)
				by := Scope{Object: workloadObject(p.Namespace, "")}
				for k, v := range p.Spec.GetSelector().GetMatchLabels() {
					by.Label = max(by.Label, k+"="+v)
				}
				x.policiesByScope[by] = append(x.policiesByScope[by], i)
			}
		}
		x.authentications = map[string][]int{}
		for i := range s.Authentications {
			x.authentications[s.Authentications[i].Namespace] = append(
				x.authentications[s.Authentications[i].Namespace], i)
		}
		x.gateways = map[string]int{}
		for i := len(s.Mesh.Gateways) - 1; i >= 0; i-- {
			x.gateways[s.Mesh.Gateways[i].Namespace+"/"+s.Mesh.Gateways[i].Name] = i
		}
		x.workloadsByLabel, x.servicesBySelector, x.waypoints = map[labelKey][]int{}, map[labelKey][]int{},
			sync.OnceValue(s.findWaypoints)
		enter := func(by map[labelKey][]int, namespace string, labels map[string]string, i int) {
			for name, value := range labels {
				key := labelKey{namespace, name, value}
				by[key] = append(by[key], i)
			}
		}
		for i := range s.Mesh.Workloads {
			w := &s.Mesh.Workloads[i]
			x.workloadsByNamespace[w.Namespace] = append(x.workloadsByNamespace[w.Namespace], i)
			enter(x.workloadsByLabel, w.Namespace, w.Labels, i)
		}
		for i := range s.Mesh.Services {
			enter(x.servicesBySelector, s.Mesh.Services[i].Namespace, s.Mesh.Services[i].Selector, i)
		}
	})
	return x
}

// service finds a Service of the input, nil if it is not there.
func (s *Set) findService(o istio.Object) *istio.Service {
	if i, ok := s.index().services[o]; ok {
		return &s.Mesh.Services[i]
	}
	return nil
}

// Service finds a Service or ServiceEntry of the input, nil if it is not there.
func (s *Set) Service(o istio.Object) *istio.Service { return s.findService(o) }

// Policy finds a policy by name, nil if there is none.
func (s *Set) Policy(namespace, name string) *Policy {
	if i, ok := s.index().policies[namespace+"/"+name]; ok {
		return &s.Policies[i]
	}
	return nil
}

// Gateway finds a Gateway of the input, nil if it is not there.
func (s *Set) Gateway(namespace, name string) *istio.Gateway {
	if i, ok := s.index().gateways[namespace+"/"+name]; ok {
		return &s.Mesh.Gateways[i]
	}
	return nil
}

// NamesGateways tells whether any policy names a Gateway in targetRefs.
func (s *Set) HasGatewayTargetRefs() bool { return s.index().hasGatewayTargetRefs }

// Selecting are the policies with a selector that may be for pods of a namespace.
func (s *Set) SelectorPolicies(namespace string) []*Policy {
	indexes := s.index().workloadPolicies[namespace]
	if root := s.RootNamespace(); root != namespace {
		indexes = slices.Concat(indexes, s.index().workloadPolicies[root])
	}
	var out []*Policy
	for _, i := range indexes {
		if len(s.Policies[i].Spec.GetSelector().GetMatchLabels()) > 0 {
			out = append(out, &s.Policies[i])
		}
	}
	return out
}

// Workloads are those of a namespace.
func (s *Set) Workloads(namespace string) []*istio.Workload {
	var out []*istio.Workload
	for _, i := range s.index().workloadsByNamespace[namespace] {
		out = append(out, &s.Mesh.Workloads[i])
	}
	return out
}

// Selected are the workloads of a namespace that have some labels.
func (s *Set) WorkloadsWithLabels(namespace string, labels map[string]string) []*istio.Workload {
	if len(labels) == 0 {
		return s.Workloads(namespace)
	}
	var out []*istio.Workload
	for _, i := range shortestLabelList(s.index().workloadsByLabel, namespace, labels) {
		if w := &s.Mesh.Workloads[i]; matchesSelector(labels, w.Labels) {
			out = append(out, w)
		}
	}
	return out
}

// LeadsTo tells whether a Service of a namespace leads to pods that have some labels.
func (s *Set) HasServiceSelecting(namespace string, labels map[string]string) bool {
	if len(labels) == 0 {
		return slices.ContainsFunc(s.Mesh.Services, func(one istio.Service) bool {
			return one.Namespace == namespace && len(one.Selector) > 0
		})
	}
	return slices.ContainsFunc(shortestLabelList(s.index().servicesBySelector, namespace, labels), func(i int) bool {
		return matchesSelector(labels, s.Mesh.Services[i].Selector)
	})
}

// gatewaysByNamespace is the release since which a policy for a Gateway has to be in its namespace, 1.25. Older ones find it by its name alone.
const namespacedGatewayRefsSince istio.Version = 25 << 8

// PoliciesFor are the policies that may apply to a target, in their order: those that name it or its waypoint, and for the proxy of a workload those
// without targetRefs of its namespace and of the root namespace. All others package istio would leave out.
func (s *Set) PoliciesFor(t *istio.Target) []istio.Policy {
	var out []istio.Policy
	for _, i := range s.PolicyIndexesFor(t) {
		out = append(out, s.Policies[i].Policy)
	}
	return out
}

// PlacesFor is PoliciesFor with their places in Policies.
func (s *Set) PolicyIndexesFor(t *istio.Target) []int {
	var indexes []int
	if t.Version != istio.Newest && t.Version < namespacedGatewayRefsSince {
		for i := range s.Policies {
			indexes = append(indexes, i)
		}
		return indexes
	}
	for _, scope := range s.Scopes(t) {
		indexes = append(indexes, s.PolicyIndexesInScope(scope)...)
	}
	slices.Sort(indexes)
	return slices.Compact(indexes)
}

// Scope is a way to attach policies: to an object that they name, or to the pods of a namespace (a Workload without a name), to all of them or by a label.
type Scope struct {
	istio.Object
	Label string // such as app=cart: the last one of the selector
}

// Attached are the policies of a scope, by their places in Policies.
func (s *Set) PolicyIndexesInScope(scope Scope) []int { return s.index().policiesByScope[scope] }

// Scopes are those in which all policies are that may apply to a target.
func (s *Set) Scopes(t *istio.Target) []Scope {
	out := make([]Scope, 0, 8) // as many as a pod with three labels has
	for _, o := range t.Objects {
		out = append(out, Scope{Object: o})
	}
	if t.Gateway.Name != "" {
		out = append(out, Scope{
			Object: istio.Object{
				Group: gatewayGroup, Kind: "Gateway", Namespace: t.Gateway.Namespace, Name: t.Gateway.Name,
			},
		})
	}
	if t.Workload == nil || t.Gateway.Name != "" {
		out = append(out, Scope{
			Object: istio.Object{
				Group: gatewayGroup, Kind: "GatewayClass", Namespace: t.RootNamespace, Name: istio.WaypointClass,
			},
		})
	}
	if w := t.Workload; w != nil {
		labels := []string{""}
		for _, k := range slices.Sorted(maps.Keys(w.Labels)) {
			labels = append(labels, k+"="+w.Labels[k])
		}
		for _, namespace := range slices.Compact([]string{w.Namespace, t.RootNamespace}) {
			for _, label := range labels {
				out = append(out, Scope{workloadObject(namespace, ""), label})
			}
		}
	}
	return out
}

// AuthenticationsFor are the RequestAuthentications that apply to a target, in their order.
func (s *Set) AuthenticationsFor(t *Target) []*RequestAuthentication {
	namespaces := []string{t.RootNamespace, t.Object.Namespace, t.Gateway.Namespace}
	if t.Workload != nil {
		namespaces = append(namespaces, t.Workload.Namespace)
	}
	slices.Sort(namespaces)
	var indexes []int
	for _, namespace := range slices.Compact(namespaces) {
		indexes = append(indexes, s.index().authentications[namespace]...)
	}
	slices.Sort(indexes)
	var out []*RequestAuthentication
	for _, i := range indexes {
		if a := &s.Authentications[i]; t.IsTargetedBy(a.Namespace, a.Spec) {
			out = append(out, a)
		}
	}
	return out
}
