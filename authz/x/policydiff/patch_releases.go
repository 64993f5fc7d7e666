package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// laterPatchRelease returns the patch release of v's minor version from which ztunnel
// would enforce a policy of sets differently. It returns zero if there is none.
func laterPatchRelease(v istio.Version, sets ...*manifest.Set) istio.Version {
	for _, set := range sets {
		for i := range set.Policies {
			if later, ok := v.ChangesAtZtunnel(&set.Policies[i].Policy); ok {
				return later
			}
		}
	}
	return 0
}

// dependsOnRelease returns the policies that can give [Compare] another result with the
// release later than with that in the options of before and after.
func dependsOnRelease(before, after PolicyRevision, o Options, later istio.Version) ([]policyName, error) {
	patched := Pair[PolicyRevision]{before, after}
	patched.Before.Options.Version = later
	patched.After.Options.Version = later
	var atZtunnel Pair[[]istio.Policy]
	for side, revision := range patched.all() {
		ev, err := newRevisionEvaluator(revision, &o)
		if err != nil {
			return nil, err
		}
		atZtunnel.set(side, slices.DeleteFunc(ev.enforcedPolicies, func(p istio.Policy) bool {
			_, changes := before.Options.Version.ChangesAtZtunnel(&p)
			return !changes || !ev.isEnforcedByZtunnel(&p)
		}))
	}
	edits, policies := diffPolicies(atZtunnel.Before, atZtunnel.After)
	var names []policyName
	for _, e := range edits {
		names = append(names, e.policy())
	}
	if len(policies) == 0 || names != nil {
		return names, nil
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
		names = append(names, nameOf(&p))
	}
	return names, nil
}

func (ev *evaluator) isEnforcedByZtunnel(policy *istio.Policy) bool {
	for _, p := range ev.listProxiesOnAllPaths() {
		if p.Enforcer == istio.ByZtunnel && p.Target.IsSelectedBy(policy.Namespace, policy.Spec) {
			return true
		}
	}
	return false
}
