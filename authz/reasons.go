package authz

// blame says what has to come out otherwise so that the clause comes out as wanted, which it does not.
func (e *evaluation) mismatchReasons(c Clause, r matchMode, want bool) []Reason {
	switch c := c.(type) {
	case And:
		return e.mismatchReasonsForParts(c, r, want, !want)
	case Or:
		if len(c) == 0 {
			return []Reason{{Attribute: "policy", Wanted: "at least one alternative", Got: "none"}}
		}
		return e.mismatchReasonsForParts(c, r, want, want)
	case *indexedOr:
		return e.mismatchReasons(c.Or, r, want)
	case *Not:
		return e.mismatchReasons(c.Clause, r.negated(), !want)
	}
	return e.leafReasons(c, !want)
}

// blameParts asks the parts that do not come out as wanted. When any of them would be enough, they are a choice.
func (e *evaluation) mismatchReasonsForParts(parts []Clause, r matchMode, want, oneIsEnough bool) []Reason {
	var choice [][]Reason
	for _, part := range parts {
		if e.matchClause(part, r) != want {
			choice = append(choice, e.mismatchReasons(part, r, want))
		}
	}
	if !oneIsEnough {
		var all reasonMerger
		for _, reasons := range choice {
			all.add(reasons...)
		}
		return all.result(" and ", e.maxListed)
	}
	// What asks about one attribute in several ways is one reason: "GET" or "HEAD".
	var single reasonMerger
	var compound [][]Reason
	for _, reasons := range choice {
		if len(reasons) == 1 && reasons[0].AnyOf == nil {
			single.add(reasons[0])
		} else {
			compound = append(compound, reasons)
		}
	}
	for _, x := range single.result(" or ", e.maxListed) {
		compound = append(compound, []Reason{x})
	}
	if len(compound) == 1 {
		return compound[0]
	}
	return []Reason{{AnyOf: compound}}
}

// merged is a list of reasons in which those about the same attribute are one. Of a policy for ten thousand principals that is one
// reason, so what they want is put together only at the end.
type reasonMerger struct {
	reasons       []Reason
	wanted        [][]string        // of each reason
	reasonIndexes map[[2]string]int // by attribute and value
}

func (m *reasonMerger) add(reasons ...Reason) {
	for _, x := range reasons {
		subject := [2]string{x.Attribute, x.Got}
		if at, ok := m.reasonIndexes[subject]; ok && x.AnyOf == nil {
			if w := m.wanted[at]; len(w) > 1 || w[0] != x.Wanted {
				m.wanted[at] = append(w, x.Wanted)
			}
			continue
		}
		if x.AnyOf == nil {
			if m.reasonIndexes == nil {
				m.reasonIndexes = map[[2]string]int{}
			}
			m.reasonIndexes[subject] = len(m.reasons)
		}
		m.reasons, m.wanted = append(m.reasons, x), append(m.wanted, []string{x.Wanted})
	}
}

// list is what there is; of what was wanted of an attribute no more than listed, if that is not 0.
func (m *reasonMerger) result(joiner string, limit int) []Reason {
	for i, wanted := range m.wanted {
		m.reasons[i].Wanted = joinAbbreviated(wanted, joiner, limit)
	}
	return m.reasons
}

// evidence says what made the clause come out as it did. Where one part settles it, the first such part is enough.
func (e *evaluation) resultReasons(c Clause, r matchMode, result bool) []Reason {
	var parts []Clause
	var oneIsEnough bool
	switch c := c.(type) {
	case And:
		parts, oneIsEnough = c, !result
	case Or:
		parts, oneIsEnough = c, result
	case *indexedOr:
		parts, oneIsEnough = c.Or, result
	case *Not:
		return e.resultReasons(c.Clause, r.negated(), !result)
	case Always:
		return nil
	default:
		return e.leafReasons(c, !result)
	}
	var all reasonMerger
	for _, part := range parts {
		if e.matchClause(part, r) != result {
			continue
		}
		all.add(e.resultReasons(part, r, result)...)
		if oneIsEnough {
			break
		}
	}
	return all.result(" and ", e.maxListed)
}

// leaf is the reason of a clause without parts.
func (e *evaluation) leafReasons(c Clause, negated bool) []Reason {
	x := e.describeLeaf(c)
	if negated {
		x.Wanted = "not " + x.Wanted
	}
	if e.matchClause(c, certainMatch) != e.matchClause(c, possibleMatch) {
		x.Got += " (ambiguous)"
	}
	return []Reason{x}
}
