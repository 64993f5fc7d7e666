package policydiff

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// OtherPatchReleases returns the patch releases of v's minor version that would enforce a
// policy of sets differently than v. It has one for each such change, except for those that
// affect only requests with a lowercase method.
func OtherPatchReleases(v istio.Version, sets ...*manifest.Set) (others []istio.Version) {
	add := func(change istio.PatchChange) {
		if !change.NeedsLowercaseMethod && !slices.Contains(others, change.Other) {
			others = append(others, change.Other)
		}
	}
	for _, set := range sets {
		domains := set.TrustDomains()
		for i := range set.Policies {
			for _, change := range v.ChangesAtAnyProxy(&set.Policies[i].Policy, domains) {
				add(change)
			}
		}
		for _, dependency := range mtlsDependencies(v, set) {
			add(dependency.PatchChange)
		}
	}
	return others
}

// InEachRelease returns a copy of set for each patch release that it may run, as far as
// they enforce its policies differently. The first has the release that set emulates.
// If there is no other, the result is set itself.
func InEachRelease(set *manifest.Set) []*manifest.Set {
	var others []istio.Version
	if set.Mesh.Version == istio.Newest || set.Mesh.AnyPatch {
		others = OtherPatchReleases(set.Mesh.Version, set)
	}
	if len(others) == 0 {
		return []*manifest.Set{set}
	}

	var all []*manifest.Set
	for _, v := range slices.Concat(set.Mesh.Releases()[:1], others) {
		all = append(all, set.WithRelease(v, false))
	}
	return all
}

// A releaseDependency is a policy that can give [Compare] another result in another release.
type releaseDependency struct {
	policy policyName
	// isPeerAuthentication is false if policy is an AuthorizationPolicy.
	isPeerAuthentication bool
	// isInIstiod is false if the change is in what ztunnel enforces.
	isInIstiod bool
	istio.PatchChange
}

// cause describes the change for a message.
func (d *releaseDependency) cause() string {
	how := "ztunnel enforces"
	if d.isInIstiod {
		how = "istiod translates"
	}
	return fmt.Sprintf("%v changed how %s %s of %s", d.Since, how, d.Subject, d.name())
}

// name returns the name of the policy for a message.
func (d *releaseDependency) name() string {
	if d.isPeerAuthentication {
		return "PeerAuthentication " + d.policy.String()
	}
	return d.policy.String()
}

// mtlsDependencies returns the PeerAuthentications of set that ztunnel enforces only in some
// patch releases of v's minor version.
func mtlsDependencies(v istio.Version, set *manifest.Set) (all []releaseDependency) {
	change, ok := v.ChangeOfEmptySelector()
	if !ok {
		return nil
	}
	for _, o := range set.MeshWideMTLSWithSelector() {
		name := policyName{o.Namespace, o.Name}
		all = append(all, releaseDependency{policy: name, isPeerAuthentication: true, PatchChange: change})
	}
	return all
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
	dependencies := map[policyName]releaseDependency{}
	var dependent Pair[[]istio.Policy]
	var candidates []releaseDependency // which count only if the results differ
	for side, revision := range later.all() {
		ev, err := newRevisionEvaluator(revision, &o)
		if err != nil {
			return nil, err
		}
		domains := revision.Manifests.NewTarget(revision.Options.TargetOptions).TrustDomains
		var affected []istio.Policy
		for _, p := range ev.enforcedPolicies {
			if dependency, ok := ev.dependencyOf(&p, emulated, other, domains); ok {
				dependencies[nameOf(&p)] = dependency
				affected = append(affected, p)
			}
		}
		dependent.set(side, affected)

		for _, dependency := range mtlsDependencies(emulated, revision.Manifests) {
			if dependency.Other == other && !slices.Contains(candidates, dependency) {
				candidates = append(candidates, dependency)
			}
		}
	}

	edits, policies := diffPolicies(dependent.Before, dependent.After)
	var edited []releaseDependency
	for _, e := range edits {
		edited = append(edited, dependencies[e.policy()])
	}
	for _, p := range policies {
		candidates = append(candidates, dependencies[nameOf(&p)])
	}
	// An edited policy is the likelier cause. Without one, an unchanged policy can hide
	// the effect of another edit in only one release.
	if edited != nil {
		candidates = edited
	}
	if len(candidates) == 0 {
		return nil, nil
	}

	agree, err := haveSameChanges(Pair[PolicyRevision]{before, after}, patched, o)
	if err != nil || agree {
		return nil, err
	}
	return candidates, nil
}

// dependencyOf returns a way in which the release other enforces p differently than emulated
// does, on the paths of ev. It returns false if there is none.
func (ev *evaluator) dependencyOf(
	p *istio.Policy, emulated, other istio.Version, trustDomains []string,
) (releaseDependency, bool) {
	for _, c := range emulated.ChangesAtZtunnel(p, trustDomains) {
		if c.Other == other && ev.isEnforcedByZtunnel(p) {
			return releaseDependency{policy: nameOf(p), PatchChange: c}, true
		}
	}
	for _, c := range emulated.ChangesInIstiod(p) {
		if c.Other == other && !c.NeedsLowercaseMethod {
			return releaseDependency{policy: nameOf(p), isInIstiod: true, PatchChange: c}, true
		}
	}
	return releaseDependency{}, false
}

// haveSameChanges reports whether [Compare] finds the same changes for a and b, which
// are one edit in two releases.
func haveSameChanges(a, b Pair[PolicyRevision], o Options) (bool, error) {
	inA, err := Compare(a.Before, a.After, o)
	if err != nil {
		return false, err
	}
	inB, err := Compare(b.Before, b.After, o)
	if err != nil {
		return false, err
	}
	haveSameOutcomes := func(a, b DecisionChange) bool { return a.outcomes() == b.outcomes() }
	if !slices.EqualFunc(inA.Changes, inB.Changes, haveSameOutcomes) || inA.MissesPlaintext != inB.MissesPlaintext {
		return false, nil
	}

	// Changes with equal outcomes can still concern different requests.
	if isConfirmed, err := confirmsExamples(a, inB.Changes, o); err != nil || !isConfirmed {
		return false, err
	}
	return confirmsExamples(b, inA.Changes, o)
}

// confirmsExamples reports whether revisions decide the example of each change as it says.
func confirmsExamples(revisions Pair[PolicyRevision], changes []DecisionChange, o Options) (bool, error) {
	ev, err := newEvaluators(revisions.Before, revisions.After, &o)
	if err != nil {
		return false, err
	}
	isRefuted := slices.ContainsFunc(changes, func(c DecisionChange) bool {
		return ev.Before.authorizeRequest(&c.ExampleRequest).Decision != c.Before.Decision ||
			ev.After.authorizeRequest(&c.ExampleRequest).Decision != c.After.Decision
	})
	return !isRefuted, cmp.Or(ev.Before.err, ev.After.err)
}

func (ev *evaluator) isEnforcedByZtunnel(policy *istio.Policy) bool {
	for _, p := range ev.listProxiesOnAllPaths() {
		if p.Enforcer == istio.ByZtunnel && p.Target.IsSelectedBy(policy.Namespace, policy.Spec) {
			return true
		}
	}
	return false
}
