package authz

import (
	"fmt"
	"iter"
	"strings"
)

// Why is the short answer to why a set decided as it did, for a log line: the one policy that matters, and its reasons. It quotes
// attributes of the request, as an [Explanation] does.
type Why struct {
	Decision Decision
	// Policy is the one that decided; where none matched, the one that the request came nearest to among those that were looked
	// at. Its Policy is "" and its Reasons are nil when none was, and its Reasons are nil when it was too large to be looked at.
	Policy PolicyExplanation
	// Looked is how many policies were looked at, Policies how many there are.
	Looked, Policies int
	// Spent is how many clauses were looked at.
	Spent int
}

// listed is how many alternatives of one attribute a Why quotes; nobody reads more in a log line.
const maxListedAlternatives = 3

// Why explains one decision for no more than the given number of clauses: what is beyond them is left out, and Looked tells. Unlike
// [PolicySet.Explain] its cost so has a bound that neither the policies nor the request can move: clauses of a policy are looked at
// once or twice, and alternatives are quoted up to three.
func (s *PolicySet) Why(r *Request, clauses int) Why {
	if s == nil {
		return Why{Decision: Decision{Allowed: true}}
	}
	first := s.firstMatch(r)
	w := Why{Decision: s.defaultDecision, Policies: len(s.policies)}
	e := s.newEvaluation(r)
	e.maxListed = maxListedAlternatives
	defer e.release()
	if first < len(s.policies) {
		p := &s.policies[first]
		w.Decision, w.Looked = p.matchDecision, 1
		w.Policy = PolicyExplanation{
			Policy: p.name, Source: p.matchDecision.Source, Action: p.matchDecision.Action, Matched: true,
		}
		if size, ok := p.countClauses(clauses); ok {
			w.Spent = size
			w.Policy.Reasons = e.resultReasons(And{p.permissions, p.principals}, p.mode, true)
		}
		return w
	}
	nearest := 0
	for i := range s.policies {
		p := &s.policies[i]
		size, ok := p.countClauses(clauses - w.Spent)
		if !ok {
			break
		}
		w.Spent += size
		w.Looked++
		reasons := e.mismatchReasons(And{p.permissions, p.principals}, p.mode, true)
		if d := matchDistance(reasons); i == 0 || d < nearest {
			nearest = d
			w.Policy = PolicyExplanation{
				Policy: p.name, Source: p.matchDecision.Source, Action: p.matchDecision.Action, Reasons: reasons,
			}
		}
	}
	return w
}

// Decisions are all that Decide may return: that of each policy, in the order in which they are tried, and then that of no match.
func (s *PolicySet) Decisions() iter.Seq[Decision] {
	return func(yield func(Decision) bool) {
		if s == nil {
			return
		}
		for i := range s.policies {
			if !yield(s.policies[i].matchDecision) {
				return
			}
		}
		yield(s.defaultDecision)
	}
}

// size counts a policy's clauses; false: there are more than limit.
func (p *compiledPolicy) countClauses(limit int) (n int, ok bool) {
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

// joined puts alternatives together, some of them if there are many.
func joinAbbreviated(all []string, joiner string, limit int) string {
	if limit > 0 && len(all) > limit+1 {
		return strings.Join(all[:limit], joiner) + fmt.Sprintf("%s%d more", joiner, len(all)-limit)
	}
	return strings.Join(all, joiner)
}
