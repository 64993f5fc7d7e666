package traffic

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// This file compares two results for one log entry. Equal decisions do not show that
// nothing has changed: a request that goes to an extension provider counts as allowed,
// and two unknown decisions can depend on different conditions.

// A decisionBasis holds what a [ReplayResult] was decided from. It is the zero value if the
// result is not for a whole path.
type decisionBasis struct {
	evaluator *incompleteLogEvaluator
	bestCase  *proxypath.AuthzResultsByPath
	// doubted holds the attributes whose values depend on a fact that the input lacks.
	doubted AttributeSet
	// isMasked is true if the decision may depend on masked text in the path. doubtfulPaths
	// then has the values of paths in any policy that may match it or not.
	isMasked      bool
	doubtfulPaths []string
}

// doubtedAttributes returns the attributes that depend on the facts of d, which may be nil.
func doubtedAttributes(d *proxypath.Doubt) (doubted AttributeSet) {
	if d == nil {
		return 0
	}
	for _, fact := range d.Facts {
		doubted |= attributesByFact[fact]
	}
	return doubted
}

// attributesByFact omits the waypoint's proxy. gowaypoint only denies more, so the best
// case stands for both.
var attributesByFact = map[proxypath.Fact]AttributeSet{
	proxypath.Host:               Host,
	proxypath.ClientAddress:      SourceIP | RemoteIP,
	proxypath.ClientRole:         RemoteIP,
	proxypath.WaypointAddress:    SourceIP,
	proxypath.DestinationAddress: DestinationIP,
	proxypath.PodAddress:         DestinationIP,
	proxypath.Port:               Port,
	proxypath.TargetPort:         Port,
}

// differsFrom reports whether the policies behind r and other may treat the request differently.
func (r *ReplayResult) differsFrom(other *ReplayResult) bool {
	switch {
	case r.Decision != other.Decision:
		return true
	case r.isFinal() && other.isFinal():
		return false
	}
	outcomes, otherOutcomes := r.basis.outcomes(), other.basis.outcomes()
	if !slices.Equal(sortedSet(outcomes), sortedSet(otherOutcomes)) {
		return true
	}
	if len(outcomes) < 2 {
		return false
	}
	// An edit can regroup the pods, so paths have no counterparts. A workload that only
	// one side has cannot have changed.
	otherByPods := other.basis.groupByPods(otherOutcomes)
	for pods, outcomes := range r.basis.groupByPods(outcomes) {
		if others, ok := otherByPods[pods]; ok && !slices.Equal(sortedSet(outcomes), sortedSet(others)) {
			return true
		}
	}
	return false
}

// isFinal reports whether the decision depends on nothing else.
func (r *ReplayResult) isFinal() bool {
	return r.Decision == Denied || (r.Decision == Allowed && len(r.providers) == 0)
}

// outcomes returns a text for each path. It is equal for paths that treat the request alike.
func (b *decisionBasis) outcomes() (byPath []string) {
	if b.bestCase == nil {
		return nil
	}
	for _, results := range b.bestCase.Results {
		byPath = append(byPath, b.outcome(results))
	}
	return byPath
}

func (b *decisionBasis) outcome(results []proxypath.ProxyResult) (text string) {
	for i := range results {
		result := &results[i]
		if result.RejectReason != "" {
			return string(Denied)
		}
		doubted := b.doubted
		if b.isMasked && b.evaluator.splitPoliciesAt(result, doubted).testsMaskedText(b.doubtfulPaths) {
			doubted |= Path
		}
		if !result.Verdict.Allowed && doubted == 0 {
			return string(Denied)
		}
		text += b.evaluator.openConditionsAt(result, doubted).digest
	}
	return text
}

// A podsKey identifies the pods at the end of a path, and how the request reaches them.
type podsKey struct {
	setup   string
	backend istio.Object
	pods    proxypath.PodsInMode
}

// groupByPods returns the outcomes of b for each of the pods that may receive the request.
func (b *decisionBasis) groupByPods(outcomes []string) map[podsKey][]string {
	byPods := map[podsKey][]string{}
	for i, outcome := range outcomes {
		path := &b.bestCase.Paths[i]
		for _, pods := range path.Pods {
			key := podsKey{path.Setup, path.Backend, pods}
			byPods[key] = append(byPods[key], outcome)
		}
	}
	return byPods
}

const changedRules = ", and the rules that may apply to the request have changed"

// describeChange returns the results to report for a request whose results differ
// although their decisions are equal. The decision of a provider is [Unknown].
func describeChange(before, after ReplayResult) (ReplayResult, ReplayResult) {
	if after.Decision == Unknown {
		explain := after.Explain
		after.Explain = func() string { return explain() + changedRules }
		return before, after
	}
	old, current := before.describeProviders(), after.describeProviders()
	if old == current {
		current += changedRules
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
		names = append(names, "extension provider "+strconv.Quote(provider)+r.basis.describeWhenAsked(provider))
	}
	return strings.Join(names, " and the ")
}

// describeWhenAsked returns the condition under which provider is asked, or "" if it always is.
func (b *decisionBasis) describeWhenAsked(provider string) (condition string) {
	if b.bestCase == nil {
		return ""
	}
	for _, results := range b.bestCase.Results {
		mayAsk, alwaysAsks := false, false
		for i := range results {
			always, ok := b.evaluator.openConditionsAt(&results[i], b.doubted).alwaysAsks[provider]
			mayAsk = mayAsk || ok
			alwaysAsks = alwaysAsks || always
		}
		if !mayAsk {
			return " (for some backends)"
		}
		if !alwaysAsks {
			condition = " (if a rule on an attribute that the log lacks matches)"
		}
	}
	return condition
}
