package witness

import (
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// maxAllowCombinations limits how many ALLOW rules the request generator
// combines with each rule of another action before it tries near-miss values.
// The combination is needed because a DENY rule has a visible effect only on
// requests that are otherwise allowed. All pairs are combined later, without
// near-miss values. The limit counts each "from" and "to" combination of a rule
// separately.
const maxAllowCombinations = 8

// maxMatchChecks limits how often the request generator evaluates a candidate
// request against a rule, so that it finishes within seconds even for thousands
// of rules.
const maxMatchChecks = 1_500_000

// matchChecksPerPair is the amount that is charged against maxMatchChecks for
// building one request that matches two rule alternatives.
const matchChecksPerPair = 10

// generateQueries generates the test requests that exercise the policies and
// adds them to s.result, starting with the most important ones.
func (s *querySearch) generateQueries() {
	s.addQuery(s.defaultQuery)
	baseQueries := make([][]query.Query, len(s.alternatives))
	for i, p := range s.alternatives {
		base, ok := s.queryMatchingAll(p)
		if !ok || !s.queryMatches(p.matcher, &base) {
			s.result.Coverage.Unmatched = append(s.result.Coverage.Unmatched, p.Location())
			continue
		}
		baseQueries[i] = s.baseQueriesFor(p, base)
		matched := false
		for _, q := range baseQueries[i] {
			matched = s.addQuery(q) || matched
		}
		if matched {
			s.result.Coverage.Matched++
		}
	}
	// Use each constant once before trying variants of any of them.
	for i, p := range s.alternatives {
		for _, x := range p.attributeMatchers {
			if len(baseQueries[i]) > 0 {
				s.addQueryVariations(baseQueries[i][:1], x.attribute,
					x.acceptedValues[:min(len(x.acceptedValues), x.positiveValueCount)])
			}
		}
	}
	for i, p := range s.alternatives {
		s.addClauseFailureQueries(p, baseQueries[i])
	}
	for i, p := range s.alternatives {
		for _, x := range p.attributeMatchers {
			s.addQueryVariations(baseQueries[i], x.attribute, x.candidateValues)
		}
	}
	s.addAlternativePairQueries()
	s.addCrossRuleQueries(baseQueries)
}

// queryMatchingAll returns a query that matches all of the given rule
// alternatives. It returns false if it cannot find such a query.
func (s *querySearch) queryMatchingAll(alternatives ...*compiledAlternative) (query.Query, bool) {
	q := s.defaultQuery
	for _, p := range alternatives {
		for _, x := range p.attributeMatchers {
			good := s.valuesAcceptedByAll(x.attribute, alternatives)
			if len(good) == 0 {
				return q, false
			}
			setQueryAttribute(&q, x.attribute, good[0])
		}
	}
	return q, true
}

// valuesAcceptedByAll returns the candidate values of the request attribute d
// that all of the given rule alternatives accept. It returns nil if there are
// no such values or if no alternative constrains d.
func (s *querySearch) valuesAcceptedByAll(
	d dnf.RequestAttribute, alternatives []*compiledAlternative,
) []candidateValue {
	var out []candidateValue
	for i, p := range alternatives {
		x := p.matcherForAttribute(d)
		if x == nil {
			continue
		}
		for _, v := range x.acceptedValues {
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

// baseQueriesFor returns requests that match the rule alternative p. The
// generator later varies them, one attribute at a time. The last result is
// always the argument base.
//
// If p belongs to an ALLOW policy, the result also has a request that no other
// alternative matches and one that no alternative of another action matches, if
// these can be found. For other actions, it has requests that an ALLOW
// alternative matches as well.
func (s *querySearch) baseQueriesFor(p *compiledAlternative, base query.Query) []query.Query {
	var out []query.Query
	add := func(q query.Query, ok bool) {
		if ok {
			out = append(out, q)
		}
	}
	if p.isAllow() {
		add(s.avoidMatches(base, []*compiledAlternative{p}, func(*compiledAlternative) bool { return true }))
		add(s.avoidMatches(base, []*compiledAlternative{p}, func(o *compiledAlternative) bool { return !o.isAllow() }))
		return append(out, base)
	}
	add(s.avoidMatches(base, []*compiledAlternative{p}, func(o *compiledAlternative) bool { return !o.isAllow() }))
	for _, o := range s.alternatives {
		if !o.isAllow() || len(out) > maxAllowCombinations {
			continue
		}
		if both, ok := s.queryMatchingAll(p, o); ok {
			alone, clear := s.avoidMatches(both, []*compiledAlternative{p, o},
				func(o *compiledAlternative) bool { return !o.isAllow() })
			add(alone, clear)
			add(both, !clear)
		}
	}
	return append(out, base)
}

func (p *compiledAlternative) isAllow() bool {
	return p.Action() == securityv1beta1.AuthorizationPolicy_ALLOW
}

// avoidMatches modifies the request q so that it matches no rule alternative
// for which shouldAvoid returns true, but still matches those in mustMatch.
// Each change can make another alternative match, so avoidMatches returns false
// if it has not succeeded after a few rounds.
func (s *querySearch) avoidMatches(
	q query.Query, mustMatch []*compiledAlternative, shouldAvoid func(*compiledAlternative) bool,
) (query.Query, bool) {
	for range 3 {
		clear := true
		r, err := q.ToAuthzRequest(s.options.PathOptions)
		for _, o := range s.alternatives {
			if err != nil || isAlternativeIn(o, mustMatch) || !shouldAvoid(o) || !s.countMatchCheck() ||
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

// countMatchCheck records that the generator is evaluating one more request
// against a rule. It returns false if the limit maxMatchChecks has been
// reached.
func (s *querySearch) countMatchCheck() bool {
	if s.matchCheckCount >= maxMatchChecks {
		s.result.Coverage.Truncated = true
		return false
	}
	s.matchCheckCount++
	return true
}

// mutateToAvoidMatch changes one attribute of the request q so that q no longer
// matches the rule alternative o, but still matches those in mustMatch. It does
// nothing if no single change achieves that.
func (s *querySearch) mutateToAvoidMatch(q *query.Query, o *compiledAlternative, mustMatch []*compiledAlternative) {
	for _, x := range o.attributeMatchers {
		values := s.valuesAcceptedByAll(x.attribute, mustMatch)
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

func isAttributeUnconstrained(d dnf.RequestAttribute, mustMatch []*compiledAlternative) bool {
	for _, p := range mustMatch {
		if p.matcherForAttribute(d) != nil {
			return false
		}
	}
	return true
}

func isAlternativeIn(p *compiledAlternative, list []*compiledAlternative) bool {
	for _, o := range list {
		if o == p {
			return true
		}
	}
	return false
}

// addClauseFailureQueries generates requests that narrowly miss the rule
// alternative p. For each list of values in p, such as paths or notPaths, it
// adds copies of baseQueries that violate only that list.
func (s *querySearch) addClauseFailureQueries(p *compiledAlternative, baseQueries []query.Query) {
	if len(baseQueries) == 0 {
		return
	}
	for _, x := range p.attributeMatchers {
		for i := range x.clauseMatchers {
			for _, v := range x.candidateValues {
				if s.failsOnlyClause(x, i, v) {
					s.addQueryVariations(baseQueries, x.attribute, []candidateValue{v})
					s.result.Coverage.Isolated++
					break
				}
			}
		}
	}
}

func (s *querySearch) failsOnlyClause(x *attributeMatcher, clause int, v candidateValue) bool {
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
func (s *querySearch) addQueryVariations(queries []query.Query, d dnf.RequestAttribute, values []candidateValue) {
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

// addAlternativePairQueries generates test requests for overlapping rules. For
// every two rule alternatives that the same request can match, it adds such a
// request.
func (s *querySearch) addAlternativePairQueries() {
	for i, p := range s.alternatives {
		for _, o := range s.alternatives[:i] {
			if s.matchCheckCount += matchChecksPerPair; !s.countMatchCheck() {
				return
			}
			both, ok := s.queryMatchingAll(p, o)
			if !ok {
				continue
			}
			if alone, clear := s.avoidMatches(both, []*compiledAlternative{p, o},
				func(o *compiledAlternative) bool { return !o.isAllow() }); clear {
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
func (s *querySearch) addCrossRuleQueries(baseQueries [][]query.Query) {
	for _, d := range s.constrainedAttributes {
		if len(s.result.Queries) >= s.options.Limit {
			s.result.Coverage.Truncated = true
			return
		}
		values := s.candidatesForAttribute(d, s.constraints[d])
		for _, list := range baseQueries {
			if len(list) > 0 {
				s.addQueryVariations(list[:1], d, values)
			}
		}
	}
}
