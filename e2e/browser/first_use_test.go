package browser

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// waitForVisibleText waits until the element at selector shows text. Unlike
// waitForText, it ignores text that is hidden or collapsed.
func waitForVisibleText(ctx context.Context, t *testing.T, selector, text string) {
	t.Helper()
	waitForScript(ctx, t, fmt.Sprintf(`(e => e?.checkVisibility() && e.innerText.includes(%q))(document.querySelector(%q))`,
		text, selector))
}

// openTab selects a view in the navigation.
func openTab(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	runActions(ctx, t, chromedp.Click(chromedp.CSS("nav a[data-tab="+name+"]")))
	waitForScript(ctx, t, `document.querySelector("[data-panel=`+name+`]").checkVisibility()`)
}

// TestQuickStart follows the README in its order: it starts the demo, sends the
// requests, and only then opens the UI. The first screen must explain the
// denial without a click, and the command that it offers must work.
func TestQuickStart(t *testing.T) {
	readme, err := os.ReadFile("../../README.md")
	testutil.NoError(t, err)
	d := startDemo(t)
	curls := regexp.MustCompile(`(?m)^curl (?:-X (\w+) )?http://127\.0\.0\.1:8080(\S+)`).FindAllSubmatch(readme, -1)
	if len(curls) != 2 {
		t.Fatalf("the README has %d curl commands, want 2", len(curls))
	}
	for _, curl := range curls {
		sendRequest(t, string(curl[1]), d.trafficURL+string(curl[2]), nil)
	}

	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.EmulateViewport(1280, 720), chromedp.Navigate(d.adminURL))
	waitForVisibleText(ctx, t, "#latest", "POST /hello")
	waitForVisibleText(ctx, t, "#latest", `default/allow-get rules[0]: method is "POST", expected "GET"`)
	waitForVisibleText(ctx, t, "#latest", " authz explain")
	y := evaluateScript[float64](ctx, t, `document.querySelector("#latest").getBoundingClientRect().bottom`)
	if y > 720 {
		t.Errorf("the request ends at %v px, want it on the first screen of 720 px", y)
	}
	checkPageLayouts(ctx, t, "quick-start")

	command := readElementText(ctx, t, "#latest code")
	shell := exec.CommandContext(t.Context(), "sh", "-c", command) // the binary need not be in PATH
	out, _ := shell.CombinedOutput()                               // a denial has exit code 1
	if !strings.HasPrefix(string(out), "DENY") || !strings.Contains(string(out), `method is "POST", expected "GET"`) {
		t.Errorf("%s printed\n%s\nwant a denial because of the method", command, out)
	}

	tap := exec.CommandContext(t.Context(), os.Getenv("WAYPOINT_BINARY"), "tap", "--admin", d.adminURL, "--last", "5")
	out, err = tap.Output()
	if err != nil {
		t.Fatalf("tap --last 5 failed: %v\n%s", err, out)
	}
	if n := strings.Count(string(out), "\n"); n != 1 {
		t.Errorf("tap --last 5 printed %d lines, want 1:\n%s", n, out)
	}
	if want := `method is "POST"`; !strings.Contains(string(out), want) {
		t.Errorf("tap --last 5 printed %q, want it to contain %q", out, want)
	}
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestUIIsNeverFalselyGreen covers trouble that leaves every response at 200,
// a failure whose traffic has stopped, and a proxy that has exited.
func TestUIIsNeverFalselyGreen(t *testing.T) {
	d := startDemo(t, filepath.Join("testdata", "hidden-trouble.yaml"))
	for _, service := range []string{"guarded", "limited", "split", "empty"} {
		sendRequest(t, http.MethodGet, d.trafficURL+"/items", http.Header{"X-Demo-To": {service}})
	}
	ctx, _ := startBrowser(t) // the failed requests after the exit are console errors
	runActions(ctx, t, chromedp.EmulateViewport(1280, 900), chromedp.Navigate(d.adminURL))
	waitForVisibleText(ctx, t, `#services tr[data-key^="guarded."]`, "failing open")
	waitForVisibleText(ctx, t, `#services tr[data-key^="limited."]`, "extension skipped")
	waitForVisibleText(ctx, t, "#problems", "Failing open: the Lua script")
	waitForVisibleText(ctx, t, "#problems", "brust")
	waitForVisibleText(ctx, t, "#facts", "1 extension skipped")
	waitForVisibleText(ctx, t, "#problems details.idle", "s ago") // the Service without pods
	if text := readElementText(ctx, t, "main"); strings.Contains(text, "resolved") {
		t.Errorf("the page calls a cause resolved, although only its traffic stopped:\n%s", text)
	}

	click(ctx, t, `#services button[title^="split."]`)
	waitForVisibleText(ctx, t, "#services .routes",
		`path /items/* and header x-user is "ann" → 90% guarded.default:80, 10% limited.default:80`)
	waitForScript(ctx, t,
		`/^split-\S+\.default \([\d.:]+\)/.test(document.querySelector("#services .endpoints").innerText)`)
	checkPageLayouts(ctx, t, "trouble")
	for tab, want := range map[string]string{
		"requests": "failed open", "policies": "their decisions", "configuration": "brust",
	} {
		openTab(ctx, t, tab)
		waitForVisibleText(ctx, t, "main", want)
		checkPageLayouts(ctx, t, "trouble-"+tab)
	}

	top := exec.CommandContext(t.Context(), os.Getenv("WAYPOINT_BINARY"), "top", "--admin", d.adminURL, "--once",
		"--interval", "100ms")
	out, err := top.Output()
	for _, want := range []string{"extension_skipped: ", "brust", "guarded.default  failed open: the Lua script"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("top printed\n%s(%v), want %q", out, err, want)
		}
	}

	openTab(ctx, t, "overview")
	d.stop()
	waitForVisibleText(ctx, t, "#verdict", "The waypoint is unreachable")
	if text := evaluateScript[string](ctx, t, "document.body.innerText"); strings.Contains(text, "✓") {
		t.Errorf("a check mark remains after the proxy has exited:\n%s", text)
	}
	checkPageLayouts(ctx, t, "unreachable")
}

func TestUIShowsFailuresThatRetriesHide(t *testing.T) {
	address := stubGrowingResponses(t, startDemo(t), func(polls int) map[string]string {
		return map[string]string{
			"/services": `[{"host": "cart.shop.svc.cluster.local", "endpoints": 1, "healthy": 1}]`,
			"/top": fmt.Sprintf(`{"at": %[1]q, "since": "2026-01-01T00:00:00Z", "state": "LIVE",
				"routes": [{"service": %[2]q, "requests": %[3]d, "errors": 0, "denied": 0, "retries": %[4]d}],
				"retried": [{"service": %[2]q, "cause": "endpoint_error", "reason": "status 503", "count": %[3]d, "last": %[1]q}]}`,
				time.Now().Format(time.RFC3339), "cart.shop.svc.cluster.local", 10*polls, 20*polls),
		}
	})
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address))
	waitForVisibleText(ctx, t, "#services", "67% before retries")
	waitForVisibleText(ctx, t, "#services", "retrying")
	waitForVisibleText(ctx, t, "#problems", "Hidden by retries: status 503")
}

// TestSingleEventsAreLegible covers a denied gRPC call and the failures of one step of a
// chart, and then the focus after the map's selection is cleared.
func TestSingleEventsAreLegible(t *testing.T) {
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
	}))
	defer app.Close()
	d := startDemo(t, "--backend", "helloworld="+app.Listener.Addr().String())
	sendRequest(t, http.MethodPost, d.trafficURL+"/shop.Cart/Add", http.Header{"Content-Type": {"application/grpc"}})
	sendRequest(t, http.MethodGet, d.trafficURL+"/hello", nil)
	ctx, _ := startBrowser(t)
	const host = "helloworld.default.svc.cluster.local"
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open="+host+"&map-service="+host))
	waitForText(ctx, t, "#latest", "denied gRPC 7")
	waitForScript(ctx, t, svgPathIsDrawnScript(".chart svg.errors .dots"))
	checkEachTab(ctx, t, "single-events")

	openTab(ctx, t, "overview")
	waitForScript(ctx, t, `(e => (e.focus(), e == document.activeElement))(document.querySelector("#map-actions").lastChild)`)
	click(ctx, t, "#map-actions button:last-child")
	waitForValue(ctx, t, "document.activeElement.id", "map-title")
}
