package witness

import (
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// maxContexts bounds the ALLOW alternatives that one of another action is combined with before its edges are walked: a DENY
// shows only where something allows. All pairs get their turn later, without the edges.
const maxContexts = 8

// maxAsked bounds how often alternatives are asked whether they match, so that some thousand of them end within seconds.
const maxMatchChecks = 1_500_000

// pairCost is how many questions whether an alternative matches take as long as combining two.
const pairCost = 10

// run makes the requests, what matters most first.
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
	for i, p := range s.alternatives { // each constant once, before any of them is tried in other forms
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

// meet makes a query that some parts match all at once, or reports that there is none.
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

// common are the values of a dimension that all parts accept, nil too where none of them asks.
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

// contexts are queries that a part matches. For ALLOW: one that no other alternative of any action matches, one that nothing
// stronger matches, and the plain one. For others: such ones that an ALLOW alternative matches too.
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

// avoid changes a query so that no part of those against matches it while those kept go on matching. It gives up after a
// few rounds: each change may bring in another part.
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

// ask counts against maxAsked.
func (s *search) chargeMatchCheck() bool {
	if s.matchCheckCount >= maxMatchChecks {
		s.result.Coverage.Truncated = true
		return false
	}
	s.matchCheckCount++
	return true
}

// step moves a query out of a part, if one dimension is enough for that.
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

// isolate looks, for each clause of a part, for a value that fails this clause alone.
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

// walk puts each value into each query.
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

// pairs combines every two alternatives that one request can match.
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

// elsewhere puts the constants of all alternatives into the first context of each.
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
