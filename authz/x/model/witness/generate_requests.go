package witness

import (
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// maxPairedAllowRules is the number of ALLOW rules that the request generator
// pairs thoroughly with each DENY or other non-ALLOW rule.
//
// A DENY rule only changes the decision for requests that an ALLOW rule also
// matches, so test requests must match both rules. For the first pairs, up to
// this limit, the generator also creates variations of each request. The
// remaining pairs are tried later, without variations. Each combination of
// "from" and "to" entries counts as one rule.
const maxPairedAllowRules = 8

// maxRuleEvaluations limits how often the request generator evaluates a
// candidate request against a rule, so that it finishes within seconds even for
// thousands of rules.
const maxRuleEvaluations = 1_500_000

// evaluationsPerPair is the estimated number of rule evaluations needed to
// build a test request that matches two given rules. Each attempt is charged
// this amount against the generator's limit, maxRuleEvaluations.
const evaluationsPerPair = 10

// generateQueries generates the test requests that exercise the policies and
// adds them to g.result, starting with the most important ones.
func (g *requestGenerator) generateQueries() {
	g.addRequest(g.defaultQuery)
	baseQueries := make([][]query.Query, len(g.compiledRules))
	for i, r := range g.compiledRules {
		base, ok := g.matchingRequest(r)
		if !ok || !g.queryMatches(r.wholeRuleMatcher, &base) {
			g.result.Coverage.Unmatched = append(g.result.Coverage.Unmatched, r.Location())
			continue
		}
		baseQueries[i] = g.buildSeedRequestsForRule(r, base)
		matched := false
		for _, q := range baseQueries[i] {
			matched = g.addRequest(q) || matched
		}
		if matched {
			g.result.Coverage.MatchedRuleBranches++
		}
	}
	// Use each constant once before trying variants of any of them.
	for i, p := range g.compiledRules {
		for _, x := range p.attributeMatchers {
			if len(baseQueries[i]) > 0 {
				g.addVariations(baseQueries[i][:1], x.attribute,
					x.matchingTestValues[:min(len(x.matchingTestValues), x.numIncludedValues)])
			}
		}
	}
	for i, p := range g.compiledRules {
		g.addNearMissRequests(p, baseQueries[i])
	}
	for i, p := range g.compiledRules {
		for _, x := range p.attributeMatchers {
			g.addVariations(baseQueries[i], x.attribute, x.candidateValues)
		}
	}
	g.addRulePairs()
	g.addRequestsMixingRuleValues(baseQueries)
}

// matchingRequest returns a test request that matches all of the given policy
// rules. It returns false if it cannot find one.
func (g *requestGenerator) matchingRequest(alternatives ...*compiledRule) (query.Query, bool) {
	q := g.defaultQuery
	for _, r := range alternatives {
		for _, x := range r.attributeMatchers {
			good := g.findValuesMatchingAllRules(x.attribute, alternatives)
			if len(good) == 0 {
				return q, false
			}
			setQueryAttribute(&q, x.attribute, good[0])
		}
	}
	return q, true
}

// findValuesMatchingAllRules returns the test values of the request attribute a
// that all of the given policy rules accept. It returns nil if there are no
// such values or if no rule tests a.
func (g *requestGenerator) findValuesMatchingAllRules(
	a dnf.RequestAttribute, alternatives []*compiledRule,
) []candidate {
	var out []candidate
	for i, r := range alternatives {
		x := r.matcherFor(a)
		if x == nil {
			continue
		}
		for _, c := range x.matchingTestValues {
			ok := true
			for j, other := range alternatives {
				if y := other.matcherFor(a); j != i && y != nil && !g.matchesRule(y, c) {
					ok = false
				}
			}
			if ok {
				out = append(out, c)
			}
		}
	}
	return out
}

// buildSeedRequestsForRule returns a few test requests that match the policy
// rule r. The generator later creates variations of them. base is a request
// that is already known to match r, and is always the last result.
//
// The other results are requests whose decision depends on r, if any can be
// found. If r is an ALLOW rule, one request matches no other rule, and one
// matches only ALLOW rules. For other actions, one request matches no other
// non-ALLOW rule, and the rest match both r and an ALLOW rule.
func (g *requestGenerator) buildSeedRequestsForRule(r *compiledRule, base query.Query) []query.Query {
	var out []query.Query
	add := func(q query.Query, ok bool) {
		if ok {
			out = append(out, q)
		}
	}
	if r.isAllow() {
		add(g.missOtherRules(base, []*compiledRule{r}, func(*compiledRule) bool { return true }))
		add(g.missOtherRules(base, []*compiledRule{r}, func(o *compiledRule) bool { return !o.isAllow() }))
		return append(out, base)
	}
	add(g.missOtherRules(base, []*compiledRule{r}, func(o *compiledRule) bool { return !o.isAllow() }))
	for _, o := range g.compiledRules {
		if !o.isAllow() || len(out) > maxPairedAllowRules {
			continue
		}
		if both, ok := g.matchingRequest(r, o); ok {
			alone, clear := g.missOtherRules(both, []*compiledRule{r, o},
				func(o *compiledRule) bool { return !o.isAllow() })
			add(alone, clear)
			add(both, !clear)
		}
	}
	return append(out, base)
}

func (r *compiledRule) isAllow() bool {
	return r.Action() == securityv1beta1.AuthorizationPolicy_ALLOW
}

// missOtherRules returns a variant of the test request q that matches the rules
// in mustMatch but avoids other rules. The callback shouldAvoid selects the
// rules that must not match.
//
// A change that avoids one rule can make another rule match, so the function
// repeats for up to three rounds. It returns false if it does not succeed.
func (g *requestGenerator) missOtherRules(
	q query.Query, mustMatch []*compiledRule, shouldAvoid func(*compiledRule) bool,
) (query.Query, bool) {
	for range 3 {
		clear := true
		r, err := q.ToAuthzRequest(g.options.PathOptions)
		for _, o := range g.compiledRules {
			if err != nil || slices.Contains(mustMatch, o) || !shouldAvoid(o) ||
				!g.tryCountRuleEvaluation() ||
				!o.wholeRuleMatcher.Match(r) {
				continue
			}
			clear = false
			g.mutateToAvoidMatch(&q, o, mustMatch)
			r, err = q.ToAuthzRequest(g.options.PathOptions)
		}
		if clear {
			return q, true
		}
	}
	return q, false
}

// tryCountRuleEvaluation records that the generator is evaluating one more
// request against a rule. It returns false if the limit maxRuleEvaluations has
// been reached.
func (g *requestGenerator) tryCountRuleEvaluation() bool {
	if g.ruleEvaluationCount >= maxRuleEvaluations {
		g.result.Coverage.SearchLimitReached = true
		return false
	}
	g.ruleEvaluationCount++
	return true
}

// mutateToAvoidMatch tries to make the test request q stop matching the rule o
// by changing one attribute, such as the path. The request must still match
// every rule in mustMatch. If no single change achieves both, q is left
// unchanged.
func (g *requestGenerator) mutateToAvoidMatch(q *query.Query, o *compiledRule, mustMatch []*compiledRule) {
	for _, x := range o.attributeMatchers {
		values := g.findValuesMatchingAllRules(x.attribute, mustMatch)
		if values == nil {
			if !isAttributeUnconstrained(x.attribute, mustMatch) {
				continue
			}
			values = x.candidateValues
		}
		for _, c := range values {
			if !g.matchesRule(x, c) {
				setQueryAttribute(q, x.attribute, c)
				return
			}
		}
	}
}

func isAttributeUnconstrained(a dnf.RequestAttribute, mustMatch []*compiledRule) bool {
	for _, r := range mustMatch {
		if r.matcherFor(a) != nil {
			return false
		}
	}
	return true
}

// addNearMissRequests adds test requests that fail the policy rule r in exactly
// one field. For example, a request may have the right client and method but
// the wrong path. For each field of the rule, it copies the matching requests
// in baseQueries and changes them to violate only that field.
func (g *requestGenerator) addNearMissRequests(r *compiledRule, baseQueries []query.Query) {
	if len(baseQueries) == 0 {
		return
	}
	for _, x := range r.attributeMatchers {
		for i := range x.matcherPerValueList {
			for _, c := range x.candidateValues {
				if g.valueFailsOnlyGivenClause(x, i, c) {
					g.addVariations(baseQueries, x.attribute, []candidate{c})
					g.result.Coverage.ClausesTestedInIsolation++
					break
				}
			}
		}
	}
}

func (g *requestGenerator) valueFailsOnlyGivenClause(x *singleAttributeMatcher, clause int, c candidate) bool {
	for i, m := range x.matcherPerValueList {
		if g.valueMatches(m, x.attribute, c) != (i != clause) {
			return false
		}
	}
	return true
}

// addVariations adds modified copies of queries to the generated test requests.
// In each copy, the request attribute a, such as the path, is set to one of
// values. Every combination of a query and a value is added.
func (g *requestGenerator) addVariations(queries []query.Query, a dnf.RequestAttribute, values []candidate) {
	for _, q := range queries {
		for _, c := range values {
			next := q
			setQueryAttribute(&next, a, c)
			if !g.addRequest(next) {
				return
			}
		}
	}
}

// addRulePairs generates one test request for every two policy rules that can
// match the same request. The generated request matches both rules.
func (g *requestGenerator) addRulePairs() {
	for i, r := range g.compiledRules {
		for _, o := range g.compiledRules[:i] {
			g.ruleEvaluationCount += evaluationsPerPair
			if !g.tryCountRuleEvaluation() {
				return
			}
			both, ok := g.matchingRequest(r, o)
			if !ok {
				continue
			}
			alone, clear := g.missOtherRules(both, []*compiledRule{r, o},
				func(o *compiledRule) bool { return !o.isAllow() })
			if clear {
				both = alone
			}
			if !g.addRequest(both) {
				return
			}
		}
	}
}

// addRequestsMixingRuleValues adds test requests that combine values from
// different policy rules, such as one rule's client with another rule's path.
//
// baseQueries[i] holds requests that match rule i. The function copies the
// first request of each rule, and replaces one attribute at a time with each
// value that any rule uses for that attribute.
func (g *requestGenerator) addRequestsMixingRuleValues(baseQueries [][]query.Query) {
	for _, a := range g.testedAttributes {
		if len(g.result.Queries) >= g.options.MaxRequests {
			g.result.Coverage.SearchLimitReached = true
			return
		}
		values := g.candidatesForAttribute(a, g.constraints[a])
		for _, list := range baseQueries {
			if len(list) > 0 {
				g.addVariations(list[:1], a, values)
			}
		}
	}
}
