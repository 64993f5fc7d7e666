package browser

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// waitForScript polls a JavaScript expression until it is true.
func waitForScript(ctx context.Context, t *testing.T, expression string) {
	t.Helper()
	testutil.Within(t, time.Minute, func() error {
		if !evaluateScript[bool](ctx, t, "Boolean("+expression+")") {
			return fmt.Errorf("%s is false, want true", expression)
		}
		return nil
	})
}

// click activates the first element that matches selector.
func click(ctx context.Context, t *testing.T, selector string) {
	t.Helper()
	waitForScript(ctx, t, fmt.Sprintf(`document.querySelector(%q)?.dispatchEvent(new MouseEvent("click"))`, selector))
}

// svgPathIsDrawnScript returns an expression that is true if the SVG path at
// selector is not empty.
func svgPathIsDrawnScript(selector string) string {
	return fmt.Sprintf(`document.querySelector(%q)?.getAttribute("d")`, selector)
}

// checkPageLayouts verifies that the admin UI fits wide and narrow browser
// windows in both color themes, and that the column for denied requests is
// visible.
func checkPageLayouts(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	for _, width := range []int64{1280, 390} {
		for _, scheme := range []string{"light", "dark"} {
			runActions(ctx, t, chromedp.EmulateViewport(width, 1900), emulateColorScheme(scheme))
			n := evaluateScript[int](ctx, t,
				`document.documentElement.scrollWidth - document.documentElement.clientWidth`)
			if n > 0 {
				t.Errorf("the page is %d px too wide for %d px", n, width)
			}
			if evaluateScript[bool](ctx, t,
				`(row => row.checkVisibility() && !row.children[4].checkVisibility())(
					document.querySelector("#services tr"))`) {
				t.Errorf("the denied column is hidden at %d px", width)
			}
			saveScreenshot(ctx, t, fmt.Sprintf("%s-%d-%s.png", name, width, scheme))
		}
	}
}

// sendRequestsUntilTestEnds sends requests to the given Services until the test
// ends.
func sendRequestsUntilTestEnds(t *testing.T, d demoURLs, services ...string) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	t.Cleanup(func() {
		cancel()
		<-done
	})
	go func() {
		defer close(done)
		for i := 0; ctx.Err() == nil; i++ {
			r, _ := http.NewRequestWithContext(ctx, http.MethodGet, d.trafficURL+"/items", http.NoBody)
			r.Header = http.Header{"X-Demo-To": {services[i%len(services)]}, "X-Demo-As": {"web/frontend"}}
			if response, err := http.DefaultClient.Do(r); err == nil {
				_ = response.Body.Close()
			}
			time.Sleep(20 * time.Millisecond)
		}
	}()
}

// TestUIShowsChartsAndServiceMap verifies the traffic charts and the service
// map of the admin UI. It uses a real waypoint with three Services: one works,
// one denies every request, and one starts to fail after a configuration push.
func TestUIShowsChartsAndServiceMap(t *testing.T) {
	manifests := testutil.ReadFile(t, "testdata/shop.yaml")
	file := filepath.Join(t.TempDir(), "shop.yaml")
	write := func(text string) {
		testutil.WriteFile(t, file, text)
	}
	write(manifests)
	d := startDemo(t, file)
	sendRequestsUntilTestEnds(t, d, "catalog", "cart", "orders")
	ctx, scriptErrors := startBrowser(t)
	const orders = "orders.shop.svc.cluster.local"
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open="+orders))
	waitForScript(ctx, t,
		svgPathIsDrawnScript(".chart svg.rate .line")+" && "+svgPathIsDrawnScript(".chart svg.p99 .line")+" && "+
			svgPathIsDrawnScript(".sparkline.rate .line"))
	waitForText(ctx, t, `#services tr[data-key^="cart."]`, "all denied")
	waitForText(ctx, t, "#services tr.open", "has not changed")

	write(strings.Replace(manifests, "replicas: 2", "replicas: 0", 1))
	waitForScript(ctx, t, svgPathIsDrawnScript(".chart svg.errors .change"))
	waitForText(ctx, t, `#services tr[data-key^="orders."]`, "failing")
	waitForScript(ctx, t, `document.querySelector(".sparkline.errors[aria-label$='100%']")`)
	for _, result := range []string{"allowed", "denied", "failing"} {
		waitForScript(ctx, t, fmt.Sprintf(`document.querySelectorAll("#map-edges g.%s").length == 1`, result))
	}

	click(ctx, t, "#map-edges g.denied")
	waitForText(ctx, t, "#map-details", "Policies of cart.shop: shop/no-frontend")
	waitForText(ctx, t, "#map-details", "Latest decision by policy shop/no-frontend")
	click(ctx, t, "#map-actions button")
	waitForText(ctx, t, "#requests", "denied 403")
	if rows := readElementText(ctx, t, "#requests"); strings.Contains(rows, "catalog") {
		t.Errorf("requests of another edge are shown:\n%s", rows)
	}
	checkPageLayouts(ctx, t, "three-live")
	openTab(ctx, t, "policies")
	waitForVisibleText(ctx, t, "#denials", "DENY policy shop/no-frontend")
	checkPageLayouts(ctx, t, "three-policies")
	openTab(ctx, t, "overview")
	// Only the Service that fails has a red line.
	waitForScript(ctx, t, `document.querySelectorAll(".sparkline.errors:not(.zero)").length == 1`)
	click(ctx, t, `th[data-column="denied"] button`)
	checkPageLayouts(ctx, t, "three")

	// The URL alone restores the view.
	url := evaluateScript[string](ctx, t, "location.href")
	runActions(ctx, t, chromedp.Navigate("about:blank"), chromedp.Navigate(url))
	waitForText(ctx, t, "#map-details", "Policies of cart.shop")
	waitForText(ctx, t, "#services tr.open", "Dashed lines mark changes")
	waitForScript(ctx, t, `document.querySelector("#services tr").dataset.key.startsWith("cart.")`)
	waitForText(ctx, t, "#selection-text", "Only Service cart.shop; client web/frontend.")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// largeMeshResponses returns stub responses of the admin API, keyed by URL
// path. They describe a waypoint with 1,100 Services, 40 callers and a full
// traffic history.
func largeMeshResponses(t *testing.T, polls int) map[string]string {
	type object = map[string]any
	now := time.Now()
	var services, routes, callers []object
	history := object{}
	for i := range 1100 {
		host, errors := fmt.Sprintf("api-%04d.team%d.svc.cluster.local", i, i%7), 0
		if i == 1050 {
			errors = 40
		}
		services = append(services, object{"host": host, "endpoints": 2, "healthy": 2})
		routes = append(routes, object{
			"service": host, "port": 80, "route": "default", "requests": (100 + i) * polls, "errors": errors * polls, "denied": 0,
		})
		for j := range 3 {
			caller := fmt.Sprintf("spiffe://cluster.local/ns/web/sa/client-%02d", (i+13*j)%40)
			callers = append(callers, object{
				"caller": caller, "service": host, "requests": 50 * polls, "errors": errors * polls, "denied": 0,
			})
		}
		if i < 50 || i == 1050 {
			points := make([]object, 180)
			for k := range points {
				points[k] = object{
					"requests": 100 + (k*7+i)%23, "errors": errors * (k / 120), "p99_us": 3000 + 100*(k%9),
				}
			}
			history[host] = object{"points": points, "changes": []time.Time{now.Add(-301 * time.Second)}}
		}
	}
	responses := map[string]string{}
	for path, value := range map[string]any{
		"/services": services, "/history": object{"end": now, "step_seconds": 5, "services": history},
		"/top": object{
			"at": now, "since": time.Unix(0, 0), "state": "LIVE", "routes": routes, "callers": callers,
		},
	} {
		text, err := json.Marshal(value)
		testutil.NoError(t, err)
		responses[path] = string(text)
	}
	return responses
}

func TestChartsAndServiceMapHandleManyServices(t *testing.T) {
	address := stubGrowingResponses(t, startDemo(t), func(polls int) map[string]string {
		return largeMeshResponses(t, polls)
	})
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address))
	waitForText(ctx, t, "#map-note", "of 3300 connections")
	waitForText(ctx, t, "#map-services", "api-1050") // the failing one is not left out
	waitForScript(ctx, t,
		`document.querySelectorAll("#map .node").length <= 24 && document.querySelectorAll("#services tr").length == 50`)
	waitForScript(ctx, t, svgPathIsDrawnScript(".sparkline.rate .line"))
	checkPageLayouts(ctx, t, "many")

	// A Service far down the list can be opened by its URL, and the map
	// follows.
	const host = "api-1050.team0.svc.cluster.local"
	runActions(ctx, t, chromedp.Navigate("about:blank"),
		chromedp.Navigate(address+"/#search=api-105&open="+host+"&map-service="+host))
	waitForScript(ctx, t, svgPathIsDrawnScript(".chart svg.errors .change"))
	waitForScript(ctx, t,
		`document.querySelectorAll("#map-edges g.failing").length == 3 && document.querySelectorAll("#map .node").length == 4`)
	checkPageLayouts(ctx, t, "many-selected")

	click(ctx, t, "#map-callers .node")
	waitForScript(ctx, t,
		`document.querySelectorAll("#map-callers .node").length == 1 && document.querySelectorAll("#map-services .node").length == 12`)
	click(ctx, t, `th[data-column="name"] button`)
	click(ctx, t, `th[data-column="name"] button`)
	waitForScript(ctx, t, `document.querySelector("#services tr").dataset.key.startsWith("api-1059.")`)
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestRequestRatesAreCorrectAfterRestart verifies that the admin UI computes
// correct request rates after the proxy restarts. It must not take the
// difference between the counters of the new process and those of the previous
// one, nor show a rate after a pause.
func TestRequestRatesAreCorrectAfterRestart(t *testing.T) {
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(startDemo(t).adminURL))
	evaluateScript[bool](ctx, t, `import("./model.js").then(model => {
		const top = (since, at, n) => ({
			since: new Date(1000 * since).toISOString(), at: new Date(1000 * at).toISOString(),
			routes: [{service: "a", port: 80, route: "r", requests: n, errors: 0, denied: 0}],
		});
		const samples = [];
		const all = [top(0, 100, 5000), top(0, 102, 5020), top(103, 105, 8), top(103, 107, 28), top(103, 125, 900)];
		window.rates = all.map(sample => {
			const interval = model.addSample(samples, sample);
			return interval.hasRates ? model.trafficByService(interval).get("a").requests / interval.seconds : "none";
		}).join(" ");
	}), true`)
	waitForScript(ctx, t, "window.rates")
	if got, want := evaluateScript[string](ctx, t, "window.rates"), "none 10 none 10 none"; got != want {
		t.Errorf("rates = %s, want %s", got, want)
	}
}
