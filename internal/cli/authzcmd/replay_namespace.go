package authzcmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// policiesWithoutNamespace returns the policies of set that are in the namespace
// "default" only because they have none.
func policiesWithoutNamespace(set *manifest.Set) []manifest.Policy {
	return slices.DeleteFunc(slices.Clone(set.Policies), func(p manifest.Policy) bool {
		return p.Namespace != "default" || !set.HasUnnamespaced("AuthorizationPolicy", p.Name)
	})
}

// checkDefaultNamespace returns an error if the policies that have no namespace, as in a
// chart's output, seem to be for a destination in called that is outside "default".
// Replaying would ignore them.
func checkDefaultNamespace(set *manifest.Set, called map[istio.Object]bool) error {
	policies := policiesWithoutNamespace(set)
	if len(policies) == 0 {
		return nil
	}
	names := map[string]bool{}
	namespaces := map[string]bool{}
	for o := range called {
		names[manifest.ObjectName(o)] = true
		namespaces[o.Namespace] = true
	}
	targeted := map[string]bool{}
	for i := range policies {
		for _, o := range manifest.TargetRefs(&policies[i].Policy) {
			targeted[manifest.ObjectName(o)] = true
		}
	}
	isAnyCovered := slices.ContainsFunc(set.Policies, func(p manifest.Policy) bool { return namespaces[p.Namespace] })
	byName := func(a, b istio.Object) int { return cmp.Compare(manifest.ObjectName(a), manifest.ObjectName(b)) }
	for _, o := range slices.SortedFunc(maps.Keys(called), byName) {
		inDefault := manifest.ObjectName(istio.Object{Kind: o.Kind, Namespace: "default", Name: o.Name})
		if o.Namespace == "" || names[inDefault] {
			continue
		}
		isDefined := set.HasUnnamespaced(o.Kind, o.Name) && set.Service(o) == nil
		if isDefined || targeted[inDefault] || !isAnyCovered {
			return fmt.Errorf("the log has requests to %s, but policy %s has no namespace; use -n %s to set the default namespace",
				quoteIfUnprintable(manifest.ObjectName(o)), policies[0].Name, quoteIfUnprintable(o.Namespace))
		}
	}
	return nil
}
