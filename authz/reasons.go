package authz

import "slices"

// mismatchReasons explains why the clause c did not give the expected result
// for the request. If wantMatch is true, it explains why c did not match. If
// wantMatch is false, it explains why c matched.
//
// The caller must already have seen the unexpected result from matchClause(c,
// m).
func (e *requestEvaluator) mismatchReasons(c Clause, m ambiguousInputMode, wantMatch bool) []Reason {
	switch c := c.(type) {
	case And:
		return e.explainOperands(c, m, wantMatch, !wantMatch)
	case Or:
		if len(c) == 0 {
			return []Reason{{Attribute: "policy", Wanted: "at least one alternative", Got: "none"}}
		}
		return e.explainOperands(c, m, wantMatch, wantMatch)
	case *indexedOr:
		return e.mismatchReasons(c.Or, m, wantMatch)
	case *Not:
		return e.mismatchReasons(c.Clause, m.opposite(), !wantMatch)
	}
	return e.explainLeafClause(c, !wantMatch)
}

// explainOperands explains why an And or Or clause gave an unexpected result,
// by collecting the reasons from its operands. wantMatch is the expected
// result: true for a match, false for no match. Operands that gave the expected
// result are skipped.
//
// Set oneIsEnough if fixing any single operand would fix the whole clause, as
// for an Or that did not match. The reasons are then grouped in Reason.AnyOf.
func (e *requestEvaluator) explainOperands(
	operands []Clause, m ambiguousInputMode, wantMatch, oneIsEnough bool,
) []Reason {
	var choice [][]Reason
	for _, part := range operands {
		if e.matchClause(part, m) != wantMatch {
			choice = append(choice, e.mismatchReasons(part, m, wantMatch))
		}
	}
	if !oneIsEnough {
		var all reasonSet
		for _, reasons := range choice {
			all.add(reasons...)
		}
		return all.mergedReasons(" and ", e.maxListedValues)
	}
	// Merge alternatives that test the same attribute into one reason, such as
	// "GET" or "HEAD".
	var single reasonSet
	var compound [][]Reason
	for _, reasons := range choice {
		if isSingleReason(reasons) {
			single.add(reasons[0])
		} else {
			compound = append(compound, reasons)
		}
	}
	for _, x := range single.mergedReasons(" or ", e.maxListedValues) {
		compound = append(compound, []Reason{x})
	}
	if len(compound) == 1 {
		return compound[0]
	}
	// Every operand failed, so operands and choice have the same indexes.
	meter := distanceMeter{e: e}
	closest, _ := meter.closestOf(operands, m, wantMatch)
	at := slices.IndexFunc(compound, func(reasons []Reason) bool {
		want := choice[closest]
		if isSingleReason(want) {
			return isSingleReason(reasons) && reasons[0].Attribute == want[0].Attribute
		}
		return len(reasons) > 0 && len(want) > 0 && &reasons[0] == &want[0]
	})
	if at > 0 {
		first := compound[at]
		copy(compound[1:], compound[:at])
		compound[0] = first
	}
	return []Reason{{AnyOf: compound}}
}

func isSingleReason(reasons []Reason) bool { return len(reasons) == 1 && reasons[0].AnyOf == nil }

// A reasonSet shortens the explanation of why a policy did not match. It
// combines the Reason values that differ only in the expected value. For
// example, ten thousand mismatched principals become one Reason that lists the
// expected principals. For speed, that list is joined into a string only once,
// at the end.
type reasonSet struct {
	reasons  []Reason
	expected [][]string
	index    map[[2]string]int // keyed by attribute and actual value
}

func (s *reasonSet) add(reasons ...Reason) {
	for _, x := range reasons {
		subject := [2]string{x.Attribute, x.Got}
		if at, ok := s.index[subject]; ok && x.AnyOf == nil {
			if w := s.expected[at]; len(w) > 1 || w[0] != x.Wanted {
				s.expected[at] = append(w, x.Wanted)
			}
			continue
		}
		if x.AnyOf == nil {
			if s.index == nil {
				s.index = map[[2]string]int{}
			}
			s.index[subject] = len(s.reasons)
		}
		s.reasons = append(s.reasons, x)
		s.expected = append(s.expected, []string{x.Wanted})
	}
}

// mergedReasons returns the reasons that were added to s, with one Reason for
// each distinct request attribute and actual value. The Wanted field of each
// Reason lists all expected values, separated by joiner. A nonzero limit
// abbreviates long lists to limit entries.
func (s *reasonSet) mergedReasons(joiner string, limit int) []Reason {
	for i, wanted := range s.expected {
		s.reasons[i].Wanted = joinMostSimilar(wanted, s.reasons[i].Got, joiner, limit)
	}
	return s.reasons
}

// explainClauseResult explains why the clause c matched the request (result is
// true) or did not (result is false). The mode m must be the one in which c was
// evaluated. If a single operand decides an And or Or clause, only the first
// such operand is reported.
func (e *requestEvaluator) explainClauseResult(c Clause, m ambiguousInputMode, result bool) []Reason {
	var operands []Clause
	var oneIsEnough bool
	switch c := c.(type) {
	case And:
		operands = c
		oneIsEnough = !result
	case Or:
		operands = c
		oneIsEnough = result
	case *indexedOr:
		operands = c.Or
		oneIsEnough = result
	case *Not:
		return e.explainClauseResult(c.Clause, m.opposite(), !result)
	case Always:
		return nil
	default:
		return e.explainLeafClause(c, !result)
	}
	var all reasonSet
	for _, part := range operands {
		if e.matchClause(part, m) != result {
			continue
		}
		all.add(e.explainClauseResult(part, m, result)...)
		if oneIsEnough {
			break
		}
	}
	return all.mergedReasons(" and ", e.maxListedValues)
}

// explainLeafClause returns a Reason with the value that c expects and the
// value that the request has. The clause c must have no subclauses. The
// request's value is marked "(ambiguous)" if the result depends on its
// interpretation, for example if only one line of a repeated header matches.
func (e *requestEvaluator) explainLeafClause(c Clause, negated bool) []Reason {
	x := e.describeLeafClause(c)
	if negated {
		x.Wanted = "not " + x.Wanted
	}
	if e.isAmbiguous(c) {
		x.Got += " (ambiguous)"
	}
	if claim, ok := c.(*MetadataIs); ok && e.lacksTokenFor(claim) && !e.isUnknownClaim(claim) {
		x.Got += " (no token)"
	}
	return []Reason{x}
}

// isAmbiguous reports whether the result of c depends on how the request as it was sent
// is interpreted. Readings do not count, because a decision names the one that matters,
// unless that one is unknown.
func (e *requestEvaluator) isAmbiguous(c Clause) bool {
	scope := e.scope
	if !e.reading.isUnknown {
		e.scope = noReadings
	}
	differs := e.matchClause(c, certainMatch) != e.matchClause(c, possibleMatch)
	e.scope = scope
	return differs
}
