package jwtsim_test

import (
	"encoding/base64"
	"net/http"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/model/jwtsim"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// FuzzToken verifies that any token payload is either rejected with a status or
// yields claims, and never both.
func FuzzToken(f *testing.F) {
	for _, s := range []string{
		`{"iss":"a","sub":"b","aud":["c"],"exp":1,"scope":"a b"}`, `{"exp":1e400}`, `{"exp":-1e300,"nbf":"x"}`, `[]`,
		`null`, `{} {}`, `{"aud":{}}`,
	} {
		f.Add(s)
	}
	rules := []jwtsim.JWTRuleSettings{
		{
			DisplayName:          "RequestAuthentication a/b jwtRules[0]",
			Issuer:               "a",
			Audiences:            []string{"https://c/"},
			SpaceDelimitedClaims: []string{"roles"},
		},
	}
	head := "eyJ" + base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`))[3:]
	f.Fuzz(func(t *testing.T, payload string) {
		tok, err := jwtsim.ReadToken(head + "." + base64.RawURLEncoding.EncodeToString([]byte(payload)) + ".x")
		testutil.NoError(t, err)
		for _, known := range [][]jwtsim.JWTRuleSettings{nil, rules} {
			claims, status, reason := jwtsim.Authenticate(tok, known, time.Unix(1e9, 0))
			rejected := status == http.StatusUnauthorized || status == http.StatusForbidden
			if rejected == (claims != nil) {
				t.Errorf("Authenticate(%q): status %d with claims %v, want either claims or a 401 or 403",
					payload, status, claims)
			}
			if rejected == (reason == "") {
				t.Errorf("Authenticate(%q): status %d with reason %q, want a reason exactly for a 401 or 403",
					payload, status, reason)
			}
			if !rejected && status != 0 {
				t.Errorf("Authenticate(%q): status = %d, want 0, 401 or 403", payload, status)
			}
		}
	})
}
