package route

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// TestRegexLiteralsPreserveResults tests the optimization that checks a value
// for a required prefix and substring before running a regular expression on
// it. With random expressions and values, it verifies that the check never
// rejects a value that the expression matches.
func TestRegexLiteralsPreserveResults(t *testing.T) {
	fragments := []string{
		"a", "b", "ab", ".*", ".+", ".", "(a|b)", "(ab)", "(.*)", "a?", "(?i:a)", "[ab]", "(?:a.*b)", "^", "$", `\b`,
		"é", "(?s:.*)", "|", "()", "a*", `\n`,
	}
	texts := []string{"a", "b", "a", "b", "A", "\n", "é", "\xff", "ab", "-"}
	r := rand.New(rand.NewPCG(1, 2))
	randomString := func(from []string, n int) string {
		var b strings.Builder
		for range r.IntN(n) {
			b.WriteString(from[r.IntN(len(from))])
		}
		return b.String()
	}
	matched := 0
	for range 20000 {
		expr := randomString(fragments, 6)
		e, err := compileRegexMatcher(expr)
		if err != nil {
			t.Fatalf("compileRegexMatcher(%q) failed: %v", expr, err)
		}
		for range 10 {
			v := randomString(texts, 6)
			want := e.Match(v)
			if got := e.match(v); got != want || (want && !strings.HasPrefix(v, e.requiredPrefix)) {
				t.Fatalf("pattern %q with prefix %q: match(%q) = %v, want %v", expr, e.requiredPrefix, v, got, want)
			}
			if want {
				matched++
			}
		}
	}
	if matched < 1000 {
		t.Errorf("%d texts matched, want at least 1000", matched)
	}
}

// TestRegexLiteralExtraction verifies that the leading literal and the longest
// literal of a regular expression are found.
func TestRegexLiteralExtraction(t *testing.T) {
	for expr, want := range map[string][2]string{
		"abc": {"abc", "abc"}, "^ab.*cde": {"ab", "cde"}, ".*ab.c": {"", "ab"}, "(?i)ab": {}, "ab|c": {},
	} {
		e, err := compileRegexMatcher(expr)
		if err != nil || [2]string{e.requiredPrefix, e.requiredSubstring} != want {
			t.Errorf("compileRegexMatcher(%q): prefix = %q, substring = %q, error = %v, want %q",
				expr, e.requiredPrefix, e.requiredSubstring, err, want)
		}
	}
}

// BenchmarkRegexMatcher measures matching a regular expression, such as
// ".*user=anna.*", against a 50 KiB header that does not match. The matcher can
// reject the header with a plain substring search for "user=anna". With
// hundreds of regular expression routes, this is the cost that a request pays
// for most of them.
func BenchmarkRegexMatcher(b *testing.B) {
	field := strings.Repeat("version=12345; ", 50<<10/15)
	for name, expr := range map[string]string{"word": ".*user=anna.*", "class": "[a-z]+=[0-9]+.*user=anna"} {
		b.Run(name, func(b *testing.B) {
			e, err := compileRegexMatcher(expr)
			if err != nil {
				b.Fatal(err)
			}
			for b.Loop() {
				if e.match(field) {
					b.Fatalf("match(%q) = true, want false", field)
				}
			}
		})
	}
}
