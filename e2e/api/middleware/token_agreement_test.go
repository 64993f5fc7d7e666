package middleware

import (
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/e2e/internal/demorun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
)

// A tokenPlace is a location of a JWT rule, and the ways in which a client puts a token there.
type tokenPlace struct {
	fields string
	put    func(r *rand.Rand, c *tokenCall, token string)
}

var tokenPlaces = []tokenPlace{
	{"", func(r *rand.Rand, c *tokenCall, token string) {
		c.header.Add("Authorization", often(r, "Bearer ", "bearer ", "Bearer  ", "x Bearer ", "")+token)
	}},
	{"", func(r *rand.Rand, c *tokenCall, token string) {
		c.query = append(c.query, often(r, "access_token=", "access%5Ftoken=")+token)
	}},
	{", fromHeaders: [{name: X-Token}]", func(_ *rand.Rand, c *tokenCall, token string) { c.header.Add("X-Token", token) }},
	{", fromHeaders: [{name: x-id, prefix: 'ID '}, {name: x-token}]", func(r *rand.Rand, c *tokenCall, token string) {
		c.header.Add("X-Id", often(r, "ID ", "ID =", "")+token)
	}},
	{", fromParams: [jwt]", func(r *rand.Rand, c *tokenCall, token string) {
		c.query = append(c.query, "jwt="+often(r, token, strings.ReplaceAll(token, ".", "%2E")))
	}},
	{", fromCookies: [session]", func(r *rand.Rand, c *tokenCall, token string) {
		c.header.Add("Cookie", fmt.Sprintf(often(r, "a=b; session=%s", "session=%q", "session = %s;"), token))
	}},
}

// algorithmsByIssuer names the keys of each issuer. Nobody trusts the issuer "c".
var algorithmsByIssuer = map[string][]string{"a": {"RS256", "EdDSA"}, "b": {"ES256", "HS256"}, "c": {"PS256"}}

// often usually returns usual.
func often[T any](r *rand.Rand, usual T, others ...T) T {
	if r.IntN(8) > 0 {
		return usual
	}
	return pick(r, others...)
}

// A tokenService is a Service with a RequestAuthentication.
type tokenService struct {
	name, manifests string
	issuers         []string     // of each rule
	places          []tokenPlace // of each rule
}

func randomTokenService(t *testing.T, r *rand.Rand, name string) tokenService {
	s := tokenService{name: name}
	var rules []string
	for range pick(r, 1, 1, 2, 2, 3) {
		issuer, place := pick(r, "a", "b"), pick(r, tokenPlaces...)
		s.issuers = append(s.issuers, issuer)
		s.places = append(s.places, place)
		rules = append(rules, "{issuer: "+issuer+", jwks: '"+testissuer.Shared().JWKS(t, algorithmsByIssuer[issuer]...)+"'"+
			place.fields+
			pick(r, "", "", "", ", presence: REQUIRED")+
			pick(r, "", ", audiences: [cart]")+
			pick(r, "", ", forwardOriginalToken: true")+
			pick(r, "", ", spaceDelimitedClaims: [roles]")+
			pick(r, "", ", outputPayloadToHeader: X-Payload")+
			pick(r, "", ", outputClaimToHeaders: [{header: x-user, claim: sub}, {header: x-extra, claim: nested.extra}]")+"}")
	}
	condition := pick(r,
		"key: request.auth.principal, VALUES: ['*']",
		"key: request.auth.principal, VALUES: [a/ann, b/bob]",
		"key: 'request.auth.claims[roles]', VALUES: [suspended]",
		"key: 'request.auth.claims[scope]', VALUES: [write]",
		"key: 'request.headers[x-user]', VALUES: [ann]",
		"key: 'request.headers[authorization]', VALUES: ['*']",
		"key: 'request.headers[:path]', VALUES: [/private]")
	condition = strings.Replace(condition, "VALUES", pick(r, "values", "notValues"), 1)
	s.manifests = serviceYAML(name) +
		policyYAML("RequestAuthentication", name, "login", "jwtRules: ["+strings.Join(rules, ", ")+"]") +
		policyYAML("AuthorizationPolicy", name, "private", pick(r,
			"rules: [{to: [{operation: {paths: [/public]}}]}, {when: [{"+condition+"}]}]",
			"action: DENY, rules: [{to: [{operation: {paths: [/private]}}], when: [{"+condition+"}]}]"))
	return s
}

// randomToken returns a token that is usually valid for issuer.
func randomToken(t *testing.T, r *rand.Rand, issuer string) string {
	payload := fmt.Sprintf(`{"iss": %q, "sub": %s, "aud": %s, "roles": %q, "scope": %q, "id": 1234567890123456789, `+
		`"nested": {"extra": %s}, %s}`,
		issuer, often(r, pick(r, `"ann"`, `"bob"`), `"a\nx-user: ann"`, "7"),
		often(r, `"cart"`, `["blog", "https://cart/"]`, `"blog"`, `"blog"`),
		pick(r, "user", "user  suspended", "user\tsuspended", ""), pick(r, "read", "read write"),
		pick(r, "1.5", "42", "true", "null", `["<a>", "&"]`, `{"b": 1, "a": 2}`, `"é"`),
		often(r, fmt.Sprint(`"exp": `, validUntil), `"exp": 1`, fmt.Sprint(`"nbf": `, validUntil), `"exp": "never"`))
	alg := pick(r, algorithmsByIssuer[issuer]...)
	keys := testissuer.Shared()
	token := keys.Sign(t, alg, payload)
	if r.IntN(8) > 0 {
		return token
	}
	parts := strings.Split(token, ".")
	encode := base64.RawURLEncoding.EncodeToString
	return pick(r,
		keys.Sign(t, alg, payload, "kid", "unknown"),
		keys.Sign(t, "HS512", payload, "kid", alg),
		parts[0]+"."+encode([]byte(strings.Replace(payload, "read", "admin", 1)))+"."+parts[2],
		encode([]byte(`{"alg":"none"}`))+"."+parts[1]+".AA",
		parts[0]+"."+parts[1], "opaque", "")
}

type tokenCall struct {
	method, path string
	query        []string
	header       http.Header
}

func randomTokenCall(t *testing.T, r *rand.Rand, s *tokenService) *tokenCall {
	c := &tokenCall{method: http.MethodGet, path: pick(r, "/public", "/private", "/private"), header: http.Header{}}
	if r.IntN(4) == 0 {
		c.query = append(c.query, "page=a%20b")
	}
	for _, name := range []string{"X-User", "X-Payload", "X-Extra"} {
		if r.IntN(4) == 0 {
			c.header.Set(name, "ann")
		}
	}
	if r.IntN(15) == 0 {
		c.method = http.MethodOptions
		c.header.Set("Origin", "https://shop.example")
		c.header.Set("Access-Control-Request-Method", often(r, http.MethodPut, ""))
	}
	for _, rule := range r.Perm(len(s.places)) {
		for range pick(r, 0, 1, 1, 1, 1, 2) {
			token := randomToken(t, r, often(r, s.issuers[rule], "a", "b", "c"))
			often(r, s.places[rule], tokenPlaces...).put(r, c, token)
		}
	}
	return c
}

// echoTokenHeaders responds with the parts of a request that a JWT filter can change.
func echoTokenHeaders(w http.ResponseWriter, r *http.Request) {
	fmt.Fprintln(w, r.RequestURI)
	for _, name := range []string{"X-Token", "X-Id", "X-User", "X-Payload", "X-Extra"} {
		fmt.Fprintf(w, "%s: %q\n", name, r.Header[name])
	}
	// A proxy joins the lines of these.
	fmt.Fprintf(w, "Authorization: %s\n", strings.Trim(strings.Join(r.Header["Authorization"], ","), ","))
	fmt.Fprintf(w, "Cookie: %s\n", strings.Join(r.Header["Cookie"], "; "))
}

// A tokenOutcome is a response. For status 200, its body shows the handler's request.
type tokenOutcome struct {
	status          int
	challenge, body string
}

// send sends c to the given address, where the demo or a server listens.
func (c *tokenCall) send(
	t *testing.T, service, address string, send func(*http.Request) (*http.Response, error),
) tokenOutcome {
	u := &url.URL{Scheme: "http", Host: address, Path: c.path, RawQuery: strings.Join(c.query, "&")}
	r := &http.Request{Method: c.method, URL: u, Host: service, Header: c.header.Clone()}
	r.Header.Set("X-Demo-To", service)
	r.Header.Set("X-Demo-As", "curl")
	response, err := send(r.WithContext(t.Context()))
	testutil.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	body := strings.TrimSpace(string(testutil.Must(io.ReadAll(response.Body))))
	return tokenOutcome{response.StatusCode, response.Header.Get("WWW-Authenticate"), body}
}

// TestMiddlewareVerifiesTokensAsProxyDoes sends signed tokens, valid and invalid, in every
// location. The response, and the request that the handler gets, must be the proxy's.
func TestMiddlewareVerifiesTokensAsProxyDoes(t *testing.T) {
	r := rand.New(rand.NewPCG(2, 2))
	var services []tokenService
	mesh := workloads
	for i := range serviceCount {
		services = append(services, randomTokenService(t, r, fmt.Sprint("s", i)))
		mesh += services[i].manifests
	}
	backend := httptest.NewServer(http.HandlerFunc(echoTokenHeaders))
	defer backend.Close()
	demo := demorun.Start(t, mesh, map[string]string{"s0": backend.Listener.Addr().String()})
	defer demo.Stop()
	toDemo := func(r *http.Request) (*http.Response, error) { return demo.Send(r, false) }

	quiet := slog.New(slog.DiscardHandler)
	mux := http.NewServeMux()
	for _, s := range services {
		chain, err := policyfile.Options{Log: quiet}.Parse(s.manifests)
		testutil.NoError(t, err)
		mux.Handle(s.name+"/", httpauthz.Options{Log: quiet}.Middleware(http.HandlerFunc(echoTokenHeaders), chain))
	}
	server := httptest.NewServer(mux)
	defer server.Close()

	statuses := map[int]int{}
	for _, s := range services {
		for range requestsPerService {
			c := randomTokenCall(t, r, &s)
			want := c.send(t, s.name, "", toDemo)
			statuses[want.status]++
			if got := c.send(t, s.name, server.Listener.Addr().String(), server.Client().Do); got != want {
				t.Fatalf("%+v\ngot %+v\nbut the proxy gives %+v\nThe Service is:\n%s", c, got, want, s.manifests)
			}
		}
	}
	t.Log("responses of the proxy by status:", statuses)
	const total = serviceCount * requestsPerService
	for status, least := range map[int]int{200: total / 5, 401: total / 5, 403: total / 20, 503: total / 500} {
		if statuses[status] < least {
			t.Errorf("%d requests got status %d, want at least %d", statuses[status], status, least)
		}
	}
}
