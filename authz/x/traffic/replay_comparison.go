package traffic

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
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
	// evaluated is the input for bestCase. It is nil if the decision is final.
	evaluated *evaluatedRequest
}

type evaluatedRequest struct {
	options proxypath.Options
	query   query.Query
}

// assumesEnvoy reports whether b takes a waypoint for Envoy that may run gowaypoint.
func (b *decisionBasis) assumesEnvoy() bool {
	if b.evaluated == nil {
		return false
	}
	return slices.ContainsFunc(slices.Concat(b.bestCase.Results...), func(r proxypath.ProxyResult) bool {
		return r.MayRunGowaypoint() && r.Request != nil && !r.Request.CheckReadings
	})
}

// onGowaypoint returns b for the case that each waypoint that may run gowaypoint does.
func (b *decisionBasis) onGowaypoint() *decisionBasis {
	if !b.assumesEnvoy() {
		return b
	}
	q := b.evaluated.query
	q.Prediction = query.GowaypointUnlessShown
	bestCase, err := b.evaluator.permissive.Evaluate(b.evaluated.options, &q)
	if err != nil {
		return b // the same policies have compiled before
	}
	return &decisionBasis{evaluator: b.evaluator, bestCase: bestCase, doubted: b.doubted}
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

// attributesByFact omits the waypoint's proxy; see [decisionBasis.onGowaypoint].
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
	case r.masked != nil || other.masked != nil:
		best, worst := r.extremes()
		otherBest, otherWorst := other.extremes()
		hasSameTests := slices.Equal(r.testsOfMaskedText(), other.testsOfMaskedText())
		return !hasSameTests || best.differsFrom(otherBest) || worst.differsFrom(otherWorst)
	}
	if r.basis.differsFrom(&other.basis) {
		return true
	}
	isProxyUnknown := r.basis.assumesEnvoy() || other.basis.assumesEnvoy()
	return isProxyUnknown && r.basis.onGowaypoint().differsFrom(other.basis.onGowaypoint())
}

func (b *decisionBasis) differsFrom(other *decisionBasis) bool {
	outcomes, otherOutcomes := b.outcomes(), other.outcomes()
	if !slices.Equal(sortedSet(outcomes), sortedSet(otherOutcomes)) {
		return true
	}
	if len(outcomes) < 2 {
		return false
	}
	// An edit can regroup the pods, so paths have no counterparts. A workload that only
	// one side has cannot have changed.
	otherByPods := other.groupByPods(otherOutcomes)
	for pods, own := range b.groupByPods(outcomes) {
		if others, ok := otherByPods[pods]; ok && !slices.Equal(sortedSet(own), sortedSet(others)) {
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
		isDenied := !result.Verdict.Allowed && b.doubted == 0
		if isDenied || result.RejectReason != "" {
			return string(Denied)
		}
		text += b.evaluator.openConditionsAt(result, b.doubted).digest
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

const changedRules = "; the rules that may apply to the request have changed"

// describeChange returns the results to report for a request whose results differ
// although their decisions are equal. The decision of a provider is [Unknown].
func describeChange(before, after ReplayResult) (ReplayResult, ReplayResult) {
	if after.Decision == Unknown {
		explain := after.Explain
		after.Explain = func() string { return explain() + changedRules }
		return before, after
	}
	oldNames, currentNames := before.describeProviders(), after.describeProviders()
	old, current := strings.Join(oldNames, " and the "), strings.Join(currentNames, " and the ")
	if slices.Equal(sortedSet(oldNames), sortedSet(currentNames)) {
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

// describeProviders names each provider of r, and says when it is asked.
func (r *ReplayResult) describeProviders() (names []string) {
	for _, provider := range r.providers {
		names = append(names, "extension provider "+strconv.Quote(provider)+r.basis.describeWhenAsked(provider))
	}
	return names
}

// describeWhenAsked returns the condition under which provider is asked, or "" if it always is.
func (b *decisionBasis) describeWhenAsked(provider string) (text string) {
	if b.bestCase == nil {
		return ""
	}
	for _, results := range b.bestCase.Results {
		mayAsk, alwaysAsks := false, false
		for i := range results {
			isCertain, ok := b.evaluator.openConditionsAt(&results[i], b.doubted).alwaysAsks[provider]
			mayAsk = mayAsk || ok
			alwaysAsks = alwaysAsks || isCertain
		}
		if !mayAsk {
			return " (for some backends)"
		}
		if !alwaysAsks {
			text = " (if a rule on an attribute that the log lacks matches)"
		}
	}
	return text
}
