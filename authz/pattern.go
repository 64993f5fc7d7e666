package authz

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// A Pattern tests a string, like envoy.type.matcher.v3.StringMatcher. Create
// one with [Exact], [Prefix], [Suffix], [Contains] or [Regex]. A Pattern is
// immutable. The zero Pattern matches only the empty string.
type Pattern struct {
	matchOp     stringMatchType
	ignoreCase  bool           // applies to ASCII letters only
	textToMatch string         // lowercase if ignoreCase is set
	displayText string         // original spelling; if empty, use textToMatch
	regex       *compiledRegex // for opRegex
	// addressRanges holds the address ranges for opAddressInRanges.
	addressRanges []netip.Prefix
	anySpelling   *Pattern // for a path; set by prepareSpellings
}

type stringMatchType uint8

const (
	opExact stringMatchType = iota
	opPrefix
	opSuffix
	opContains
	opRegex
	opAddressInRanges
)

// Exact returns a pattern that matches only the string s.
func Exact(s string) Pattern { return Pattern{matchOp: opExact, textToMatch: s} }

// Prefix returns a pattern that matches strings that start with s.
func Prefix(s string) Pattern { return Pattern{matchOp: opPrefix, textToMatch: s} }

// Suffix returns a pattern that matches strings that end with s.
func Suffix(s string) Pattern { return Pattern{matchOp: opSuffix, textToMatch: s} }

// Contains returns a pattern that matches strings that contain s.
func Contains(s string) Pattern { return Pattern{matchOp: opContains, textToMatch: s} }

// Regex returns a pattern that matches strings that the RE2 expression expr
// matches in full, like Envoy's safe_regex. A dot does not match a newline
// unless the expression sets (?s). Every byte is treated as one character, as
// in RE2's Latin-1 mode. Regex returns an error if expr is invalid or longer
// than 16 KiB.
//
// Expressions that consist only of literals, .* and .+, possibly in optional
// groups, are evaluated with plain string operations.
func Regex(expr string) (Pattern, error) {
	x, err := compileRegex(expr)
	if err != nil {
		return Pattern{}, err
	}
	return Pattern{matchOp: opRegex, textToMatch: expr, regex: x}, nil
}

// AddressIn returns a pattern that matches a string if it is an IP address in
// one of the given ranges.
//
// An IPv4-mapped address such as ::ffff:10.0.0.1 is handled conservatively,
// because only some software treats it as 10.0.0.1. A rule that allows requests
// tests only the IPv6 address as written. A rule that denies requests also
// tests the IPv4 form.
func AddressIn(ranges ...netip.Prefix) Pattern {
	return Pattern{matchOp: opAddressInRanges, textToMatch: fmt.Sprint(ranges), addressRanges: slices.Clone(ranges)}
}

// IgnoreCase returns a copy of p that compares ASCII letters
// case-insensitively. It has no effect on address patterns. As in Envoy, it
// also has no effect on regular expressions; use (?i) inside the expression
// instead.
func (p Pattern) IgnoreCase() Pattern {
	if p.matchOp < opRegex {
		p.ignoreCase = true
		p.displayText = p.textToMatch
		p.textToMatch = lowerASCII(p.textToMatch)
	}
	return p
}

// caseInsensitive returns a copy of p that ignores case. Unlike
// [Pattern.IgnoreCase], it also converts regular expressions. It returns nil if
// p already ignores case, if p matches IP ranges, or if the converted
// expression is too long to compile.
func (p Pattern) caseInsensitive() *Pattern {
	switch {
	case p.ignoreCase || p.matchOp == opAddressInRanges:
		return nil
	case p.matchOp != opRegex:
		p = p.IgnoreCase()
	default:
		folded, err := Regex("(?i)" + p.textToMatch)
		if err != nil { // the (?i) prefix made it too long
			return nil
		}
		p = folded
	}
	return &p
}

// Match reports whether v matches the pattern. The result is the same as
// Envoy's.
func (p *Pattern) Match(v string) bool { return p.match(v, certainMatch) }

func (p *Pattern) match(v string, m ambiguousInputMode) bool {
	if p.ignoreCase {
		return p.matchIgnoringCase(v)
	}
	switch p.matchOp {
	case opExact:
		return v == p.textToMatch
	case opPrefix:
		return strings.HasPrefix(v, p.textToMatch)
	case opSuffix:
		return strings.HasSuffix(v, p.textToMatch)
	case opContains:
		return strings.Contains(v, p.textToMatch)
	case opAddressInRanges:
		return addressStringInRanges(v, p.addressRanges, m)
	default:
		return p.regex.match(v)
	}
}

func addressStringInRanges(v string, ranges []netip.Prefix, m ambiguousInputMode) bool {
	addr, err := netip.ParseAddr(v)
	return err == nil &&
		slices.ContainsFunc(ranges, func(rng netip.Prefix) bool { return addressInRange(addr, rng, m) })
}

func (p *Pattern) matchIgnoringCase(v string) bool {
	n := len(p.textToMatch)
	if len(v) < n {
		return false
	}
	switch p.matchOp {
	case opExact:
		return len(v) == n && equalFoldASCII(v, p.textToMatch)
	case opPrefix:
		return equalFoldASCII(v[:n], p.textToMatch)
	case opSuffix:
		return equalFoldASCII(v[len(v)-n:], p.textToMatch)
	default:
		for i := 0; i+n <= len(v); i++ {
			if equalFoldASCII(v[i:i+n], p.textToMatch) {
				return true
			}
		}
		return false
	}
}

// String describes the pattern for use in an explanation, for example prefix
// "/api".
func (p *Pattern) String() string {
	form := [...]string{
		opExact:    "",
		opPrefix:   "prefix ",
		opSuffix:   "suffix ",
		opContains: "containing ",
		opRegex:    "regex ",
	}
	if p.matchOp == opAddressInRanges {
		return "an address in " + p.textToMatch
	}
	s := form[p.matchOp] + strconv.Quote(cmp.Or(p.displayText, p.textToMatch))
	if p.ignoreCase {
		s += " in any case"
	}
	return s
}

// equalFoldASCII reports whether v equals lower, ignoring ASCII case. The
// string lower must be lowercase and have the same length as v.
func equalFoldASCII(v, lower string) bool {
	for i := range len(v) {
		if lowerByte(v[i]) != lower[i] {
			return false
		}
	}
	return true
}

func lowerASCII(s string) string {
	first := 0
	for first < len(s) && (s[first] < 'A' || s[first] > 'Z') {
		first++
	}
	if first == len(s) {
		return s
	}
	b := []byte(s)
	for i := first; i < len(b); i++ {
		b[i] = lowerByte(b[i])
	}
	return string(b)
}

func lowerByte(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + ('a' - 'A')
	}
	return c
}
