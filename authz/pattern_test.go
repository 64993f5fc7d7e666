package authz

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestPattern(t *testing.T) {
	for _, c := range []struct {
		pattern   Pattern
		yes, no   []string
		described string
	}{
		{Exact("Ab"), []string{"Ab"}, []string{"", "ab", "Abc"}, `"Ab"`},
		{Prefix("Ab"), []string{"Ab", "Abc"}, []string{"A", "abc"}, `prefix "Ab"`},
		{Suffix("Ab"), []string{"Ab", "cAb"}, []string{"b", "cab"}, `suffix "Ab"`},
		{Contains("Ab"), []string{"Ab", "cAbc"}, []string{"A b", "cab"}, `containing "Ab"`},
		{Exact("Ab").IgnoreCase(), []string{"Ab", "aB"}, []string{"", "abc"}, `"Ab" in any case`},
		{Prefix("Ab").IgnoreCase(), []string{"AB", "abc"}, []string{"a", "cab"}, `prefix "Ab" in any case`},
		{Suffix("Ab").IgnoreCase(), []string{"aB", "cAB"}, []string{"b", "abc"}, `suffix "Ab" in any case`},
		{Contains("Ab").IgnoreCase(), []string{"aB", "cABc"}, []string{"", "a", "acb"}, `containing "Ab" in any case`},
		// Only ASCII letters are folded: the Kelvin sign does not match k, and
		// Ä does not match ä.
		{Exact("kä").IgnoreCase(), []string{"Kä"}, []string{"\u212aä", "kÄ"}, `"kä" in any case`},
		{mustRegex(t, "a|b"), []string{"a", "b"}, []string{"", "ab", "a\n"}, `regex "a|b"`},
		{mustRegex(t, "A").IgnoreCase(), []string{"A"}, []string{"a"}, `regex "A"`},
		{mustRegex(t, "(?i)A"), []string{"A", "a"}, []string{"aa"}, `regex "(?i)A"`},
		{mustRegex(t, ".+"), []string{"a", "é", "\xff"}, []string{"", "a\nb"}, `regex ".+"`},
		{mustRegex(t, "(?s).+"), []string{"a\nb", "\xff"}, []string{""}, `regex "(?s).+"`},
		{Pattern{}, []string{""}, []string{"a"}, `""`},
	} {
		for _, v := range c.yes {
			if !c.pattern.Match(v) {
				t.Errorf("%s does not match %q", &c.pattern, v)
			}
		}
		for _, v := range c.no {
			if c.pattern.Match(v) {
				t.Errorf("pattern %s: Match(%q) = true, want false", &c.pattern, v)
			}
		}
		if got := c.pattern.String(); got != c.described {
			t.Errorf("String() = %s, want %s", got, c.described)
		}
	}
}

func TestRegexErrors(t *testing.T) {
	for _, expr := range []string{"(", "a)|(b", `\C`, "(?=a)", strings.Repeat("a", maxRegexLength+1)} {
		if _, err := Regex(expr); err == nil {
			t.Errorf("Regex(%.20q) succeeded, want an error", expr)
		}
	}
}

// TestRegexMatchesLatin1Bytes verifies that regular expressions behave as in
// Envoy 1.40: each byte is one character, and only ASCII letters are
// case-folded.
func TestRegexMatchesLatin1Bytes(t *testing.T) {
	for expr, want := range map[string][]string{
		".":                   {"\xe9", "\xc3", "\xa9", "\xc9"},
		"..":                  {"é", "É", "α"},
		`\x{e9}`:              {"\xe9"},
		"[é]":                 {"\xc3", "\xa9"},
		"é":                   {"é"},
		"é+":                  {"é", "é\xa9"},
		"é{2}":                {"é\xa9"},
		"(?i)É":               {"É"},
		`(?i)\x{c9}`:          {"\xc9"},
		`\pL`:                 {"\xe9", "\xc3", "\xc9"},
		`\p{Greek}`:           {},
		`[^\x{e9}]`:           {"\xc3", "\xa9", "\xc9"},
		"[à-ü]+":              {"é", "\xc3", "\xa9", "é\xa9", "éé"},
		`\W+`:                 {"é", "\xe9", "\xc3", "\xa9", "é\xa9", "\xc9", "É", "α", "\u212a", "éé"},
		"(?i)k":               {},
		"(?i)é":               {"é"},
		`(?i)\x{e9}`:          {"\xe9"},
		`(?i)[\x{e9}]`:        {"\xe9"},
		`(?i)[^\x{e9}]`:       {"\xc3", "\xa9", "\xc9"},
		`(?i)(\x{e9}|a)`:      {"\xe9"},
		`\x{e9}|\x{c9}`:       {"\xe9", "\xc9"},
		`(?i)\p{Lu}`:          {"\xc3", "\xc9"},
		`(?i)\P{Lu}`:          {"\xe9", "\xa9"},
		"(?i)\u212a":          {"\u212a"},
		"(?i:\xe9)|\u212a":    {"\xe9", "\u212a"},
		`[\x{80}-\x{ff}]+`:    {"é", "\xe9", "\xc3", "\xa9", "é\xa9", "\xc9", "É", "α", "\u212a", "éé"},
		"(?s).":               {"\xe9", "\xc3", "\xa9", "\xc9"},
		`\Qé\E`:               {"é"},
		".*\xc3\xa9.{1}|[^/]": {"\xe9", "\xc3", "\xa9", "é\xa9", "\xc9"},
	} {
		p := mustRegex(t, expr)
		for _, v := range []string{"é", "\xe9", "\xc3", "\xa9", "é\xa9", "\xc9", "É", "α", "\u212a", "éé"} {
			if got := p.Match(v); got != slices.Contains(want, v) {
				t.Errorf("pattern %s: Match(%q) = %v, want %v", expr, v, got, !got)
			}
		}
	}
	for _, expr := range []string{`\x{100}`, `a\x{2028}`, `[a-\x{100}]`, `\C`} {
		if p, err := Regex(expr); err == nil {
			t.Errorf("Regex(%q) = %v, want an error", expr, p)
		}
	}
	mustRegex(t, `\\x{100}`) // an escaped backslash
	mustRegex(t, `\Q\x{100}\E`)
}

// TestExpandCaseFolding verifies how (?i) is expanded at different positions in
// an expression.
func TestExpandCaseFolding(t *testing.T) {
	for expr, want := range map[string]string{
		"abc":           "abc",
		"(?i)ab":        "(?)[aA][bB]",
		"(?i:a)b":       "(?:[aA])b",
		`(?i)\Qa.\E+`:   `(?)[aA]\.+`,
		`(?i)[^\x00-y]`: `(?)[\x{7b}-\x{ff}]`,
		"(?is-U:1)":     "(?s-U:1)",
		// An octal escape has at most three digits and may end the expression.
		`(?i)1\0`:            `(?)1[\x{0}-\x{0}]`,
		`(?i)\0127`:          `(?)[\x{a}-\x{a}]7`,
		"((?i)1)a":           "((?)1)a",
		"(?i)(?-i)a":         "(?)(?)a",
		"(?i)(?P<ab>-)(?<c>": `(?)(?P<ab>-)(?<c>`,
	} {
		if got, err := expandCaseFolding(expr); err != nil || got != want {
			t.Errorf("expandCaseFolding(%q) = %s, %v, want %v", expr, got, err, want)
		}
	}
}

func FuzzWithoutFolding(f *testing.F) {
	for _, expr := range []string{
		"(?i)abc", "a(?i)b|c", "(a(?i:b(?-i)c)d)e", `(?i)\Qa.b\Ec+`, `(?i)[]a-]`, "(?i)[^]a]", `(?i)[a\]b]`,
		"(?i)[[:upper:]x]", "(?i)[[:^upper:]]",
		`(?i)\x41\x{42}\103`, `(?i)\pL\p{Lu}\P{^Lu}`, "(?P<name>(?i)k)s", "(?i)a{1,2}b*?", `(?i)\bA\z`, "(?i)é",
		"(?i)[k-s]", `(?i)\d\W`, "(?si)a.",
		"[+-[:a:]", "(?i)[+-[:a:]]", `(?i)[\d-[:alpha:]]`,
	} {
		f.Add(expr, "aBc")
	}
	f.Fuzz(func(t *testing.T, expr, v string) {
		expr = latin1ToUTF8(expr)
		v = strings.ToValidUTF8(v, "")
		plain, err := regexp.Compile(expr)
		if _, wide := findNonLatin1Escape(expr); err != nil || wide || !isASCII(v) || len(expr) > 50 {
			return
		}
		written, err := expandCaseFolding(expr)
		if err != nil {
			t.Fatalf("expandCaseFolding(%q) failed: %v", expr, err)
		}
		re, err := regexp.Compile(written)
		if err != nil {
			if strings.Contains(err.Error(), "too large") {
				return
			}
			t.Fatalf("compiling %q, the expansion of %q: %v", written, expr, err)
		}
		if got, want := re.MatchString(v), plain.MatchString(v); got != want {
			t.Errorf("%q expanded to %q: MatchString(%q) = %v, want %v", expr, written, v, got, want)
		}
	})
}

// TestRegexesCompiledToGlobs verifies that the expressions that istiod
// generates, and similar ones, are compiled to globs, and that all others use
// the regexp package.
func TestRegexesCompiledToGlobs(t *testing.T) {
	for expr, want := range map[string]bool{
		".+":                     true,
		".*":                     true,
		"abc":                    true,
		"":                       true,
		".*/ns/shop/.*":          true,
		".*/ns/shop.*/.*":        true,
		"spiffe://.*/sa/x":       true,
		"a.*b.+c.*":              true,
		"(?:a|b)c":               false, // parsed as a class; too rare to optimize
		"(ab|cd)e":               true,
		"spiffe://a[^/]*b/.*":    false,
		"a.b":                    false,
		".+.+":                   true,
		"(?i)abc":                false,
		"(?s).*":                 false,
		"a\\n.*":                 false,
		"\ufffd":                 true,
		"^a.*$":                  false,
		"(a|.*b)?(c|.*d)":        true,
		"(a|.*b)?(c|.*d)?(e|.*)": false, // more alternatives than maxGlobsPerRegex

		"spiffe://.+/ns/bank/(.+/|)sa/teller(/.+)?": true,
	} {
		if _, got := regexToGlobs(expr); got != want {
			t.Errorf("%q: runs as globs is %v, want %v", expr, got, want)
		}
	}
}

// FuzzRegex compares compiled patterns with a reference: a full match by Go's
// regexp package, with one character for each byte.
func FuzzRegex(f *testing.F) {
	values := []string{
		"", "a", "/ns/shop/", "x/ns/shop/sa/y", "spiffe://td/ns/bank/sa/teller", "spiffe://td/ns/bank/x/sa/teller/y",
		"spiffe:///ns/bank/sa/teller", "spiffe://td/ns/bank//sa/teller", "spiffe://td/ns/bank/sa/teller/",
		"spiffe://é/ns/bank/sa/sa/teller", "a\nb", "\xff", "é", "\xc3\xc3\xa9", "abab", "aba", "ab\xc3", "\ufffd",
	}
	for _, expr := range []string{
		".+", ".*", ".*/ns/shop/.*", "spiffe://.+/ns/bank/(.+/|)sa/teller(/.+)?", "spiffe://.*teller", "a.*b.+a",
		"(ab|.*b)?a", "é.*", ".*é", ".+é.+", "(|a).*(b|)", "a|b", "[^/]*", "(?s).*", "(.+a|)(b.*)?",
	} {
		for _, v := range values {
			f.Add(expr, v)
		}
	}
	f.Fuzz(func(t *testing.T, expr, v string) {
		p, err := Regex(expr)
		if err != nil {
			return
		}
		if strings.Contains(expr, "(?") && !isASCII(v) {
			// Go folds more characters than RE2 does; see
			// TestRegexMatchesLatin1Bytes.
			return
		}
		want := regexp.MustCompile(`\A(?:` + latin1ToUTF8(expr) + `)\z`).MatchString(latin1ToUTF8(v))
		if got := p.Match(v); got != want {
			t.Errorf("pattern %q: Match(%q) = %v, want %v, as regexp returns", expr, v, got, want)
		}
	})
}

func TestParseInt64(t *testing.T) {
	for s, want := range map[string]int64{
		"0": 0, "-0": 0, "+7": 7, " 42\t": 42, "007": 7,
		"9223372036854775807": 1<<63 - 1, "-9223372036854775808": -1 << 63,
	} {
		if got, ok := parseInt64(s); !ok || got != want {
			t.Errorf("parseInt64(%q) = %d, %v, want %v, true", s, got, ok, want)
		}
	}
	for _, s := range []string{
		"", "-", "+", "x", "1x", "1 2", "--1", "9223372036854775808", "-9223372036854775809",
		"99999999999999999999", "1_0", "0x1",
	} {
		if n, ok := parseInt64(s); ok {
			t.Errorf("parseInt64(%q) = %d, true, want false", s, n)
		}
	}
}

func FuzzParseInt64(f *testing.F) {
	f.Add("-12")
	f.Fuzz(func(t *testing.T, s string) {
		want, err := strconv.ParseInt(strings.Trim(s, " \t\n\v\f\r"), 10, 64)
		if got, ok := parseInt64(s); ok != (err == nil) || (ok && got != want) {
			t.Errorf("parseInt64(%q) = %d, %v, want %d, %v, as strconv returns", s, got, ok, want, err)
		}
	})
}

func mustRegex(t testing.TB, expr string) Pattern {
	t.Helper()
	p, err := Regex(expr)
	testutil.NoError(t, err)
	return p
}

// TestGlobMatchingAgreesWithRegexpPackage verifies that globs agree with the
// regexp package. It builds random expressions from the constructs that globs
// support, and tests them on strings of the same letters so that matches are
// frequent.
func TestGlobMatchingAgreesWithRegexpPackage(t *testing.T) {
	pieces := []string{".*", ".+", ".*", ".+", "a", "b", "/", "é", "(.+/|)", "(/.+)?", "(ab|.*b)", "(?:)", "aé"}
	letters := []string{"a", "b", "/", "é", "ab", "\n", "\xff", "\xc3", "\xa9", "\ufffd"}
	globs, matched, all := uint64(0), uint64(0), testutil.Scaled(iterationsPerPropertyTest)
	for seed := range all {
		rnd := rand.New(rand.NewPCG(seed, 2))
		join := func(from []string, n int) string {
			var b strings.Builder
			for range rnd.IntN(n) {
				b.WriteString(from[rnd.IntN(len(from))])
			}
			return b.String()
		}
		expr := join(pieces, 6)
		p := mustRegex(t, expr)
		if p.regex.re != nil {
			continue
		}
		globs++
		plain := regexp.MustCompile(`\A(?:` + latin1ToUTF8(expr) + `)\z`)
		for range 10 {
			v := join(letters[:5+rnd.IntN(6)], 8)
			want := plain.MatchString(latin1ToUTF8(v))
			if want {
				matched++
			}
			if got := p.Match(v); got != want {
				t.Fatalf("pattern %q: Match(%q) = %v, want %v, as regexp returns", expr, v, got, want)
			}
		}
	}
	if globs < all/4 || matched < all/4 {
		t.Errorf("tested %d globs with %d matches, want at least %v of each", globs, matched, all/4)
	}
}
