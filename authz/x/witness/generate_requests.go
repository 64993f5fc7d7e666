package witness

import (
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// maxAllowRulesCombinedPerRule limits how many ALLOW rules the request
// generator combines with each rule of another action before it tries near-miss
// values. The combination is needed because a DENY rule has a visible effect
// only on requests that are otherwise allowed. All pairs are combined later,
// without near-miss values. The limit counts each "from" and "to" combination
// of a rule separately.
const maxAllowRulesCombinedPerRule = 8

// maxRuleEvaluations limits how often the request generator evaluates a
// candidate request against a rule, so that it finishes within seconds even for
// thousands of rules.
const maxRuleEvaluations = 1_500_000

// evaluationCostPerRulePair is the amount that is charged against
// maxRuleEvaluations for building one request that matches two rule
// alternatives.
const evaluationCostPerRulePair = 10

// generateQueries generates the test requests that exercise the policies and
// adds them to s.result, starting with the most important ones.
func (s *requestGenerator) generateQueries() {
	s.addQuery(s.defaultQuery)
	baseQueries := make([][]query.Query, len(s.ruleAlternatives))
	for i, p := range s.ruleAlternatives {
		base, ok := s.requestMatchingAllRules(p)
		if !ok || !s.queryMatches(p.matcher, &base) {
			s.result.Coverage.UnmatchedAlternatives = append(s.result.Coverage.UnmatchedAlternatives, p.Location())
			continue
		}
		baseQueries[i] = s.baseRequestsForRule(p, base)
		matched := false
		for _, q := range baseQueries[i] {
			matched = s.addQuery(q) || matched
		}
		if matched {
			s.result.Coverage.MatchedAlternativeCount++
		}
	}
	// Use each constant once before trying variants of any of them.
	for i, p := range s.ruleAlternatives {
		for _, x := range p.attributeMatchers {
			if len(baseQueries[i]) > 0 {
				s.addQueryVariations(baseQueries[i][:1], x.attribute,
					x.matchingCandidates[:min(len(x.matchingCandidates), x.positiveValueCount)])
			}
		}
	}
	for i, p := range s.ruleAlternatives {
		s.addNearMissRequests(p, baseQueries[i])
	}
	for i, p := range s.ruleAlternatives {
		for _, x := range p.attributeMatchers {
			s.addQueryVariations(baseQueries[i], x.attribute, x.candidateValues)
		}
	}
	s.addOverlappingRuleRequests()
	s.addRequestsMixingRuleValues(baseQueries)
}

// requestMatchingAllRules returns a query that matches all of the given rule
// alternatives. It returns false if it cannot find such a query.
func (s *requestGenerator) requestMatchingAllRules(alternatives ...*compiledRuleAlternative) (query.Query, bool) {
	q := s.defaultQuery
	for _, p := range alternatives {
		for _, x := range p.attributeMatchers {
			good := s.valuesMatchingAllRules(x.attribute, alternatives)
			if len(good) == 0 {
				return q, false
			}
			setQueryAttribute(&q, x.attribute, good[0])
		}
	}
	return q, true
}

// valuesMatchingAllRules returns the candidate values of the request attribute
// d that all of the given rule alternatives accept. It returns nil if there are
// no such values or if no alternative constrains d.
func (s *requestGenerator) valuesMatchingAllRules(
	d dnf.RequestAttribute, alternatives []*compiledRuleAlternative,
) []candidateValue {
	var out []candidateValue
	for i, p := range alternatives {
		x := p.matcherForAttribute(d)
		if x == nil {
			continue
		}
		for _, v := range x.matchingCandidates {
			ok := true
			for j, other := range alternatives {
				if y := other.matcherForAttribute(d); j != i && y != nil && !s.acceptsCandidate(y, v) {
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

// baseRequestsForRule returns requests that match the rule alternative p. The
// generator later varies them, one attribute at a time. The last result is
// always the argument base.
//
// If p belongs to an ALLOW policy, the result also has a request that no other
// alternative matches and one that no alternative of another action matches, if
// these can be found. For other actions, it has requests that an ALLOW
// alternative matches as well.
func (s *requestGenerator) baseRequestsForRule(p *compiledRuleAlternative, base query.Query) []query.Query {
	var out []query.Query
	add := func(q query.Query, ok bool) {
		if ok {
			out = append(out, q)
		}
	}
	if p.isAllow() {
		add(s.mutateToAvoidRules(base, []*compiledRuleAlternative{p},
			func(*compiledRuleAlternative) bool { return true }))
		add(s.mutateToAvoidRules(base, []*compiledRuleAlternative{p},
			func(o *compiledRuleAlternative) bool { return !o.isAllow() }))
		return append(out, base)
	}
	add(s.mutateToAvoidRules(base, []*compiledRuleAlternative{p},
		func(o *compiledRuleAlternative) bool { return !o.isAllow() }))
	for _, o := range s.ruleAlternatives {
		if !o.isAllow() || len(out) > maxAllowRulesCombinedPerRule {
			continue
		}
		if both, ok := s.requestMatchingAllRules(p, o); ok {
			alone, clear := s.mutateToAvoidRules(both, []*compiledRuleAlternative{p, o},
				func(o *compiledRuleAlternative) bool { return !o.isAllow() })
			add(alone, clear)
			add(both, !clear)
		}
	}
	return append(out, base)
}

func (p *compiledRuleAlternative) isAllow() bool {
	return p.Action() == securityv1beta1.AuthorizationPolicy_ALLOW
}

// mutateToAvoidRules modifies the request q so that it matches no rule
// alternative for which shouldAvoid returns true, but still matches those in
// mustMatch. Each change can make another alternative match, so
// mutateToAvoidRules returns false if it has not succeeded after a few rounds.
func (s *requestGenerator) mutateToAvoidRules(
	q query.Query, mustMatch []*compiledRuleAlternative, shouldAvoid func(*compiledRuleAlternative) bool,
) (query.Query, bool) {
	for range 3 {
		clear := true
		r, err := q.ToAuthzRequest(s.options.PathOptions)
		for _, o := range s.ruleAlternatives {
			if err != nil || containsRuleAlternative(o, mustMatch) || !shouldAvoid(o) || !s.countRuleEvaluation() ||
				!o.matcher.Match(r) {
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
func (s *requestGenerator) countRuleEvaluation() bool {
	if s.ruleEvaluationCount >= maxRuleEvaluations {
		s.result.Coverage.SearchLimitReached = true
		return false
	}
	s.ruleEvaluationCount++
	return true
}

// mutateToAvoidMatch changes one attribute of the request q so that q no longer
// matches the rule alternative o, but still matches those in mustMatch. It does
// nothing if no single change achieves that.
func (s *requestGenerator) mutateToAvoidMatch(
	q *query.Query, o *compiledRuleAlternative, mustMatch []*compiledRuleAlternative,
) {
	for _, x := range o.attributeMatchers {
		values := s.valuesMatchingAllRules(x.attribute, mustMatch)
		if values == nil {
			if !isAttributeUnconstrained(x.attribute, mustMatch) {
				continue
			}
			values = x.candidateValues
		}
		for _, v := range values {
			if !s.acceptsCandidate(x, v) {
				setQueryAttribute(q, x.attribute, v)
				return
			}
		}
	}
}

func isAttributeUnconstrained(d dnf.RequestAttribute, mustMatch []*compiledRuleAlternative) bool {
	for _, p := range mustMatch {
		if p.matcherForAttribute(d) != nil {
			return false
		}
	}
	return true
}

func containsRuleAlternative(p *compiledRuleAlternative, list []*compiledRuleAlternative) bool {
	for _, o := range list {
		if o == p {
			return true
		}
	}
	return false
}

// addNearMissRequests generates requests that narrowly miss the rule
// alternative p. For each list of values in p, such as paths or notPaths, it
// adds copies of baseQueries that violate only that list.
func (s *requestGenerator) addNearMissRequests(p *compiledRuleAlternative, baseQueries []query.Query) {
	if len(baseQueries) == 0 {
		return
	}
	for _, x := range p.attributeMatchers {
		for i := range x.clauseMatchers {
			for _, v := range x.candidateValues {
				if s.valueFailsOnlyGivenClause(x, i, v) {
					s.addQueryVariations(baseQueries, x.attribute, []candidateValue{v})
					s.result.Coverage.IsolatedClauseCount++
					break
				}
			}
		}
	}
}

func (s *requestGenerator) valueFailsOnlyGivenClause(x *attributeMatcher, clause int, v candidateValue) bool {
	for i, m := range x.clauseMatchers {
		if s.valueMatches(m, x.attribute, v) != (i != clause) {
			return false
		}
	}
	return true
}

// addQueryVariations adds one query to the result for each combination of a
// given query and a given value. The added query is a copy whose request
// attribute d is set to the value.
func (s *requestGenerator) addQueryVariations(queries []query.Query, d dnf.RequestAttribute, values []candidateValue) {
	for _, q := range queries {
		for _, v := range values {
			next := q
			setQueryAttribute(&next, d, v)
			if !s.addQuery(next) {
				return
			}
		}
	}
}

// addOverlappingRuleRequests generates test requests for overlapping rules. For
// every two rule alternatives that the same request can match, it adds such a
// request.
func (s *requestGenerator) addOverlappingRuleRequests() {
	for i, p := range s.ruleAlternatives {
		for _, o := range s.ruleAlternatives[:i] {
			if s.ruleEvaluationCount += evaluationCostPerRulePair; !s.countRuleEvaluation() {
				return
			}
			both, ok := s.requestMatchingAllRules(p, o)
			if !ok {
				continue
			}
			if alone, clear := s.mutateToAvoidRules(both, []*compiledRuleAlternative{p, o},
				func(o *compiledRuleAlternative) bool { return !o.isAllow() }); clear {
				both = alone
			}
			if !s.addQuery(both) {
				return
			}
		}
	}
}

// addCrossRuleQueries generates test requests that mix values from different
// rules. It starts from the first request in baseQueries for each rule
// alternative, and substitutes the attribute values that appear in any
// alternative.
func (s *requestGenerator) addRequestsMixingRuleValues(baseQueries [][]query.Query) {
	for _, d := range s.constrainedAttributes {
		if len(s.result.Queries) >= s.options.MaxRequests {
			s.result.Coverage.SearchLimitReached = true
			return
		}
		values := s.candidatesForAttribute(d, s.constraintsByAttribute[d])
		for _, list := range baseQueries {
			if len(list) > 0 {
				s.addQueryVariations(list[:1], d, values)
			}
		}
	}
}
