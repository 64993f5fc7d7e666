package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// OtherPatchReleases returns the patch releases of v's minor version in which ztunnel
// would enforce a policy of sets differently than in v. It has one for each such change.
func OtherPatchReleases(v istio.Version, sets ...*manifest.Set) (others []istio.Version) {
	for _, set := range sets {
		domains := set.TrustDomains()
		for i := range set.Policies {
			for _, change := range v.ChangesAtZtunnel(&set.Policies[i].Policy, domains) {
				if !slices.Contains(others, change.Other) {
					others = append(others, change.Other)
				}
			}
		}
	}
	return others
}

// A releaseDependency is a policy that can give [Compare] another result in another release.
type releaseDependency struct {
	policy policyName
	istio.PatchChange
}

// dependsOnRelease returns the policies that can give [Compare] another result with the
// release other than with that in the options of before and after.
func dependsOnRelease(before, after PolicyRevision, o Options, other istio.Version) ([]releaseDependency, error) {
	patched := Pair[PolicyRevision]{before, after}
	patched.Before.Options.Version = other
	patched.After.Options.Version = other

	// The later release applies every policy that the earlier one does.
	emulated := before.Options.Version
	later := patched
	if emulated == istio.Newest || emulated > other {
		later = Pair[PolicyRevision]{before, after}
	}
	changes := map[policyName]istio.PatchChange{}
	var atZtunnel Pair[[]istio.Policy]
	for side, revision := range later.all() {
		ev, err := newRevisionEvaluator(revision, &o)
		if err != nil {
			return nil, err
		}
		domains := revision.Manifests.NewTarget(revision.Options.TargetOptions).TrustDomains
		var affected []istio.Policy
		for _, p := range ev.enforcedPolicies {
			all := emulated.ChangesAtZtunnel(&p, domains)
			i := slices.IndexFunc(all, func(c istio.PatchChange) bool { return c.Other == other })
			if i >= 0 && ev.isEnforcedByZtunnel(&p) {
				changes[nameOf(&p)] = all[i]
				affected = append(affected, p)
			}
		}
		atZtunnel.set(side, affected)
	}

	edits, policies := diffPolicies(atZtunnel.Before, atZtunnel.After)
	var dependencies []releaseDependency
	for _, e := range edits {
		dependencies = append(dependencies, releaseDependency{e.policy(), changes[e.policy()]})
	}
	if len(policies) == 0 || dependencies != nil {
		return dependencies, nil
	}

	// An unchanged policy can hide the effect of another edit in only one release.
	current, err := Compare(before, after, o)
	if err != nil {
		return nil, err
	}
	next, err := Compare(patched.Before, patched.After, o)
	if err != nil {
		return nil, err
	}
	haveSameOutcomes := func(a, b DecisionChange) bool { return a.outcomes() == b.outcomes() }
	if slices.EqualFunc(current.Changes, next.Changes, haveSameOutcomes) {
		return nil, nil
	}
	for _, p := range policies {
		dependencies = append(dependencies, releaseDependency{nameOf(&p), changes[nameOf(&p)]})
	}
	return dependencies, nil
}

func (ev *evaluator) isEnforcedByZtunnel(policy *istio.Policy) bool {
	for _, p := range ev.listProxiesOnAllPaths() {
		if p.Enforcer == istio.ByZtunnel && p.Target.IsSelectedBy(policy.Namespace, policy.Spec) {
			return true
		}
	}
	return false
}
