package route

import (
	"regexp/syntax"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
)

// text is a compiled StringMatcher: a pattern as policies have it, and what is known of the values that match. "": nothing.
type stringMatcher struct {
	authz.Pattern
	prefix string // what all of them begin with; case does not count here
	exact  bool   // … and that is all of the value
	// has is somewhere in each of them, if the pattern is an expression. Hundreds of routes may have one for the same field, which may be long,
	// and to look for a word takes a hundredth of what an expression does.
	requiredLiteral string
}

func exactMatcher(v string) stringMatcher {
	return stringMatcher{Pattern: authz.Exact(v), prefix: v, exact: true}
}
func prefixMatcher(v string) stringMatcher { return stringMatcher{Pattern: authz.Prefix(v), prefix: v} }

// expression compiles RE2's syntax. It must match all of a value, as Envoy's do.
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
		if part.Op != syntax.OpLiteral || part.Flags&syntax.FoldCase != 0 || len(literal) != len(part.Rune) { // what is no ASCII may stand for a byte
			continue
		}
		if i == 0 {
			t.prefix = literal
		}
		if len(literal) > len(t.requiredLiteral) {
			t.requiredLiteral = literal
		}
	}
	return t, nil
}

func (t *stringMatcher) match(v string) bool {
	return strings.Contains(v, t.requiredLiteral) && t.Match(v)
}

// equalFold compares two strings of one length without regard to the case of ASCII letters.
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
