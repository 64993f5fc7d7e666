package authztest_test

import (
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/authztest"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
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
	testutil.WriteFile(t, "p.yaml", policies)
	testutil.WriteFile(t, "mesh.yaml", strings.ReplaceAll(cases, "DIFFERS", "allow"))
	testutil.WriteFile(t, "server.yaml", strings.ReplaceAll(cases, "DIFFERS", "deny"))
	authztest.Run(t, "p.yaml", "mesh.yaml")
	authztest.Middleware{}.Run(t, "p.yaml", "server.yaml")
}

// TestMiddlewareWarnsAboutUnknownPort verifies that a case that depends on an
// unknown port passes with a warning, and that other cases get none.
func TestMiddlewareWarnsAboutUnknownPort(t *testing.T) {
	const requireToken = `action: DENY, rules: [{to: [{operation: {paths: [/admin]}}]}, ` +
		`{from: [{source: {notRequestPrincipals: ["*"]}}], to: [{operation: {ports: ["80"]}}]}]`
	const allowPort = `rules: [{to: [{operation: {methods: [GET], ports: ["80"]}}]}]`
	for _, c := range []struct {
		name, policy, testCase string
		option                 uint16
		wantWarning            bool
	}{
		{"denied on one port", requireToken, `to: GET /, expect: deny`, 0, true},
		{"the option sets the port", requireToken, `to: GET /, expect: deny`, 80, false},
		{"the case sets the port", requireToken, `to: GET /, port: 80, expect: deny`, 0, false},
		{"denied on every port", requireToken, `to: GET /admin, expect: deny`, 0, false},
		{"allowed on every port", requireToken, `to: GET /, jwt: {iss: a, sub: b}, expect: allow`, 0, false},
		{"allowed on one port", allowPort, `to: GET /, expect: deny`, 0, true},
		{"allowed on no port", allowPort, `to: POST /, expect: deny`, 0, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "p.yaml", "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\n"+
				"metadata: {name: p, namespace: shop}\nspec: {"+c.policy+"}\n")
			testutil.WriteFile(t, "cases.yaml", "cases:\n- {name: example, from: web/front, "+c.testCase+"}\n")
			var log testutil.Buffer
			o := httpauthz.Options{Port: c.option, Log: slog.New(slog.NewTextHandler(&log, nil))}
			authztest.Middleware{HTTP: o}.Run(t, "p.yaml", "cases.yaml")
			if got := strings.Contains(log.String(), "set Options.Port"); got != c.wantWarning {
				t.Errorf("logged a warning = %v, want %v:\n%s", got, c.wantWarning, log.String())
			}
		})
	}
}
