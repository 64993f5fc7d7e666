// Package middleware compares package httpauthz with the proxy, on generated policies
// and requests.
package middleware

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/e2e/internal/demorun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	serviceCount       = 60
	requestsPerService = 60
	validUntil         = 4102444800 // the year 2100
)

// workloads holds the waypoint, the clients and the pods of all Services.
const workloads = `
{apiVersion: v1, kind: Namespace, metadata: {name: default,
  labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint},
  spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: curl}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: admin}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: app},
  spec: {selector: {matchLabels: {app: app}},
  template: {metadata: {labels: {app: app}},
    spec: {containers: [{name: app, image: app, ports: [{containerPort: 80}]}]}}}}
`

// workloadsWithSettings returns workloads with a waypoint that trusts the client admin as a
// gateway, and keeps escaped slashes for the given Services.
func workloadsWithSettings(keepingSlashes []string) string {
	settings := fmt.Sprintf(`{proxyMetadata: {GOWAYPOINT_TRUSTED_GATEWAYS: cluster.local/ns/default/sa/admin, `+
		`GOWAYPOINT_KEEP_ESCAPED_SLASHES: %q}}`, strings.Join(keepingSlashes, ","))
	return strings.Replace(workloads, "{name: waypoint}", "{name: waypoint, annotations: {proxy.istio.io/config: '"+settings+"'}}", 1)
}

// clientAddresses are in the same range as those of the demo's clients.
var clientAddresses = map[string]netip.Addr{
	"curl":  netip.MustParseAddr("10.244.0.2"),
	"admin": netip.MustParseAddr("10.244.0.3"),
}

var (
	plainPaths = []string{
		"/", "/api", "/api/", "/api/orders/1", "/api/admin", "/api/logo.css", "/admin", "/admin/", "/admin/orders/1", "/orders/1",
	}
	oddPaths = []string{
		"/apiadmin", "/api//admin", "/api/ADMIN", "/api/admin;x", "/api/admin;.css", "/api/../admin", "/api/%2e%2e/admin",
		"/api/orders/..%2Fadmin", "/api/orders/1%2F2", "/api/orders/..;/admin", "/api/./admin", "/api/%61dmin", "/api%2Fadmin",
		"/admin/../api/orders/1", "/admin/%2e%2e/", "/admin//", "/api/orders/%252e%252e/admin", "/api/orders/1/../../../admin",
	}
	// escapedNames have a slash inside a segment. They are ordinary for a Service that keeps it.
	escapedNames = []string{"/api/orders/team%2Fshop", "/api/orders/a%2fb%2fc", "/orders/1%2F2", "/api/a%2Fb.css", "/api/admin%2F"}
	// strippedPrefixes are removed in front of the middleware.
	strippedPrefixes = []string{"", "/api", "/api/", "/admin"}
)

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func serviceYAML(name string) string {
	return fmt.Sprintf("---\n{apiVersion: v1, kind: Service, metadata: {name: %s}, spec: {selector: {app: app}, ports: [{name: http, port: 80}]}}\n", name)
}

// policyYAML returns an object of the given kind that targets service.
func policyYAML(kind, service, suffix, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: security.istio.io/v1, kind: %s, metadata: {name: %s-%s, namespace: default}, "+
		"spec: {targetRefs: [{kind: Service, group: '', name: %[2]s}], %[4]s}}\n", kind, service, suffix, spec)
}

// randomService returns the named Service with its policies.
func randomService(r *rand.Rand, name string) string {
	text := serviceYAML(name)
	add := func(kind, suffix, spec string) { text += policyYAML(kind, name, suffix, spec) }
	conditions := []string{
		"key: source.principal, VALUES: [cluster.local/ns/default/sa/admin]",
		"key: remote.ip, VALUES: [203.0.113.0/24]",
		"key: remote.ip, VALUES: [10.244.0.0/16]",
		"key: 'request.headers[x-user]', VALUES: [ann]",
	}
	if r.IntN(4) > 0 {
		presence := pick(r, "OPTIONAL", "OPTIONAL", "REQUIRED")
		rules := randomJWTRule(r, "a", presence)
		if presence == "OPTIONAL" && r.IntN(2) == 0 {
			rules += ", " + randomJWTRule(r, "b", "OPTIONAL")
		}
		add("RequestAuthentication", "login", "jwtRules: ["+rules+"]")
		conditions = append(conditions,
			"key: request.auth.principal, VALUES: ['*']",
			"key: 'request.auth.claims[roles]', VALUES: [suspended]",
			"key: 'request.auth.claims[roles]', VALUES: [user suspended]",
			"key: 'request.auth.claims[scope]', VALUES: [write]")
	}
	for i := range 1 + r.IntN(2) {
		paths := pick(r, "[/, '/api/orders/*']", "[/admin, '/admin/*']", "[/api/admin]", "['*.css']", "['/api/orders/{*}']", "['/orders/*']", "[/api]")
		to := "to: [{operation: {" + pick(r, "paths", "paths", "notPaths") + ": " + paths + "}}]"
		when := "when: [{" + strings.Replace(pick(r, conditions...), "VALUES", pick(r, "values", "notValues"), 1) + "}]"
		add("AuthorizationPolicy", fmt.Sprint(i), "action: "+pick(r, "ALLOW", "DENY")+", rules: [{"+pick(r, to, when, to+", "+when)+"}]")
	}
	return text
}

func randomJWTRule(r *rand.Rand, issuer, presence string) string {
	return "{issuer: " + issuer + ", presence: " + presence + `, jwks: '{"keys": []}'` +
		pick(r, "", ", audiences: [cart]") +
		pick(r, "", ", spaceDelimitedClaims: [roles]") +
		pick(r, "", ", outputClaimToHeaders: [{header: x-user, claim: sub}]") + "}"
}

// A call is one request, from a service account of the default namespace.
type call struct {
	client, method, path string
	header               http.Header
	claims               string // as JSON, or "" without a token
}

func randomCall(r *rand.Rand) call {
	c := call{
		client: pick(r, "curl", "admin"),
		method: http.MethodGet,
		path:   pick(r, pick(r, plainPaths, plainPaths, oddPaths, oddPaths, escapedNames)...),
		header: http.Header{},
	}
	if r.IntN(3) == 0 {
		c.header.Set("X-Forwarded-For", pick(r, "203.0.113.7", "10.244.0.9", "198.51.100.1, 203.0.113.7", "203.0.113.7, 198.51.100.1", "unknown"))
	}
	if r.IntN(3) == 0 {
		c.header.Set("X-User", "ann")
	}
	if r.IntN(10) == 0 {
		c.method = http.MethodOptions
		c.header.Set("Origin", "https://shop.example")
		c.header.Set("Access-Control-Request-Method", http.MethodPut)
	}
	if r.IntN(3) > 0 {
		c.claims = fmt.Sprintf(`{"iss": %q, "sub": %q, "aud": %s, "roles": %q, "scope": %q, "exp": %d}`,
			pick(r, "a", "a", "a", "b"), pick(r, "ann", "bob"), pick(r, `"cart"`, `["blog", "https://cart/"]`, `"blog"`),
			pick(r, "user", "user suspended"), pick(r, "read", "read write"), pick(r, validUntil, validUntil, validUntil, validUntil, 1))
	}
	return c
}

// An outcome is the status of a response, and the x-user header that the application saw.
type outcome struct {
	status int
	user   string
}

func outcomeOf(response *http.Response) outcome {
	defer func() { _ = response.Body.Close() }()
	return outcome{response.StatusCode, response.Header.Get("Saw-User")}
}

func application(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Saw-User", strings.Join(r.Header["X-User"], ","))
}

func (c *call) atProxy(t *testing.T, demo *demorun.Demo, service string) outcome {
	r := &http.Request{Method: c.method, URL: &url.URL{Scheme: "http", Opaque: c.path}, Host: service, Header: c.header.Clone()}
	r.Header.Set("X-Demo-To", service)
	r.Header.Set("X-Demo-As", c.client)
	if c.claims != "" {
		r.Header.Set("X-Demo-Claims", c.claims)
	}
	response, err := demo.Send(r.WithContext(t.Context()), false) //nolint:bodyclose // outcomeOf closes it
	testutil.NoError(t, err)
	return outcomeOf(response)
}

func (c *call) inServer(o httpauthz.Options, chain authz.Chain, service, strippedPrefix string) outcome {
	head := fmt.Sprintf("%s %s HTTP/1.1\r\nHost: %s\r\n\r\n", c.method, c.path, service)
	r := testutil.Must(http.ReadRequest(bufio.NewReader(strings.NewReader(head))))
	r.Header = c.header.Clone()
	r.RemoteAddr = netip.AddrPortFrom(clientAddresses[c.client], 1234).String()
	if c.claims != "" {
		r.Header.Set("Authorization", "Bearer eyJ9."+base64.RawURLEncoding.EncodeToString([]byte(c.claims))+".signature")
	}
	o.Log = slog.New(slog.DiscardHandler)
	o.Identity = func(*http.Request) (string, error) { return "spiffe://cluster.local/ns/default/sa/" + c.client, nil }
	w := httptest.NewRecorder()
	http.StripPrefix(strippedPrefix, o.Middleware(http.HandlerFunc(application), chain)).ServeHTTP(w, r)
	return outcomeOf(w.Result()) //nolint:bodyclose // outcomeOf closes it
}

// verifyToken stands in for a server's JWT library.
func verifyToken(r *http.Request) (claims map[string]any, err error) {
	parts := strings.Split(r.Header.Get("Authorization"), ".")
	if len(parts) != 3 {
		return nil, nil
	}
	if err := json.Unmarshal(testutil.Must(base64.RawURLEncoding.DecodeString(parts[1])), &claims); err != nil {
		return nil, err
	}
	if claims["exp"] != float64(validUntil) {
		return nil, errors.New("the token has expired")
	}
	return claims, nil
}

// TestMiddlewareAllowsNothingThatProxyDenies also requires the proxy's outcome for an ordinary
// request to a server that has all options, so that denying everything cannot pass.
func TestMiddlewareAllowsNothingThatProxyDenies(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	var services, keepingSlashes []string
	for i := range serviceCount {
		services = append(services, randomService(r, fmt.Sprint("s", i)))
		if r.IntN(2) == 0 {
			keepingSlashes = append(keepingSlashes, fmt.Sprint("default/s", i))
		}
	}
	backend := httptest.NewServer(http.HandlerFunc(application))
	defer backend.Close()
	demo := demorun.Start(t, workloadsWithSettings(keepingSlashes)+strings.Join(services, ""), map[string]string{"s0": backend.Listener.Addr().String()})
	defer demo.Stop()

	statuses := map[int]int{}
	servedNames := 0
	for i, manifests := range services {
		service := fmt.Sprint("s", i)
		chain, err := policyfile.Options{Log: slog.New(slog.DiscardHandler)}.Parse(manifests)
		testutil.NoError(t, err)
		complete := httpauthz.Options{
			TrustedProxies:     []netip.Prefix{netip.PrefixFrom(clientAddresses["admin"], 32)},
			KeepEscapedSlashes: slices.Contains(keepingSlashes, "default/"+service),
		}
		if strings.Contains(manifests, "RequestAuthentication") {
			complete.Claims = verifyToken
		}
		for range requestsPerService {
			c := randomCall(r)
			want := c.atProxy(t, demo, service)
			statuses[want.status]++
			isKeptName := complete.KeepEscapedSlashes && slices.Contains(escapedNames, c.path)
			if isKeptName && want.status == http.StatusOK {
				servedNames++
			}
			// The proxy takes the gateway's own address if it forwards none that is valid.
			hasAddress := c.client != "admin" || c.header.Get("X-Forwarded-For") != "unknown"
			for _, prefix := range strippedPrefixes {
				// The proxy does not look at the token of a preflight request.
				isPlainGet := (slices.Contains(plainPaths, c.path) || isKeptName) && c.method == http.MethodGet
				isOrdinary := isPlainGet && hasAddress && strings.HasPrefix(c.path, prefix)
				got := c.inServer(complete, chain, service, prefix)
				if got != want && (got.status == http.StatusOK || isOrdinary) {
					t.Errorf("%s, %+v behind StripPrefix(%q): got %+v, but the proxy gives %+v",
						service, c, prefix, got, want)
				}
				got = c.inServer(httpauthz.Options{}, chain, service, prefix)
				if got != want && got.status == http.StatusOK {
					t.Errorf("%s without options, %+v behind StripPrefix(%q): got %+v, but the proxy gives %+v",
						service, c, prefix, got, want)
				}
			}
		}
		if t.Failed() {
			t.Fatalf("the Service is:\n%s", manifests)
		}
	}
	if servedNames < serviceCount {
		t.Errorf("%d paths with a kept slash were served, want at least %d", servedNames, serviceCount)
	}
	t.Log("responses of the proxy by status:", statuses)
	for _, status := range []int{http.StatusOK, http.StatusUnauthorized, http.StatusForbidden} {
		if least := serviceCount * requestsPerService / 10; statuses[status] < least {
			t.Errorf("%d requests got status %d, want at least %d", statuses[status], status, least)
		}
	}
}
