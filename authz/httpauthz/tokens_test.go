package httpauthz_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
)

// cartLogin returns a RequestAuthentication for the Service shop/cart.
func cartLogin(rules string) string {
	return strings.Replace(cartPolicy("login", "jwtRules: ["+rules+"]"), "AuthorizationPolicy", "RequestAuthentication", 1)
}

// atPod turns a document for the Service into one for its namespace.
func atPod(document string) string {
	document = strings.Replace(document, "{name: ", "{name: pod-", 1)
	return strings.Replace(document, `targetRefs: [{kind: Service, group: "", name: cart}], `, "", 1)
}

// inlineRule returns a JWT rule that accepts the tokens of [signed].
func inlineRule(t *testing.T, issuer, fields string) string {
	return "{issuer: " + issuer + ", jwks: '" + testissuer.Shared().JWKS(t, "RS256") + "'" + fields + "}"
}

func signed(t *testing.T, payload string) string {
	return testissuer.Shared().Sign(t, "RS256", payload)
}

// requestWithToken returns a request without a token if token is empty.
func requestWithToken(target, token string) *http.Request {
	r := httptest.NewRequest(http.MethodGet, target, nil)
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	return r
}

// serveWith returns the response to r, and the request that the handler got, if any.
func serveWith(
	o httpauthz.Options, chain authz.Chain, r *http.Request,
) (w *httptest.ResponseRecorder, served *http.Request) {
	if o.Log == nil {
		o.Log = quietLoader.Log
	}
	w = httptest.NewRecorder()
	o.Middleware(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { served = r }), chain).ServeHTTP(w, r)
	return w, served
}

func TestHandlerGetsRequestAsBehindProxy(t *testing.T) {
	const payload = `{"iss": "a",  "sub": "ann", "id": 1234567890123456789, "n": [1.5, 7], "scope": "x y"}`
	token := signed(t, payload)
	chain := allowAllWith(t, inlineRule(t, "a",
		", outputPayloadToHeader: X-Payload, outputClaimToHeaders: [{header: x-user, claim: sub}, {header: x-role, claim: role}]"))
	r := requestWithToken("/cart?a=%41&access_token="+token+"&b", "")
	r.Header["X-User"] = []string{"root", "admin"}
	r.Header.Set("X-Role", "admin")
	sent := r.Clone(t.Context())
	w, served := serveWith(httpauthz.Options{}, chain, r)
	if served == nil {
		t.Fatalf("got status %d (%s), want the request served", w.Code, w.Body)
	}
	if want := (http.Header{"X-User": {"ann"}, "X-Payload": {strings.Split(token, ".")[1]}}); !reflect.DeepEqual(served.Header, want) {
		t.Errorf("headers = %v, want %v", served.Header, want)
	}
	if want := "/cart?a=%41&b"; served.RequestURI != want || served.URL.String() != want {
		t.Errorf("RequestURI = %s and URL = %s, want %s", served.RequestURI, served.URL, want)
	}
	if !reflect.DeepEqual(r.Header, sent.Header) || *r.URL != *sent.URL {
		t.Errorf("the server's own request has changed to %s %v", r.URL, r.Header)
	}
	want := map[string]any{"iss": "a", "sub": "ann", "id": json.Number("1234567890123456789"), "n": []any{1.5, 7.0}, "scope": "x y"}
	for range 2 {
		claims := authz.CallerFromContext(served.Context()).Claims
		if !reflect.DeepEqual(claims, want) {
			t.Errorf("claims = %#v, want %#v", claims, want)
		}
		clear(claims) // must not affect another request with this token
	}
}

func TestCallerFromContext(t *testing.T) {
	o := quietLoader
	o.TrustDomain = "corp.example"
	chain := testutil.Must(o.Parse(cartPolicy("all", "rules: [{}]")))
	claims := map[string]any{"sub": "ann"}
	for _, c := range []struct {
		options httpauthz.Options
		want    authz.Caller
	}{
		{httpauthz.Options{}, authz.Caller{}},
		{
			httpauthz.Options{Identity: func(*http.Request) (string, error) { return "web/front", nil }},
			authz.Caller{Identity: "spiffe://corp.example/ns/web/sa/front"},
		},
		{
			httpauthz.Options{Claims: func(*http.Request) (map[string]any, error) { return claims, nil }},
			authz.Caller{Claims: claims},
		},
	} {
		// No rule verifies this token.
		_, served := serveWith(c.options, chain, requestWithToken("/", signed(t, `{"sub": "eve"}`)))
		if got := authz.CallerFromContext(served.Context()); !reflect.DeepEqual(got, c.want) {
			t.Errorf("caller = %+v, want %+v", got, c.want)
		}
	}
}

// TestOuterHandlerSeesPattern matters for telemetry, which names a span after the route.
func TestOuterHandlerSeesPattern(t *testing.T) {
	mux := http.NewServeMux()
	mux.Handle("/cart/{id}", echoPathHandler)
	r := requestWithToken("/cart/1", signed(t, `{"iss": "a"}`))
	httpauthz.Middleware(mux, allowAllWith(t, inlineRule(t, "a", ""))).ServeHTTP(httptest.NewRecorder(), r)
	if r.Pattern != "/cart/{id}" {
		t.Errorf("Pattern = %q, want that of the route", r.Pattern)
	}
}

// TestEachProxyHasItsOwnRules covers what a comparison with a waypoint cannot: the pod's filter.
func TestEachProxyHasItsOwnRules(t *testing.T) {
	users := cartPolicy("users", `rules: [{from: [{source: {requestPrincipals: ["*"]}}]}]`)
	login := cartLogin(inlineRule(t, "a", ""))
	forwarding := cartLogin(inlineRule(t, "a", ", forwardOriginalToken: true"))
	for _, c := range []struct {
		name, policies string
		want           int
		asksForRule    bool
	}{
		{"both at the waypoint", login + users, 200, false},
		{"both at the pod", atPod(login) + atPod(users), 200, false},
		{"the pod's policy sees the waypoint's claims", login + atPod(users), 200, false},
		{"the waypoint's policy does not see the pod's", atPod(login) + users, 403, true},
		{"no rule", users, 403, true},
		{"the waypoint removes the token", login + atPod(login) + atPod(users), 403, false},
		{"the waypoint forwards the token", forwarding + atPod(login) + users + atPod(users), 200, false},
		{"the pod rejects the token", forwarding + atPod(cartLogin(inlineRule(t, "b", ""))) + users, 401, false},
	} {
		var log testutil.Buffer
		loader := quietLoader
		loader.For = "Service/shop/cart"
		chain := testutil.Must(loader.Parse(c.policies))
		w, _ := serveWith(httpauthz.Options{Log: log.Logger()}, chain, requestWithToken("/", signed(t, `{"iss": "a", "sub": "b"}`)))
		if w.Code != c.want {
			t.Errorf("%s: got status %d, want %d:\n%s", c.name, w.Code, c.want, &log)
		}
		if asks := strings.Contains(log.String(), "add a RequestAuthentication"); asks != c.asksForRule {
			t.Errorf("%s: the log asks for a rule = %t, want %t:\n%s", c.name, asks, c.asksForRule, &log)
		}
	}
}

func TestRulesThatRejectEveryTokenAreLoggedAtStart(t *testing.T) {
	noToken := func(*http.Request) (map[string]any, error) { return nil, nil }
	required := inlineRule(t, "a", ", presence: REQUIRED") + ", " + inlineRule(t, "b", "")
	for _, c := range []struct {
		rules   string
		options httpauthz.Options
		want    string
	}{
		{`{issuer: a, jwks: '{"keys": []}'}`, httpauthz.Options{}, "invalid jwks"},
		{`{issuer: a}`, httpauthz.Options{}, "set jwks"},
		{`{issuer: a}`, httpauthz.Options{Claims: noToken}, ""},
		{required, httpauthz.Options{}, ""},
		{required, httpauthz.Options{Claims: noToken}, "with requestPrincipals"},
	} {
		var log testutil.Buffer
		c.options.Log = log.Logger()
		chain := allowAllWith(t, c.rules)
		for range 2 {
			c.options.Middleware(echoPathHandler, chain)
		}
		if got := log.String(); strings.Count(got, "\n") != min(len(c.want), 1) || !strings.Contains(got, c.want) {
			t.Errorf("%s: log = %q, want only %q", c.rules, got, c.want)
		}
	}
}

func TestClaimsKeepTokenAndLargeNumbers(t *testing.T) {
	o := httpauthz.Options{Claims: func(*http.Request) (map[string]any, error) {
		return map[string]any{"iss": "a", "id": json.Number("1234567890123456789")}, nil
	}}
	_, served := serveWith(o, allowAllWith(t, "{issuer: a, outputPayloadToHeader: x-payload}"), requestWithToken("/", "opaque"))
	payload, _ := jwtrule.DecodeSegment(served.Header.Get("X-Payload"))
	got := fmt.Sprint(served.Header["Authorization"], " ", string(payload))
	if want := `[Bearer opaque] {"id":1234567890123456789,"iss":"a"}`; got != want {
		t.Errorf("the handler got %s, want %s", got, want)
	}
}

// TestRemediesForRequiredTokens follows the advice for rules that Claims cannot decide.
func TestRemediesForRequiredTokens(t *testing.T) {
	t.Run("requestPrincipals for a shared location", func(t *testing.T) {
		chain := testutil.Must(quietLoader.Parse(cartLogin("{issuer: a}, {issuer: b}") +
			cartPolicy("users", `rules: [{from: [{source: {requestPrincipals: ["b/*"]}}]}]`)))
		for issuer, want := range map[string]int{"a": 403, "b": 200} {
			o := httpauthz.Options{Claims: func(*http.Request) (map[string]any, error) {
				return map[string]any{"iss": issuer, "sub": "ann"}, nil
			}}
			if w, _ := serveWith(o, chain, requestWithToken("/", "opaque")); w.Code != want {
				t.Errorf("issuer %s: got status %d, want %d", issuer, w.Code, want)
			}
		}
	})
	t.Run("no Claims for two required tokens", func(t *testing.T) {
		chain := allowAllWith(t,
			inlineRule(t, "a", ", presence: REQUIRED")+", "+inlineRule(t, "b", ", presence: REQUIRED, fromParams: [b]"))
		for target, want := range map[string]int{"/": 401, "/?b=" + signed(t, `{"iss": "b"}`): 200} {
			w, _ := serveWith(httpauthz.Options{}, chain, requestWithToken(target, signed(t, `{"iss": "a"}`)))
			if w.Code != want {
				t.Errorf("%s: got status %d, want %d", target, w.Code, want)
			}
		}
	})
}

func TestPreflightWithAnotherMethodNeedsToken(t *testing.T) {
	chain := allowAllWith(t, inlineRule(t, "a", ", presence: REQUIRED"))
	noToken := func(*http.Request) (map[string]any, error) { return nil, nil }
	for _, o := range []httpauthz.Options{{}, {Claims: noToken}} {
		for override, want := range map[string]int{"": 200, "OPTIONS": 200, "DELETE": 401} {
			r := httptest.NewRequest(http.MethodOptions, "/a%2Fb", nil)
			r.Header.Set("Origin", "https://shop.example")
			r.Header.Set("Access-Control-Request-Method", "GET")
			r.Header.Set("X-HTTP-Method-Override", override)
			if w, _ := serveWith(o, chain, r); w.Code != want {
				t.Errorf("override %q, Claims %t: got status %d, want %d", override, o.Claims != nil, w.Code, want)
			}
		}
	}
}

func TestInnerMiddlewareKeepsClaims(t *testing.T) {
	o := httpauthz.Options{Identity: func(*http.Request) (string, error) { return "web/front", nil }}
	_, served := serveWith(o, allowAllWith(t, inlineRule(t, "a", "")), requestWithToken("/", signed(t, `{"iss": "a"}`)))
	_, served = serveWith(o, testutil.Must(quietLoader.Parse(cartPolicy("all", "rules: [{}]"))), served)
	want := authz.Caller{Identity: "spiffe://cluster.local/ns/web/sa/front", Claims: map[string]any{"iss": "a"}}
	if got := authz.CallerFromContext(served.Context()); !reflect.DeepEqual(got, want) {
		t.Errorf("caller = %+v, want %+v", got, want)
	}
}
