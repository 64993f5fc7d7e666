package authztest_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/authztest"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
)

func TestRun(t *testing.T) { authztest.Run(t, "testdata/policies", "testdata/cases.yaml") }

// TestRunReportsFailingCase verifies the output of Run when a policy test case
// has an unexpected result. It runs the failing test in a subprocess.
func TestRunReportsFailingCase(t *testing.T) {
	if os.Getenv("AUTHZTEST_FAILS") != "" {
		authztest.Run(t, "testdata/policies", "testdata/fails.yaml")
		authztest.Middleware{}.Run(t, "testdata/policies", "testdata/fails.yaml")
		return
	}
	self := exec.Command(os.Args[0], "-test.run=^TestRunReportsFailingCase$", "-test.v")
	self.Env = append(os.Environ(), "AUTHZTEST_FAILS=1")
	out, err := self.CombinedOutput()
	if err == nil {
		t.Error("the test run passed, want it to fail")
	}
	for _, want := range []string{
		"--- FAIL: TestRunReportsFailingCase/the_front_fills_carts", "FAIL testdata/fails.yaml:2: the front fills carts",
		"POST /cart/1 from cluster.local/ns/web/sa/front",
		"- ALLOWED", "+ DENIED: no ALLOW policy matches", `method is "POST", expected "GET" or "HEAD"`,
		"--- FAIL: TestRunReportsFailingCase/the_front_fills_carts#01", "+ DENIED: no ALLOW policy matched: closest",
		"not covered by any case: testdata/policies/cart.yaml:7: shop/read rules[0]",
	} {
		if !strings.Contains(string(out), want) {
			t.Errorf("output does not contain %q:\n%s", want, out)
		}
	}
}

// TestRunAsksForTrustDomain runs the failing test in a subprocess.
func TestRunAsksForTrustDomain(t *testing.T) {
	if policies := os.Getenv("AUTHZTEST_POLICIES"); policies != "" {
		authztest.Run(t, policies, "testdata/cases.yaml")
		return
	}
	policies := filepath.Join(t.TempDir(), "policy.yaml")
	testutil.WriteFile(t, policies, `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec: {rules: [{from: [{source: {principals: [example.org/ns/web/sa/front]}}]}]}
`)
	self := exec.Command(os.Args[0], "-test.run=^TestRunAsksForTrustDomain$")
	self.Env = append(os.Environ(), "AUTHZTEST_POLICIES="+policies)
	out, err := self.CombinedOutput()
	if want := "add the MeshConfig"; err == nil || !strings.Contains(string(out), want) {
		t.Errorf("the test run ended with %v, want a failure that says %q:\n%s", err, want, out)
	}
}

// TestRunReadsRelease has a policy that closes the pods only since Istio 1.31.6 and 1.32.2.
func TestRunReadsRelease(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "mesh.yaml", `{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}},
  spec: {containers: [{name: a}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop},
  spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: no-debug, namespace: shop},
  spec: {selector: {matchLabels: {app: cart}}, action: DENY, rules: [{to: [{operation: {paths: [/debug]}}]}]}}
`)
	for release, decision := range map[string]string{"1.30": "allow", "1.32.1": "allow", "1.31.6": "deny"} {
		testutil.WriteFile(t, "cases.yaml",
			"istio: "+release+"\ncases: [{name: "+release+", for: Service/shop/cart, from: web/front, expect: "+decision+"}]\n")
		authztest.Run(t, "mesh.yaml", "cases.yaml")
	}
}

// TestMiddlewareDiffersFromMesh covers the requests that the Go guide lists as
// ambiguous, and similar ones that are not.
func TestMiddlewareDiffersFromMesh(t *testing.T) {
	const header = "---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n"
	const policies = header + `metadata: {name: allow, namespace: shop}
spec:
  targetRefs: [{kind: Service, name: cart}]
  rules: [{to: [{operation: {methods: [GET, POST], paths: ["/static/{**}", "/raw[0]"]}}]}]
` + header + `metadata: {name: deny, namespace: shop}
spec:
  targetRefs: [{kind: Service, name: cart}]
  action: DENY
  rules:
  - from: [{source: {namespaces: [tests]}}]
  - to: [{operation: {paths: ["/static/[key]", /static/a/b]}}]
`
	const envoyWaypoint = `---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
`
	const cases = `defaults: {source: web/front, method: POST, path: /static/x}
cases:
- {name: anonymous, from: nobody, expect: DIFFERS}
- {name: decoded, to: [GET /static/%5Bkey%5D, GET /static/%255bkey%255d, GET /static/a%2Fb], expect: DIFFERS}
- {name: override, headers: {x-http-method-override: delete}, expect: DIFFERS}
- {name: other header, headers: {x-http-method: DELETE}, expect: DIFFERS}
- {name: two overrides, headers: {x-method-override: [GET, DELETE]}, expect: DIFFERS}
- {name: allowed override, headers: {x-http-method-override: get}, expect: allow, by: shop/allow}
- {name: denied original, method: PUT, headers: {x-http-method-override: GET}, expect: deny, by: none}
- {name: brackets, to: [GET /static/%5Bid%5D.js, GET /static/%5b...a%5d/%40b%2Fc, "GET /raw[0]"], expect: allow}
- {name: short identity, from: tests/x, expect: deny, by: "shop/deny[0]"}
`
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "p.yaml", policies+envoyWaypoint)
	testutil.WriteFile(t, "mesh.yaml", strings.ReplaceAll(cases, "DIFFERS", "allow"))
	testutil.WriteFile(t, "server.yaml", strings.ReplaceAll(cases, "DIFFERS", "deny"))
	authztest.Run(t, "p.yaml", "mesh.yaml")
	authztest.Middleware{}.Run(t, "p.yaml", "server.yaml")
}

// TestMiddlewareLacksWhatServerLacks verifies that a case gets the decision of a server
// with the same options.
func TestMiddlewareLacksWhatServerLacks(t *testing.T) {
	const (
		onCart       = `targetRefs: [{kind: Service, group: "", name: cart}], `
		denyPort     = `action: DENY, rules: [{to: [{operation: {ports: ["81"]}}]}]`
		requireToken = `action: DENY, rules: [{from: [{source: {notRequestPrincipals: ["*"]}}]}]`
	)
	verifiesTokens := httpauthz.Options{
		Claims: func(*http.Request) (map[string]any, error) { return nil, errors.ErrUnsupported },
	}
	for _, c := range []struct {
		name, policy, testCase string
		options                httpauthz.Options
	}{
		{"without the Service's port", onCart + denyPort, "port: 80, expect: deny", httpauthz.Options{}},
		{"with the Service's port", onCart + denyPort, "expect: allow", httpauthz.Options{Port: 80}},
		{"on the pod's denied port", denyPort, "port: 81, expect: deny", httpauthz.Options{Port: 80}},
		{"on another port of the pod", denyPort, "port: 8080, expect: allow", httpauthz.Options{Port: 81}},
		{"without Claims", requireToken, "jwt: {iss: a, sub: b}, expect: deny", httpauthz.Options{}},
		{"with Claims", requireToken, "jwt: {iss: a, sub: b}, expect: allow", verifiesTokens},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "p.yaml", "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n"+
				"metadata: {name: p, namespace: shop}\nspec: {"+c.policy+"}\n")
			testutil.WriteFile(t, "cases.yaml", "cases:\n- {name: example, from: web/front, to: GET /, "+c.testCase+"}\n")
			authztest.Middleware{HTTP: c.options}.Run(t, "p.yaml", "cases.yaml")
		})
	}
}

// TestMiddlewareRejectsCaseWithoutDecidingFact runs the failing cases in a subprocess.
func TestMiddlewareRejectsCaseWithoutDecidingFact(t *testing.T) {
	if os.Getenv("AUTHZTEST_FAILS") != "" {
		authztest.Middleware{}.Run(t, "testdata/omitted/policies.yaml", "testdata/omitted/cases.yaml")
		return
	}
	self := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	self.Env = append(os.Environ(), "AUTHZTEST_FAILS=1")
	out, _ := self.CombinedOutput() // The output shows the result of each case.
	for _, want := range []string{
		"FAIL: NAME/no_address ", "FAIL: NAME/no_host ", "FAIL: NAME/no_host_allow ", "PASS: NAME/neither_decides ", "PASS: NAME/with_host ",
		"set sourceIp in the case", "set host in the case",
	} {
		if want = strings.Replace(want, "NAME", t.Name(), 1); !strings.Contains(string(out), want) {
			t.Errorf("output does not contain %q:\n%s", want, out)
		}
	}
}

// TestMiddlewareVerifiesCasesWithoutFetching uses a server without the option Claims.
func TestMiddlewareVerifiesCasesWithoutFetching(t *testing.T) {
	issuer := httptest.NewTestServer(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("%s was fetched", r.URL)
	}))
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "p.yaml", `
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: login, namespace: shop}
spec:
  jwtRules:
  - {issuer: "https://a.example", audiences: [cart], outputClaimToHeaders: [{header: x-user, claim: sub}]}
  - {issuer: b, jwksUri: "https://b.example/keys", fromCookies: [session], outputClaimToHeaders: [{header: x-user, claim: sub}]}
  - {issuer: c, jwks: '{"keys": []}', fromParams: [token], outputClaimToHeaders: [{header: x-user, claim: sub}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: p, namespace: shop}
spec:
  rules:
  - to: [{operation: {paths: [/public]}}]
  - when: [{key: "request.headers[x-user]", values: [ann]}]
`)
	token := testissuer.Shared().Sign(t, "HS256", `{"iss": "https://a.example", "aud": "cart"}`)
	testutil.WriteFile(t, "cases.yaml", `defaults: {source: web/front}
cases:
- {name: header, to: GET /, jwt: {iss: "https://a.example", aud: cart, sub: ann}, expect: allow, by: "shop/p[1]"}
- {name: cookie, to: GET /, jwt: {iss: b, sub: ann}, expect: allow, by: "shop/p[1]"}
- {name: parameter, to: "GET /?a=b", jwt: {iss: c, sub: ann}, expect: allow, by: "shop/p[1]"}
- {name: no token, to: GET /public, expect: allow, by: "shop/p[0]"}
- {name: forged header, to: GET /, headers: {x-user: ann}, expect: deny}
- {name: other user, to: GET /, jwt: {iss: b, sub: bob}, expect: deny}
- {name: other issuer, to: GET /public, jwt: {iss: d}, expect: deny}
- {name: other audience, to: GET /public, jwt: {iss: "https://a.example", aud: blog}, expect: deny}
- {name: expired, to: GET /public, jwt: {iss: b, exp: 1}, expect: deny}
- {name: real token, to: GET /public, headers: {authorization: Bearer `+token+`}, expect: deny}
`)
	authztest.Middleware{HTTP: httpauthz.Options{HTTPClient: issuer.Client()}}.Run(t, "p.yaml", "cases.yaml")
}
