package policydiff

import (
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// This file finds out whether an edit can concern one request of which only a part is known,
// such as a line of a log. It needs no solver: the request may change if an added or removed
// rule can match it, or if a setting of its proxies has changed. That proves nothing about a
// rewritten rule, but it misses no change.

// A PartialRequest is a request for which both revisions have the same decision, as far as
// its known attributes show.
type PartialRequest struct {
	// Results has the proxies on its paths, and the request as each of them sees it.
	Results Pair[*proxypath.AuthzResultsByPath]
	// IsDenied and IsAllowed are both false if the policies' decision is unknown.
	IsDenied, IsAllowed bool
	AsksProvider        bool
	// LacksMethod, LacksPath and LacksClient are true if Results has only a placeholder for
	// that attribute.
	LacksMethod, LacksPath, LacksClient bool
	// MayBePlaintext is true if nothing shows that the client uses mutual TLS.
	MayBePlaintext bool
	// HasOwnAddress is true if its remote address is the caller's, although it forwards another.
	HasOwnAddress bool
}

// A PossibleChange is a reason why a [PartialRequest] may change.
type PossibleChange struct {
	Cause string // such as "an added or removed rule can match it"
	// DependsOn names what decides the request now, if its old decision was definite.
	DependsOn string
	Remedy    string // optional
}

// An EditFinder finds the edits that concern single requests. It is not safe for concurrent use.
type EditFinder struct {
	before, after profiledRevision
	editedRules   map[ruleEditKey]*ruleMatcher
}

// A MaskedPathTest returns the test for the paths that a rule of spec may match or not,
// depending on a part of them that is unknown.
type MaskedPathTest func(spec *securityv1beta1.AuthorizationPolicy) func(path string) bool

// NewEditFinder returns an EditFinder for two revisions. It disregards their destinations.
func NewEditFinder(before, after PolicyRevision, masked MaskedPathTest) *EditFinder {
	return &EditFinder{
		before: profiledRevision{PolicyRevision: before, masked: masked},
		after:  profiledRevision{PolicyRevision: after, masked: masked, dependents: dependentPolicies(before, after)},
	}
}

// Find returns why r may change, or nil if it cannot.
func (f *EditFinder) Find(r *PartialRequest) *PossibleChange {
	old, current := r.Results.Before, r.Results.After
	if u := findEditedUnknown(f.before.unknownsFor(r, old), f.after.unknownsFor(r, current)); u != nil {
		name := manifest.ObjectName(u.Object)
		return &PossibleChange{Cause: name + " applies differently, and is not evaluated", DependsOn: "effect of " + name}
	}
	if r.MayBePlaintext && !r.IsDenied && startsRequiringMTLS(old.Chains, current.Chains) {
		return &PossibleChange{Cause: "a PeerAuthentication starts to require mutual TLS", DependsOn: "client identity"}
	}

	compare := func(i, k int) *PossibleChange { return f.compareProxies(r, old.Results[i], current.Results[k]) }
	if len(old.Paths) == 1 && len(current.Paths) == 1 {
		return compare(0, 0)
	}
	if found := findUnmatchedPath(old.Paths, current.Paths, compare); found != nil {
		return found
	}
	return findUnmatchedPath(current.Paths, old.Paths, func(k, i int) *PossibleChange { return compare(i, k) })
}

// startsRequiringMTLS reports whether some pods of a destination stop accepting plaintext.
func startsRequiringMTLS(old, current *proxypath.Chains) bool {
	for workload, isStrict := range current.RequiresMTLS {
		wasStrict, existed := old.RequiresMTLS[workload]
		if !existed { // A new or renamed workload is compared with the others.
			wasStrict = old.MayRequireMTLS
		}
		if isStrict && !wasStrict {
			return true
		}
	}
	return false
}

// unknownsFor returns the objects that may affect request, and that are not evaluated. a is
// its result in r.
func (r *profiledRevision) unknownsFor(request *PartialRequest, a *proxypath.AuthzResultsByPath) []*manifest.Unknown {
	all := a.DecidingUnknowns()
	if request.IsDenied || !request.LacksClient {
		return all
	}
	// The client may have a sidecar, which follows the destination's settings for TLS.
	return append(all, r.Manifests.UnknownsFor(manifest.AtConnection, a.Destination)...)
}

// findEditedUnknown returns an object that only one of the lists has in this form, or nil.
func findEditedUnknown(old, current []*manifest.Unknown) *manifest.Unknown {
	for _, lists := range [][2][]*manifest.Unknown{{current, old}, {old, current}} {
		for _, u := range lists[0] {
			if !slices.ContainsFunc(lists[1], u.Equal) {
				return u
			}
		}
	}
	return nil
}

// findUnmatchedPath returns a cause unless each of own has an equivalent among others.
// compare gets an index in each list.
//
// An edit can regroup the pods, so paths correspond by their pods and not by their position.
// Pods that others lack, such as those of a new workload, may match any path.
func findUnmatchedPath(own, others []proxypath.ProxySequence, compare func(i, k int) *PossibleChange) *PossibleChange {
	for i := range own {
		allPods := own[i].Pods
		if len(allPods) == 0 {
			allPods = []proxypath.PodsInMode{{}}
		}
		for _, pods := range allPods {
			corresponds := func(other proxypath.ProxySequence) bool {
				hasPods := len(own[i].Pods) == 0 || slices.Contains(other.Pods, pods)
				return hasPods && other.Setup == own[i].Setup && other.Backend == own[i].Backend
			}
			hasCounterpart := slices.ContainsFunc(others, corresponds)

			var found *PossibleChange
			for k := range others {
				if hasCounterpart && !corresponds(others[k]) {
					continue
				}
				if found = compare(i, k); found == nil {
					break
				}
			}
			if found != nil {
				return found
			}
		}
	}
	return nil
}

// compareProxies returns why the old and the current proxies on a path may treat r
// differently, or nil if they cannot.
func (f *EditFinder) compareProxies(r *PartialRequest, old, current []proxypath.ProxyResult) *PossibleChange {
	if found := f.compareUnloggedInput(r, old, current); found != nil {
		return found
	}
	if r.IsDenied {
		return nil
	}
	if f.before.jwtRulesAt(old) != f.after.jwtRulesAt(current) {
		return &PossibleChange{Cause: "its RequestAuthentications changed", DependsOn: "token"}
	}
	if r.IsAllowed && !r.AsksProvider {
		return nil
	}

	if len(old) != len(current) {
		return &PossibleChange{Cause: "other proxies have policies for it"}
	}
	for i := range current {
		if found := f.compareRules(r, &old[i], &current[i]); found != nil {
			return found
		}
	}
	return nil
}

// compareUnloggedInput looks for a changed setting that decides what the proxies see of r,
// or that is not evaluated. Even a definite decision does not hold then.
func (f *EditFinder) compareUnloggedInput(r *PartialRequest, old, current []proxypath.ProxyResult) *PossibleChange {
	for i := range current {
		profile := f.after.profileOf(current[i].Proxy)
		setting := ""
		switch {
		case profile.dependents.mayMatch(r, &current[i]):
			setting = profile.changedSetting
		case r.HasOwnAddress && i < len(old) && len(profile.rules) > 0:
			// The list of gateways decides which of a caller's two addresses the log has.
			if f.before.profileOf(old[i].Proxy).trustedGateways != profile.trustedGateways {
				setting = "the trusted gateways"
			}
		}
		if setting != "" {
			return &PossibleChange{Cause: "a policy depends on a setting that changed", DependsOn: "effect of " + setting}
		}
	}
	return nil
}

// jwtRulesAt identifies the JWT rules of the proxies on a path. They can reject a request
// that the policies allow.
func (r *profiledRevision) jwtRulesAt(results []proxypath.ProxyResult) (digests string) {
	for i := range results {
		digests += r.profileOf(results[i].Proxy).jwtRules
	}
	return digests
}

type ruleEditKey struct {
	before, after *proxyProfile
	onlyCustom    bool
}

// compareRules looks for an edit at one proxy that concerns r, which is undecided or goes
// to a provider.
func (f *EditFinder) compareRules(r *PartialRequest, old, current *proxypath.ProxyResult) *PossibleChange {
	onlyCustom := r.IsAllowed
	key := ruleEditKey{f.before.profileOf(old.Proxy), f.after.profileOf(current.Proxy), onlyCustom}
	was, is := old.Request, current.Request
	if was == nil && is == nil { // Both proxies close the connection.
		return nil
	}
	hasSameSettings := was != nil && is != nil && key.before.settings == key.after.settings &&
		was.Path == is.Path && was.Authority == is.Authority && was.KeepEscapedSlashes == is.KeepEscapedSlashes
	if !hasSameSettings {
		return &PossibleChange{Cause: "a setting of " + current.String() + " changed"}
	}

	edited := f.editedRules[key]
	if edited == nil {
		edited = newRuleMatcher(editedParts(key.before.rules, key.after.rules, onlyCustom), f.after.masked)
		if f.editedRules == nil || len(f.editedRules) >= maxCachedProfiles {
			f.editedRules = map[ruleEditKey]*ruleMatcher{}
		}
		f.editedRules[key] = edited
	}
	switch {
	case edited.mayMatch(r, current):
		return &PossibleChange{
			Cause:  "an added or removed rule can match it",
			Remedy: `a rule that was only rewritten also counts as edited: "waypoint authz diff" proves whether it decides alike`,
		}
	case !onlyCustom && key.before.deniesByDefault != key.after.deniesByDefault:
		return &PossibleChange{Cause: "the first ALLOW policy of " + current.String() + " was added, or the last one removed"}
	}
	return nil
}
