package route

import (
	"regexp/syntax"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
)

// A stringMatcher is the compiled form of an xDS StringMatcher. The embedded
// [authz.Pattern] does the matching. The other fields allow most non-matching
// values to be rejected quickly. They hold a prefix and a substring that every
// matching value must contain, and are empty if the pattern has none.
type stringMatcher struct {
	authz.Pattern
	requiredPrefix string // common to all matches, ignoring case
	isExactMatch   bool   // requiredPrefix is the entire value
	// requiredSubstring is a substring of every value that matches a regular
	// expression. Hundreds of routes may test the same long header, and a
	// substring search is about 100 times faster than a regular expression.
	requiredSubstring string
}

func exactMatcher(v string) stringMatcher {
	return stringMatcher{Pattern: authz.Exact(v), requiredPrefix: v, isExactMatch: true}
}
func prefixMatcher(v string) stringMatcher {
	return stringMatcher{Pattern: authz.Prefix(v), requiredPrefix: v}
}

// compileRegexMatcher compiles the RE2 expression expr. As in Envoy, it must
// match the entire value.
func compileRegexMatcher(expr string) (stringMatcher, error) {
	p, err := authz.Regex(expr)
	if err != nil {
		return stringMatcher{}, err
	}
	t := stringMatcher{Pattern: p}
	parsed, err := syntax.Parse(expr, syntax.Perl)
	if err != nil {
		return t, err
	}
	parts := []*syntax.Regexp{parsed}
	if parsed.Op == syntax.OpConcat {
		parts = parsed.Sub
	}
	if parts[0].Op == syntax.OpBeginText {
		parts = parts[1:]
	}
	for i, part := range parts {
		literal := string(part.Rune)
		// A non-ASCII rune may match an invalid UTF-8 byte.
		if part.Op != syntax.OpLiteral || part.Flags&syntax.FoldCase != 0 || len(literal) != len(part.Rune) {
			continue
		}
		if i == 0 {
			t.requiredPrefix = literal
		}
		if len(literal) > len(t.requiredSubstring) {
			t.requiredSubstring = literal
		}
	}
	return t, nil
}

func (t *stringMatcher) match(v string) bool {
	return strings.Contains(v, t.requiredSubstring) && t.Match(v)
}

// equalFold reports whether a and b, which must have the same length, are equal
// ignoring ASCII case.
func equalFold(a, b string) bool {
	for i := 0; i < len(a); i++ {
		if lowerASCII(a[i]) != lowerASCII(b[i]) {
			return false
		}
	}
	return true
}

func lowerASCII(c byte) byte {
	if c >= 'A' && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}
