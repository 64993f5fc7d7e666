package authzcmd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// hasPolicyWithoutNamespace reports whether a policy of set is in the namespace "default"
// only because it has none, as in a chart's output.
func hasPolicyWithoutNamespace(set *manifest.Set) bool {
	return slices.ContainsFunc(set.Policies, func(p manifest.Policy) bool {
		return set.HasUnnamespaced("AuthorizationPolicy", p.Name)
	})
}

// checkDefaultNamespace returns an error if the policies that have no namespace may be for
// a destination in called that is outside "default". Replaying would ignore them.
func checkDefaultNamespace(set *manifest.Set, called map[istio.Object]bool) error {
	if !hasPolicyWithoutNamespace(set) {
		return nil
	}
	namespaces := map[string]bool{}
	for o := range called {
		namespaces[o.Namespace] = true
	}
	isAnyCovered := slices.ContainsFunc(set.Policies, func(p manifest.Policy) bool { return namespaces[p.Namespace] })
	byName := func(a, b istio.Object) int { return cmp.Compare(manifest.ObjectName(a), manifest.ObjectName(b)) }
	for _, o := range slices.SortedFunc(maps.Keys(called), byName) {
		inDefault := o
		inDefault.Namespace = "default"
		if o.Namespace == "" || called[inDefault] {
			continue
		}
		isNamed := (set.HasUnnamespaced(o.Kind, o.Name) && set.Service(o) == nil) || set.IsTargeted(inDefault)
		if isNamed || !isAnyCovered || (!namespaces["default"] && mayLackPolicy(set, o)) {
			return fmt.Errorf("the log has requests to %s, but a policy has no namespace; use -n %s to set the default namespace",
				quoteIfUnprintable(manifest.ObjectName(o)), quoteIfUnprintable(o.Namespace))
		}
	}
	return nil
}

// mayLackPolicy reports whether check would name a policy without a namespace for o.
func mayLackPolicy(set *manifest.Set, o istio.Object) bool {
	plan, err := proxypath.FindPossiblePaths(set, proxypath.Options{
		TargetOptions:  manifest.TargetOptions{TargetName: manifest.ObjectName(o)},
		AssumeEnforced: true,
		SkipNameCheck:  true,
	})
	isUnplaced := func(u proxypath.Unknown) bool {
		return u.Kind == "AuthorizationPolicy" && set.HasUnnamespaced(u.Kind, u.Name)
	}
	return err == nil && slices.ContainsFunc(plan.Paths, func(path proxypath.ProxySequence) bool {
		return slices.ContainsFunc(path.Unknowns, isUnplaced)
	})
}
