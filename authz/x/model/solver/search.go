package solver

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// The search holds one concrete request. It follows a goal that the request
// violates down to a test, and repairs that attribute. So it intersects only the
// patterns that get in the way, where splitting 3,000 prefixes and 3,000 suffixes
// into classes would yield nine million.
//
// Each formula on the way down is assumed to hold. Choosing a part of a disjunction
// is a decision, and starts a level. If assumptions conflict, the search jumps back
// and negates the first unique implication point, as a CDCL SAT solver does. That
// adds an assumption to an earlier level, so the search ends.

// Solve returns a request that satisfies all goals, or false if it finds none; see
// [Solver.Err]. It is fastest if the narrowest goal is first.
func (s *Solver) Solve(goals ...Formula) (query.Query, bool) {
	grant := stepsPerNode * len(s.nodes)
	if s.err != nil {
		grant = stepsPerNodeAfterError * len(s.nodes)
	}
	s.steps = min(max(s.steps, 0), s.options.Steps) + grant
	defer s.retract(beforeAllLevels)
	for _, goal := range goals {
		if goal == False || s.isAssumed(-goal) {
			return query.Query{}, false
		}
		s.assume(goal)
	}
	for {
		i := slices.IndexFunc(goals, s.violates)
		if i < 0 {
			return s.request(), true
		}
		conflict := s.satisfy(goals[i])
		if s.steps < 0 {
			s.fail(ErrLimit)
			return query.Query{}, false
		}
		if conflict == nil {
			continue
		}
		isResolved := s.backjump(conflict)
		if !isResolved {
			return query.Query{}, false
		}
	}
}

// violates reports whether the current request violates f.
func (s *Solver) violates(f Formula) bool {
	s.steps--
	n := s.node(f)
	if n.test != nil {
		return n.test.passes() != (f > 0)
	}
	for range n.parts {
		if s.violates(n.parts[n.violated]) {
			return f > 0
		}
		n.violated++
		if n.violated == len(n.parts) {
			n.violated = 0
		}
	}
	return f < 0
}

// isCompatible reports whether f might be satisfied without changing an attribute
// that was already repaired.
func (s *Solver) isCompatible(f Formula) bool {
	s.steps--
	n := s.node(f)
	switch {
	case n.assumed == -f:
		return false
	case n.test != nil:
		return len(n.test.variable.required) == 0 || !s.violates(f)
	case f > 0:
		return !slices.ContainsFunc(n.parts, func(part Formula) bool { return !s.isCompatible(part) })
	}
	return slices.ContainsFunc(n.parts, func(part Formula) bool { return s.isCompatible(-part) })
}

func (s *Solver) isAssumed(f Formula) bool { return s.node(f).assumed == f }

// assume records that f follows from the assumptions in reason.
func (s *Solver) assume(f Formula, reason ...Formula) {
	if n := s.node(f); n.assumed != f {
		s.steps -= stepsPerAssumption
		n.assumed = f
		n.reason = reason
		n.level = s.highestLevel(reason)
		s.trail = append(s.trail, f)
	}
}

func (s *Solver) highestLevel(assumptions []Formula) (level int) {
	for _, f := range assumptions {
		level = max(level, s.node(f).level)
	}
	return level
}

// satisfy repairs one attribute on behalf of f, an assumption that was just found
// to be violated. If it cannot, it returns assumptions that contradict each other.
func (s *Solver) satisfy(f Formula) (conflict []Formula) {
	n := s.node(f)
	if n.test != nil {
		return s.repair(f)
	}
	if f > 0 {
		part := n.parts[n.violated]
		if s.isAssumed(-part) {
			return []Formula{f, -part}
		}
		s.assume(part, f)
		return s.satisfy(part)
	}
	var choice Formula
	s.steps -= len(n.parts) / partsPerStep
	for _, part := range n.parts {
		if s.isAssumed(-part) {
			return s.satisfy(-part)
		}
		if choice == 0 && !s.isAssumed(part) {
			choice = -part
		}
	}
	if choice == 0 {
		return append([]Formula{f}, n.parts...)
	}
	// Looking for a better choice stops once the first part has failed, because
	// it would make the refutation of a long list quadratic.
	if choice == -n.parts[0] {
		i := slices.IndexFunc(n.parts, func(part Formula) bool { return s.isCompatible(-part) })
		choice = -n.parts[max(i, 0)]
	}
	if !s.isCompatible(choice) {
		choice = s.refuteAlternatives(n.parts)
		if choice == 0 {
			return append([]Formula{f}, n.parts...)
		}
	}
	if !s.isAssumed(choice) {
		s.decisions = append(s.decisions, len(s.trail))
		s.assume(choice)
		s.node(choice).level = len(s.decisions)
	}
	return s.satisfy(choice)
}

// refuteAlternatives refutes the negation of each of parts in turn. It returns the first
// negation that it cannot refute, or 0 if there is none.
func (s *Solver) refuteAlternatives(parts []Formula) Formula {
	for _, part := range parts {
		s.refute(-part, byPrefixes)
		if !s.isAssumed(part) {
			s.refute(-part, byIntersection)
		}
		if !s.isAssumed(part) {
			return -part
		}
	}
	return 0
}

// repair changes an attribute so that it satisfies the test f, as well as the
// earlier ones. If it cannot, it returns the tests that contradict each other.
func (s *Solver) repair(f Formula) (conflict []Formula) {
	v := s.node(f).test.variable
	tests := append(slices.Clip(v.required), f)
	if found := s.choose(v, tests); found != nil {
		if len(v.required) == 0 {
			s.repaired = append(s.repaired, v)
		}
		v.value = found
		v.required = tests
		return nil
	}
	// The fewer tests are blamed, the further the search can jump back.
	for i := len(tests) - 2; i >= 0 && len(tests) > 2; i-- {
		rest := slices.Concat(tests[:i], tests[i+1:])
		if s.node(tests[i]).level > 0 && s.choose(v, rest) == nil {
			tests = rest
		}
	}
	return tests
}

// backjump resolves a conflict. It returns false if no decision is to blame.
func (s *Solver) backjump(conflict []Formula) bool {
	level := s.highestLevel(conflict)
	if level == 0 {
		return false
	}
	blamed := map[Formula]bool{}
	var earlier []Formula // blamed, and of a lower level
	pending := 0          // blamed, of this level, and not yet replaced by a reason
	blame := func(all []Formula) {
		s.steps -= stepsPerBlame * len(all)
		for _, f := range all {
			if blamed[f] || s.node(f).level == 0 {
				continue
			}
			blamed[f] = true
			if s.node(f).level == level {
				pending++
			} else {
				earlier = append(earlier, f)
			}
		}
	}
	blame(conflict)
	for i := len(s.trail) - 1; ; i-- {
		f := s.trail[i]
		if s.node(f).level != level || !blamed[f] {
			continue
		}
		if pending == 1 {
			s.retract(s.highestLevel(earlier))
			s.assume(-f, earlier...)
			return true
		}
		pending--
		blame(s.node(f).reason)
	}
}

// beforeAllLevels makes [Solver.retract] undo the goals too, which have level 0.
const beforeAllLevels = -1

// retract undoes the assumptions above level, and the repairs that they caused.
func (s *Solver) retract(level int) {
	start := 0
	if level >= 0 {
		start = s.decisions[level]
	}
	kept := s.trail[:start]
	for _, f := range s.trail[start:] {
		if n := s.node(f); n.level > level {
			n.assumed = 0
		} else {
			kept = append(kept, f)
		}
	}
	s.trail = kept
	s.decisions = s.decisions[:max(level, 0)]
	for _, v := range s.repaired {
		before := len(v.required)
		v.required = slices.DeleteFunc(v.required, func(f Formula) bool { return !s.isAssumed(f) })
		if len(v.required) == before {
			continue
		}
		// The old value is still valid, but would clutter the example.
		if simpler := s.choose(v, v.required); simpler != nil {
			v.value = simpler
		}
	}
	s.repaired = slices.DeleteFunc(s.repaired, func(v *variable) bool { return len(v.required) == 0 })
}
