package authz

import (
	"net/netip"
	"reflect"
	"strings"
	"testing"
)

// TestRegexMatches verifies that an expression has the same meaning whether it
// is evaluated as globs or with the regexp package.
func TestRegexMatches(t *testing.T) {
	for _, c := range []struct {
		expr    string
		yes, no []string
	}{
		{"a.*.*b", []string{"ab", "axb"}, []string{"a", "abx"}},
		{"a.+.+b", []string{"axxb"}, []string{"axb"}},
		{"a.+b.+c.*d", []string{"axbxcd", "abbccdd"}, []string{"a", "ab", "axb", "abxcd", "axbcd", "axbxd"}},
		{".*ab.*ba", []string{"abba"}, []string{"aba", "ba"}},
		{"(.+)(.*)a(.+)", []string{"xax"}, []string{"ax", "xa"}},
		{"a*", []string{"", "aa"}, []string{"b"}},
		{`a\.b`, []string{"a.b"}, []string{"axb"}},
		{"a\nb", []string{"a\nb"}, []string{"ab"}},
		{".*", []string{""}, []string{"\n", "\na", "a\n"}},
		{"(x[ab])?c", []string{"c", "xac"}, []string{"xc"}},
		{"ab|c[de]f", []string{"ab", "cdf"}, []string{"cf"}},
		{"ab|cd|ef|gh|ij|kl|mn|op|qr", []string{"ab", "qr"}, []string{"", "abcd"}},
		{`[\x80a]`, []string{"\x80"}, []string{"\x81"}},
		{"\x80", []string{"\x80"}, []string{"\xc2\x80"}},
		{`(?i)[^\x00-\xff]|a`, []string{"A"}, []string{"", "\x00", "\xff"}},
		// A range may end with "[", which then does not start a named class.
		{`[+-[:a:]`, []string{"+", "[", "a"}, []string{"b"}},
		{`(?i)[Z-[:a:]]`, []string{"z]", "A]"}, []string{"z", "b]"}},
		// None of these contains an escape for a value larger than a byte.
		{`\x{ff}`, []string{"\xff"}, []string{"ÿ"}},
		{`\a100}`, []string{"\a100}"}, []string{""}},
		{`\Q\x{100}`, []string{`\x{100}`}, []string{""}},
		{`\Qa\Ex{100}`, []string{"a" + strings.Repeat("x", 100)}, []string{"ax"}},
	} {
		p := mustRegex(t, c.expr)
		for _, v := range c.yes {
			if !p.Match(v) {
				t.Errorf("%q does not match %q", c.expr, v)
			}
		}
		for _, v := range c.no {
			if p.Match(v) {
				t.Errorf("pattern %q: Match(%q) = true, want false", c.expr, v)
			}
		}
	}
}

func TestRegexErrorMessages(t *testing.T) {
	const wide = `invalid escape \x{100}: regular expressions match bytes, so the value must not exceed 255`
	for expr, want := range map[string]string{
		`\x{100}`:                  wide,
		`\d\x{100}`:                wide,
		`\\\x{100}`:                wide,
		`\x{41}\x{100}`:            wide,
		`\Q\E\x{100}`:              wide,
		`a\Qb\\E\x{100}`:           wide,
		`\x{100`:                   "error parsing regexp: invalid escape sequence: `\\x{100`",
		`a\`:                       "error parsing regexp: trailing backslash at end of expression: ``",
		"(a":                       "error parsing regexp: missing closing ): `(a`",
		strings.Repeat("a", 16385): "regular expression is too long: 16385 bytes, the limit is 16384",
	} {
		if _, err := Regex(expr); err == nil || err.Error() != want {
			t.Errorf("Regex(%.20q) error = %v, want %s", expr, err, want)
		}
	}
}

// TestUnterminatedQuoteIsRejected verifies that a \Q without \E is an error.
// Such a quote swallows the anchor that is appended to the expression, and must
// not yield a pattern that matches nothing.
func TestUnterminatedQuoteIsRejected(t *testing.T) {
	if _, err := Regex(`[ab]\Qc`); err == nil || !strings.Contains(err.Error(), "missing closing )") {
		t.Error(err)
	}
}

// TestRegexOfMaxLengthCompiles verifies that an expression of the maximum
// length compiles. In a host clause, adding (?i) would exceed the limit, so the
// expression is used unchanged.
func TestRegexOfMaxLengthCompiles(t *testing.T) {
	host := strings.Repeat("a", maxRegexLength)
	clause := &Header{Name: "host", Pattern: mustRegex(t, host)}
	if singleClausePolicyAllows(Deny, clause, 1, &Request{HTTP: true, Authority: host}) ||
		!singleClausePolicyAllows(Deny, clause, 1, &Request{HTTP: true}) {
		t.Error("the regex does not select exactly its host, want only that host denied")
	}
}

// TestRegexIsConvertedToAtMostEightGlobs verifies that a regular expression is
// converted to simple wildcard patterns (globs) only if at most eight patterns
// are needed. The limit must apply equally to patterns that result from "|",
// from optional groups, and from combining several groups.
func TestRegexIsConvertedToAtMostEightGlobs(t *testing.T) {
	const seven = "ab|cd|ef|gh|ij|kl|mn"
	for expr, want := range map[string]int{
		seven + "|op":            8,
		seven + "|op|qr":         0,
		"(" + seven + ")?":       8,
		"(" + seven + "|op)?":    0,
		"(ab|cd)(ef|gh)(ij|kl)":  8,
		"(ab|cd|ef)(gh|ij|kl)":   0,
		"spiffe://td/ns/shop/.*": 1,
	} {
		if got := len(mustRegex(t, expr).regex.globs); got != want {
			t.Errorf("%s: %d globs, want %d", expr, got, want)
		}
	}
}

// TestRegexCompilesToExpectedGlob verifies the wildcard pattern (glob) that a
// regular expression is compiled to. Adjacent wildcards and adjacent literals
// must be merged. Literals separated by single .* wildcards must be converted
// without the regexp parser.
func TestRegexCompilesToExpectedGlob(t *testing.T) {
	for _, c := range []struct {
		expr  string
		want  glob
		plain bool
	}{
		{".*", glob{[]string{"", ""}, []int{0}}, true},
		{".*/ns/shop/.*", glob{[]string{"", "/ns/shop/", ""}, []int{0, 0}}, true},
		{"a.*b.*c", glob{[]string{"a", "b", "c"}, []int{0, 0}}, true},
		{"a.*.*b", glob{[]string{"a", "b"}, []int{0}}, false},
		{"a.+(.*).+(b)c", glob{[]string{"a", "bc"}, []int{2}}, false},
	} {
		got, ok := regexToGlobs(c.expr)
		if !ok {
			t.Errorf("%s: regexToGlobs() failed, want %v", c.expr, c.want)
			continue
		}
		if want := []glob{c.want}; !reflect.DeepEqual(got, want) {
			t.Errorf("%s: regexToGlobs() = %v, want %v", c.expr, got, want)
		}
		if _, plain := parseSimpleGlob(c.expr); plain != c.plain {
			t.Errorf("%s: parseSimpleGlob() ok = %t, want %t", c.expr, plain, c.plain)
		}
	}
	if got, ok := regexToGlobs("(a"); ok {
		t.Errorf(`regexToGlobs("(a") = %v, true, want false`, got)
	}
}

// TestIgnoreCaseFlagEndsWithGroup verifies that (?i) applies until the end of
// its group, and only to letters and character classes.
func TestIgnoreCaseFlagEndsWithGroup(t *testing.T) {
	for expr, want := range map[string]string{
		`(?s)\Qa.\E`:          `(?s)\Qa.\E`,
		"(?i)@azAZ`{é":        "(?)@[aA][zZ][Aa][Zz]`{é",
		`(?i)\Aa\b\B\z`:       `(?)\A[aA]\b\B\z`,
		`(?i)\Q(a[\Eb`:        `(?)\([aA]\[[bB]`,
		`(?i:a)\Qb\E[c]\x64`:  `(?:[aA])b[c]\x64`,
		"(?i)(a(?-i)b)c":      "(?)([aA](?)b)[cC]",
		"((?i)(a)b)c":         "((?)([aA])[bB])c",
		"(?i:(?P<n>a)b)c":     "(?:(?P<n>[aA])[bB])c",
		"(?i)(?<n>(?-i)a)b":   "(?)(?<n>(?)a)[bB]",
		"(?i:(?s)a)b":         "(?:(?s)[aA])b",
		"(?i)(?:a)(?-i:b)c":   "(?)(?:[aA])(?:b)[cC]",
		"(?i)(?s-im:a)(is)":   "(?)(?s-m:a)([iI][sS])",
		`(?i)\x41b`:           `(?)[\x{41}-\x{41}\x{61}-\x{61}][bB]`,
		`(?i)\d`:              `(?)[\x{30}-\x{39}]`,
		`(?i)\xff`:            `(?)[\x{ff}-\x{ff}]`,
		`(?i)[^a]`:            `(?)[\x{0}-\x{40}\x{42}-\x{60}\x{62}-\x{ff}]`,
		`(?i)[^\x{0}-\x{ff}]`: `(?)[^\x{0}-\x{10ffff}]`,
	} {
		if got, err := expandCaseFolding(expr); err != nil || got != want {
			t.Errorf("expandCaseFolding(%q) = %s, %v; want %s", expr, got, err, want)
		}
	}
}

// TestRegexTokenLengthsMatchGoParser verifies that regexEscapeSequenceLen and
// charClassLen find the same token boundaries as regexp/syntax. In each case, a
// space marks the end of the first token.
func TestRegexTokenLengthsMatchGoParser(t *testing.T) {
	for _, row := range []string{
		`\. a`, `\d {2}`, `\é a`, `\/ 0`, `\x41 1`, `\x{41} {2}`, `\pL u`, `\PL u`, `\p{Lu} a`, `\P{Lu} a`,
		`\0 `, `\0 8`, `\0 /`, `\01 `, `\007 7`, `\700 0`, `\177 0`,
		`[a] ]`, `[^a] ]`, `[^^] ]`, `[]] ]`, `[]a] ]`, `[^]] ]`, `[a\]b] ]`, `[\\] ]`, `[é] ]`,
		`[[:alpha:]] ]`, `[[:alpha:][:digit:]x] ]`, `[[:a] b`, `[[:] a`, `[[:a:]] ]`, `[[a] :]`, `[a:] :]`,
		`[a-] ]`, `[-a] ]`, `[a-z] ]`, `[+-\]] ]`, `[+-[:a:] ]`, `[\t-[:a:] ]`, `[]-a] ]`,
		`[a-z-[:alpha:]] ]`, `[a-é-[:alpha:]] ]`, `[\d-[:alpha:]] ]`, `[\pL-[:alpha:]] ]`,
		`[[:digit:]-[:alpha:]] ]`, `[ad-[:a:] ]`,
	} {
		piece, rest, _ := strings.Cut(row, " ")
		length := charClassLen
		if piece[0] == '\\' {
			length = regexEscapeSequenceLen
		}
		if got := length(piece + rest); got != len(piece) {
			t.Errorf("%s%s: the first piece has %d bytes, want %s", piece, rest, got, piece)
		}
	}
}

// TestIPRangePatternStillMatchesWithIgnoreCase verifies that calling IgnoreCase
// on a pattern from AddressIn does not break its IP range matching. The test
// checks the pattern directly and in a DENY rule on the Host header.
func TestIPRangePatternStillMatchesWithIgnoreCase(t *testing.T) {
	ranges := []netip.Prefix{netip.MustParsePrefix("2001:db8::/32")}
	p := AddressIn(ranges...).IgnoreCase()
	ranges[0] = netip.Prefix{} // the pattern has a copy
	if !p.Match("2001:DB8::1") ||
		singleClausePolicyAllows(Deny, &Header{Name: "host", Pattern: p}, 1, &Request{HTTP: true, Authority: "2001:DB8::1"}) {
		t.Errorf("%s does not match", &p)
	}
}

// TestIgnoreCaseFoldsOnlyLetters verifies that IgnoreCase folds A to Z but not
// the adjacent ASCII characters.
func TestIgnoreCaseFoldsOnlyLetters(t *testing.T) {
	for text, want := range map[[2]string]bool{
		{"AZ", "az"}: true, {"az", "AZ"}: true, {"@", "`"}: false, {"[", "{"}: false,
	} {
		for _, p := range []Pattern{Exact(text[0]), Prefix(text[0]), Suffix(text[0]), Contains(text[0])} {
			if p = p.IgnoreCase(); p.Match(text[1]) != want {
				t.Errorf("pattern %s: Match(%q) = %v, want %v", &p, text[1], !want, want)
			}
		}
	}
}
