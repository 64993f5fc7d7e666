package policyfile_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func authenticationYAML(rules string) string {
	return "{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: shop}, spec: {" +
		cartTargetRefs + ", jwtRules: [" + rules + "]}}\n---\n"
}

func TestDecideAppliesRequestAuthentications(t *testing.T) {
	policy := policyYAML("shop", "p", "{"+cartTargetRefs+
		`, action: DENY, rules: [{when: [{key: "request.auth.claims[roles]", values: [suspended]}]}]}`)
	token := map[string]any{"iss": "a", "sub": "b", "aud": []string{"blog"}, "roles": "user suspended"}
	for _, c := range []struct {
		rules, authorization string
		claims               map[string]any
		want                 string
	}{
		{"{issuer: a}", "", token, "allowed"},
		{"{issuer: a}", "", nil, "allowed"},
		{"{issuer: a}", "Bearer eyJ9.e30.x", nil, "no verified claims"},
		{"{issuer: a, spaceDelimitedClaims: [roles]}", "", token, "denied by ns[shop]-policy[p]"},
		{"{issuer: a}, {issuer: b, spaceDelimitedClaims: [roles]}", "", token, "allowed"},
		{"{issuer: b}", "", token, "accepts the token's issuer"},
		{"{issuer: a, audiences: [cart]}", "", token, "audience"},
		{"{issuer: a, audiences: [blog]}", "", token, "allowed"},
		{"{issuer: a, presence: REQUIRED}", "", nil, "has no token"},
		{"{issuer: a, presence: REQUIRED}, {issuer: b}", "", token, "with requestPrincipals"},
		{"{issuer: a, presence: REQUIRED}, {issuer: b, presence: REQUIRED}", "", token, "with requestPrincipals"},
		{"{issuer: a, presence: REQUIRED}, {issuer: b, presence: REQUIRED, fromCookies: [b]}", "", token, "remove Options.Claims"},
		{"{issuer: a, presence: REQUIRED}, {issuer: b, fromCookies: [b]}", "Bearer x", token, "allowed"},
		{"{issuer: b, presence: REQUIRED, fromCookies: [b]}, {issuer: a}", "Bearer x", token, "requires a token"},
		{"{issuer: a, outputClaimToHeaders: [{header: x-user, claim: sub}]}", "", map[string]any{"iss": "a", "sub": "b\nx: y"}, "control character"},
	} {
		chain := testutil.Must(policyfile.Options{Log: discardLogger}.Parse(authenticationYAML(c.rules) + policy))
		r := newGetRequest("/")
		r.SetHeaders(map[string][]string{"authorization": {c.authorization}})
		testutil.NoError(t, r.SetClaims(c.claims))
		v := chain.Decide(r)
		if !strings.Contains(v.String(), c.want) || v.Allowed != (c.want == "allowed") {
			t.Errorf("%s, claims %v: %v, want %q", c.rules, c.claims, v, c.want)
		}
		if explained := chain.Explain(r).Verdict; explained.String() != v.String() {
			t.Errorf("%s, claims %v: Explain gives %v, but Decide %v", c.rules, c.claims, explained, v)
		}
	}
}

func TestDecideChecksOtherSpellings(t *testing.T) {
	chain := testutil.Must(policyfile.Options{Log: discardLogger}.Parse(
		policyYAML("shop", "p", "{action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]}")))
	for path, want := range map[string]bool{"//admin": false, "/admin/": false, "/ADMIN": false, "/admin;x": false, "/administer": true} {
		if got := chain.Decide(newGetRequest(path)).Allowed; got != want {
			t.Errorf("%s: Allowed = %t, want %t", path, got, want)
		}
	}
}

func TestTrustDomainOption(t *testing.T) {
	policies := policyYAML("shop", "allow", "{rules: [{from: [{source: {namespaces: [web]}}]}]}") +
		policyYAML("shop", "deny", "{action: DENY, rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/old, evil.example/ns/web/sa/x]}}]}]}")
	chain := testutil.Must(policyfile.Options{TrustDomain: "corp.example", Log: discardLogger}.Parse(policies))
	for client, want := range map[string]bool{
		"corp.example/ns/web/sa/front": true,
		"web/front":                    true,
		"corp.example/ns/web/sa/old":   false,
		"evil.example/ns/web/sa/front": false,
	} {
		r := newGetRequest("/")
		testutil.NoError(t, r.SetIdentity(client))
		if got := chain.Decide(r).Allowed; got != want {
			t.Errorf("%s: Allowed = %t, want %t", client, got, want)
		}
	}
	_, err := policyfile.Options{TrustDomain: "spiffe://corp.example"}.Parse(policies)
	if want := "invalid Options.TrustDomain"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("error = %v, want %q", err, want)
	}
}

// TestEachLoadOfJoinedChainAuthenticates also evaluates a set without its chain.
func TestEachLoadOfJoinedChainAuthenticates(t *testing.T) {
	load := func(rule string) authz.Chain {
		return testutil.Must(policyfile.Options{Log: discardLogger}.Parse(authenticationYAML(rule) +
			policyYAML("shop", "p", "{"+cartTargetRefs+`, rules: [{when: [{key: "request.headers[x-user]", values: [ann]}]}]}`)))
	}
	bySubject := load("{issuer: a, outputClaimToHeaders: [{header: x-user, claim: sub}]}")
	byName := load("{issuer: a, audiences: [cart], outputClaimToHeaders: [{header: x-user, claim: name}]}")
	for _, c := range []struct {
		name, audience string
		allowed        bool
	}{{"ann", "cart", true}, {"bob", "cart", false}, {"ann", "blog", false}} {
		r := newGetRequest("/")
		r.SetHeaders(map[string][]string{"x-user": {"ann"}})
		testutil.NoError(t, r.SetClaims(map[string]any{"iss": "a", "sub": "ann", "name": c.name, "aud": c.audience}))
		if v := slices.Concat(bySubject, byName).Decide(r); v.Allowed != c.allowed {
			t.Errorf("%+v: the chain gives %v", c, v)
		}
		if d := byName[0].Enforced.Decide(r); d.Allowed != c.allowed {
			t.Errorf("%+v: the set gives %v", c, d)
		}
	}
}

func TestInvalidRequestAuthenticationFailsLoad(t *testing.T) {
	valid := authenticationYAML("{issuer: a}")
	withTarget := func(target string) string { return strings.Replace(valid, cartTargetRefs, target, 1) }
	for input, want := range map[string]string{
		valid: "",
		authenticationYAML("{audiences: [cart], jwks: '{}'}"):                      "issuer or jwksUri must be set",
		authenticationYAML(`{issuer: a, jwks: '{"keys": [{"k": "HIDDEN"'}`):        "jwtRules[0].jwks",
		authenticationYAML(`{issuer: a, jwksUri: "a.example/keys?key=HIDDEN"}`):    "jwtRules[0].jwksUri",
		authenticationYAML(`{issuer: a, jwksUri: "https://u:HIDDEN/@a.example/"}`): "jwtRules[0].jwksUri",
		authenticationYAML("{issuer: a, fromHeaders: [{prefix: x}]}"):              "fromHeaders[0].name",
		authenticationYAML("{issuer: a, outputClaimToHeaders: [{claim: sub}]}"):    "header and claim must both be set",
		withTarget(`targetRefs: [{kind: service, group: "", name: cart}]`):         "unsupported kind",
		withTarget(`targetRefs: [{kind: Gateway, name: waypoint}]`):                "unsupported kind",
		withTarget(`selector: {matchLabels: {app: "*"}}`):                          "wildcards are not allowed",
		strings.Replace(withTarget(refToService("users")), "{issuer: a}", "{}", 1): "", // a neighbor's rule
	} {
		o := policyfile.Options{For: "Service/shop/cart", Labels: map[string]string{"app": "cart"}, Log: discardLogger}
		_, err := o.Parse(input + allowMethods("shop", "read", cartTargetRefs, "GET"))
		checkLoadError(t, input, err, want)
		if err != nil && (!strings.HasPrefix(err.Error(), "policies:1") || strings.Contains(err.Error(), "HIDDEN")) {
			t.Errorf("error = %v, want a position and no credential", err)
		}
	}
}
