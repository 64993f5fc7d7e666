package route

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// What is known of the values that match an expression is so, and changes no result.
func TestExpressionsMatchAsTheyAre(t *testing.T) {
	pieces := []string{"a", "b", "ab", ".*", ".+", ".", "(a|b)", "(ab)", "(.*)", "a?", "(?i:a)", "[ab]", "(?:a.*b)", "^", "$", `\b`, "é", "(?s:.*)", "|", "()", "a*", `\n`}
	texts := []string{"a", "b", "a", "b", "A", "\n", "é", "\xff", "ab", "-"}
	r := rand.New(rand.NewPCG(1, 2))
	some := func(from []string, n int) string {
		var b strings.Builder
		for range r.IntN(n) {
			b.WriteString(from[r.IntN(len(from))])
		}
		return b.String()
	}
	matched := 0
	for range 20000 {
		expr := some(pieces, 6)
		e, err := expression(expr)
		if err != nil {
			t.Fatalf("%q: %v", expr, err)
		}
		for range 10 {
			v := some(texts, 6)
			want := e.Match(v)
			if got := e.match(v); got != want || want && !strings.HasPrefix(v, e.begins) {
				t.Fatalf("%q and %q: %v, want %v; it begins with %q", expr, v, got, want, e.begins)
			}
			if want {
				matched++
			}
		}
	}
	if matched < 1000 {
		t.Errorf("only %d texts matched", matched)
	}
}

// Of an expression its first word is known, and its longest.
func TestWordsOfExpressions(t *testing.T) {
	for expr, want := range map[string][2]string{
		"abc": {"abc", "abc"}, "^ab.*cde": {"ab", "cde"}, ".*ab.c": {"", "ab"}, "(?i)ab": {}, "ab|c": {},
	} {
		if e, err := expression(expr); err != nil || [2]string{e.begins, e.has} != want {
			t.Errorf("%s: begins with %q, has %q; %v", expr, e.begins, e.has, err)
		}
	}
}

// Routes for hundreds of versions and a long field: what most of them cost is looking for a word.
func BenchmarkExpression(b *testing.B) {
	field := strings.Repeat("version=12345; ", 50<<10/15)
	for name, expr := range map[string]string{"word": ".*user=anna.*", "class": "[a-z]+=[0-9]+.*user=anna"} {
		b.Run(name, func(b *testing.B) {
			e, err := expression(expr)
			if err != nil {
				b.Fatal(err)
			}
			for b.Loop() {
				if e.match(field) {
					b.Fatal("matched")
				}
			}
		})
	}
}
