package authz

import (
	"fmt"
	"testing"
)

// FuzzParseSource verifies that ParseSource round-trips RBAC policy names such
// as "ns[shop]-policy[cart]-rule[0]". If a name can be parsed, then formatting
// the result as istiod does and parsing it again must give the same Source.
func FuzzParseSource(f *testing.F) {
	for _, s := range []string{
		"ns[shop]-policy[cart]-rule[0]", "istio-ext-authz-opa-ns[shop]-policy[cart]-rule[12]",
		"istio-ext-authz-ns[a]-policy[b]-rule[1]-deny-due-to-bad-CUSTOM-action",
		"ns[a]-policy[b]-rule[01]", "ns[a]-policy[b]-rule[-1]", "ns[]-policy[]-rule[0]",
		"istio-ext-authz-a-ns[b-ns[c]-policy[d]-rule[0]",
	} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, name string) {
		s, ok := ParseSource(name)
		if !ok {
			if !s.IsZero() {
				t.Errorf("ParseSource(%q) = %+v, false, want a zero Source", name, s)
			}
			return
		}
		again := fmt.Sprintf("ns[%s]-policy[%s]-rule[%d]", s.Namespace, s.Name, s.Rule)
		if s.Provider != "" {
			again = "istio-ext-authz-" + s.Provider + "-" + again
		}
		if got, ok := ParseSource(again); !ok || got != s {
			t.Errorf("ParseSource(%q) = %+v, %t, want %+v, as parsed from %q", again, got, ok, s, name)
		}
	})
}
