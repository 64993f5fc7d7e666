package httpauthz_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func cartPolicy(name, spec string) string {
	return "---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: " + name + ", namespace: shop}\n" +
		`spec: {targetRefs: [{kind: Service, group: "", name: cart}], ` + spec + "}\n"
}

var quietLoader = policyfile.Options{Log: slog.New(slog.DiscardHandler)}

// A waypoint denies each of these requests. With no option set, the library must deny
// it too, or refuse the input.
func TestDefaultsOpenNothing(t *testing.T) {
	const otherWaypoint = "---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: open, namespace: blog}\n" +
		"spec: {targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}], rules: [{}]}\n"
	const roleHeader = "---\napiVersion: security.istio.io/v1\nkind: RequestAuthentication\nmetadata: {name: login, namespace: shop}\n" +
		`spec: {targetRefs: [{kind: Service, group: "", name: cart}], jwtRules: [{issuer: a, jwks: '{"keys": [{"kty": "oct", "k": "YQ"}]}', ` +
		"outputClaimToHeaders: [{header: x-role, claim: role}]}]}\n"
	for _, c := range []struct {
		name, policies, client, strip string
		header                        http.Header
	}{
		{name: "a DENY for the Service's port",
			policies: cartPolicy("require-jwt", `action: DENY, rules: [{from: [{source: {notRequestPrincipals: ["*"]}}], to: [{operation: {ports: ["80", "9090"]}}]}]`)},
		{name: "a DENY on a claim of the token that the application verifies", header: http.Header{"Authorization": {"Bearer of-a-guest"}},
			policies: cartPolicy("no-guests", `action: DENY, rules: [{when: [{key: "request.auth.claims[role]", values: [guest]}]}]`)},
		{name: "a namespace of another trust domain", client: "spiffe://staging.example/ns/web/sa/front",
			policies: cartPolicy("web", `rules: [{from: [{source: {namespaces: [web]}}]}]`)},
		{name: "another team's waypoint", policies: cartPolicy("read", `rules: [{to: [{operation: {methods: [GET]}}]}]`) + otherWaypoint},
		{name: "a forged claim header", header: http.Header{"X-Role": {"admin"}},
			policies: cartPolicy("admins", `rules: [{when: [{key: "request.headers[x-role]", values: [admin]}]}]`) + roleHeader},
		{name: "behind StripPrefix", strip: "/api", policies: cartPolicy("no-admin", `action: DENY, rules: [{to: [{operation: {paths: ["/api/admin*"]}}]}]`)},
	} {
		t.Run(c.name, func(t *testing.T) {
			chain, err := quietLoader.Parse(c.policies)
			if err != nil {
				t.Log(err)
				return
			}
			application := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
				t.Error("the request was served")
			})
			handler := http.StripPrefix(c.strip, httpauthz.Middleware(application, chain))
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if id, _ := url.Parse(c.client); c.client != "" {
					r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{URIs: []*url.URL{id}}}}}
				}
				handler.ServeHTTP(w, r)
			}))
			defer server.Close()
			r := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL+"/api/admin", http.NoBody))
			r.Header = c.header
			response, err := server.Client().Do(r)
			if err != nil {
				t.Fatal(err)
			}
			_ = response.Body.Close()
		})
	}
}

// The guide's first program prints this field.
func TestRequestForProviderIsNotAllowed(t *testing.T) {
	chain, err := quietLoader.Parse(cartPolicy("opa", `action: CUSTOM, provider: {name: opa}, rules: [{to: [{operation: {paths: ["/admin*"]}}]}]`))
	if err != nil {
		t.Fatal(err)
	}
	r := &authz.Request{HTTP: true, Method: "GET", Path: "/admin"}
	if v := chain.Decide(r); v.Allowed || v.Custom == nil {
		t.Errorf("Allowed = %v, Custom = %v; want a denial that names the CUSTOM policy", v.Allowed, v.Custom)
	}
	const want = "DENY: CUSTOM policy shop/opa, rules[0] matches, and its provider has not allowed the request\n"
	if got := chain.Explain(r).String(); !strings.HasPrefix(got, want) {
		t.Errorf("explanation = %q, want it to start with %q", got, want)
	}
	if v := chain.Decide(r).IfProviderAllows(); !v.Allowed {
		t.Errorf("if the provider allows it, the request is %s, want it allowed", v)
	}
}

func TestDenialLogHasNoPathParameter(t *testing.T) {
	chain, err := policyfile.Parse(`{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p}, spec: {rules: [{to: [{operation: {paths: ["/a%2F*"]}}]}]}}`)
	if err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	httpauthz.Options{Log: slog.New(slog.NewTextHandler(&log, nil))}.Middleware(http.NotFoundHandler(), chain).
		ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/a%2Fb;jsessionid=HIDDEN", nil))
	if log.Len() == 0 || strings.Contains(log.String(), "HIDDEN") {
		t.Errorf("log = %q, want a denial without the session", &log)
	}
}

func TestProviderCannotOverruleDenial(t *testing.T) {
	chain := testutil.Must(quietLoader.Parse(
		cartPolicy("opa", `action: CUSTOM, provider: {name: opa}, rules: [{}]`) + cartPolicy("nothing", "rules: []")))
	r := &authz.Request{HTTP: true, Method: "GET", Path: "/"}
	for _, v := range []authz.Verdict{chain.Decide(r), chain.DecideAsEnforced(r), chain.Explain(r).Verdict} {
		if v.Allowed || v.Custom != nil || v.IfProviderAllows().Allowed {
			t.Errorf("verdict = %+v, want a denial that leaves nothing to a provider", v)
		}
	}
}

func TestDecideDeniesWhatRequestDoesNotSay(t *testing.T) {
	for rule, advice := range map[string]string{
		`to: [{operation: {methods: [POST]}}]`:                        "set Request.Method",
		`to: [{operation: {paths: [/admin]}}]`:                        "set Request.Path",
		`to: [{operation: {hosts: [admin.example]}}]`:                 "set Request.Authority",
		`to: [{operation: {ports: ["81"]}}]`:                          "set Request.Destination",
		`when: [{key: "request.headers[:scheme]", values: [http]}]`:   "set Request.Scheme",
		`from: [{source: {namespaces: [dev]}}]`:                       "call Request.SetIdentity",
		`from: [{source: {ipBlocks: [192.0.2.0/24]}}]`:                "set Request.SourceIP",
		`from: [{source: {requestPrincipals: [a/guest]}}]`:            "call Request.SetClaims",
		`when: [{key: "request.headers[x-debug]", values: ["true"]}]`: "call Request.SetHeaders",
	} {
		// With further rules, the set has an index.
		for _, fillers := range []int{0, 10} {
			rules := strings.Repeat("{"+rule+"}, ", 1+fillers)
			chain := testutil.Must(quietLoader.Parse(cartPolicy("p", "action: DENY, rules: ["+rules+"]")))
			x := chain.Explain(&authz.Request{HTTP: true})
			if x.Verdict.Allowed || !strings.Contains(x.String(), advice) {
				t.Errorf("%s: an empty request gives\n%swant a denial and %q", rule, x, advice)
			}
			r := &authz.Request{
				HTTP: true, Method: "GET", Scheme: "https", Path: "/", Authority: "cart",
				SourceIP: netip.MustParseAddr("10.0.0.1"), Destination: netip.MustParseAddrPort("10.96.0.1:80"),
			}
			r.SetHeaders(nil)
			testutil.NoError(t, errors.Join(r.SetIdentity("web/front"), r.SetClaims(nil)))
			if x := chain.Explain(r); !x.Verdict.Allowed {
				t.Errorf("%s: a complete request gives\n%swant it allowed", rule, x)
			}
		}
	}
}

func TestMissingOptionIsNamedAtStartAndInDenial(t *testing.T) {
	for rule, option := range map[string]string{
		`to: [{operation: {ports: ["81"]}}]`:                   "Options.Port",
		`from: [{source: {requestPrincipals: [a/guest]}}]`:     "Options.Claims",
		`from: [{source: {remoteIpBlocks: [203.0.113.0/24]}}]`: "Options.TrustedProxies",
		`when: [{key: destination.ip, values: [10.96.0.2]}]`:   "Options.ServiceIP",
	} {
		chain := testutil.Must(quietLoader.Parse(cartPolicy("p", "action: DENY, rules: [{"+rule+"}]")))
		var log strings.Builder
		var decision httpauthz.Decision
		o := httpauthz.Options{
			Log:        slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
			OnDecision: func(_ *http.Request, d httpauthz.Decision) { decision = d },
		}
		o.Middleware(http.NotFoundHandler(), chain)
		atStart := log.String()
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Header.Set("X-Forwarded-For", "198.51.100.1")
		o.Middleware(http.NotFoundHandler(), chain).ServeHTTP(httptest.NewRecorder(), r)
		if strings.Count(atStart, "set Options.") != 1 || !strings.Contains(atStart, option) || log.String() != atStart {
			t.Errorf("%s: the log has %q at the start and then %q, want one line about %s", rule, atStart, &log, option)
		}
		if decision.Allowed || !strings.Contains(decision.Reason, option) {
			t.Errorf("%s: decision = %+v, want a denial that names %s", rule, decision, option)
		}
	}
}

func TestPoliciesSeeWholePathBehindStripPrefix(t *testing.T) {
	for _, c := range []struct {
		spec, path string
		want       int
	}{
		{`action: DENY, rules: [{to: [{operation: {paths: ["/api/admin/{*}"]}}]}]`, "/api//ADMIN/a", 403},
		{`action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}]`, "/api/admin", 404},
		{`action: DENY, rules: [{to: [{operation: {paths: [/api/admin]}}]}]`, "/api/../admin", 403},
		{`action: DENY, rules: [{to: [{operation: {paths: [/api/admin]}}]}]`, "/api/%2e%2e/admin", 403},
		{`action: DENY, rules: [{to: [{operation: {paths: [/api/admin]}}]}]`, "/api/..%2Fadmin", 403},
		{`action: DENY, rules: [{to: [{operation: {paths: [/api/admin]}}]}]`, "/api/a%2Fb", 404},
		{`action: DENY, rules: [{to: [{operation: {paths: [/api/*], notPaths: [/api/files/*]}}]}]`, "/api/files/a%20b%2Fc", 404},
		{`rules: [{to: [{operation: {notPaths: [/api/admin]}}]}]`, "/api/%2e%2e/admin", 403},
		{`action: DENY, rules: [{to: [{operation: {notPaths: [/health]}}]}]`, "/api/health", 403},
		{`action: DENY, rules: [{to: [{operation: {paths: [/api/*], notPaths: [/api/cart]}}]}]`, "/api/cart", 404},
		{`rules: [{to: [{operation: {notPaths: [/api/admin]}}]}]`, "/api/admin", 403},
		{`rules: [{to: [{operation: {paths: [/cart]}}]}]`, "/api/cart?a=b", 403},
		{`rules: [{to: [{operation: {paths: [/api/cart]}}]}]`, "/api/cart?a=b", 404},
		{`rules: [{to: [{operation: {paths: [/]}}]}]`, "/api/", 403},
		{`rules: [{to: [{operation: {paths: [/api]}}]}]`, "/api", 404},
		{`rules: [{to: [{operation: {paths: [/public]}}]}]`, "/api/../public", 403},
		{`action: DENY, rules: [{to: [{operation: {paths: [/api/admin]}}]}]`, "/apiadmin", 403},
	} {
		o := httpauthz.Options{Log: slog.New(slog.DiscardHandler)}
		handler := http.StripPrefix("/api", o.Middleware(http.NotFoundHandler(), testutil.Must(quietLoader.Parse(cartPolicy("p", c.spec)))))
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, c.path, nil))
		if w.Code != c.want {
			t.Errorf("%s: %s gets %d, want %d", c.spec, c.path, w.Code, c.want)
		}
	}
}

func TestServersThatSharePoliciesEachReportOnce(t *testing.T) {
	chain := testutil.Must(quietLoader.Parse(cartPolicy("p", `action: DENY, rules: [{to: [{operation: {ports: ["81"]}}]}]`)))
	var logs [2]strings.Builder
	var servers []http.Handler
	for i := range logs {
		log := slog.New(slog.NewTextHandler(&logs[i], &slog.HandlerOptions{Level: slog.LevelWarn}))
		servers = append(servers, httpauthz.Options{Log: log}.Middleware(http.NotFoundHandler(), chain))
	}
	for i := range 6 {
		servers[i%2].ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil))
	}
	for i := range logs {
		if got := logs[i].String(); strings.Count(got, "Options.Port") != 1 {
			t.Errorf("server %d logs %q, want one line about Options.Port", i, got)
		}
	}
}

func TestReasonMentionsOnlyReadingThatDecides(t *testing.T) {
	for spec, want := range map[string]string{
		`action: CUSTOM, provider: {name: opa}, rules: [{to: [{operation: {paths: [/cart]}}]}]`: `a backend may read the path as "/cart": CUSTOM`,
		`rules: [{to: [{operation: {paths: [/cart]}}]}]`:                                        `path is "/cart/", expected "/cart"`,
		`rules: [{to: [{operation: {hosts: [cart]}}]}]`:                                         `host is "cart:80", expected "cart"`,
	} {
		var reason string
		o := httpauthz.Options{
			Log:        slog.New(slog.DiscardHandler),
			OnDecision: func(_ *http.Request, d httpauthz.Decision) { reason = d.Reason },
		}
		handler := o.Middleware(http.NotFoundHandler(), testutil.Must(quietLoader.Parse(cartPolicy("p", spec))))
		handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "http://cart:80/cart/", nil))
		if !strings.Contains(reason, want) {
			t.Errorf("%s: reason = %q, want it to contain %q", spec, reason, want)
		}
	}
}
