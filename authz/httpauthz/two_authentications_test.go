package httpauthz_test

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// One RequestAuthentication has targetRefs, and the other has none. The first one's token must
// keep a ban in force, and must not stand in for the token that the second one reads.
func TestSecondRequestAuthenticationOpensNothing(t *testing.T) {
	const xUser = ", outputClaimToHeaders: [{header: x-user, claim: sub}]"
	login := cartLogin(inlineRule(t, "a", xUser)) + cartPolicy("users", `rules: [{from: [{source: {requestPrincipals: ["a/*"]}}]}]`)
	staffLogin := atPod(cartLogin(inlineRule(t, "b", ", fromHeaders: [{name: x-staff}]")))
	otherIssuer := atPod(cartLogin(inlineRule(t, "b", "")))
	otherAudience := atPod(cartLogin(inlineRule(t, "a", ", audiences: [admin]")))
	sameRule := atPod(cartLogin(inlineRule(t, "a", xUser)))
	anyToken := atPod(cartPolicy("any", `rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]`))
	noToken := atPod(cartPolicy("none", `action: DENY, rules: [{from: [{source: {notRequestPrincipals: ["*"]}}]}]`))
	ban := atPod(cartPolicy("ban", `action: DENY, rules: [{when: [{key: "request.auth.claims[groups]", values: [banned]}]}]`))
	banByAllow := atPod(cartPolicy("others", `rules: [{when: [{key: "request.auth.claims[groups]", notValues: [banned]}]}]`))
	banByHeader := atPod(cartPolicy("eve", `action: DENY, rules: [{when: [{key: "request.headers[x-user]", values: [eve]}]}]`))
	ann, eve := signed(t, `{"iss": "a", "sub": "ann", "aud": "shop"}`), signed(t, `{"iss": "a", "sub": "eve", "groups": ["banned"]}`)
	staff := signed(t, `{"iss": "b", "sub": "sam"}`)
	for _, c := range []struct {
		name, policies, token, staffToken string
		want                              int
	}{
		{"an ALLOW requires the staff token, which is absent", staffLogin + anyToken, ann, "", 403},
		{"a DENY requires the staff token, which is absent", staffLogin + noToken, ann, "", 403},
		{"both tokens", staffLogin + anyToken, ann, staff, 200},
		{"only the staff token", staffLogin + anyToken, "", staff, 403},
		{"the second rule has another audience", otherAudience + anyToken, ann, "", 403},
		{"a ban, beside a copy", sameRule + ban, eve, "", 403},
		{"a ban by notValues, beside a copy", sameRule + banByAllow, eve, "", 403},
		{"a ban by the output header, beside a copy", sameRule + banByHeader, eve, "", 403},
		{"a ban, beside another issuer", otherIssuer + ban, eve, "", 403},
		{"a ban, beside the staff's rule", staffLogin + ban, eve, "", 403},
		{"another user, beside a copy", sameRule + ban, ann, "", 200},
		{"another user, beside another issuer", otherIssuer + ban, ann, "", 200},
	} {
		r := requestWithToken("/", c.token)
		r.Header.Set("X-User", "root")
		if c.staffToken != "" {
			r.Header.Set("X-Staff", c.staffToken)
		}
		w, served := serveWith(httpauthz.Options{}, testutil.Must(quietLoader.Parse(login+c.policies)), r)
		if w.Code != c.want {
			t.Errorf("%s: got status %d, want %d", c.name, w.Code, c.want)
		} else if served != nil && served.Header.Get("X-User") != "ann" {
			t.Errorf("%s: x-user is %q, want ann", c.name, served.Header["X-User"])
		}
	}
}

func TestTwoRequestAuthenticationsInOtherDecisions(t *testing.T) {
	const (
		banned     = `when: [{key: "request.auth.claims[groups]", values: [banned]}]`
		noToken    = "find no token"
		gatewayFix = "Options.TrustedProxies"
	)
	login := cartLogin(inlineRule(t, "a", ""))
	logins := login + atPod(login) + cartPolicy("all", "rules: [{}]")
	ban := atPod(cartPolicy("ban", "action: DENY, rules: [{to: [{operation: {methods: [DELETE]}}], "+banned+"}]"))
	dryRunBan := strings.Replace(ban, "namespace: shop", `namespace: shop, annotations: {istio.io/dry-run: "true"}`, 1)
	anyToken := atPod(cartPolicy("any", `rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]`))
	office := cartPolicy("office", "action: DENY, rules: [{from: [{source: {notRemoteIpBlocks: [203.0.113.0/24]}}]}]")
	for _, c := range []struct {
		name, policies, method, override string
		allowed, deniedByDryRun          bool
		want, unwanted                   string // in the reason
	}{
		{name: "a ban", policies: ban, method: "DELETE", want: "shop/pod-ban", unwanted: noToken},
		{name: "a dry run", policies: dryRunBan, method: "DELETE", allowed: true, deniedByDryRun: true},
		{name: "an overridden method", policies: ban, method: "POST", override: "DELETE", want: "shop/pod-ban"},
		{name: "an overridden preflight", policies: ban, method: "OPTIONS", override: "DELETE", want: "shop/pod-ban"},
		{name: "an ALLOW for tokens", policies: anyToken, method: "GET", want: noToken},
		{name: "a remedy that works", policies: office, method: "GET", want: gatewayFix},
		{name: "a remedy that works only with the token", policies: office + anyToken, method: "GET", unwanted: gatewayFix},
	} {
		r := requestWithToken("/", signed(t, `{"iss": "a", "sub": "eve", "groups": ["banned"]}`))
		r.Method = c.method
		r.Header.Set("X-HTTP-Method-Override", c.override)
		r.Header.Set("Origin", "https://shop.example")
		r.Header.Set("Access-Control-Request-Method", "GET")
		r.Header.Set("X-Forwarded-For", "203.0.113.7")
		var got httpauthz.Decision
		o := httpauthz.Options{
			TrustedProxies: []netip.Prefix{},
			OnDecision:     func(_ *http.Request, d httpauthz.Decision) { got = d },
		}
		serveWith(o, testutil.Must(quietLoader.Parse(logins+c.policies)), r)

		if got.Allowed != c.allowed || got.DeniedByDryRun != c.deniedByDryRun {
			t.Errorf("%s: got %+v, want Allowed = %t and DeniedByDryRun = %t", c.name, got, c.allowed, c.deniedByDryRun)
		}
		if !strings.Contains(got.Reason, c.want) {
			t.Errorf("%s: reason = %q, want it to contain %q", c.name, got.Reason, c.want)
		}
		if c.unwanted != "" && strings.Contains(got.Reason, c.unwanted) {
			t.Errorf("%s: reason = %q, want it without %q", c.name, got.Reason, c.unwanted)
		}
	}
}
