package manifest

import (
	"maps"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A manifestLookupTables holds lookup tables for a Set, so that the cost of a
// lookup does not grow with the size of the input. It is built on first use.
type manifestLookupTables struct {
	once               sync.Once
	serviceIndex       map[istio.Object]int
	serviceNamespaces  map[string]bool
	policyIndexByName  map[string]int
	policiesByScope    map[AttachmentScope][]int
	selectorPolicies   map[string][]int                 // those without targetRefs, by namespace
	selectorsByValue   map[labelKey][]map[string]string // the keys have no name
	workloads          map[string][]int
	workloadsByLabel   map[labelKey][]int
	servicesBySelector map[labelKey][]int
	gatewayIndexByName map[string]int
	gateways           map[string][]int // by namespace
	authentications    map[string][]int // by namespace
	targetsGateways    bool
	targeted           []istio.Object       // from targetRefs, in policy order
	getCachedWaypoints func() waypointIndex // memoizes Set.indexWaypoints
}

// A labelKey identifies a label name and value within a namespace.
type labelKey struct{ namespace, name, value string }

// candidateIndexesForLabels returns the indexes of the objects in namespace
// that may have all of the given labels. It looks up each label in
// indexesByLabel and returns the shortest list. The caller must still check the
// other labels.
func candidateIndexesForLabels(indexesByLabel map[labelKey][]int, namespace string, labels map[string]string) []int {
	var out []int
	for name, value := range labels {
		list := indexesByLabel[labelKey{namespace, name, value}]
		if list == nil {
			return nil
		}
		if out == nil || len(list) < len(out) {
			out = list
		}
	}
	return out
}

func (s *Set) lazyLookupTables() *manifestLookupTables {
	x := s.lookupIndex
	x.once.Do(func() {
		x.serviceIndex = map[istio.Object]int{}
		x.policyIndexByName = map[string]int{}
		x.policiesByScope = map[AttachmentScope][]int{}
		x.selectorPolicies = map[string][]int{}
		x.selectorsByValue = map[labelKey][]map[string]string{}
		x.workloads = map[string][]int{}
		x.serviceNamespaces = map[string]bool{}
		for i := len(s.Mesh.Services) - 1; i >= 0; i-- { // the first definition of a name wins
			x.serviceIndex[s.Mesh.Services[i].Object] = i
			x.serviceNamespaces[s.Mesh.Services[i].Namespace] = true
		}
		for i := len(s.Policies) - 1; i >= 0; i-- {
			x.policyIndexByName[s.Policies[i].Namespace+"/"+s.Policies[i].Name] = i
		}
		for i := range s.Policies {
			p := &s.Policies[i].Policy
			refs := TargetRefs(p)
			for j, o := range refs {
				if !slices.Contains(refs[:j], o) {
					indexesByLabel := AttachmentScope{Object: o}
					if x.policiesByScope[indexesByLabel] == nil {
						x.targeted = append(x.targeted, o)
					}
					x.policiesByScope[indexesByLabel] = append(x.policiesByScope[indexesByLabel], i)
					x.targetsGateways = x.targetsGateways || o.Kind == "Gateway"
				}
			}
			if len(refs) == 0 {
				x.selectorPolicies[p.Namespace] = append(x.selectorPolicies[p.Namespace], i)
				indexesByLabel := AttachmentScope{Object: workloadObject(p.Namespace, "")}
				for k, v := range p.Spec.GetSelector().GetMatchLabels() {
					indexesByLabel.RequiredPodLabel = max(indexesByLabel.RequiredPodLabel, k+"="+v)
					key := labelKey{namespace: p.Namespace, value: v}
					x.selectorsByValue[key] = append(x.selectorsByValue[key], p.Spec.GetSelector().GetMatchLabels())
				}
				x.policiesByScope[indexesByLabel] = append(x.policiesByScope[indexesByLabel], i)
			}
		}
		x.authentications = map[string][]int{}
		for i := range s.Authentications {
			namespace := s.Authentications[i].Namespace
			x.authentications[namespace] = append(x.authentications[namespace], i)
		}
		x.gatewayIndexByName = map[string]int{}
		for i := len(s.Mesh.Gateways) - 1; i >= 0; i-- {
			x.gatewayIndexByName[s.Mesh.Gateways[i].Namespace+"/"+s.Mesh.Gateways[i].Name] = i
		}
		x.gateways = map[string][]int{}
		for i := range s.Mesh.Gateways {
			namespace := s.Mesh.Gateways[i].Namespace
			x.gateways[namespace] = append(x.gateways[namespace], i)
		}
		x.workloadsByLabel = map[labelKey][]int{}
		x.servicesBySelector = map[labelKey][]int{}
		x.getCachedWaypoints = sync.OnceValue(s.indexWaypoints)
		enter := func(indexesByLabel map[labelKey][]int, namespace string, labels map[string]string, i int) {
			for name, value := range labels {
				key := labelKey{namespace, name, value}
				indexesByLabel[key] = append(indexesByLabel[key], i)
			}
		}
		for i := range s.Mesh.Workloads {
			w := &s.Mesh.Workloads[i]
			x.workloads[w.Namespace] = append(x.workloads[w.Namespace], i)
			enter(x.workloadsByLabel, w.Namespace, w.Labels, i)
		}
		for i := range s.Mesh.Services {
			enter(x.servicesBySelector, s.Mesh.Services[i].Namespace, s.Mesh.Services[i].Selector, i)
		}
	})
	return x
}

// A waypointIndex groups waypoints by the namespaces that may use them.
type waypointIndex struct {
	all    []istio.Object
	local  map[string][]int // those that accept only their own namespace
	shared []int            // all others
}

func (s *Set) indexWaypoints() waypointIndex {
	x := waypointIndex{all: s.findWaypoints(), local: map[string][]int{}}
	for i, w := range x.all {
		if allowed, known := s.resources.allowedRoutes[w]; known && allowed.IsLocal() {
			x.local[w.Namespace] = append(x.local[w.Namespace], i)
		} else {
			x.shared = append(x.shared, i)
		}
	}
	return x
}

// candidates returns the waypoints that may accept namespace, in input order.
func (x waypointIndex) candidates(namespace string) []istio.Object {
	indexes := slices.Concat(x.local[namespace], x.shared)
	slices.Sort(indexes)
	var out []istio.Object
	for _, i := range indexes {
		out = append(out, x.all[i])
	}
	return out
}

// Service returns the Service or ServiceEntry o, or nil if it is not in the input.
func (s *Set) Service(o istio.Object) *istio.Service {
	if i, ok := s.lazyLookupTables().serviceIndex[o]; ok {
		return &s.Mesh.Services[i]
	}
	return nil
}

// Defines reports whether the input has the Service, ServiceEntry or Gateway o.
func (s *Set) Defines(o istio.Object) bool {
	return s.Service(o) != nil || (o.Kind == "Gateway" && s.GatewayByName(o.Namespace, o.Name) != nil)
}

// LocationOf returns where the input defines a Gateway, a route or a PeerAuthentication.
func (s *Set) LocationOf(o istio.Object) SourceLocation {
	o.Group = ""
	return s.resources.locations[o]
}

// Policy returns the named AuthorizationPolicy, or nil if it is not in the
// input.
func (s *Set) Policy(namespace, name string) *Policy {
	if i, ok := s.lazyLookupTables().policyIndexByName[namespace+"/"+name]; ok {
		return &s.Policies[i]
	}
	return nil
}

// GatewayByName returns the named Gateway, or nil if it is not in the input.
func (s *Set) GatewayByName(namespace, name string) *istio.Gateway {
	if i, ok := s.lazyLookupTables().gatewayIndexByName[namespace+"/"+name]; ok {
		return &s.Mesh.Gateways[i]
	}
	return nil
}

// Gateways returns the Gateways in namespace.
func (s *Set) Gateways(namespace string) []*istio.Gateway {
	var out []*istio.Gateway
	for _, i := range s.lazyLookupTables().gateways[namespace] {
		out = append(out, &s.Mesh.Gateways[i])
	}
	return out
}

// AnyPolicyTargetsGateway reports whether any policy has a Gateway in its
// targetRefs.
func (s *Set) AnyPolicyTargetsGateway() bool { return s.lazyLookupTables().targetsGateways }

// PoliciesWithWorkloadSelector returns the policies with a non-empty selector
// that can apply to pods in namespace, including those in the root namespace.
func (s *Set) PoliciesWithWorkloadSelector(namespace string) []*Policy {
	indexes := s.lazyLookupTables().selectorPolicies[namespace]
	if root := s.RootNamespace(); root != namespace {
		indexes = slices.Concat(indexes, s.lazyLookupTables().selectorPolicies[root])
	}
	var out []*Policy
	for _, i := range indexes {
		if len(s.Policies[i].Spec.GetSelector().GetMatchLabels()) > 0 {
			out = append(out, &s.Policies[i])
		}
	}
	return out
}

// Workloads returns the workloads in namespace.
func (s *Set) Workloads(namespace string) []*istio.Workload {
	var out []*istio.Workload
	for _, i := range s.lazyLookupTables().workloads[namespace] {
		out = append(out, &s.Mesh.Workloads[i])
	}
	return out
}

// WorkloadsWithLabels returns the workloads in namespace that have all of the
// given labels.
func (s *Set) WorkloadsWithLabels(namespace string, labels map[string]string) []*istio.Workload {
	if len(labels) == 0 {
		return s.Workloads(namespace)
	}
	var out []*istio.Workload
	for _, i := range candidateIndexesForLabels(s.lazyLookupTables().workloadsByLabel, namespace, labels) {
		if w := &s.Mesh.Workloads[i]; mesh.Selects(labels, w.Labels) {
			out = append(out, w)
		}
	}
	return out
}

// ServicesOf returns the Services and ServiceEntries that select w.
func (s *Set) ServicesOf(w *istio.Workload) []*istio.Service {
	var indexes []int
	for name, value := range w.Labels {
		indexes = append(indexes, s.lazyLookupTables().servicesBySelector[labelKey{w.Namespace, name, value}]...)
	}
	slices.Sort(indexes)
	var out []*istio.Service
	for _, i := range slices.Compact(indexes) {
		if svc := &s.Mesh.Services[i]; mesh.Selects(svc.Selector, w.Labels) {
			out = append(out, svc)
		}
	}
	return out
}

// LikelyPodLabels returns the labels of each kind of pod that service may select. If the
// Service is missing, it returns the policies' selectors that have its name as a value.
func (s *Set) LikelyPodLabels(service istio.Object) []map[string]string {
	svc := s.Service(service)
	switch {
	case svc == nil && service.Kind == "Service":
		selectors := s.lazyLookupTables().selectorsByValue[labelKey{namespace: service.Namespace, value: service.Name}]
		return append(slices.Clip(selectors), nil) // Its pods may also have no such label.
	case svc == nil || len(svc.Selector) == 0:
		return nil
	}
	all := []map[string]string{svc.Selector}
	for _, w := range s.WorkloadsWithLabels(svc.Namespace, svc.Selector) {
		all = append(all, w.Labels)
	}
	return all
}

// HasServiceForPodLabels reports whether a Service in namespace has all of the
// given labels in its selector. The pods behind such a Service must have those
// labels.
func (s *Set) HasServiceForPodLabels(namespace string, labels map[string]string) bool {
	if len(labels) == 0 {
		return slices.ContainsFunc(s.Mesh.Services, func(one istio.Service) bool {
			return one.Namespace == namespace && len(one.Selector) > 0
		})
	}
	return slices.ContainsFunc(candidateIndexesForLabels(s.lazyLookupTables().servicesBySelector, namespace, labels),
		func(i int) bool {
			return mesh.Selects(labels, s.Mesh.Services[i].Selector)
		})
}

// gatewayNamespaceSince is Istio 1.25, the first release in which a policy that
// targets a Gateway must be in the Gateway's namespace. Older releases match
// the Gateway by name only.
const gatewayNamespaceSince istio.Version = 25 << 8

// PoliciesFor returns the policies that may apply to the proxy t, in input
// order. It is a prefilter: compiling only these policies gives the same result
// as compiling all of them.
//
// The result includes policies whose targetRefs name t or its waypoint. If t is
// a workload's own proxy, it also includes policies without targetRefs from the
// workload's namespace and the root namespace.
func (s *Set) PoliciesFor(t *istio.Target) []istio.Policy {
	var out []istio.Policy
	for _, i := range s.PolicyIndexesFor(t) {
		out = append(out, s.Policies[i].Policy)
	}
	return out
}

// PolicyIndexesFor is like [Set.PoliciesFor] but returns indexes into
// s.Policies.
func (s *Set) PolicyIndexesFor(t *istio.Target) []int {
	var indexes []int
	if t.Version != istio.Newest && t.Version < gatewayNamespaceSince {
		for i := range s.Policies {
			indexes = append(indexes, i)
		}
		return indexes
	}
	var buffer [16]AttachmentScope // enough for a pod with six labels
	for _, scope := range appendProxyScopes(buffer[:0], t) {
		indexes = append(indexes, s.PolicyIndexesInScope(scope)...)
	}
	slices.Sort(indexes)
	return slices.Compact(indexes)
}

// An AttachmentScope is a key for looking up policies by the resource or pods
// that they apply to. It has two forms:
//   - For a policy with targetRefs, Object is the referenced resource, such as
//     a Service.
//   - For a policy without targetRefs, Object has the kind "Workload", a
//     namespace and no name. It means all pods in that namespace, or only those
//     with RequiredPodLabel if that is set.
type AttachmentScope struct {
	istio.Object
	// RequiredPodLabel is the selector's last label in sort order, such as
	// app=cart.
	RequiredPodLabel string
}

// PolicyIndexesInScope returns the indexes in s.Policies of the policies that
// are attached to the given targetRef object or group of pods.
func (s *Set) PolicyIndexesInScope(scope AttachmentScope) []int {
	return s.lazyLookupTables().policiesByScope[scope]
}

// ProxyScopes returns the keys for looking up the policies that may apply to
// the proxy t. Each key is a possible policy target, such as one of the proxy's
// Services, its Gateway, or the pods with one of its labels. Pass each key to
// [Set.PolicyIndexesInScope] to get the policies.
func (s *Set) ProxyScopes(t *istio.Target) []AttachmentScope { return appendProxyScopes(nil, t) }

func appendProxyScopes(out []AttachmentScope, t *istio.Target) []AttachmentScope {
	for _, o := range t.Objects {
		out = append(out, AttachmentScope{Object: o})
	}
	if t.Gateway.Name != "" {
		out = append(out, AttachmentScope{Object: GatewayObject(t.Gateway.Namespace, t.Gateway.Name)})
	}
	if t.Workload == nil || t.Gateway.Name != "" {
		class := istio.Object{Group: gatewayGroup, Kind: "GatewayClass", Namespace: t.RootNamespace, Name: istio.WaypointClass}
		out = append(out, AttachmentScope{Object: class})
	}
	if w := t.Workload; w != nil {
		labels := []string{""}
		for _, k := range slices.Sorted(maps.Keys(w.Labels)) {
			labels = append(labels, k+"="+w.Labels[k])
		}
		for _, namespace := range slices.Compact([]string{w.Namespace, t.RootNamespace}) {
			for _, label := range labels {
				out = append(out, AttachmentScope{workloadObject(namespace, ""), label})
			}
		}
	}
	return out
}

// AuthenticationsFor returns the RequestAuthentications that apply to t, in
// input order.
func (s *Set) AuthenticationsFor(t *Target) []*RequestAuthentication {
	namespaces := []string{t.RootNamespace, t.Object.Namespace, t.Gateway.Namespace}
	if t.Workload != nil {
		namespaces = append(namespaces, t.Workload.Namespace)
	}
	slices.Sort(namespaces)
	var indexes []int
	for _, namespace := range slices.Compact(namespaces) {
		indexes = append(indexes, s.lazyLookupTables().authentications[namespace]...)
	}
	slices.Sort(indexes)
	var out []*RequestAuthentication
	for _, i := range indexes {
		if a := &s.Authentications[i]; t.IsSelectedBy(a.Namespace, a.Spec) {
			out = append(out, a)
		}
	}
	return out
}
