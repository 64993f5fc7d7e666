package httpauthz_test

import (
	"errors"
	"net/http"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestHooksSeeOnlyVerifiedCaller(t *testing.T) {
	loader := quietLoader
	loader.TrustDomain = "corp.example"
	policies := cartLogin(inlineRule(t, "a", ", audiences: [cart]")) +
		cartPolicy("read", "rules: [{to: [{operation: {paths: [/cart]}}]}]")
	staffLogin := atPod(cartLogin(inlineRule(t, "b", ", fromHeaders: [{name: x-staff}], presence: REQUIRED")))
	ann := signed(t, `{"iss": "a", "aud": "cart", "sub": "ann"}`)
	claimsFor := func(audience string) func(*http.Request) (map[string]any, error) {
		return func(*http.Request) (map[string]any, error) {
			return map[string]any{"iss": "a", "aud": audience, "sub": "ann"}, nil
		}
	}
	failing := func(*http.Request) (map[string]any, error) {
		return map[string]any{"sub": "ann"}, errors.New("expired")
	}
	for _, c := range []struct {
		name, path, token, extra string
		claims                   func(*http.Request) (map[string]any, error)
		status                   int
		user                     any
	}{
		{name: "allowed", path: "/cart", token: ann, status: 200, user: "ann"},
		{name: "denied", path: "/admin", token: ann, status: 403, user: "ann"},
		{name: "a second token is missing", path: "/cart", token: ann, extra: staffLogin, status: 401, user: "ann"},
		{name: "forged", path: "/cart", token: ann[:len(ann)-8] + "AAAAAAAA", status: 401},
		{name: "expired", path: "/cart", token: signed(t, `{"iss": "a", "aud": "cart", "sub": "ann", "exp": 1}`), status: 401},
		{name: "another audience", path: "/cart", token: signed(t, `{"iss": "a", "aud": "blog", "sub": "ann"}`), status: 403},
		{name: "malformed", path: "/cart%00", token: ann, status: 400},
		{name: "denied, with Claims", path: "/admin", claims: claimsFor("cart"), status: 403, user: "ann"},
		{name: "another audience, with Claims", path: "/cart", claims: claimsFor("blog"), status: 403},
		{name: "Claims fails", path: "/cart", claims: failing, status: 401},
	} {
		var seen []authz.Caller
		record := func(r *http.Request, _ httpauthz.Decision) {
			seen = append(seen, authz.CallerFromContext(r.Context()))
		}
		o := httpauthz.Options{
			Identity:    func(*http.Request) (string, error) { return "web/front", nil },
			Claims:      c.claims,
			OnDecision:  record,
			WriteDenial: func(_ http.ResponseWriter, r *http.Request, d httpauthz.Decision) { record(r, d) },
		}
		w, _ := serveWith(o, testutil.Must(loader.Parse(policies+c.extra)), requestWithToken(c.path, c.token))

		wantCalls := 2
		if c.status == http.StatusOK {
			wantCalls = 1
		}
		if w.Code != c.status || len(seen) != wantCalls {
			t.Errorf("%s: got status %d and %d calls, want %d and %d", c.name, w.Code, len(seen), c.status, wantCalls)
		}
		for _, caller := range seen {
			if caller.Identity != "spiffe://corp.example/ns/web/sa/front" || caller.Claims["sub"] != c.user {
				t.Errorf("%s: a hook saw %+v, want web/front with the user %v", c.name, caller, c.user)
			}
		}
	}
}
