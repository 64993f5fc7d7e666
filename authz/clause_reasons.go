package authz

// mismatchReasons explains why the clause c fails to match the request (if
// wantMatch is true), or why it matches although it should not (if wantMatch is
// false). The caller must already have evaluated c under match mode r and found
// that unwanted result.
func (e *requestEvaluator) mismatchReasons(c Clause, r matchCertainty, wantMatch bool) []Reason {
	switch c := c.(type) {
	case And:
		return e.explainAndOrMismatch(c, r, wantMatch, !wantMatch)
	case Or:
		if len(c) == 0 {
			return []Reason{{Attribute: "policy", Wanted: "at least one alternative", Got: "none"}}
		}
		return e.explainAndOrMismatch(c, r, wantMatch, wantMatch)
	case *indexedOrClause:
		return e.mismatchReasons(c.Or, r, wantMatch)
	case *Not:
		return e.mismatchReasons(c.Clause, r.negated(), !wantMatch)
	}
	return e.explainLeafClause(c, !wantMatch)
}

// mismatchReasonsForOperands explains why an And or Or clause with the given
// operands does not have the result wantMatch. It collects the reasons from
// each operand that does not have that result. Set oneIsEnough if changing a
// single operand would change the result of the whole clause. The reasons are
// then grouped in Reason.AnyOf.
func (e *requestEvaluator) explainAndOrMismatch(
	operands []Clause, r matchCertainty, wantMatch, oneIsEnough bool,
) []Reason {
	var choice [][]Reason
	for _, part := range operands {
		if e.matchClause(part, r) != wantMatch {
			choice = append(choice, e.mismatchReasons(part, r, wantMatch))
		}
	}
	if !oneIsEnough {
		var all mismatchReasonDeduplicator
		for _, reasons := range choice {
			all.add(reasons...)
		}
		return all.mergedReasons(" and ", e.maxValuesListedPerMismatch)
	}
	// Merge alternatives that test the same attribute into one reason, such as
	// "GET" or "HEAD".
	var single mismatchReasonDeduplicator
	var compound [][]Reason
	for _, reasons := range choice {
		if len(reasons) == 1 && reasons[0].AnyOf == nil {
			single.add(reasons[0])
		} else {
			compound = append(compound, reasons)
		}
	}
	for _, x := range single.mergedReasons(" or ", e.maxValuesListedPerMismatch) {
		compound = append(compound, []Reason{x})
	}
	if len(compound) == 1 {
		return compound[0]
	}
	return []Reason{{AnyOf: compound}}
}

// A mismatchReasonMerger shortens the explanation of a policy by merging the
// Reason values that have the same request attribute and the same actual value.
// For example, a policy with ten thousand principals yields one Reason. To keep
// merging cheap, the expected values are joined only once, at the end.
type mismatchReasonDeduplicator struct {
	reasons                  []Reason
	expectedValues           [][]string        // expected values of each reason
	indexByAttributeAndValue map[[2]string]int // keyed by attribute and actual value
}

func (m *mismatchReasonDeduplicator) add(reasons ...Reason) {
	for _, x := range reasons {
		subject := [2]string{x.Attribute, x.Got}
		if at, ok := m.indexByAttributeAndValue[subject]; ok && x.AnyOf == nil {
			if w := m.expectedValues[at]; len(w) > 1 || w[0] != x.Wanted {
				m.expectedValues[at] = append(w, x.Wanted)
			}
			continue
		}
		if x.AnyOf == nil {
			if m.indexByAttributeAndValue == nil {
				m.indexByAttributeAndValue = map[[2]string]int{}
			}
			m.indexByAttributeAndValue[subject] = len(m.reasons)
		}
		m.reasons, m.expectedValues = append(m.reasons, x), append(m.expectedValues, []string{x.Wanted})
	}
}

// mergedReasons returns the merged reasons, with the expected values of each
// reason joined by joiner. If limit is not zero, long lists of expected values
// are abbreviated to limit entries.
func (m *mismatchReasonDeduplicator) mergedReasons(joiner string, limit int) []Reason {
	for i, wanted := range m.expectedValues {
		m.reasons[i].Wanted = joinAbbreviated(wanted, joiner, limit)
	}
	return m.reasons
}

// explainClauseResult explains why the clause c has the given result under
// match mode r. If one operand of an And or Or determines the result, only the
// first such operand is reported.
func (e *requestEvaluator) explainClauseResult(c Clause, r matchCertainty, result bool) []Reason {
	var operands []Clause
	var oneIsEnough bool
	switch c := c.(type) {
	case And:
		operands, oneIsEnough = c, !result
	case Or:
		operands, oneIsEnough = c, result
	case *indexedOrClause:
		operands, oneIsEnough = c.Or, result
	case *Not:
		return e.explainClauseResult(c.Clause, r.negated(), !result)
	case Always:
		return nil
	default:
		return e.explainLeafClause(c, !result)
	}
	var all mismatchReasonDeduplicator
	for _, part := range operands {
		if e.matchClause(part, r) != result {
			continue
		}
		all.add(e.explainClauseResult(part, r, result)...)
		if oneIsEnough {
			break
		}
	}
	return all.mergedReasons(" and ", e.maxValuesListedPerMismatch)
}

// explainLeafClause describes how the request compares with c, a clause without
// subclauses. It marks the request's value as ambiguous if c has different
// results in certainMatch and possibleMatch mode.
func (e *requestEvaluator) explainLeafClause(c Clause, negated bool) []Reason {
	x := e.describeLeafClause(c)
	if negated {
		x.Wanted = "not " + x.Wanted
	}
	if e.matchClause(c, certainMatch) != e.matchClause(c, possibleMatch) {
		x.Got += " (ambiguous)"
	}
	return []Reason{x}
}
