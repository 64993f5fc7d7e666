package policyfile_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// parseSpecs returns a chain with one policy for each spec. The prefix "dry "
// marks a dry-run policy.
func parseSpecs(t *testing.T, specs ...string) authz.Chain {
	t.Helper()
	var text strings.Builder
	for i, spec := range specs {
		spec, dry := strings.CutPrefix(spec, "dry ")
		fmt.Fprintf(&text, "---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n"+
			"metadata: {name: p%d, namespace: shop, annotations: {istio.io/dry-run: '%t'}}\nspec: {%s}\n", i, dry, spec)
	}
	chain, err := policyfile.Parse(text.String())
	testutil.NoError(t, err)
	return chain
}

const (
	guestID = "spiffe://cluster.local/ns/guest/sa/x"
	webID   = "spiffe://cluster.local/ns/web/sa/x"
)

type stubFilterStateWithNoKeys struct{}

func (stubFilterStateWithNoKeys) FilterState(string) (string, bool) { return "", false }

func TestPeerCertificateIsTheIdentity(t *testing.T) {
	for _, rules := range []int{1, 200} { // large sets use an index
		var deny []string
		for i := range rules - 1 {
			deny = append(deny, fmt.Sprintf("{from: [{source: {namespaces: [n%d]}}]}", i))
		}
		deny = append(deny, "{from: [{source: {namespaces: [guest]}}]}")
		noGuests := parseSpecs(t, "action: DENY, rules: ["+strings.Join(deny, ",")+"]")
		onlyWeb := parseSpecs(t, "rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/x]}}]}]")
		for _, c := range []struct {
			uris    []string
			allowed bool
		}{
			{[]string{guestID}, false},
			{[]string{webID}, true},
			{[]string{"https://example.com", guestID}, false},
			{[]string{webID, guestID}, false},
			{[]string{"SPIFFE://cluster.local/ns/guest/sa/x"}, false},
		} {
			r := &authz.Request{HTTP: true, Method: "GET", Path: "/", Peer: &authz.Peer{URISANs: c.uris}}
			if rules > 1 {
				r.FilterState = stubFilterStateWithNoKeys{}
			}
			if a, b := noGuests.Decide(r).Allowed, onlyWeb.Decide(r).Allowed; a != c.allowed || b != c.allowed {
				t.Errorf("%d rules, %v: allowed = %t by DENY and %t by ALLOW, want %t", rules, c.uris, a, b, c.allowed)
			}
		}
	}
}

func TestRequestSettersAffectPolicyDecision(t *testing.T) {
	chain := parseSpecs(t, `rules: [{from: [{source: {namespaces: [web], requestPrincipals: [issuer/ann]}}], when: [`+
		`{key: "request.headers[x-team]", values: [ops]}, {key: "request.auth.claims[scope]", values: [write]}]}]`)
	claims := map[string]any{"iss": "issuer", "sub": "ann", "scope": "read write"}
	for name, c := range map[string]struct {
		change         func(*authz.Request) error
		allowed, fails bool
	}{
		"unchanged": {func(*authz.Request) error { return nil }, true, false},
		"without a scheme": {
			func(r *authz.Request) error { return r.SetIdentity("cluster.local/ns/web/sa/y") }, true, false,
		},
		"another identity": {func(r *authz.Request) error { return r.SetIdentity(guestID) }, false, false},
		"no identity":      {func(r *authz.Request) error { return r.SetIdentity("") }, false, false},
		"invalid identity": {func(r *authz.Request) error { return r.SetIdentity(webID + "/../y") }, false, true},
		"no token":         {func(r *authz.Request) error { return r.SetClaims(nil) }, false, false},
		"invalid claims": {
			func(r *authz.Request) error { return r.SetClaims(map[string]any{"a": t.Log}) }, false, true,
		},
		"no headers": {func(r *authz.Request) error {
			r.SetHeaders(nil)
			return nil
		}, false, false},
	} {
		r := &authz.Request{HTTP: true, Method: "GET", Path: "/"}
		r.SetHeaders(http.Header{"X-Team": {"ops"}})
		if r.SetIdentity(webID) != nil || r.SetClaims(claims) != nil {
			t.Fatal("valid values were rejected")
		}
		err := c.change(r)
		if allowed := chain.Decide(r).Allowed; allowed != c.allowed || (err != nil) != c.fails {
			t.Errorf("%s: allowed = %t, error = %v, want allowed = %v and an error = %v",
				name, allowed, err, c.allowed, c.fails)
		}
	}
}

// TestDryRunPredictsEnforcement verifies, for every combination of policies,
// that DecideAsEnforced predicts the effect of enforcing the dry-run policies.
// It also verifies that the middleware logs exactly the requests that would be
// newly denied.
func TestDryRunPredictsEnforcement(t *testing.T) {
	specs := []string{
		"rules: [{to: [{operation: {methods: [GET]}}]}]",
		"rules: [{to: [{operation: {methods: [PUT]}}]}]",
		"action: DENY, rules: [{to: [{operation: {methods: [PUT, POST]}}]}]",
	}
	for combination := 1; combination < 27; combination++ {
		var dry, enforced []string
		for i, n := 0, combination; n > 0; i, n = i+1, n/3 {
			if n%3 > 0 {
				enforced = append(enforced, specs[i])
				dry = append(dry, []string{"", "", "dry "}[n%3]+specs[i])
			}
		}
		chain, reference := parseSpecs(t, dry...), parseSpecs(t, enforced...)
		for _, method := range []string{"GET", "PUT", "POST", "DELETE"} {
			r := &authz.Request{HTTP: true, Method: method, Path: "/"}
			now, want := chain.Decide(r).Allowed, reference.Decide(r).Allowed
			if got := chain.DecideAsEnforced(r).Allowed; got != want {
				t.Errorf("%q, %s: DecideAsEnforced allows = %t, want %t", dry, method, got, want)
			}
			var log bytes.Buffer
			response := httptest.NewRecorder()
			httpauthz.Options{Log: slog.New(slog.NewTextHandler(&log, nil))}.
				Middleware(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), chain).
				ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), method, "/", nil))
			if strings.Contains(log.String(), "would be denied") != (now && !want) ||
				(response.Code == http.StatusOK) != now {
				t.Errorf("%q, %s: status = %d, log = %q, want allowed = %v and a dry-run denial = %v",
					dry, method, response.Code, &log, now, now && !want)
			}
		}
	}
}

// TestRequestWithoutHTTPGetsTCPRules verifies that a caller who forgets
// Request.HTTP cannot get past a policy with HTTP conditions.
func TestRequestWithoutHTTPGetsTCPRules(t *testing.T) {
	const header = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p, namespace: a}\nspec: "
	for spec, want := range map[string]bool{
		"{action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}":                false,
		"{rules: [{to: [{operation: {notPaths: [/admin]}}]}]}":                           false,
		"{action: DENY, rules: [{to: [{operation: {paths: [/admin], ports: ['81']}}]}]}": true,
		"{rules: [{to: [{operation: {ports: ['80']}}]}]}":                                true,
	} {
		chain, err := policyfile.Parse(header + spec)
		testutil.NoError(t, err)
		r := &authz.Request{Method: "GET", Path: "/admin", Destination: netip.MustParseAddrPort("10.0.0.1:80")}
		for name, got := range map[string]bool{
			"Decide":           chain.Decide(r).Allowed,
			"Explain":          chain.Explain(r).Verdict.Allowed,
			"DecideAsEnforced": chain.DecideAsEnforced(r).Allowed,
		} {
			if got != want {
				t.Errorf("%s with %s: allowed = %v, want %v", name, spec, got, want)
			}
		}
	}
}

// Only the caller knows whether to trust x-forwarded-for, so the peer's address
// must not stand in for the client's.
func TestSourceIPIsTheClientUnlessForwarded(t *testing.T) {
	for field, wantForwarded := range map[string]bool{"ipBlocks": true, "remoteIpBlocks": false} {
		chain := parseSpecs(t, "rules: [{from: [{source: {"+field+": [10.0.0.0/8]}}]}]")
		r := &authz.Request{HTTP: true, SourceIP: netip.MustParseAddr("10.0.0.1")}
		if !chain.Decide(r).Allowed {
			t.Errorf("%s: a direct request is denied", field)
		}
		r.SetHeaders(http.Header{"X-Forwarded-For": {"192.0.2.1"}})
		if got := chain.Decide(r).Allowed; got != wantForwarded {
			t.Errorf("%s: forwarded request allowed = %v, want %v", field, got, wantForwarded)
		}
	}
}

func TestSetIdentityDoesNotGuess(t *testing.T) {
	chain := parseSpecs(t, `action: DENY, rules: [{from: [{source: {namespaces: [web]}}]}]`)
	for identity, want := range map[string]struct{ allowed, invalid bool }{
		"web/front":           {},
		"jobs/nightly":        {allowed: true},
		"spiffe://web/front":  {}, // of an unknown trust domain
		"cluster.local/front": {allowed: true},
		"ns/web":              {invalid: true},
		"deploy/web/front":    {invalid: true},
	} {
		r := newGetRequest("/")
		err := r.SetIdentity(identity)
		if got := chain.Decide(r).Allowed; got != want.allowed || (err != nil) != want.invalid {
			t.Errorf("SetIdentity(%q) = %v, and allowed = %v, want %+v", identity, err, got, want)
		}
	}
}
