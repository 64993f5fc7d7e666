package authz_test

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestDecideAsEnforcedIgnoresCustomRules(t *testing.T) {
	matchesNothing := testutil.Must(authz.Compile(authz.Allow, nil))
	for provider, want := range map[string]bool{"": false, "opa": true} {
		chain := authz.Chain{{Shadow: matchesNothing, Provider: provider}}
		if got := chain.DecideAsEnforced(&authz.Request{HTTP: true}).Allowed; got != want {
			t.Errorf("shadow rules with provider %q: allowed = %v, want %v", provider, got, want)
		}
	}
}
