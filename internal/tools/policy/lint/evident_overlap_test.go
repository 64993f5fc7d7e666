package lint

import (
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// TestEvidentOverlapOfPatterns compares all pairs of patterns for an attribute. Each
// comes with sample values that it matches, and two patterns overlap as their samples
// do. The exceptions are the relations that are true, but not evident.
func TestEvidentOverlapOfPatterns(t *testing.T) {
	for _, c := range []struct {
		attribute  dnf.RequestAttribute
		samples    map[string]string
		exceptions []string
	}{
		{dnf.RequestAttribute{Kind: dnf.Header}, map[string]string{
			"*": "a b ab ba bb abb bab aba aab x", "a": "a", "b": "b", "ab": "ab", "ba": "ba",
			"a*": "a ab abb aba aab", "ab*": "ab abb aba", "b*": "b ba bb bab",
			"*b": "b ab bb abb bab aab", "*ab": "ab bab aab", "*a": "a ba aba",
		}, []string{"*a avoids *b", "*a avoids *ab"}},
		{dnf.RequestAttribute{Kind: dnf.Path}, map[string]string{
			"*": "/a/b /a/c /a/b/c /a/ /ab /c x", "/a/*": "/a/b /a/c /a/b/c /a/", "/a/b": "/a/b", "/ab": "/ab",
			"/a/{*}": "/a/b /a/c", "/a/{**}": "/a/b /a/c /a/b/c /a/", "/c*": "/c",
		}, []string{
			"/a/{**} covers /a/{*}", "/a/{**} covers /a/*",
			"/a/{*} avoids /ab", "/a/{*} avoids /c*", "/a/{**} avoids /ab", "/a/{**} avoids /c*",
		}},
		{dnf.RequestAttribute{Kind: dnf.Host}, map[string]string{"a.x": "a", "A.X": "a", "*.X": "a b", "c": "c"}, nil},
		{dnf.RequestAttribute{Kind: dnf.Source}, map[string]string{"a*c": "ac abc", "a*": "ac abc a", "b": "b"}, nil},
		{dnf.RequestAttribute{Kind: dnf.Port}, map[string]string{"80": "80", "8080": "8080"}, nil},
		{dnf.RequestAttribute{Kind: dnf.SourceIP}, map[string]string{
			"10.0.0.0/8": "0 1 2", "10.0.0.0/16": "0 1", "10.0.0.1": "1", "10.0.0.1/32": "1", "11.0.0.0/8": "3",
		}, nil},
	} {
		isException := func(a, verb, b string) bool { return slices.Contains(c.exceptions, a+" "+verb+" "+b) }
		for a, ofA := range c.samples {
			for b, ofB := range c.samples {
				isInA := func(sample string) bool { return slices.Contains(strings.Fields(ofA), sample) }
				covers := allMatch(strings.Fields(ofB), isInA) && !isException(a, "covers", b)
				if got := patternSubsumes(c.attribute, a, b); got != covers {
					t.Errorf("patternSubsumes(%q, %q) = %v, want %v", a, b, got, covers)
				}
				avoids := !slices.ContainsFunc(strings.Fields(ofB), isInA) &&
					!isException(a, "avoids", b) && !isException(b, "avoids", a)
				if got := patternsDisjoint(c.attribute, a, b); got != avoids {
					t.Errorf("patternsDisjoint(%q, %q) = %v, want %v", a, b, got, avoids)
				}
			}
		}
	}
}
