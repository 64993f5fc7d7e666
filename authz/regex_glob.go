package authz

import (
	"regexp/syntax"
	"slices"
	"strings"
)

// A glob is a wildcard pattern: a sequence of literal strings separated by gaps
// that match arbitrary text. A string matches if it starts with the first
// literal, ends with the last, and contains the remaining literals in order.
// Simple regular expressions such as .*/ns/shop/.* are compiled to globs, which
// need no automaton. Positions and gap lengths are in bytes, because
// expressions match bytes.
type glob struct {
	literals []string
	// minBytesPerWildcard[i] is the minimum number of bytes between literals[i]
	// and literals[i+1].
	minBytesPerWildcard []int
}

// match reports whether v, which must not contain a newline, matches the glob.
// Matching each inner literal at its leftmost position leaves the most input
// for the remaining literals, so no backtracking is needed.
func (g *glob) match(v string) bool {
	if !strings.HasPrefix(v, g.literals[0]) {
		return false
	}
	v = v[len(g.literals[0]):]
	last := len(g.minBytesPerWildcard)
	if last == 0 {
		return v == ""
	}
	for i := 1; i < last; i++ {
		if len(v) < g.minBytesPerWildcard[i-1] {
			return false
		}
		v = v[g.minBytesPerWildcard[i-1]:]
		at := strings.Index(v, g.literals[i])
		if at < 0 {
			return false
		}
		v = v[at+len(g.literals[i]):]
	}
	return len(v) >= g.minBytesPerWildcard[last-1]+len(g.literals[last]) && strings.HasSuffix(v, g.literals[last])
}

// maxGlobsPerRegex limits the optimization that converts a regular expression
// to a list of simple wildcard patterns (globs). Alternatives and optional
// groups multiply the number of patterns: for example, (ab|cd)(ef|gh) needs
// four. The expression that istiod generates for a service account also needs
// four.
const maxGlobsPerRegex = 8

// regexToGlobs converts the regular expression expr to a list of alternative
// globs. It returns false if expr cannot be expressed as globs. Each character
// of expr represents one byte.
func regexToGlobs(expr string) ([]glob, bool) {
	if g, ok := parseSimpleGlob(expr); ok {
		return []glob{g}, true
	}
	re, err := syntax.Parse(expr, syntax.Perl)
	if err != nil {
		return nil, false
	}
	alternatives, ok := expandRegexAlternatives(re)
	if !ok {
		return nil, false
	}
	globs := make([]glob, 0, len(alternatives))
	for _, tokens := range alternatives {
		globs = append(globs, newGlob(tokens))
	}
	return globs, true
}

// A globToken is one element of a wildcard pattern. It is either a literal
// string or a gap that matches at least minWildcardLength arbitrary characters.
type globToken struct {
	literal           string
	isWildcard        bool
	minWildcardLength int
}

// expandRegexAlternatives returns the alternative token sequences that are
// equivalent to re. It returns false if re uses a construct that globs do not
// support, or if it has more than maxGlobsPerRegex alternatives.
func expandRegexAlternatives(re *syntax.Regexp) ([][]globToken, bool) {
	switch re.Op {
	case syntax.OpEmptyMatch:
		return [][]globToken{nil}, true
	case syntax.OpLiteral:
		if re.Flags&syntax.FoldCase != 0 || slices.Contains(re.Rune, '\n') {
			return nil, false
		}
		return [][]globToken{{{literal: utf8ToLatin1(string(re.Rune))}}}, true
	case syntax.OpStar, syntax.OpPlus:
		if re.Sub[0].Op != syntax.OpAnyCharNotNL {
			return nil, false
		}
		t := globToken{isWildcard: true}
		if re.Op == syntax.OpPlus {
			t.minWildcardLength = 1
		}
		return [][]globToken{{t}}, true
	case syntax.OpCapture:
		return expandRegexAlternatives(re.Sub[0])
	case syntax.OpQuest:
		with, ok := expandRegexAlternatives(re.Sub[0])
		return append(with, nil), ok && len(with) < maxGlobsPerRegex
	case syntax.OpAlternate:
		var all [][]globToken
		for _, sub := range re.Sub {
			some, ok := expandRegexAlternatives(sub)
			if all = append(all, some...); !ok || len(all) > maxGlobsPerRegex {
				return nil, false
			}
		}
		return all, true
	case syntax.OpConcat:
		all := [][]globToken{nil}
		for _, sub := range re.Sub {
			tails, ok := expandRegexAlternatives(sub)
			if !ok || len(all)*len(tails) > maxGlobsPerRegex {
				return nil, false
			}
			all = crossProductOfGlobs(all, tails)
		}
		return all, true
	}
	return nil, false
}

// parseSimpleGlob converts an expression that consists only of literals and .*
// to a glob without running the regexp parser. It returns false for any other
// expression. istiod uses this form to match a namespace, and one set may
// contain a hundred thousand such expressions.
func parseSimpleGlob(expr string) (glob, bool) {
	literals := strings.Split(expr, ".*")
	for i, literal := range literals {
		if strings.ContainsAny(literal, "\\.+*?()|[]{}^$\n") {
			return glob{}, false
		}
		if literal == "" && i > 0 && i < len(literals)-1 {
			return glob{}, false // leave adjacent gaps to newGlob
		}
		literals[i] = utf8ToLatin1(literal)
	}
	return glob{literals, make([]int, len(literals)-1)}, true
}

func crossProductOfGlobs(heads, tails [][]globToken) [][]globToken {
	var all [][]globToken
	for _, head := range heads {
		for _, tail := range tails {
			all = append(all, slices.Concat(head, tail))
		}
	}
	return all
}

// newGlob builds a wildcard pattern from a sequence of literal strings and
// wildcards. Consecutive literals are concatenated. Consecutive wildcards
// become one wildcard, whose minimum length is the sum of their minimum
// lengths.
func newGlob(tokens []globToken) glob {
	g := glob{literals: []string{""}}
	afterGap := false
	for _, t := range tokens {
		last := len(g.literals) - 1
		switch {
		case !t.isWildcard:
			g.literals[last] += t.literal
			afterGap = afterGap && t.literal == ""
		case afterGap:
			g.minBytesPerWildcard[last-1] += t.minWildcardLength
		default:
			g.literals = append(g.literals, "")
			g.minBytesPerWildcard = append(g.minBytesPerWildcard, t.minWildcardLength)
			afterGap = true
		}
	}
	return g
}
