package manifest

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// Targets returns the Services, ServiceEntries and Gateways in the input,
// followed by the objects that policies refer to in targetRefs.
func (s *Set) Targets() []istio.Object {
	var out []istio.Object
	for i := range s.Mesh.Services {
		out = append(out, s.Mesh.Services[i].Object)
	}
	for i := range s.Mesh.Gateways {
		out = append(out, GatewayObject(s.Mesh.Gateways[i].Namespace, s.Mesh.Gateways[i].Name))
	}
	return append(out, s.lazyLookupTables().targeted...)
}

// GatewayObject returns the reference to a Gateway of the Gateway API.
func GatewayObject(namespace, name string) istio.Object {
	return istio.Object{Group: gatewayGroup, Kind: "Gateway", Namespace: namespace, Name: name}
}

// HasKind reports whether the input has an object of the given kind in
// namespace. The kind must be Service, ServiceEntry or Gateway.
func (s *Set) HasKind(kind, namespace string) bool {
	return slices.ContainsFunc(s.Mesh.Services, func(o istio.Service) bool {
		return o.Kind == kind && o.Namespace == namespace
	}) ||
		(kind == "Gateway" &&
			slices.ContainsFunc(s.Mesh.Gateways, func(g istio.Gateway) bool { return g.Namespace == namespace }))
}

// HasWorkloadPolicies reports whether any policy has no targetRefs and
// therefore applies to pods.
func (s *Set) HasWorkloadPolicies() bool {
	return len(s.lazyLookupTables().selectorPolicies) > 0
}

// HasNamespace reports whether the input defines the named namespace or has a
// workload, policy or target in it.
func (s *Set) HasNamespace(name string) bool {
	return s.resources.hasNamespace(name) ||
		len(s.lazyLookupTables().workloads[name])+
			len(s.lazyLookupTables().selectorPolicies[name]) > 0 ||
		slices.ContainsFunc(s.Targets(), func(o istio.Object) bool { return o.Namespace == name })
}

// Namespaces returns the names of the input's Namespaces, sorted.
func (s *Set) Namespaces() []string { return slices.Sorted(maps.Keys(s.resources.namespaceLabels)) }

// HasUnnamespaced reports whether the manifests define an object with the given
// kind and name that has no metadata.namespace. The Set places such an object
// in "default", although kubectl could apply it to any namespace.
//
// To check for any workload without a namespace, pass the kind "Workload" and
// an empty name.
func (s *Set) HasUnnamespaced(kind, name string) bool {
	return s.unnamespaced[kind+"/"+name]
}

// HasAuthentication reports whether any RequestAuthentication applies to t.
func (s *Set) HasAuthentication(t *Target) bool { return len(s.AuthenticationsFor(t)) > 0 }

// SuggestName returns the element of knownNames that the user probably meant to
// write instead of name, or "" if no element is similar enough.
func SuggestName(name string, knownNames []string) string {
	best, distance := "", len(name)/3+1 // about one typo per three letters
	for _, k := range knownNames {
		if strings.EqualFold(strings.ReplaceAll(k, "_", ""), strings.ReplaceAll(name, "_", "")) ||
			k == name+"s" || name == k+"s" {
			return k
		}
		if d := EditDistance(strings.ToLower(name), strings.ToLower(k)); d < distance || (d == distance && best == "") {
			best = k
			distance = d
		}
	}
	return best
}

// ClosestName returns the element of knownNames with the smallest edit distance
// to name. It panics if knownNames is empty.
func ClosestName(name string, knownNames []string) string {
	return slices.MinFunc(knownNames, func(a, b string) int {
		return cmp.Compare(EditDistance(name, a), EditDistance(name, b))
	})
}

// EditDistance returns the number of insertions, deletions, substitutions and
// transpositions of adjacent bytes needed to turn a into b.
func EditDistance(a, b string) int {
	rows := make([][]int, len(a)+1)
	for i := range rows {
		rows[i] = make([]int, len(b)+1)
		rows[i][0] = i
	}
	for j := range rows[0] {
		rows[0][j] = j
	}
	for i := 1; i <= len(a); i++ {
		for j := 1; j <= len(b); j++ {
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			rows[i][j] = slices.Min([]int{rows[i-1][j] + 1, rows[i][j-1] + 1, rows[i-1][j-1] + cost})
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				rows[i][j] = min(rows[i][j], rows[i-2][j-2]+1)
			}
		}
	}
	return rows[len(a)][len(b)]
}
