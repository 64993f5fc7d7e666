package traffic

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// This file compares two results for one log entry. Equal decisions do not show that an
// edit is harmless, because a log lacks tokens and other attributes. A request therefore
// may change if an added or removed rule can match it, or if a setting of its proxies has
// changed. That proves nothing about a rewritten rule, but it misses no change.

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
	before, after revision
	// otherReleases has a comparison for each other patch release that may be in use.
	otherReleases []*Comparison
	editedRules   map[ruleEditKey]*ruleMatcher
}

// NewComparison returns the comparison of two replayers. If anyPatch is true, the mesh may
// run any patch release of their version of Istio.
func NewComparison(before, after *Replayer, anyPatch bool) *Comparison {
	dependents := policydiff.DependentPolicies(before.policyRevision(), after.policyRevision())
	c := &Comparison{
		before: revision{Replayer: before},
		after:  revision{Replayer: after, dependents: dependents},
	}
	if !anyPatch {
		return c
	}

	version := after.TargetOptions.Version
	for _, other := range policydiff.OtherPatchReleases(version, before.Manifests, after.Manifests) {
		c.otherReleases = append(c.otherReleases, NewComparison(before.inRelease(other), after.inRelease(other), false))
	}
	return c
}

func (r *Replayer) policyRevision() policydiff.PolicyRevision {
	o := proxypath.Options{TargetOptions: r.TargetOptions, DefaultPodMode: r.DefaultPodMode, AssumeEnforced: true}
	return policydiff.PolicyRevision{Manifests: r.Manifests, PathOptions: r.PathOptions, Options: o}
}

func (r *Replayer) inRelease(v istio.Version) *Replayer {
	other := r.WithManifests(r.Manifests)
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
	for _, other := range c.otherReleases {
		if found == nil && other.mayChange(e) {
			release := other.after.TargetOptions.Version.String()
			found = &cause{
				text:      "ztunnel enforces the policies differently in Istio " + release,
				dependsOn: "patch release of Istio",
				remedy:    "Istio's patch release is not known: name yours, as in --istio " + release,
			}
		}
	}
	if found == nil {
		return Change{Before: before, After: after}, false
	}

	change := Change{Before: before.withProviders(), After: after.withProviders(), Cause: found.text}
	if change.After.Decision != Unknown {
		change.After = undecidedBecauseOfInput(found.dependsOn)
	}
	if found.remedy != "" {
		change.After.remedies = func() []string { return []string{found.remedy} }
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
func (c *Comparison) findCause(e *LogEntry, before, after *ReplayResult) *cause {
	old, current := before.bestCase, after.bestCase
	compare := func(i, k int) *cause {
		return c.compareProxies(e, after, old.Results[i], current.Results[k])
	}
	if len(old.Paths) == 1 && len(current.Paths) == 1 {
		return compare(0, 0)
	}
	if found := findUnmatchedPath(old.Paths, current.Paths, compare); found != nil {
		return found
	}
	return findUnmatchedPath(current.Paths, old.Paths, func(k, i int) *cause { return compare(i, k) })
}

// findUnmatchedPath returns a cause unless each of own has an equivalent among others.
// compare gets an index in each list.
//
// An edit can regroup the pods, so paths correspond by their pods and not by their position.
// Pods that others lack, such as those of a new workload, may match any path.
func findUnmatchedPath(own, others []proxypath.ProxySequence, compare func(i, k int) *cause) *cause {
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

			var found *cause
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
