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

// TestDemoPageShowsTimeoutsAndRetries verifies that these examples of the demo's page
// give the output that it shows.
func TestDemoPageShowsTimeoutsAndRetries(t *testing.T) {
	page := testutil.ReadFile(t, demoPage)
	var attempts atomic.Int32
	// The backend stands in for go-httpbin.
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
	testutil.WriteFile(t, "retries.yaml", findInPage(t, page, "(?s)`retries.yaml`:\n\n```yaml\n(.*?)```")[0])
	command := findInPage(t, page, `^waypoint (demo -f retries.yaml .*)$`)[0]
	command = strings.Replace(command, "localhost:3000", backend.Listener.Addr().String(), 1)
	out := startCommand(t, strings.Fields(command)...)

	for _, path := range []string{"/delay/3", "/status/503"} {
		status := findInPage(t, page, `^curl -i http://127.0.0.1:8080`+path+` +# (.*)$`)[0]
		checkHTTPStatus(t, "GET", bannerWords(t, out, "listen")[0]+path, status)
		// Leave out the time, the duration and the pod's address.
		for _, text := range findInPage(t, page, `(GET cart:80`+path+` .*\))  \S+\n +.*\) (\w+ .*)\n +(.*)$`) {
			out.WaitFor(t, text)
		}
	}
	if got := attempts.Load(); got != 3 {
		t.Errorf("the backend received the failing request %d times, want 3", got)
	}
	for _, want := range findInPage(t, page, "`access.log` now has one with `(.*?)` and one with `(.*?)`") {
		testutil.Eventually(t, "an entry in the access log", func() error {
			if log := testutil.ReadFile(t, "access.log"); !strings.Contains(log, want) {
				return fmt.Errorf("access.log = %q, want it to contain %s", log, want)
			}
			return nil
		})
	}
	search := findInPage(t, page, `^curl -s 'http://127.0.0.1:15411/traces(.*)' +# (.*)$`)
	awaitText(t, bannerWords(t, out, "traces")[0]+search[0], search[1])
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
