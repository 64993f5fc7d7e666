package witness

import (
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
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
// adds them to s.result, starting with the most important ones.
func (s *requestGenerator) generateQueries() {
	s.addRequest(s.defaultQuery)
	baseQueries := make([][]query.Query, len(s.compiledRules))
	for i, p := range s.compiledRules {
		base, ok := s.matchingRequest(p)
		if !ok || !s.queryMatches(p.wholeRuleMatcher, &base) {
			s.result.Coverage.Unmatched = append(s.result.Coverage.Unmatched, p.Location())
			continue
		}
		baseQueries[i] = s.buildSeedRequestsForRule(p, base)
		matched := false
		for _, q := range baseQueries[i] {
			matched = s.addRequest(q) || matched
		}
		if matched {
			s.result.Coverage.MatchedRuleBranches++
		}
	}
	// Use each constant once before trying variants of any of them.
	for i, p := range s.compiledRules {
		for _, x := range p.attributeMatchers {
			if len(baseQueries[i]) > 0 {
				s.addVariations(baseQueries[i][:1], x.attribute,
					x.matchingTestValues[:min(len(x.matchingTestValues), x.numIncludedValues)])
			}
		}
	}
	for i, p := range s.compiledRules {
		s.addNearMissRequests(p, baseQueries[i])
	}
	for i, p := range s.compiledRules {
		for _, x := range p.attributeMatchers {
			s.addVariations(baseQueries[i], x.attribute, x.candidateValues)
		}
	}
	s.addRulePairs()
	s.addRequestsMixingRuleValues(baseQueries)
}

// matchingRequest returns a test request that matches all of the given policy
// rules. It returns false if it cannot find one.
func (s *requestGenerator) matchingRequest(alternatives ...*compiledRule) (query.Query, bool) {
	q := s.defaultQuery
	for _, p := range alternatives {
		for _, x := range p.attributeMatchers {
			good := s.findValuesMatchingAllRules(x.attribute, alternatives)
			if len(good) == 0 {
				return q, false
			}
			setQueryAttribute(&q, x.attribute, good[0])
		}
	}
	return q, true
}

// findValuesMatchingAllRules returns the test values of the request attribute d
// that all of the given policy rules accept. It returns nil if there are no
// such values or if no rule tests d.
func (s *requestGenerator) findValuesMatchingAllRules(
	d dnf.RequestAttribute, alternatives []*compiledRule,
) []candidate {
	var out []candidate
	for i, p := range alternatives {
		x := p.matcherFor(d)
		if x == nil {
			continue
		}
		for _, v := range x.matchingTestValues {
			ok := true
			for j, other := range alternatives {
				if y := other.matcherFor(d); j != i && y != nil && !s.matchesRule(y, v) {
					ok = false
				}
			}
			if ok {
				out = append(out, v)
			}
		}
	}
	return out
}

// buildSeedRequestsForRule returns a few test requests that match the policy
// rule p. The generator later creates variations of them. base is a request
// that is already known to match p, and is always the last result.
//
// The other results are requests whose decision depends on p, if any can be
// found. If p is an ALLOW rule, one request matches no other rule, and one
// matches only ALLOW rules. For other actions, one request matches no other
// non-ALLOW rule, and the rest match both p and an ALLOW rule.
func (s *requestGenerator) buildSeedRequestsForRule(p *compiledRule, base query.Query) []query.Query {
	var out []query.Query
	add := func(q query.Query, ok bool) {
		if ok {
			out = append(out, q)
		}
	}
	if p.isAllow() {
		add(s.missOtherRules(base, []*compiledRule{p}, func(*compiledRule) bool { return true }))
		add(s.missOtherRules(base, []*compiledRule{p}, func(o *compiledRule) bool { return !o.isAllow() }))
		return append(out, base)
	}
	add(s.missOtherRules(base, []*compiledRule{p}, func(o *compiledRule) bool { return !o.isAllow() }))
	for _, o := range s.compiledRules {
		if !o.isAllow() || len(out) > maxPairedAllowRules {
			continue
		}
		if both, ok := s.matchingRequest(p, o); ok {
			alone, clear := s.missOtherRules(both, []*compiledRule{p, o},
				func(o *compiledRule) bool { return !o.isAllow() })
			add(alone, clear)
			add(both, !clear)
		}
	}
	return append(out, base)
}

func (p *compiledRule) isAllow() bool {
	return p.Action() == securityv1beta1.AuthorizationPolicy_ALLOW
}

// missOtherRules returns a variant of the test request q that matches the rules
// in mustMatch but avoids other rules. The callback shouldAvoid selects the
// rules that must not match.
//
// A change that avoids one rule can make another rule match, so the function
// repeats for up to three rounds. It returns false if it does not succeed.
func (s *requestGenerator) missOtherRules(
	q query.Query, mustMatch []*compiledRule, shouldAvoid func(*compiledRule) bool,
) (query.Query, bool) {
	for range 3 {
		clear := true
		r, err := q.ToAuthzRequest(s.options.PathOptions)
		for _, o := range s.compiledRules {
			if err != nil || isRuleInList(o, mustMatch) || !shouldAvoid(o) ||
				!s.tryCountRuleEvaluation() ||
				!o.wholeRuleMatcher.Match(r) {
				continue
			}
			clear = false
			s.mutateToAvoidMatch(&q, o, mustMatch)
			r, err = q.ToAuthzRequest(s.options.PathOptions)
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
func (s *requestGenerator) tryCountRuleEvaluation() bool {
	if s.ruleEvaluationCount >= maxRuleEvaluations {
		s.result.Coverage.SearchLimitReached = true
		return false
	}
	s.ruleEvaluationCount++
	return true
}

// mutateToAvoidMatch tries to make the test request q stop matching the rule o
// by changing one attribute, such as the path. The request must still match
// every rule in mustMatch. If no single change achieves both, q is left
// unchanged.
func (s *requestGenerator) mutateToAvoidMatch(q *query.Query, o *compiledRule, mustMatch []*compiledRule) {
	for _, x := range o.attributeMatchers {
		values := s.findValuesMatchingAllRules(x.attribute, mustMatch)
		if values == nil {
			if !isAttributeUnconstrained(x.attribute, mustMatch) {
				continue
			}
			values = x.candidateValues
		}
		for _, v := range values {
			if !s.matchesRule(x, v) {
				setQueryAttribute(q, x.attribute, v)
				return
			}
		}
	}
}

func isAttributeUnconstrained(d dnf.RequestAttribute, mustMatch []*compiledRule) bool {
	for _, p := range mustMatch {
		if p.matcherFor(d) != nil {
			return false
		}
	}
	return true
}

func isRuleInList(p *compiledRule, list []*compiledRule) bool {
	for _, o := range list {
		if o == p {
			return true
		}
	}
	return false
}

// addNearMissRequests adds test requests that fail the policy rule p in exactly
// one field. For example, a request may have the right client and method but
// the wrong path. For each field of the rule, it copies the matching requests
// in baseQueries and changes them to violate only that field.
func (s *requestGenerator) addNearMissRequests(p *compiledRule, baseQueries []query.Query) {
	if len(baseQueries) == 0 {
		return
	}
	for _, x := range p.attributeMatchers {
		for i := range x.matcherPerValueList {
			for _, v := range x.candidateValues {
				if s.valueFailsOnlyGivenClause(x, i, v) {
					s.addVariations(baseQueries, x.attribute, []candidate{v})
					s.result.Coverage.ClausesTestedInIsolation++
					break
				}
			}
		}
	}
}

func (s *requestGenerator) valueFailsOnlyGivenClause(x *singleAttributeMatcher, clause int, v candidate) bool {
	for i, m := range x.matcherPerValueList {
		if s.valueMatches(m, x.attribute, v) != (i != clause) {
			return false
		}
	}
	return true
}

// addVariations adds modified copies of queries to the generated test requests.
// In each copy, the request attribute d, such as the path, is set to one of
// values. Every combination of a query and a value is added.
func (s *requestGenerator) addVariations(queries []query.Query, d dnf.RequestAttribute, values []candidate) {
	for _, q := range queries {
		for _, v := range values {
			next := q
			setQueryAttribute(&next, d, v)
			if !s.addRequest(next) {
				return
			}
		}
	}
}

// addRulePairs generates one test request for every two policy rules that can
// match the same request. The generated request matches both rules.
func (s *requestGenerator) addRulePairs() {
	for i, p := range s.compiledRules {
		for _, o := range s.compiledRules[:i] {
			if s.ruleEvaluationCount += evaluationsPerPair; !s.tryCountRuleEvaluation() {
				return
			}
			both, ok := s.matchingRequest(p, o)
			if !ok {
				continue
			}
			if alone, clear := s.missOtherRules(both, []*compiledRule{p, o},
				func(o *compiledRule) bool { return !o.isAllow() }); clear {
				both = alone
			}
			if !s.addRequest(both) {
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
func (s *requestGenerator) addRequestsMixingRuleValues(baseQueries [][]query.Query) {
	for _, d := range s.testedAttributes {
		if len(s.result.Queries) >= s.options.MaxRequests {
			s.result.Coverage.SearchLimitReached = true
			return
		}
		values := s.candidatesForAttribute(d, s.constraints[d])
		for _, list := range baseQueries {
			if len(list) > 0 {
				s.addVariations(list[:1], d, values)
			}
		}
	}
}
