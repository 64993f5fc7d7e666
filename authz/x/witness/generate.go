package witness

import (
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// maxContexts limits the number of ALLOW alternatives with which an alternative
// of another action is combined before its boundary values are tried. The
// combination is needed because a DENY rule only has a visible effect on
// requests that are otherwise allowed. All pairs are combined later, without
// boundary values.
const maxContexts = 8

// maxMatchChecks limits the number of times that a request is matched against
// an alternative, so that a search over thousands of alternatives finishes
// within seconds.
const maxMatchChecks = 1_500_000

// pairCost is the cost of combining two alternatives, measured in match checks.
const pairCost = 10

// generate generates the requests, starting with the most important ones.
func (s *search) generate() {
	s.addQuery(s.defaults)
	contexts := make([][]query.Query, len(s.alternatives))
	for i, p := range s.alternatives {
		base, ok := s.queryMatchingAll(p)
		if !ok || !s.matches(p.matcher, &base) {
			s.result.Coverage.Unmatched = append(s.result.Coverage.Unmatched, p.Location())
			continue
		}
		contexts[i] = s.contextQueries(p, base)
		matched := false
		for _, q := range contexts[i] {
			matched = s.addQuery(q) || matched
		}
		if matched {
			s.result.Coverage.Matched++
		}
	}
	// Use each constant once before trying variants of any of them.
	for i, p := range s.alternatives {
		for _, x := range p.matchersByDimension {
			if len(contexts[i]) > 0 {
				s.addVariations(contexts[i][:1], x.dimension, x.accepted[:min(len(x.accepted), x.constantCount)])
			}
		}
	}
	for i, p := range s.alternatives {
		s.isolateClauses(p, contexts[i])
	}
	for i, p := range s.alternatives {
		for _, x := range p.matchersByDimension {
			s.addVariations(contexts[i], x.dimension, x.candidates)
		}
	}
	s.addPairQueries()
	s.addForeignConstants(contexts)
}

// queryMatchingAll returns a query that matches all of parts. It returns false
// if it cannot find one.
func (s *search) queryMatchingAll(parts ...*compiledAlternative) (query.Query, bool) {
	q := s.defaults
	for _, p := range parts {
		for _, x := range p.matchersByDimension {
			good := s.commonValues(x.dimension, parts)
			if len(good) == 0 {
				return q, false
			}
			setDimension(&q, x.dimension, good[0])
		}
	}
	return q, true
}

// commonValues returns the candidate values of dimension d that all of parts
// accept. It also returns nil if none of parts constrains d.
func (s *search) commonValues(d dnf.Dimension, parts []*compiledAlternative) []candidate {
	var out []candidate
	for i, p := range parts {
		x := p.matcherFor(d)
		if x == nil {
			continue
		}
		for _, v := range x.accepted {
			ok := true
			for j, other := range parts {
				if y := other.matcherFor(d); j != i && y != nil && !s.accepts(y, v) {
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

// contextQueries returns queries that match p and from which variations are
// derived. The last one is always base.
//
// If p is an ALLOW alternative, the result also has a query that no other
// alternative matches and one that no alternative of another action matches, if
// these can be found. For other actions, it has queries that an ALLOW
// alternative matches as well.
func (s *search) contextQueries(p *compiledAlternative, base query.Query) []query.Query {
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
		if !o.isAllow() || len(out) > maxContexts {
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

// avoidMatches modifies q so that it matches no alternative for which against
// returns true, while it still matches those in keep. Each change can make
// another alternative match, so it stops after a few rounds and returns false.
func (s *search) avoidMatches(
	q query.Query, keep []*compiledAlternative, against func(*compiledAlternative) bool,
) (query.Query, bool) {
	for range 3 {
		clear := true
		r, err := q.Request(s.options.PathOptions)
		for _, o := range s.alternatives {
			if err != nil || isOneOf(o, keep) || !against(o) || !s.chargeMatchCheck() || !o.matcher.Match(r) {
				continue
			}
			clear = false
			s.breakMatch(&q, o, keep)
			r, err = q.Request(s.options.PathOptions)
		}
		if clear {
			return q, true
		}
	}
	return q, false
}

// chargeMatchCheck counts one match check. It returns false if the limit
// maxMatchChecks has been reached.
func (s *search) chargeMatchCheck() bool {
	if s.matchCheckCount >= maxMatchChecks {
		s.result.Coverage.Truncated = true
		return false
	}
	s.matchCheckCount++
	return true
}

// breakMatch changes one dimension of q so that q no longer matches o but still
// matches the alternatives in keep. It does nothing if no single change
// achieves that.
func (s *search) breakMatch(q *query.Query, o *compiledAlternative, keep []*compiledAlternative) {
	for _, x := range o.matchersByDimension {
		values := s.commonValues(x.dimension, keep)
		if values == nil {
			if !isUnconstrained(x.dimension, keep) {
				continue
			}
			values = x.candidates
		}
		for _, v := range values {
			if !s.accepts(x, v) {
				setDimension(q, x.dimension, v)
				return
			}
		}
	}
}

func isUnconstrained(d dnf.Dimension, keep []*compiledAlternative) bool {
	for _, p := range keep {
		if p.matcherFor(d) != nil {
			return false
		}
	}
	return true
}

func isOneOf(p *compiledAlternative, list []*compiledAlternative) bool {
	for _, o := range list {
		if o == p {
			return true
		}
	}
	return false
}

// isolateClauses adds, for each clause of p, variations of contexts with a
// value that fails only that clause.
func (s *search) isolateClauses(p *compiledAlternative, contexts []query.Query) {
	if len(contexts) == 0 {
		return
	}
	for _, x := range p.matchersByDimension {
		for i := range x.clauses {
			for _, v := range x.candidates {
				if s.failsOnlyClause(x, i, v) {
					s.addVariations(contexts, x.dimension, []candidate{v})
					s.result.Coverage.Isolated++
					break
				}
			}
		}
	}
}

func (s *search) failsOnlyClause(x *dimensionMatcher, clause int, v candidate) bool {
	for i, m := range x.clauses {
		if s.valueMatches(m, x.dimension, v) != (i != clause) {
			return false
		}
	}
	return true
}

// addVariations adds a copy of each of queries for each of values, with
// dimension d set to that value.
func (s *search) addVariations(queries []query.Query, d dnf.Dimension, values []candidate) {
	for _, q := range queries {
		for _, v := range values {
			next := q
			setDimension(&next, d, v)
			if !s.addQuery(next) {
				return
			}
		}
	}
}

// addPairQueries adds a query for every pair of alternatives that one request
// can match.
func (s *search) addPairQueries() {
	for i, p := range s.alternatives {
		for _, o := range s.alternatives[:i] {
			if s.matchCheckCount += pairCost; !s.chargeMatchCheck() {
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

// addForeignConstants tries the constants of all alternatives in the first
// context query of each alternative.
func (s *search) addForeignConstants(contexts [][]query.Query) {
	for _, d := range s.dimensions {
		if len(s.result.Queries) >= s.options.Limit {
			s.result.Coverage.Truncated = true
			return
		}
		values := s.candidates(d, s.constraints[d])
		for _, list := range contexts {
			if len(list) > 0 {
				s.addVariations(list[:1], d, values)
			}
		}
	}
}
