package httpauthz_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	portAdvice = "set Options.Port"
	// requireToken is the security guide's rule for requiring a token.
	requireToken = `DENY: {from: [{source: {notRequestPrincipals: ["*"]}}], to: [{operation: {ports: ["80", "9090"]}}]}`
)

// statusOnPort returns the status with which h responds to a request that has
// arrived on the given port.
func statusOnPort(h http.Handler, port int) int {
	local := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: port}
	ctx := context.WithValue(context.Background(), http.LocalAddrContextKey, local)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
	return w.Code
}

// TestPortWarning verifies that a server logs one warning if a rule lists only
// other ports than its own, unless it sets Options.Port.
func TestPortWarning(t *testing.T) {
	const otherRule = `DENY: {to: [{operation: {ports: ["8080"], paths: [/admin]}}]}`
	for _, c := range []struct {
		name         string
		rules        []string
		option       uint16
		wantStatus   int
		wantWarnings int
	}{
		{"the Service's ports", []string{requireToken}, 0, 200, 1},
		{"the option names a listed port", []string{requireToken}, 80, 403, 0},
		{"the option names another port", []string{requireToken}, 8080, 200, 0},
		{"only another rule lists the port", []string{otherRule, requireToken}, 0, 200, 1},
		{"ALLOW", []string{`ALLOW: {to: [{operation: {ports: ["80"]}}]}`}, 0, 403, 1},
		{"notPorts", []string{`ALLOW: {to: [{operation: {notPorts: ["80"]}}]}`}, 0, 200, 1},
		{"condition", []string{`DENY: {when: [{key: destination.port, values: ["80"]}]}`}, 0, 200, 1},
		{"two actions", []string{requireToken, `ALLOW: {to: [{operation: {notPorts: ["80"]}}]}`}, 0, 200, 1},
		{"listed", []string{`DENY: {to: [{operation: {ports: ["80", "8080"]}}]}`}, 0, 403, 0},
		{"excluded", []string{`DENY: {to: [{operation: {notPorts: ["8080"]}}]}`}, 0, 200, 0},
		{
			"listed in another operation",
			[]string{`DENY: {to: [{operation: {ports: ["80"]}}, {operation: {ports: ["8080"]}}]}`}, 0, 403, 0,
		},
		{"no ports", []string{`ALLOW: {to: [{operation: {methods: [GET]}}]}`}, 0, 200, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			var log testutil.Buffer
			o := httpauthz.Options{Port: c.option, Log: slog.New(slog.NewTextHandler(&log, nil))}
			h := o.Middleware(echoPathHandler, loadPolicies(t, c.rules...))
			var requests sync.WaitGroup
			for range 4 {
				requests.Go(func() {
					if got := statusOnPort(h, 8080); got != c.wantStatus {
						t.Errorf("status = %d, want %d", got, c.wantStatus)
					}
				})
			}
			requests.Wait()
			if got := strings.Count(log.String(), portAdvice); got != c.wantWarnings {
				t.Errorf("logged %d warnings, want %d:\n%s", got, c.wantWarnings, log.String())
			}
		})
	}
}

func TestPortWarningNamesRuleAndPort(t *testing.T) {
	s, log := startServer(t, nil, httpauthz.Options{}, loadPolicies(t, requireToken))
	response, err := s.Client().Get(s.URL)
	testutil.NoError(t, err)
	testutil.NoError(t, response.Body.Close())
	port := s.Listener.Addr().(*net.TCPAddr).Port
	for _, want := range []string{"level=WARN", portAdvice, fmt.Sprintf(`rule="shop/p0 rules[0]" port=%d`, port)} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("log = %q, want it to contain %q", log.String(), want)
		}
	}
}

func TestServerThatSetsPortRequiresToken(t *testing.T) {
	s, log := startServer(t, nil, httpauthz.Options{Port: 80}, loadPolicies(t, requireToken))
	response, err := s.Client().Get(s.URL)
	testutil.NoError(t, err)
	testutil.NoError(t, response.Body.Close())
	if response.StatusCode != http.StatusForbidden {
		t.Errorf("status = %d, want 403", response.StatusCode)
	}
	if strings.Contains(log.String(), portAdvice) {
		t.Errorf("log = %q, want no warning", log.String())
	}
}

func TestPortWarningCoversDryRun(t *testing.T) {
	chain, err := policyfile.Parse(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: p, namespace: shop, annotations: {istio.io/dry-run: "true"}}
spec: {action: DENY, rules: [{to: [{operation: {ports: ["80"]}}]}]}
`)
	testutil.NoError(t, err)
	var log testutil.Buffer
	o := httpauthz.Options{Log: slog.New(slog.NewTextHandler(&log, nil))}
	statusOnPort(o.Middleware(echoPathHandler, chain), 8080)
	if !strings.Contains(log.String(), portAdvice) {
		t.Errorf("log = %q, want the warning", log.String())
	}
}

// TestPortWarningAfterChange verifies that a request without a warning does not
// prevent one for later policies or for another listener.
func TestPortWarningAfterChange(t *testing.T) {
	var log testutil.Buffer
	var policies authz.Chain
	h := httpauthz.Options{Log: slog.New(slog.NewTextHandler(&log, nil))}.Middleware(echoPathHandler, &policies)
	for i, step := range []struct {
		reload       string
		port         int
		wantWarnings int
	}{
		{`ALLOW: {}`, 8080, 0},
		{requireToken, 9090, 0},
		{"", 8080, 1},
		{requireToken, 8080, 1},
	} {
		if step.reload != "" {
			policies = loadPolicies(t, step.reload)
		}
		statusOnPort(h, step.port)
		if got := strings.Count(log.String(), portAdvice); got != step.wantWarnings {
			t.Fatalf("after step %d: logged %d warnings, want %d", i, got, step.wantWarnings)
		}
	}
}

// TestPortWarningWithMiddlewarePerRequest verifies that each log gets one warning
// even if the router creates the middleware for each request, as echo and
// gorilla/mux do.
func TestPortWarningWithMiddlewarePerRequest(t *testing.T) {
	policies := loadPolicies(t, requireToken)
	for server := range 2 {
		var log testutil.Buffer
		o := httpauthz.Options{Log: slog.New(slog.NewTextHandler(&log, nil))}
		for range 3 {
			statusOnPort(o.Middleware(echoPathHandler, policies), 8080)
		}
		if got := strings.Count(log.String(), portAdvice); got != 1 {
			t.Errorf("server %d logged %d warnings, want 1", server, got)
		}
	}
}
