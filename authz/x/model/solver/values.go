package solver

import (
	"fmt"
	"net/netip"
	"slices"
	"unicode/utf8"
)

// A value is one string or a list. It is absent if it has no texts.
type value struct {
	texts  []string
	isList bool
}

// A test is a condition on one variable. An absent value passes no test.
type test struct {
	variable  *variable
	match     func(string) bool // the evaluator's own function
	inList    bool              // some element of a list must match
	expr      string            // the strings that match, unless this tests a range
	edges     []string          // of a range: its first value, and the one after its last
	addresses netip.Prefix      // of a range of addresses

	prefixes   []string // see [Solver.prefixes]
	lastValue  *value
	lastResult bool
}

// passes reports whether the variable's current value passes t.
func (t *test) passes() bool {
	if v := t.variable.value; v != t.lastValue {
		t.lastValue = v
		t.lastResult = v.isList == t.inList && slices.ContainsFunc(v.texts, t.match)
	}
	return t.lastResult
}

// maxCachedValues keeps the cache at some megabytes. There can be an entry for each
// pair of rules.
const maxCachedValues = 100_000

// choose returns a value of v that satisfies all tests, or nil if there is none.
func (s *Solver) choose(v *variable, tests []Formula) *value {
	if len(tests) == 0 {
		return v.preferred[0]
	}
	s.steps -= stepsPerLookup + stepsPerTest*len(tests)
	key := setKey(tests)
	found, ok := s.values[key]
	if ok {
		return found
	}
	if len(s.values) == maxCachedValues {
		clear(s.values)
	}
	found = s.findValue(v, tests)
	if s.steps >= 0 {
		s.values[key] = found
	}
	return found
}

func (s *Solver) findValue(v *variable, tests []Formula) *value {
	isList := slices.ContainsFunc(tests, func(f Formula) bool { return f > 0 && s.node(f).test.inList })
	var pass, fail []*test
	for _, f := range tests {
		switch t := s.node(f).test; {
		case f > 0 && t.inList != isList:
			return nil
		case f > 0:
			pass = append(pass, t)
		case t.inList == isList:
			fail = append(fail, t)
		}
	}
	if s.node(tests[0]).test.addresses.IsValid() {
		return s.findAddress(v, pass, fail)
	}
	if !isList {
		return s.findString(v, pass, fail)
	}
	list := &value{isList: true}
	for i := range pass {
		element := s.findString(v, pass[i:i+1], fail)
		if element == nil {
			return nil
		}
		list.texts = append(list.texts, element.texts...)
	}
	return list
}

// findString returns a value of v that matches all of pass and none of fail.
func (s *Solver) findString(v *variable, pass, fail []*test) *value {
	fits := func(candidate *value) bool {
		s.steps -= stepsPerTest * (len(pass) + len(fail))
		matches := func(t *test) bool { return slices.ContainsFunc(candidate.texts, t.match) }
		misses := func(t *test) bool { return !matches(t) }
		return !slices.ContainsFunc(pass, misses) && !slices.ContainsFunc(fail, matches)
	}
	// If ranges leave any value, they leave one at which a range starts or ends.
	candidates := slices.Clip(v.preferred)
	for _, t := range slices.Concat(pass, fail) {
		candidates = append(candidates, valuesOf(t.edges...)...)
	}
	if i := slices.IndexFunc(candidates, fits); i >= 0 {
		return candidates[i]
	}
	if v.valid == "" {
		return nil
	}
	var in, out []string
	for _, t := range pass {
		in = append(in, t.expr)
		if a := s.automaton(t.expr); a.literal != nil && !fits(a.literal) {
			return nil
		}
	}
	for _, t := range fail {
		out = append(out, t.expr)
	}
	text, ok := s.spell(v, in, out)
	if !ok {
		return nil
	}
	found := valuesOf(text)[0]
	if !fits(found) || !utf8.ValidString(text) {
		s.fail(fmt.Errorf("the solver cannot use the value %q", text))
		return nil
	}
	return found
}

// spell returns a readable value of v that matches all expressions of in, and none
// of out.
func (s *Solver) spell(v *variable, in, out []string) (string, bool) {
	in = slices.Clip(in)
	if v.invalid != "" {
		out = append(out, v.invalid)
	}
	text, ok := s.shortest(append(in, v.valid), out)
	if !ok {
		isUnusual := func(expr string) bool { return s.isUnusual(v, expr) }
		if v.unusual != "" && slices.ContainsFunc(in, isUnusual) {
			return s.shortest(append(in, v.unusual), out)
		}
		return "", false
	}
	for _, form := range v.readable {
		if s.automaton(form).matches(text) {
			break
		}
		if better, ok := s.shortest(append(in, form), out); ok {
			return better, true
		}
	}
	return text, true
}

// isUnusual reports whether expr matches no valid value of v.
func (s *Solver) isUnusual(v *variable, expr string) bool {
	usual, known := v.isUsual[expr]
	if !known {
		_, usual = s.shortest([]string{expr, v.valid}, nil)
		v.isUsual[expr] = usual
	}
	return !usual
}

func valuesOf(texts ...string) (all []*value) {
	for _, text := range texts {
		all = append(all, &value{texts: []string{text}})
	}
	return all
}
