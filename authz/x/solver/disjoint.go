package solver

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// Most rules of a large set are about different paths or clients. This file rules
// them out in one pass, which would otherwise take a decision and an evaluation of all
// rules each.

// accountPattern finds the namespace, and any account, in the expressions for an
// identity that istiod generates.
var accountPattern = lazyregexp.New(`^\(\?:\.\*/ns/([-\w]+/)\.\*\)$|` +
	`^\(\?:spiffe://\.\+/ns/([-\w]+/)\(\.\+/\|\)(sa/[-\w]+)\(/\.\+\)\?\)$|` +
	`^\(\?s\)spiffe://[^/]+/ns/([-\w]+/)(sa/[-\w]+)?`)

// prefixes returns how all strings that pass t start, and how they continue after
// "/ns/" if they are identities.
func (s *Solver) prefixes(t *test) []string {
	if t.prefixes == nil {
		start, isWhole := s.automaton(t.expr).program.Prefix()
		if isWhole {
			start += "\n"
		}
		t.prefixes = []string{start, ""}
		// The namespace "ns" also matches the pattern for the namespace "sa".
		if m := accountPattern().FindStringSubmatch(t.expr); m != nil && m[1] != "sa/" && t.variable.attribute == Identity {
			t.prefixes[1] = strings.Join(m[1:], "")
		}
	}
	return t.prefixes
}

// areDisjoint reports whether it is obvious that no value passes both tests.
func (s *Solver) areDisjoint(a, b *test) bool {
	return a.expr != "" && !a.inList && !b.inList && !slices.EqualFunc(s.prefixes(a), s.prefixes(b), func(x, y string) bool {
		return strings.HasPrefix(x, y) || strings.HasPrefix(y, x)
	})
}

// refute assumes the negation of f if that follows from disjoint tests, and reports
// whether it is assumed. Unless thorough is true, it intersects no patterns.
func (s *Solver) refute(f Formula, thorough bool) bool {
	s.steps -= 3
	switch n := s.node(f); {
	case n.assumed != 0:
	case n.test != nil:
		for _, other := range n.test.variable.required {
			if f < 0 || other < 0 {
				continue
			}
			if s.areDisjoint(n.test, s.node(other).test) ||
				(thorough && s.choose(n.test.variable, []Formula{other, f}) == nil) {
				s.assume(-f, other)
				break
			}
		}
	case f > 0:
		if i := slices.IndexFunc(n.parts, func(part Formula) bool { return s.refute(part, thorough) }); i >= 0 {
			s.assume(-f, -n.parts[i])
		}
	case !slices.ContainsFunc(n.parts, func(part Formula) bool { return !s.refute(-part, thorough) }):
		s.assume(-f, n.parts...)
	}
	return s.isAssumed(-f)
}
