package proxypath

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A NoLongerEnforcedPolicy reports that a change to the mesh, such as removing
// a waypoint, would leave a policy unenforced. Before the change, some proxy
// enforces PolicyResource for requests to Target. After the change, no proxy
// does.
type NoLongerEnforcedPolicy struct {
	// PolicyResource identifies the AuthorizationPolicy or
	// RequestAuthentication.
	PolicyResource istio.Object
	// Target is the Service or ServiceEntry whose requests the policy no longer
	// applies to. It is the zero value if the policy is no longer enforced for
	// anything.
	Target istio.Object
}

// String returns a description such as "AuthorizationPolicy shop/read for
// Service shop/cart".
func (l NoLongerEnforcedPolicy) String() string {
	text := l.PolicyResource.String()
	if l.Target.Name != "" {
		text += " for " + l.Target.String()
	}
	return text
}

// FindPoliciesNoLongerEnforced compares two states of a mesh and returns the
// policies that a change of labels, Gateways or policies leaves unenforced.
// Both sets must contain all resources that the change affects. A policy that
// was not enforced before is not reported.
func FindPoliciesNoLongerEnforced(before, after *manifest.Set) ([]NoLongerEnforcedPolicy, error) {
	var out []NoLongerEnforcedPolicy
	reported := map[istio.Object]bool{}
	for _, s := range before.Mesh.Services {
		if after.Service(s.Object) == nil {
			continue // a deleted Service receives no requests
		}
		enforcedBefore, err := enforcedPolicies(before, s.Object)
		if err != nil {
			return nil, err
		}
		enforcedAfter, err := enforcedPolicies(after, s.Object)
		if err != nil {
			return nil, err
		}
		for _, p := range enforcedBefore {
			if !slices.Contains(enforcedAfter, p) {
				out = append(out, NoLongerEnforcedPolicy{p, s.Object})
				reported[p] = true
			}
		}
	}
	// Check each policy's enforcers too, which covers workloads that are called
	// by IP address.
	then, now := before.Mesh, after.Mesh
	then.Policies, now.Policies = before.IstioPolicies(), after.IstioPolicies()
	enforcedThen, enforcedNow := then.Enforcements(), now.Enforcements()
	for i := range before.Policies {
		p := &before.Policies[i]
		o := istio.Object{Kind: "AuthorizationPolicy", Namespace: p.Namespace, Name: p.Name}
		next := after.Policy(p.Namespace, p.Name)
		if !reported[o] && next != nil && len(enforcedThen(&p.Policy).By) > 0 &&
			len(enforcedNow(&next.Policy).By) == 0 {
			out = append(out, NoLongerEnforcedPolicy{PolicyResource: o})
		}
	}
	return out, nil
}

// enforcedPolicies returns the policies and RequestAuthentications that some
// proxy on the path to the Service o enforces.
func enforcedPolicies(set *manifest.Set, o istio.Object) (out []istio.Object, err error) {
	plan, err := FindPossiblePaths(set, ClientAndDestinationOptions{
		TargetOptions: manifest.TargetOptions{TargetName: manifest.ObjectName(o)}, SkipTargetNameCheck: true,
	})
	if err != nil {
		return nil, fmt.Errorf("cannot determine which proxies enforce policies for %s: %w", o, err)
	}
	add := func(kind, namespace, name string) {
		if p := (istio.Object{Kind: kind, Namespace: namespace, Name: name}); !slices.Contains(out, p) {
			out = append(out, p)
		}
	}
	for _, w := range plan.Paths {
		for i := range w.Proxies {
			t := &w.Proxies[i].Target
			for _, p := range set.PoliciesFor(&t.Target) {
				if t.IsTargetedBy(p.Namespace, p.Spec) {
					add("AuthorizationPolicy", p.Namespace, p.Name)
				}
			}
			for _, a := range set.AuthenticationsFor(t) {
				add("RequestAuthentication", a.Namespace, a.Name)
			}
		}
	}
	return out, nil
}
