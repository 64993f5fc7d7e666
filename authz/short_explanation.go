package authz

import (
	"iter"

	"github.com/gowaypoint/gowaypoint/authz/internal/facts"
)

// Why is a short explanation of a decision, intended for a log line. It
// contains only the most relevant policy and its reasons. Like an
// [Explanation], it quotes attributes of the request.
type Why struct {
	Decision Decision
	// Policy explains the deciding policy or, if no policy matched, the
	// examined policy that was closest to matching. If no policy was examined,
	// Policy is the zero value. If the deciding policy has too many clauses to
	// examine, its Reasons field is nil.
	Policy PolicyExplanation
	// Looked is the number of policies that were examined. Policies is the
	// number of policies in the set.
	Looked, Policies int
	// Spent is the number of clauses that were examined.
	Spent int
	// Unknown holds the facts that the request lacks and that the deciding policy
	// tests. If no policy matched, it covers all of them.
	Unknown facts.Set
}

// maxListedAlternatives is the number of expected values of one attribute that
// [PolicySet.Why] lists before it abbreviates the list. Longer lists are not
// useful in a log line.
const maxListedAlternatives = 3

// Why returns a short explanation of why the policies allow or deny the request
// r.
//
// Unlike [PolicySet.Explain], Why has a limited cost for any policies and any
// request. It examines at most maxClauses policy clauses, and evaluates each of
// them a few times. It stops before a policy that would exceed the limit. The
// Looked field of the result is the number of policies examined. Long lists of
// expected values are abbreviated to the three that are most similar to the
// request's value.
func (s *PolicySet) Why(r *Request, maxClauses int) Why {
	if s == nil {
		return Why{Decision: Decision{Allowed: true}}
	}
	s = s.forRequest(r)
	e := s.newEvaluation(r)
	e.maxListedValues = maxListedAlternatives
	defer e.releaseHeaders()
	first := s.firstMatch(&e)
	w := Why{Decision: *e.decision(first), Policies: len(s.policies), Unknown: e.unknownFactsAt(first)}
	if first < len(s.policies) {
		p := &s.policies[first]
		w.Looked = 1
		w.Policy = PolicyExplanation{
			Policy:   p.name,
			Source:   p.onMatch.Source,
			Position: s.positionOf(p.onMatch.Source),
			Action:   p.onMatch.Action,
			Matched:  true,
		}
		if size, ok := p.countLeafClauses(maxClauses); ok {
			w.Spent = size
			w.Policy.Reasons = e.explainClauseResult(And{p.permissions, p.principals}, p.ambiguityMode, true)
		}
		return w
	}
	for i := range s.policies {
		size, ok := s.policies[i].countLeafClauses(maxClauses - w.Spent)
		if !ok {
			break
		}
		w.Spent += size
		w.Looked++
	}
	if w.Looked > 0 {
		w.Policy = e.explainClosest(e.rankPolicies(w.Looked))
	}
	return w
}

// Decisions returns an iterator over every decision that [PolicySet.Decide] can
// return. It yields the decision of each policy in evaluation order, followed
// by the decision for a request that matches no policy. For a nil set it yields
// nothing.
func (s *PolicySet) Decisions() iter.Seq[Decision] {
	return func(yield func(Decision) bool) {
		if s == nil {
			return
		}
		for i := range s.policies {
			if !yield(s.policies[i].onMatch) {
				return
			}
		}
		yield(s.defaultDecision)
	}
}

// countLeafClauses returns the number of leaf clauses in p. It returns false if
// there are more than limit.
func (p *compiledPolicy) countLeafClauses(limit int) (n int, ok bool) {
	var walk func(Clause) bool
	parts := func(list []Clause) bool {
		for _, c := range list {
			if !walk(c) {
				return false
			}
		}
		return true
	}
	walk = func(c Clause) bool {
		switch c := c.(type) {
		case And:
			return parts(c)
		case Or:
			return parts(c)
		case *indexedOr:
			return parts(c.Or)
		case *Not:
			return walk(c.Clause)
		}
		n++
		return n <= limit
	}
	ok = walk(p.permissions) && walk(p.principals)
	return n, ok
}
