package witness

import (
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// maxAllowRulesCombinedPerRule limits the search for test requests that match
// both a DENY rule and an ALLOW rule. Such requests are needed because a DENY
// rule has a visible effect only on requests that are otherwise allowed. For
// each rule that is not an ALLOW rule, the generator tries this many ALLOW
// rules and then varies the resulting requests. The remaining pairs of rules
// are tried later, without variations. Each combination of "from" and "to"
// entries counts as one rule.
const maxAllowRulesTriedPerNonAllowRule = 8

// maxRuleEvaluations limits how often the request generator evaluates a
// candidate request against a rule, so that it finishes within seconds even for
// thousands of rules.
const maxRuleEvaluations = 1_500_000

// evaluationCostPerRulePair is how much of the generator's work budget,
// maxRuleEvaluations, is spent on building one test request that matches two
// rules at the same time.
const budgetCostOfOverlappingTwoRules = 10

// generateQueries generates the test requests that exercise the policies and
// adds them to s.result, starting with the most important ones.
func (s *requestGenerator) generateQueries() {
	s.addRequestIfNewAndValid(s.defaultQuery)
	baseQueries := make([][]query.Query, len(s.expandedPolicyRules))
	for i, p := range s.expandedPolicyRules {
		base, ok := s.requestMatchingAllRules(p)
		if !ok || !s.queryMatches(p.wholeRuleMatcher, &base) {
			s.result.Coverage.RulesWithoutMatchingRequest = append(s.result.Coverage.RulesWithoutMatchingRequest, p.Location())
			continue
		}
		baseQueries[i] = s.baseRequestsForRule(p, base)
		matched := false
		for _, q := range baseQueries[i] {
			matched = s.addRequestIfNewAndValid(q) || matched
		}
		if matched {
			s.result.Coverage.MatchedAlternativeCount++
		}
	}
	// Use each constant once before trying variants of any of them.
	for i, p := range s.expandedPolicyRules {
		for _, x := range p.matchersPerRequestAttribute {
			if len(baseQueries[i]) > 0 {
				s.addRequestsVaryingOneAttribute(baseQueries[i][:1], x.attribute,
					x.matchingTestValues[:min(len(x.matchingTestValues), x.nonNegatedValueCount)])
			}
		}
	}
	for i, p := range s.expandedPolicyRules {
		s.addNearMissRequests(p, baseQueries[i])
	}
	for i, p := range s.expandedPolicyRules {
		for _, x := range p.matchersPerRequestAttribute {
			s.addRequestsVaryingOneAttribute(baseQueries[i], x.attribute, x.candidateValues)
		}
	}
	s.addRequestsMatchingTwoRules()
	s.mixValuesFromDifferentRules(baseQueries)
}

// requestMatchingAllRules returns a test request that matches all of the given
// policy rules. It returns false if it cannot find one.
func (s *requestGenerator) requestMatchingAllRules(alternatives ...*compiledPolicyRule) (query.Query, bool) {
	q := s.defaultQuery
	for _, p := range alternatives {
		for _, x := range p.matchersPerRequestAttribute {
			good := s.testValuesAcceptedByAllRules(x.attribute, alternatives)
			if len(good) == 0 {
				return q, false
			}
			setQueryAttribute(&q, x.attribute, good[0])
		}
	}
	return q, true
}

// valuesMatchingAllRules returns the test values of the request attribute d
// that all of the given policy rules accept. It returns nil if there are no
// such values or if no rule tests d.
func (s *requestGenerator) testValuesAcceptedByAllRules(
	d dnf.RequestAttribute, alternatives []*compiledPolicyRule,
) []attributeTestValue {
	var out []attributeTestValue
	for i, p := range alternatives {
		x := p.matcherForRequestAttribute(d)
		if x == nil {
			continue
		}
		for _, v := range x.matchingTestValues {
			ok := true
			for j, other := range alternatives {
				if y := other.matcherForRequestAttribute(d); j != i && y != nil && !s.ruleAcceptsTestValue(y, v) {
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

// baseRequestsForRule returns test requests that match the policy rule p, as
// starting points that the generator later varies one attribute at a time. The
// last result is always the argument base.
//
// The other results are chosen so that p affects their decision, if such
// requests can be found. For an ALLOW rule, one request matches no other rule,
// and one matches only ALLOW rules. For other actions, there are requests that
// an ALLOW rule matches as well.
func (s *requestGenerator) baseRequestsForRule(p *compiledPolicyRule, base query.Query) []query.Query {
	var out []query.Query
	add := func(q query.Query, ok bool) {
		if ok {
			out = append(out, q)
		}
	}
	if p.isAllow() {
		add(s.mutateToAvoidRules(base, []*compiledPolicyRule{p},
			func(*compiledPolicyRule) bool { return true }))
		add(s.mutateToAvoidRules(base, []*compiledPolicyRule{p},
			func(o *compiledPolicyRule) bool { return !o.isAllow() }))
		return append(out, base)
	}
	add(s.mutateToAvoidRules(base, []*compiledPolicyRule{p},
		func(o *compiledPolicyRule) bool { return !o.isAllow() }))
	for _, o := range s.expandedPolicyRules {
		if !o.isAllow() || len(out) > maxAllowRulesTriedPerNonAllowRule {
			continue
		}
		if both, ok := s.requestMatchingAllRules(p, o); ok {
			alone, clear := s.mutateToAvoidRules(both, []*compiledPolicyRule{p, o},
				func(o *compiledPolicyRule) bool { return !o.isAllow() })
			add(alone, clear)
			add(both, !clear)
		}
	}
	return append(out, base)
}

func (p *compiledPolicyRule) isAllow() bool {
	return p.Action() == securityv1beta1.AuthorizationPolicy_ALLOW
}

// mutateToAvoidRules modifies the test request q so that it still matches the
// rules in mustMatch, but matches no other rule for which shouldAvoid returns
// true. Each modification can make another rule match, so the function returns
// false if it has not succeeded after a few rounds.
func (s *requestGenerator) mutateToAvoidRules(
	q query.Query, mustMatch []*compiledPolicyRule, shouldAvoid func(*compiledPolicyRule) bool,
) (query.Query, bool) {
	for range 3 {
		clear := true
		r, err := q.ToAuthzRequest(s.options.PathOptions)
		for _, o := range s.expandedPolicyRules {
			if err != nil || containsRuleAlternative(o, mustMatch) || !shouldAvoid(o) || !s.consumeRuleEvaluationBudget() ||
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

// countRuleEvaluation records that the generator is evaluating one more request
// against a rule. It returns false if the limit maxRuleEvaluations has been
// reached.
func (s *requestGenerator) consumeRuleEvaluationBudget() bool {
	if s.ruleEvaluationCount >= maxRuleEvaluations {
		s.result.Coverage.SearchLimitReached = true
		return false
	}
	s.ruleEvaluationCount++
	return true
}

// mutateToAvoidMatch changes one attribute of the test request q so that q no
// longer matches the policy rule o, but still matches the rules in mustMatch.
// It does nothing if no single change achieves that.
func (s *requestGenerator) mutateToAvoidMatch(
	q *query.Query, o *compiledPolicyRule, mustMatch []*compiledPolicyRule,
) {
	for _, x := range o.matchersPerRequestAttribute {
		values := s.testValuesAcceptedByAllRules(x.attribute, mustMatch)
		if values == nil {
			if !isAttributeUnconstrained(x.attribute, mustMatch) {
				continue
			}
			values = x.candidateValues
		}
		for _, v := range values {
			if !s.ruleAcceptsTestValue(x, v) {
				setQueryAttribute(q, x.attribute, v)
				return
			}
		}
	}
}

func isAttributeUnconstrained(d dnf.RequestAttribute, mustMatch []*compiledPolicyRule) bool {
	for _, p := range mustMatch {
		if p.matcherForRequestAttribute(d) != nil {
			return false
		}
	}
	return true
}

func containsRuleAlternative(p *compiledPolicyRule, list []*compiledPolicyRule) bool {
	for _, o := range list {
		if o == p {
			return true
		}
	}
	return false
}

// addNearMissRequests generates test requests that almost match the policy rule
// p. For each list of values in the rule, such as paths or notPaths, it adds
// copies of baseQueries that violate only that list.
func (s *requestGenerator) addNearMissRequests(p *compiledPolicyRule, baseQueries []query.Query) {
	if len(baseQueries) == 0 {
		return
	}
	for _, x := range p.matchersPerRequestAttribute {
		for i := range x.valuesAndNotValuesMatchers {
			for _, v := range x.candidateValues {
				if s.valueMatchesAllClausesExcept(x, i, v) {
					s.addRequestsVaryingOneAttribute(baseQueries, x.attribute, []attributeTestValue{v})
					s.result.Coverage.IndividuallyTestedClauseCount++
					break
				}
			}
		}
	}
}

func (s *requestGenerator) valueMatchesAllClausesExcept(x *ruleAttributeMatcher, clause int, v attributeTestValue) bool {
	for i, m := range x.valuesAndNotValuesMatchers {
		if s.valueMatches(m, x.attribute, v) != (i != clause) {
			return false
		}
	}
	return true
}

// addQueryVariations generates test requests by varying one attribute. For each
// of queries and each of values, it adds a copy of the query to the result in
// which the attribute d has that value.
func (s *requestGenerator) addRequestsVaryingOneAttribute(queries []query.Query, d dnf.RequestAttribute, values []attributeTestValue) {
	for _, q := range queries {
		for _, v := range values {
			next := q
			setQueryAttribute(&next, d, v)
			if !s.addRequestIfNewAndValid(next) {
				return
			}
		}
	}
}

// addOverlappingRuleRequests generates one test request for every two policy
// rules that can match the same request. The generated request matches both
// rules.
func (s *requestGenerator) addRequestsMatchingTwoRules() {
	for i, p := range s.expandedPolicyRules {
		for _, o := range s.expandedPolicyRules[:i] {
			if s.ruleEvaluationCount += budgetCostOfOverlappingTwoRules; !s.consumeRuleEvaluationBudget() {
				return
			}
			both, ok := s.requestMatchingAllRules(p, o)
			if !ok {
				continue
			}
			if alone, clear := s.mutateToAvoidRules(both, []*compiledPolicyRule{p, o},
				func(o *compiledPolicyRule) bool { return !o.isAllow() }); clear {
				both = alone
			}
			if !s.addRequestIfNewAndValid(both) {
				return
			}
		}
	}
}

// addRequestsMixingRuleValues generates test requests that combine values from
// different policy rules, such as the client of one rule with the path of
// another. For each rule, it starts from the rule's first request in
// baseQueries and substitutes the attribute values that appear in any rule.
func (s *requestGenerator) mixValuesFromDifferentRules(baseQueries [][]query.Query) {
	for _, d := range s.attributesTestedByRules {
		if len(s.result.Queries) >= s.options.MaxRequests {
			s.result.Coverage.SearchLimitReached = true
			return
		}
		values := s.candidatesForAttribute(d, s.ruleConstraintsByAttribute[d])
		for _, list := range baseQueries {
			if len(list) > 0 {
				s.addRequestsVaryingOneAttribute(list[:1], d, values)
			}
		}
	}
}
