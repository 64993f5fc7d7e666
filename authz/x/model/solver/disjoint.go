package solver

import (
	"regexp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// Most rules of a large set are about different paths or clients. This file rules
// them out in one pass, which would otherwise take a decision and an evaluation of all
// rules each.

// These match the text of the expressions that istiod generates for the fields namespaces,
// serviceAccounts and principals. The parts between \Q and \E are literal.
var (
	namespaceForm = lazyregexp.New(`^\Q(?:.*/ns/\E` + namespaceGroup + `\Q.*)\E$`)
	accountForm   = lazyregexp.New(`^\Q(?:spiffe://.+/ns/\E` + namespaceGroup + `\Q(.+/|)\E` + accountGroup + `\Q(/.+)?)\E$`)
	principalForm = lazyregexp.New(`^\Q(?s)spiffe://\E[^/]+/ns/` + namespaceGroup + accountGroup + `?`)
)

const (
	namespaceGroup = `(?P<namespace>[-\w]+/)`
	accountGroup   = `(?P<account>sa/[-\w]+)`
)

// accountPrefix returns how the identities that match expr continue after "/ns/", such
// as "shop/" or "shop/sa/cart". It returns "" if that is not obvious.
func accountPrefix(expr string) string {
	for _, form := range []*regexp.Regexp{namespaceForm(), accountForm(), principalForm()} {
		if match := form.FindStringSubmatchIndex(expr); match != nil {
			return string(form.ExpandString(nil, "${namespace}${account}", expr, match))
		}
	}
	return ""
}

// prefixes returns how all strings that pass t start, and how they continue after
// "/ns/" if they are identities.
func (s *Solver) prefixes(t *test) []string {
	if t.prefixes == nil {
		start, isWhole := s.automaton(t.expr).program.Prefix()
		if isWhole {
			start += "\n" // marks the end, because no value has a control character
		}
		t.prefixes = []string{start, ""}
		// The namespace "ns" also matches the pattern for the namespace "sa".
		if account := accountPrefix(t.expr); account != "sa/" && t.variable.attribute == Identity {
			t.prefixes[1] = account
		}
	}
	return t.prefixes
}

// areDisjoint reports whether it is obvious that no value passes both tests.
func (s *Solver) areDisjoint(a, b *test) bool {
	testsOneString := a.expr != "" && !a.inList && !b.inList
	if !testsOneString {
		return false
	}
	overlap := func(x, y string) bool { return strings.HasPrefix(x, y) || strings.HasPrefix(y, x) }
	return !slices.EqualFunc(s.prefixes(a), s.prefixes(b), overlap)
}

// An effort says how [Solver.refute] may find that two tests are disjoint.
type effort int

const (
	byPrefixes     effort = iota // only by comparing how their values start
	byIntersection               // also by intersecting their patterns
)

// refute assumes the negation of f if that follows from disjoint tests.
func (s *Solver) refute(f Formula, e effort) {
	s.steps -= stepsPerRefutation
	switch n := s.node(f); {
	case n.assumed != 0:
	case n.test != nil:
		s.refuteTest(f, e)
	case f > 0: // One false part refutes a conjunction.
		for _, part := range n.parts {
			s.refute(part, e)
			if s.isAssumed(-part) {
				s.assume(-f, -part)
				return
			}
		}
	default:
		for _, part := range n.parts {
			s.refute(-part, e)
			if !s.isAssumed(part) {
				return
			}
		}
		s.assume(-f, n.parts...)
	}
}

// refuteTest is like [Solver.refute] for a test.
func (s *Solver) refuteTest(f Formula, e effort) {
	t := s.node(f).test
	for _, other := range t.variable.required {
		if f < 0 || other < 0 {
			continue
		}
		isDisjoint := s.areDisjoint(t, s.node(other).test)
		if !isDisjoint && e == byIntersection {
			isDisjoint = s.choose(t.variable, []Formula{other, f}) == nil
		}
		if isDisjoint {
			s.assume(-f, other)
			return
		}
	}
}
