package browser

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// fakeAdminResponsesWithFailures returns the admin responses, by path, of a
// waypoint with 60 services. 40 services fail with the same cause, and one
// fails with a different cause.
func fakeAdminResponsesWithFailures(t *testing.T) map[string]string {
	t.Helper()
	type fields map[string]any
	at := time.Now()
	var services, failures []fields
	for i := range 60 {
		host := fmt.Sprintf("team%d-api-%02d.default.svc.cluster.local", i%6, i)
		services = append(services, fields{"host": host, "endpoints": 1, "healthy": 1})
		if i < 40 {
			services[i]["endpoints"] = 0
			services[i]["healthy"] = 0
			failures = append(failures, fields{
				"cause": "no_endpoints", "service": host, "cluster": "outbound|80||" + host,
				"reason":  fmt.Sprint("Service ", host, " has no endpoints"),
				"look_at": "Check the selector of the Service.",
				"request": "GET /", "source": "spiffe://cluster.local/ns/default/sa/sleep", "last": at, "count": 7,
			})
		}
	}
	failures = append(failures, fields{
		"cause": "bad_answer", "service": services[50]["host"], "reason": "invalid HTTP response from pod api-50",
		"last": at, "count": 3,
	})
	text := func(v any) string {
		b, err := json.Marshal(v)
		testutil.NoError(t, err)
		return string(b)
	}
	return map[string]string{
		"/services": text(services),
		"/top": text(fields{
			"at": at, "since": at.Add(-time.Hour), "state": "LIVE", "control": fields{"connected": true},
			"failures": failures, "causes": fields{"no_endpoints": "the Service has no ready pods"},
			// A denied request has no duration, and an older waypoint reports
			// its durations as null.
			"routes": []fields{
				{
					"service": services[59]["host"], "port": 80, "route": "default", "requests": 1, "errors": 0,
					"denied": 1, "durations": nil,
				},
			}, "policies": nil,
		}),
	}
}

// TestFailuresAreGroupedByCause verifies that the admin UI shows one line per
// failure cause, however many services are affected, and that the service list
// starts on the first screen.
func TestFailuresAreGroupedByCause(t *testing.T) {
	address := stubAdminResponses(t, startDemo(t), fakeAdminResponsesWithFailures(t))
	ctx, scriptErrors := startBrowser(t)
	const overflowScript = `document.documentElement.scrollWidth - document.documentElement.clientWidth`
	for _, c := range []struct {
		width, height int64
		scheme        string
	}{{1280, 800, "light"}, {1280, 800, "dark"}, {390, 844, "light"}, {390, 844, "dark"}} {
		runActions(ctx, t, chromedp.EmulateViewport(c.width, c.height), emulateColorScheme(c.scheme),
			chromedp.Navigate(address))
		waitForText(ctx, t, "#verdict", "41 of 60 services are failing (2 causes)")
		waitForText(ctx, t, "#problems", "the Service has no ready pods")
		waitForText(ctx, t, "#services", "team0-api-00")
		if n := evaluateScript[int](ctx, t, `document.querySelectorAll("#problems details").length`); n != 2 {
			t.Errorf("the page shows %d causes, want 2", n)
		}
		top := evaluateScript[float64](ctx, t, `document.querySelector("#services tr").getBoundingClientRect().top`)
		if c.width > 1000 && top > float64(c.height) {
			t.Errorf("the Services table starts at y = %v, want it on the first screen", top)
		}
		if over := evaluateScript[int](ctx, t, overflowScript); over > 0 {
			t.Errorf("at a width of %d px the page overflows by %d px, want 0", c.width, over)
		}
		saveScreenshot(ctx, t, fmt.Sprintf("closed-%d-%s.png", c.width, c.scheme))
		runActions(ctx, t, chromedp.Click(chromedp.CSS("#problems summary")),
			chromedp.Click(chromedp.CSS("#services button")))
		waitForText(ctx, t, "#problems .names", "team3-api-39.default")
		if over := evaluateScript[int](ctx, t, overflowScript); over > 0 {
			t.Errorf("at a width of %d px the expanded page overflows by %d px, want 0", c.width, over)
		}
		saveScreenshot(ctx, t, fmt.Sprintf("open-%d-%s.png", c.width, c.scheme))
	}
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestUIToleratesMissingAdminData verifies that the admin UI names an admin
// endpoint that fails to load, and that a failed or incomplete response does
// not break the rest of the page.
func TestUIToleratesMissingAdminData(t *testing.T) {
	responses := fakeAdminResponsesWithFailures(t)
	responses["/census"] = ""
	responses["/certs"] = `{}`
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(stubAdminResponses(t, startDemo(t), responses)))
	waitForText(ctx, t, "#load-errors", "Failed to load /census?format=json: it is out of order")
	waitForText(ctx, t, "#facts", "? configuration unknown")
	waitForText(ctx, t, "#verdict", "41 of 60 services are failing")
	waitForText(ctx, t, "#services", "team0-api-00")

	responses = map[string]string{
		"/services": `null`, "/top": `{"at":"2026-01-01T00:00:00Z","since":"2026-01-01T00:00:00Z"}`, "/census": `{}`,
		"/certs": `null`,
	}
	runActions(ctx, t, chromedp.Navigate(stubAdminResponses(t, startDemo(t), responses)))
	waitForText(ctx, t, "#verdict", "No failures")
	waitForText(ctx, t, "#more-services", "No services use this waypoint.")
}

// TestRefreshKeepsSelectionAndFocus verifies that the text selection and the
// keyboard focus are preserved while the admin UI updates its metrics.
func TestRefreshKeepsSelectionAndFocus(t *testing.T) {
	d := startDemo(t)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	waitForText(ctx, t, "#services", "helloworld.default")
	name := evaluateScript[string](ctx, t, `(() => {
		const name = document.querySelector("#services button");
		name.focus();
		getSelection().selectAllChildren(name);
		return name.textContent;
	})()`)
	before := readElementText(ctx, t, "#services")
	for range 30 {
		sendRequest(t, "GET", d.trafficURL+"/hello", nil)
	}
	testutil.WaitFor(t, "the page to refresh", func() bool { return readElementText(ctx, t, "#services") != before })
	now := evaluateScript[string](ctx, t, `getSelection().toString() + " " + document.activeElement.textContent`)
	if now != name+" "+name {
		t.Errorf("selection and focus = %q, want %q for both", now, name)
	}
}

func evaluateScript[T any](ctx context.Context, t *testing.T, script string) T {
	t.Helper()
	v, err := chromedp.Run(ctx, chromedp.Evaluate[T](script))
	testutil.NoError(t, err)
	return v
}

// emulateColorScheme returns an action that sets the browser's preferred color
// scheme to "light" or "dark".
func emulateColorScheme(scheme string) chromedp.Action[chromedp.Void] {
	return chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		_, err := cdp.Call(ctx, t, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
		})
		return err
	})
}

// saveScreenshot writes a screenshot of the window, for manual inspection, to
// the directory named by the PICTURES environment variable. It does nothing if
// the variable is unset.
func saveScreenshot(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	dir := os.Getenv("PICTURES")
	if dir == "" {
		return
	}
	b, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, name), b, 0o644)
	}
	testutil.NoError(t, err)
}

// TestWaypointProblemsAreShownSeparately verifies that the admin UI shows a
// problem of the waypoint itself, with the action to take, and does not count
// it as a failing service.
func TestWaypointProblemsAreShownSeparately(t *testing.T) {
	const refused = `{"kind":"clients_refused","reason":"clients reject the waypoint's certificate","look_at":"Check the root certificate.","error":"bad certificate","affects":"client 10.0.0.7","serves":"nobody","since":"2026-01-01T00:00:00Z"}`
	responses := map[string]string{
		"/top": `{"at":"2026-01-01T00:01:00Z","since":"2026-01-01T00:00:00Z","state":"LIVE","control":{"connected":true},"problems":[` + refused + `]}`,
	}
	address := stubAdminResponses(t, startDemo(t), responses)
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address))
	waitForText(ctx, t, "#verdict", "No services are failing, but the waypoint has a problem")
	runActions(ctx, t, chromedp.Click(chromedp.CSS("#problems summary")))
	for _, text := range []string{
		"clients reject the waypoint's certificate", "Check the root certificate.", "client 10.0.0.7", "Since ",
	} {
		waitForText(ctx, t, "#problems", text)
	}
	saveScreenshot(ctx, t, "waypoint.png")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestMistakeIsShownOnce verifies that the ports of a Service share the entry for a
// mistake, and that it lacks Envoy's names.
func TestMistakeIsShownOnce(t *testing.T) {
	const held = `{"kind":"config_behind","reason":"port %d","affects":"inbound-vip|%[1]d|http|cart.shop.svc.cluster.local",` +
		`"serves":"last_good","since":"2026-01-01T00:00:00Z","services":["cart.shop.svc.cluster.local"],` +
		`"mistakes":[{"source":"VirtualService shop/cart","detail":"invalid header","effect":"Requests are held","action":"Correct it."}]}`
	responses := map[string]string{
		"/top": `{"at":"2026-01-01T00:01:00Z","since":"2026-01-01T00:00:00Z","state":"LIVE","control":{"connected":true},"problems":[` +
			fmt.Sprintf(held, 80) + "," + fmt.Sprintf(held, 81) + `]}`,
	}
	address := stubAdminResponses(t, startDemo(t), responses)
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address))
	waitForText(ctx, t, "#verdict", "the waypoint has a problem")
	runActions(ctx, t, chromedp.Click(chromedp.CSS("#problems summary")))
	for _, text := range []string{"VirtualService shop/cart: invalid header. Requests are held.", "Correct it.", "cart.shop"} {
		waitForText(ctx, t, "#problems", text)
	}
	if text := evaluateScript[string](ctx, t, `document.querySelector("#problems").textContent`); strings.Contains(text, "inbound-vip") {
		t.Errorf("the problems name a filter chain: %s", text)
	}
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestUIShowsIncludedReplicaCount verifies that the admin UI shows how many
// waypoint replicas are included in the data that "waypoint dashboard"
// displays.
func TestUIShowsIncludedReplicaCount(t *testing.T) {
	address := stubAdminResponses(t, startDemo(t), map[string]string{
		"/top": `{"state": "LIVE", "replicas": {"covered": 2, "total": 3, "missing": [{"pod": "a", "reason": "starting"}]}}`,
	})
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address))
	waitForText(ctx, t, "#facts", "! 2 of 3 replicas")
	if errs := scriptErrors(); len(errs) > 0 {
		t.Errorf("script errors = %q, want none", errs)
	}
}
