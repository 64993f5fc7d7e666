package authzbench

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/cedar-policy/cedar-go"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/grpcauthz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
)

const (
	tokenRuleCount = 5
	tokenClient    = "spiffe://cluster.local/ns/web/sa/c3"
	tokenPath      = "/shop.Cart3/Get"
)

// tokenPayload returns 20 claims in the shape of a Keycloak access token.
func tokenPayload(group string) string {
	return `{"exp":4102444800,"iat":1700000000,"auth_time":1700000000,"jti":"6f1c0c1e-7d7b-4c55-9a51-0c5a1d7e0b11",` +
		`"iss":"https://login.example","aud":["cart","account"],"sub":"0b9f6d52-3c1e-4f0a-8f43-2a7f3f1f9c10",` +
		`"typ":"Bearer","azp":"web","sid":"d2b1c1f4-55aa-4f6e-b0c3-7e1f0a9d8c22","acr":"1",` +
		`"allowed-origins":["https://app.example"],` +
		`"realm_access":{"roles":["offline_access","uma_authorization","default-roles-shop"]},` +
		`"resource_access":{"account":{"roles":["manage-account","view-profile"]}},"scope":"openid profile email",` +
		`"email_verified":true,"name":"A User","preferred_username":"user","email":"user@example.com",` +
		`"groups":["` + group + `","europe","mobile","newsletter","beta"]}`
}

// A tokenInput is a request with a token, in the forms that the engines take.
type tokenInput struct {
	chain  authz.Chain
	claims map[string]any
	token  string
}

var quietLog = slog.New(slog.DiscardHandler)

// newTokenInput returns a request from a member of group. The policies allow the group "staff".
func newTokenInput(t testing.TB, group string) *tokenInput {
	var policies strings.Builder
	add := func(kind, name, spec string) {
		fmt.Fprintf(&policies, "---\n{apiVersion: security.istio.io/v1, kind: %s, metadata: {name: %s, namespace: shop}, "+
			"spec: {targetRefs: [{kind: Service, group: '', name: cart}], %s}}\n", kind, name, spec)
	}
	for i := range tokenRuleCount {
		add("AuthorizationPolicy", fmt.Sprint("p", i), fmt.Sprintf(`rules: [{
			from: [{source: {principals: [cluster.local/ns/web/sa/c%d], requestPrincipals: ["https://login.example/*"]}}],
			to: [{operation: {methods: [POST], paths: ["/shop.Cart%[1]d/*"]}}],
			when: [{key: "request.auth.claims[groups]", values: [staff]}]}]`, i))
	}
	add("AuthorizationPolicy", "banned", `action: DENY, rules: [{when: [{key: "request.auth.claims[groups]", values: [banned]}]}]`)
	add("RequestAuthentication", "login", `jwtRules: [{issuer: "https://login.example", audiences: [cart], `+
		`outputClaimToHeaders: [{header: x-user, claim: sub}], jwks: '`+testissuer.Shared().JWKS(t, "RS256")+`'}]`)

	in := &tokenInput{
		chain: testutil.Must(policyfile.Options{Log: quietLog}.Parse(strings.ReplaceAll(policies.String(), "\t", " "))),
		token: testissuer.Shared().Sign(t, "RS256", tokenPayload(group)),
	}
	testutil.NoError(t, json.Unmarshal([]byte(tokenPayload(group)), &in.claims))
	return in
}

func (in *tokenInput) header() http.Header {
	return http.Header{
		"Accept":        {"*/*"},
		"Authorization": {"Bearer " + in.token},
		"Content-Type":  {"application/json"},
		"User-Agent":    {"go"},
	}
}

func clientTLS() tls.ConnectionState {
	id := testutil.Must(url.Parse(tokenClient))
	return tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{URIs: []*url.URL{id}}}}}
}

// tokenDeciders maps the name of each of the tokenRows to a constructor. Its result decides the
// request, and reports whether it is allowed.
var tokenDeciders = map[string]func(*tokenInput) func() bool{
	"cedar": newCedarTokenDecider,
	"decide": func(in *tokenInput) func() bool {
		r := in.request()
		return func() bool { return in.chain.Decide(r).Allowed }
	},
	"setclaims": func(in *tokenInput) func() bool {
		r := in.request()
		return func() bool { return r.SetClaims(in.claims) == nil && in.chain.Decide(r).Allowed }
	},
	"middleware": func(in *tokenInput) func() bool { return in.middleware(httpauthz.Options{}) },
	"claims": func(in *tokenInput) func() bool {
		return in.middleware(httpauthz.Options{
			Claims: func(*http.Request) (map[string]any, error) { return in.claims, nil },
		})
	},
	"interceptor": (*tokenInput).interceptor,
}

func (in *tokenInput) request() *authz.Request {
	r := &authz.Request{HTTP: true, Method: "POST", Authority: "cart", Path: tokenPath}
	r.SetHeaders(in.header())
	if r.SetIdentity(tokenClient) != nil || r.SetClaims(in.claims) != nil {
		panic("the request is invalid")
	}
	return r
}

// hasSubject reads a claim, as most handlers do.
func hasSubject(ctx context.Context) bool { return authz.CallerFromContext(ctx).Claims["sub"] != nil }

func (in *tokenInput) middleware(o httpauthz.Options) func() bool {
	o.Log = quietLog
	served := false
	application := func(_ http.ResponseWriter, r *http.Request) { served = hasSubject(r.Context()) }
	handler := o.Middleware(http.HandlerFunc(application), in.chain)
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, tokenPath, nil)
	r.Header = in.header()
	r.TLS = new(clientTLS())
	return func() bool {
		served = false
		handler.ServeHTTP(w, r)
		return served
	}
}

func (in *tokenInput) interceptor() func() bool {
	lines := metadata.Pairs(":authority", "cart")
	for name, values := range in.header() {
		lines.Set(name, values...)
	}
	address := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 80}
	ctx := peer.NewContext(metadata.NewIncomingContext(context.Background(), lines),
		&peer.Peer{Addr: address, LocalAddr: address, AuthInfo: credentials.TLSInfo{State: clientTLS()}})
	intercept := grpcauthz.Options{Log: quietLog}.UnaryServerInterceptor(in.chain)
	info := &grpc.UnaryServerInfo{FullMethod: tokenPath}
	application := func(ctx context.Context, _ any) (any, error) { return hasSubject(ctx), nil }
	return func() bool {
		served, err := intercept(ctx, nil, info, application)
		return err == nil && served.(bool)
	}
}

// newCedarTokenDecider converts only the claims that the policies test. It has no counterpart
// of the RequestAuthentication.
func newCedarTokenDecider(in *tokenInput) func() bool {
	text := `forbid (principal, action, resource) when { context.groups.contains("banned") };`
	for i := range tokenRuleCount {
		text += fmt.Sprintf(`permit (principal == Workload::"spiffe://cluster.local/ns/web/sa/c%d", action == Action::"POST", resource)
			when { context.path like "/shop.Cart%[1]d/*" && context.iss == "https://login.example" &&
				context.sub != "" && context.groups.contains("staff") };`, i)
	}
	set := testutil.Must(cedar.NewPolicySetFromBytes("tokens.cedar", []byte(text)))
	return func() bool {
		var groups []cedar.Value
		for _, group := range in.claims["groups"].([]any) {
			groups = append(groups, cedar.String(group.(string)))
		}
		decision, _ := cedar.Authorize(set, cedar.EntityMap{}, cedar.Request{
			Principal: cedar.NewEntityUID("Workload", tokenClient),
			Action:    cedar.NewEntityUID("Action", "POST"),
			Resource:  cedar.NewEntityUID("Service", "cart"),
			Context: cedar.NewRecord(cedar.RecordMap{
				"path":   cedar.String(tokenPath),
				"iss":    cedar.String(in.claims["iss"].(string)),
				"sub":    cedar.String(in.claims["sub"].(string)),
				"groups": cedar.NewSet(groups...),
			}),
		})
		return bool(decision)
	}
}

func TestTokenDecidersAgree(t *testing.T) {
	for group, want := range map[string]bool{"staff": true, "guests": false, `staff","banned`: false} {
		in := newTokenInput(t, group)
		for _, row := range tokenRows {
			if got := tokenDeciders[row.name](in)(); got != want {
				t.Errorf("%s: a member of %s is allowed = %t, want %t", row.name, group, got, want)
			}
		}
	}
}

// BenchmarkToken measures each interface of the library, and cedar-go, on a request with a token.
func BenchmarkToken(b *testing.B) {
	in := newTokenInput(b, "staff")
	for _, row := range tokenRows {
		b.Run("via="+row.name, func(b *testing.B) {
			decide := tokenDeciders[row.name](in)
			decide() // verifies the signature
			runWithCPUTime(b, func() {
				if !decide() {
					b.Fatal("the request is denied")
				}
			})
		})
	}
}
