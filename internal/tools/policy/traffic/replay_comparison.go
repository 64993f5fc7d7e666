package traffic

import (
	"slices"
	"strconv"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// This file compares two results for one log entry. Equal decisions do not show that an
// edit is harmless, because a log lacks tokens and other attributes. Package policydiff
// then says whether the edit can concern the request.

// A Change holds the old and the new result of a logged request.
type Change struct {
	Before, After ReplayResult
	// Cause says why the request may change although the log does not show that it does,
	// such as "an added or removed rule can match it". It is empty otherwise.
	Cause string
}

// A Comparison finds out whether the edit between two sets of manifests may change a
// logged request. It is not safe for concurrent use.
type Comparison struct {
	before, after *Replayer
	edits         *policydiff.EditFinder
	// releases has a comparison for each patch release that may be in use, if they differ.
	releases []*Comparison
}

// NewComparison returns the comparison of two replayers. If anyPatch is true, the mesh may
// run any patch release of their version of Istio.
func NewComparison(before, after *Replayer, anyPatch bool) *Comparison {
	edits := policydiff.NewEditFinder(before.policyRevision(), after.policyRevision(), matchMaskedPaths)
	c := &Comparison{before: before, after: after, edits: edits}
	if !anyPatch {
		return c
	}

	version := after.TargetOptions.Version
	others := policydiff.OtherPatchReleases(version, before.Manifests, after.Manifests)
	if len(others) == 0 {
		return c
	}
	for _, v := range append(others, version.PatchesAtZtunnel()[0]) {
		c.releases = append(c.releases, NewComparison(before.inRelease(v), after.inRelease(v), false))
	}
	return c
}

func (r *Replayer) policyRevision() policydiff.PolicyRevision {
	o := proxypath.Options{TargetOptions: r.TargetOptions, DefaultPodMode: r.DefaultPodMode, AssumeEnforced: true}
	return policydiff.PolicyRevision{Manifests: r.Manifests, PathOptions: r.PathOptions, Options: o}
}

func (r *Replayer) inRelease(v istio.Version) *Replayer {
	other := r.WithManifests(r.Manifests.WithRelease(v, false))
	other.TargetOptions.Version = v
	return other
}

// Compare returns the change of e, given its results from the two replayers. A decision that
// is not certain to stay the same is [Unknown] in the change, and so is that of an extension
// provider. Compare reports whether the request changes or may change.
func (c *Comparison) Compare(e *LogEntry, before, after ReplayResult) (Change, bool) {
	if before.differsFrom(&after) {
		return newChange(before, after), true
	}
	found := c.findCause(e, &before, &after)
	if found == nil && slices.ContainsFunc(c.releases, func(in *Comparison) bool { return in.mayChange(e) }) {
		found = &policydiff.PossibleChange{
			Cause:     "the policies are enforced differently in some patch releases of Istio",
			DependsOn: "patch release of Istio",
			Remedy:    string(proxypath.Release) + " is not known: " + proxypath.StepToNameRelease,
		}
	}
	if found == nil {
		return Change{Before: before, After: after}, false
	}

	change := Change{Before: before.withProviders(), After: after.withProviders(), Cause: found.Cause}
	if change.After.Decision != Unknown {
		change.After = undecidedBecauseOfInput(found.DependsOn)
	}
	if found.Remedy != "" {
		change.After.remedies = func() []string { return []string{found.Remedy} }
	}
	return change, true
}

// mayChange decides e with both replayers, and compares the results.
func (c *Comparison) mayChange(e *LogEntry) bool {
	before, errBefore := c.before.Decide(e)
	after, errAfter := c.after.Decide(e)
	_, mayChange := c.Compare(e, before, after)
	return mayChange || errBefore != nil || errAfter != nil
}

// differsFrom reports whether r and other have different decisions or extension providers.
func (r *ReplayResult) differsFrom(other *ReplayResult) bool {
	isOwn := func(provider string) bool { return !slices.Contains(other.providers, provider) }
	return r.Decision != other.Decision || len(r.providers) != len(other.providers) ||
		slices.ContainsFunc(r.providers, isOwn)
}

// newChange returns the change between two results that are known to differ.
func newChange(before, after ReplayResult) Change {
	if before.Decision != after.Decision {
		return Change{Before: before, After: after}
	}

	change := Change{Before: before.withProviders(), After: after.withProviders()}
	if len(before.providers) > 0 && len(after.providers) > 0 {
		change.After = undecidedBecauseOfInput(change.After.Explain() + "; before, it depended on the " + change.Before.Explain())
	}
	return change
}

// withProviders returns r, or an unknown result if an extension provider has the last word.
func (r *ReplayResult) withProviders() ReplayResult {
	if r.Decision != Allowed || len(r.providers) == 0 {
		return *r
	}
	var names []string
	for _, provider := range r.providers {
		names = append(names, "extension provider "+strconv.Quote(provider))
	}
	return undecidedBecauseOfInput(strings.Join(names, " and the "))
}

// findCause returns why e may change although its results are equal, or nil if it cannot.
// A calls file has no paths or methods, so every edited rule of a Service can match its calls.
func (c *Comparison) findCause(e *LogEntry, before, after *ReplayResult) *policydiff.PossibleChange {
	return c.edits.Find(&policydiff.PartialRequest{
		Results:        policydiff.Pair[*proxypath.AuthzResultsByPath]{Before: before.bestCase, After: after.bestCase},
		IsDenied:       after.Decision == Denied,
		IsAllowed:      after.Decision == Allowed,
		AsksProvider:   len(after.providers) > 0,
		LacksMethod:    e.Logged&Method == 0,
		LacksPath:      e.Logged&Path == 0,
		LacksClient:    e.ClientIdentity == "",
		MayBePlaintext: e.ClientIdentity == "" && !e.atWaypoint && !e.loggedByClientProxy,
		HasOwnAddress:  e.UnloggedClientIP.IsValid(),
	})
}

// matchMaskedPaths returns the test for the paths whose masked parts a rule of spec compares.
func matchMaskedPaths(spec *securityv1beta1.AuthorizationPolicy) func(path string) bool {
	checker := newMaskedPathChecker(spec)
	return func(path string) bool {
		return strings.Contains(path, redact.Placeholder) && len(checker.doubtfulPatterns(path)) > 0
	}
}
