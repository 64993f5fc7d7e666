package traffic

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// This file compares two results for one log entry. Equal decisions do not show that
// nothing has changed: a request that goes to an extension provider counts as allowed,
// and two unknown decisions can depend on different conditions.

// differsFrom reports whether the policies behind r and other may treat the request differently.
func (r *ReplayResult) differsFrom(other *ReplayResult) bool {
	switch {
	case r.Decision != other.Decision:
		return true
	case r.isFinal() && other.isFinal():
		return false
	}
	return r.doubt != other.doubt || !slices.Equal(r.outcomes(), other.outcomes())
}

// isFinal reports whether the decision depends on nothing else.
func (r *ReplayResult) isFinal() bool {
	return r.Decision == Denied || (r.Decision == Allowed && len(r.providers) == 0)
}

// outcomes describes, in order, what happens to the request at each of the pods that may
// receive it. It has one element if they all agree.
func (r *ReplayResult) outcomes() []string {
	if r.evaluation == nil {
		return nil
	}
	var byPath []string
	for _, results := range r.evaluation.Results {
		byPath = append(byPath, r.evaluator.describeOutcome(results))
	}
	if distinct := slices.Compact(slices.Clone(byPath)); len(distinct) == 1 {
		return distinct
	}
	// An edit can regroup the pods, so paths have no counterparts.
	var byPods []string
	for i, path := range r.evaluation.Paths {
		if len(path.Pods) == 0 {
			byPods = append(byPods, fmt.Sprintln(path.AppliesWhenText, byPath[i]))
		}
		for _, pods := range path.Pods {
			byPods = append(byPods, fmt.Sprintln(path.Setup, path.Backend, pods, byPath[i]))
		}
	}
	slices.Sort(byPods)
	return slices.Compact(byPods)
}

// describeOutcome returns a text that is equal for two paths that treat a request alike.
// results holds its best case at each proxy.
func (e *incompleteLogEvaluator) describeOutcome(results []proxypath.ProxyResult) string {
	var parts []string
	for i := range results {
		if results[i].Decision() == proxypath.Deny {
			return string(Denied)
		}
		if conditions := e.openConditionsAt(&results[i]).String(); conditions != "" {
			parts = append(parts, conditions)
		}
	}
	return strings.Join(parts, "\n")
}

const changedDependency = ", in a different way than before"

// describeChange returns the results to report for a request whose results differ
// although their decisions are equal. The decision of a provider is [Unknown].
func describeChange(before, after ReplayResult) (ReplayResult, ReplayResult) {
	if after.Decision == Unknown {
		explain := after.Explain
		after.Explain = func() string { return explain() + changedDependency }
		return before, after
	}
	old, current := before.describeProviders(), after.describeProviders()
	if old == current {
		current += changedDependency
	} else if old != "" && current != "" {
		current += "; before, it depended on the " + old
	}
	if old != "" {
		before = ReplayResult{Decision: Unknown, lacksFact: true, Explain: constantStringFunc(old)}
	}
	if current != "" {
		after = ReplayResult{Decision: Unknown, lacksFact: true, Explain: constantStringFunc(current)}
	}
	return before, after
}

// describeProviders names the providers of r, or returns "" if it has none.
func (r *ReplayResult) describeProviders() string {
	var names []string
	for _, provider := range r.providers {
		names = append(names, "extension provider "+strconv.Quote(provider)+r.describeWhenAsked(provider))
	}
	return strings.Join(names, " and the ")
}

// describeWhenAsked returns the condition under which provider is asked, or "" if it always is.
func (r *ReplayResult) describeWhenAsked(provider string) string {
	condition := ""
	for _, results := range r.evaluation.Results {
		mayAsk, isCertain := false, false
		for i := range results {
			for effect, conditions := range r.evaluator.openConditionsAt(&results[i]) {
				if effect.provider == provider {
					mayAsk = true
					isCertain = isCertain || len(conditions) == 0
				}
			}
		}
		if !mayAsk {
			return " (on some of the request's ways through the mesh)"
		}
		if !isCertain {
			condition = " (if a rule on an attribute that the log lacks matches)"
		}
	}
	return condition
}
