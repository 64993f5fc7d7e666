package manifest

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// Targets are the Services, ServiceEntries and Gateways of the input, and those that policies name.
func (s *Set) Targets() []istio.Object {
	var out []istio.Object
	for i := range s.Mesh.Services {
		out = append(out, s.Mesh.Services[i].Object)
	}
	for i := range s.Mesh.Gateways {
		out = append(out, istio.Object{
			Group: gatewayGroup, Kind: "Gateway", Namespace: s.Mesh.Gateways[i].Namespace,
			Name: s.Mesh.Gateways[i].Name,
		})
	}
	return append(out, s.referencedTargets()...)
}

// HasKind tells whether the input has Services, ServiceEntries or Gateways of a namespace.
func (s *Set) HasKind(kind, namespace string) bool {
	return slices.ContainsFunc(s.Mesh.Services, func(o istio.Service) bool {
		return o.Kind == kind && o.Namespace == namespace
	}) ||
		kind == "Gateway" &&
			slices.ContainsFunc(s.Mesh.Gateways, func(g istio.Gateway) bool { return g.Namespace == namespace })
}

// Selects tells whether any policy has no targetRefs, and so is for pods.
func (s *Set) HasWorkloadPolicies() bool { return len(s.index().workloadPolicies) > 0 }

// HasNamespace tells whether the input has anything in a namespace.
func (s *Set) HasNamespace(name string) bool {
	return s.mesh.hasNamespace(name) ||
		len(s.index().workloadsByNamespace[name])+len(s.index().workloadPolicies[name]) > 0 ||
		slices.ContainsFunc(s.Targets(), func(o istio.Object) bool { return o.Namespace == name })
}

// Unnamed tells whether the input has an object of a kind and name that names no namespace: it is taken to be in "default", and kubectl may put it anywhere.
// Workloads of any name have "".
func (s *Set) LacksNamespace(kind, name string) bool { return s.missingNamespace[kind+"/"+name] }

// HasTokens tells whether any RequestAuthentication is for a target.
func (s *Set) HasAuthentication(t *Target) bool { return len(s.AuthenticationsFor(t)) > 0 }

// Nearest finds the name that was probably meant, "" if none is near.
func SuggestName(name string, known []string) string {
	best, distance := "", len(name)/3+1 // about one slip in three letters
	for _, k := range known {
		if strings.EqualFold(strings.ReplaceAll(k, "_", ""), strings.ReplaceAll(name, "_", "")) ||
			k == name+"s" || name == k+"s" {
			return k
		}
		if d := editDistance(strings.ToLower(name), strings.ToLower(k)); d < distance || d == distance && best == "" {
			best, distance = k, d
		}
	}
	return best
}

// Closest finds the name that differs least. There has to be one.
func ClosestName(name string, known []string) string {
	return slices.MinFunc(known, func(a, b string) int {
		return cmp.Compare(editDistance(name, a), editDistance(name, b))
	})
}

// editDistance counts insertions, deletions, replacements and swaps of neighbours.
func editDistance(a, b string) int {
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
