package authz

import (
	"regexp"
	"strings"
)

// Rules returns the policies of s in evaluation order, for tools that analyze
// them. If http is false, they are the policies for a TCP connection; see
// [Request].HTTP. A nil set has no rules.
//
// The clauses have the meaning that s gives them, but not always the form that
// they were compiled from. For example, a host pattern that denies ignores case.
// They share memory with s, and must not be modified.
func (s *PolicySet) Rules(http bool) []Rule {
	if s == nil {
		return nil
	}
	var rules []Rule
	for _, p := range s.forRequest(&Request{HTTP: http}).policies {
		policy := Policy{
			Name:        p.name,
			Permissions: plainClauses(p.ambiguityMode, p.permissions),
			Principals:  plainClauses(p.ambiguityMode, p.principals),
		}
		rules = append(rules, Rule{Action: p.onMatch.Action, Policy: policy})
	}
	return rules
}

// plainClauses returns clauses as they are evaluated in mode m, without indexes.
func plainClauses(m ambiguousInputMode, clauses ...Clause) []Clause {
	out := make([]Clause, len(clauses))
	for i, clause := range clauses {
		out[i] = clause
		switch c := clause.(type) {
		case And:
			out[i] = And(plainClauses(m, c...))
		case Or:
			out[i] = Or(plainClauses(m, c...))
		case *indexedOr:
			out[i] = Or(plainClauses(m, c.Or...))
		case *Not:
			out[i] = &Not{Clause: plainClauses(m.opposite(), c.Clause)[0]}
		case *Header:
			if c.hostPattern != nil && (m == possibleMatch) != c.Invert {
				folded := *c
				folded.Pattern = *c.hostPattern
				out[i] = &folded
			}
		}
	}
	return out
}

// Regexp returns an expression for package regexp that fully matches the same
// values as p, if each byte of a value is read as one rune. It returns "" for a
// pattern from [AddressIn].
func (p *Pattern) Regexp() string {
	switch p.matchOp {
	case opAddressInRanges:
		return ""
	case opRegex:
		expr, _ := toLatin1Regex(p.textToMatch) // Regex has checked it
		return "(?:" + expr + ")"
	}
	var b strings.Builder
	b.WriteString("(?s)")
	if p.matchOp == opSuffix || p.matchOp == opContains {
		b.WriteString(".*")
	}
	for _, c := range regexp.QuoteMeta(latin1ToUTF8(p.textToMatch)) {
		// The flag (?i) would also fold letters that are not ASCII.
		if p.ignoreCase && 'a' <= c && c <= 'z' {
			b.WriteString(string([]rune{'[', c, c - 'a' + 'A', ']'}))
		} else {
			b.WriteRune(c)
		}
	}
	if p.matchOp == opPrefix || p.matchOp == opContains {
		b.WriteString(".*")
	}
	return b.String()
}

// Regexp returns an expression for package regexp that fully matches the same
// paths as t.
func (t *Template) Regexp() string {
	var b strings.Builder
	for _, part := range t.pathPrefixTokens {
		if part == segmentWildcard {
			b.WriteString("[" + segmentPunctuation + "a-zA-Z0-9]+")
		} else {
			b.WriteString(regexp.QuoteMeta(part))
		}
	}
	if t.multiSegment {
		b.WriteString("[" + segmentPunctuation + "a-zA-Z0-9/]*")
	}
	return b.String() + regexp.QuoteMeta(t.literalSuffix)
}
