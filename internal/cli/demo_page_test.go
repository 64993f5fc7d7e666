package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const demoPage = repoRoot + "docs/getting-started/demo.md"

// findInPage returns the groups of the first match of pattern in page. In the
// pattern, ^ and $ match at line breaks.
func findInPage(t *testing.T, page, pattern string) []string {
	t.Helper()
	m := regexp.MustCompile("(?m)" + pattern).FindStringSubmatch(page)
	if m == nil {
		t.Fatalf("the page has no match for %s", pattern)
	}
	return m[1:]
}

// retryingRoute gives /delay a timeout, and retries other requests twice after a 503.
const retryingRoute = `apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: cart, namespace: shop}
spec:
  hosts: [cart]
  http:
  - match: [{uri: {prefix: /delay}}]
    timeout: 1s
    route: [{destination: {host: cart}}]
  - retries: {attempts: 2, retryOn: "503"}
    route: [{destination: {host: cart}}]
`

// TestDemoShowsTimeoutsAndRetries verifies that the demo applies a route to the user's
// own backend, and shows the result in its output, its access log and its traces.
func TestDemoShowsTimeoutsAndRetries(t *testing.T) {
	var attempts atomic.Int32
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/delay/3":
			<-r.Context().Done()
		case "/status/503":
			attempts.Add(1)
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(backend.Close)
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "retries.yaml", retryingRoute)
	out := startCommand(t, "demo", "-f", "retries.yaml", "--backend", "cart="+backend.Listener.Addr().String(),
		"--access-log", "access.log")

	address := bannerWords(t, out, "listen")[0]
	checkHTTPStatus(t, "GET", address+"/delay/3", "504 Gateway Timeout")
	out.WaitFor(t, "GET cart:80/delay/3  → 504  response_timeout (UT)")
	out.WaitFor(t, "did not respond within 1s (timeout in VirtualService cart.shop)")
	checkHTTPStatus(t, "GET", address+"/status/503", "503 Service Unavailable")
	out.WaitFor(t, "GET cart:80/status/503  → 503  via_upstream (URX)")
	out.WaitFor(t, "responded with status 503")
	if got := attempts.Load(); got != 3 {
		t.Errorf("the backend received the failing request %d times, want 3", got)
	}
	for _, want := range []string{`"flags":"UT"`, `"flags":"URX"`} {
		testutil.Eventually(t, "an entry in the access log", func() error {
			if log := testutil.ReadFile(t, "access.log"); !strings.Contains(log, want) {
				return fmt.Errorf("access.log = %q, want it to contain %s", log, want)
			}
			return nil
		})
	}
	awaitText(t, bannerWords(t, out, "traces")[0]+"?q=/delay/3", "response_flags: UT")
}

// TestDemoPageRunsMatrix verifies that the conformance example of the demo's page gives
// the output that it shows.
func TestDemoPageRunsMatrix(t *testing.T) {
	page := testutil.ReadFile(t, demoPage)
	t.Chdir(t.TempDir())
	t.Setenv("PATH", t.TempDir()) // hide the user's kubectl
	commands := findInPage(t, page, `^waypoint (conformance matrix .*) > (\S+)\nwaypoint (demo .*)$`)
	matrix, code := runCommand(t, strings.Fields(commands[0])...)
	if code != 0 {
		t.Fatalf("waypoint %s: exit code %d\n%s", commands[0], code, matrix)
	}
	testutil.WriteFile(t, commands[1], matrix)
	verify := bannerWords(t, startCommand(t, strings.Fields(commands[2])...), "verify")[1:]
	verify = append(verify, "--rate", "5000")
	want := findInPage(t, page, `^(Rules by port: .*\n.*\nResult: .*)$`)[0]
	if testing.Short() {
		verify = append(verify, "--for", "Service/shop/conformance-allow-principals")
		want = " 0 decided differently, 0 failed\nResult: passed"
	}
	if out, code := runCommand(t, verify...); code != 0 || !strings.Contains(out, want) {
		t.Errorf("exit code %d, output:\n%s\nwant 0 and:\n%s", code, out, want)
	}
}

func TestDemoSaysWhyItTookAnotherPort(t *testing.T) {
	// Either the first demo or another program now has the default port.
	bannerWords(t, startCommand(t, "demo"), "listen")
	out := startCommand(t, "demo")
	tookAnother := bannerWords(t, out, "listen")[0] != "http://127.0.0.1:8080"
	if says := strings.Contains(out.String(), "another program uses the default address"); says != tookAnother {
		t.Errorf("the banner explains its port: %v, want %v:\n%s", says, tookAnother, out)
	}
}
