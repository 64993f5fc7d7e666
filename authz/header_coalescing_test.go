package authz

import "testing"

// TestMatchingOneValueOfRepeatedHeaderDeniesButNeverAllows covers the repeated
// headers that Envoy joins into one comma-separated line, so that its policies
// never see the individual values. It verifies that a match on one individual
// value is enough for a DENY policy, but not for an ALLOW policy.
func TestMatchingOneValueOfRepeatedHeaderDeniesButNeverAllows(t *testing.T) {
	for _, c := range []struct {
		name           string
		pattern        Pattern
		lines          []string
		allows, denies bool
	}{
		{"User-Agent", Exact("a"), []string{"a"}, true, true},
		{"User-Agent", Exact("a"), []string{"a", "a"}, false, true}, // Envoy sees "a,a"
		{"x-agent", Exact("a"), []string{"a", "a"}, true, true},
		{"User-Agent", Prefix("a"), []string{"a", "ab"}, true, true},
		{"User-Agent", Exact("a,b"), []string{"a", "b"}, false, true},
		// Envoy sees "a", and would allow.
		{"User-Agent", Exact("a"), []string{"a", ""}, false, true},
		{"via", Exact("a,b"), []string{"", "a", "", "b", ""}, false, true},
		{"x-via", Exact("a,b"), []string{"", "a", "b"}, false, false},
		{"cookie", Exact("a"), []string{"a", "a"}, true, true},
	} {
		h := &Header{Name: c.name, Pattern: c.pattern}
		r := &Request{HTTP: true, Headers: fakeHeaders{lowerASCII(c.name): c.lines}}
		policy := Policy{"p", []Clause{h}, []Clause{Always{}}}
		if got := mustCompileSet(Allow, policy).Decide(r).Allowed; got != c.allows {
			t.Errorf("header %s %q against %s: allowed = %v, want %v", c.name, c.lines, &c.pattern, got, c.allows)
		}
		if got := !mustCompileSet(Deny, policy).Decide(r).Allowed; got != c.denies {
			t.Errorf("header %s %q against %s: denied = %v, want %v", c.name, c.lines, &c.pattern, got, c.denies)
		}
	}
}
