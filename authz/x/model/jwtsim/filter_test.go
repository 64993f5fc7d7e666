package jwtsim_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
)

// TestAuthenticate verifies that tokens are validated as by Envoy's JWT filter,
// apart from the signature.
func TestAuthenticate(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	rules := []jwtsim.JWTRuleSettings{
		{
			DisplayName:          "a",
			Issuer:               "https://a",
			Audiences:            []string{"https://shop/"},
			SpaceDelimitedClaims: []string{"roles"},
		}, {DisplayName: "b", Issuer: "https://b"},
	}
	for _, c := range []struct {
		claims map[string]any
		status int
	}{
		{map[string]any{"iss": "https://b"}, 0},
		{map[string]any{"iss": "https://c"}, 401},
		{map[string]any{}, 401},
		{map[string]any{"iss": "https://a"}, 403},
		// Scheme and trailing slash are ignored.
		{map[string]any{"iss": "https://a", "aud": "shop"}, 0},
		{map[string]any{"iss": "https://a", "aud": []any{"x", "http://shop"}}, 0},
		{map[string]any{"iss": "https://a", "aud": []any{"x", 1.0}}, 403},
		// Within the one-minute clock skew.
		{map[string]any{"iss": "https://b", "exp": 1_799_999_941.0}, 0},
		{map[string]any{"iss": "https://b", "exp": 1_799_999_939.0}, 401},
		{map[string]any{"iss": "https://b", "nbf": 1_800_000_059.0}, 0},
		{map[string]any{"iss": "https://b", "nbf": 1_800_000_061.0}, 401},
	} {
		_, status, reason := jwtsim.Authenticate(&jwtsim.Token{Claims: c.claims}, rules, now)
		if status != c.status || (reason == "") != (status == 0) {
			t.Errorf("Authenticate(%v) = %d %s, want %d", c.claims, status, reason, c.status)
		}
	}
	claims, _, _ := jwtsim.Authenticate(&jwtsim.Token{
		Claims: map[string]any{"iss": "https://a", "aud": "shop", "scope": "x y", "roles": "z", "other": "x y"},
	}, rules, now)
	if got := fmt.Sprintf("%v %v %v", claims["scope"], claims["roles"], claims["other"]); got != "[x y] [z] x y" {
		t.Errorf("claims scope, roles and other = %s, want [x y] [z] x y", got)
	}
}
