package browser

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// waitForValue waits until a JavaScript expression has the value want.
func waitForValue(ctx context.Context, t *testing.T, expression, want string) {
	t.Helper()
	testutil.Within(t, time.Minute, func() error {
		if got := evaluateScript[string](ctx, t, "String("+expression+")"); got != want {
			return fmt.Errorf("%s is\n%s\nwant\n%s", expression, got, want)
		}
		return nil
	})
}

func reload(ctx context.Context, t *testing.T) {
	t.Helper()
	address := evaluateScript[string](ctx, t, "location.href")
	runActions(ctx, t, chromedp.Navigate("about:blank"), chromedp.Navigate(address))
}

func policyYAML(name, action string, paths ...string) string {
	text := fmt.Sprintf(`---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: %s, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  action: %s
  rules:
`, name, action)
	for _, path := range paths {
		text += "  - to: [{operation: {paths: [" + path + "]}}]\n"
	}
	return text
}

// TestPoliciesTabFollowsConfiguration edits policies while the page is open, and
// compares the table with the files and with the requests that were sent.
func TestPoliciesTabFollowsConfiguration(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policies.yaml")
	other := policyYAML("other", "DENY", "/other")
	testutil.WriteFile(t, file, policyYAML("cart", "ALLOW", "/a", "/b")+other)
	d := startDemo(t, file)
	send := func(path string, times int) {
		for range times {
			sendRequest(t, http.MethodGet, d.trafficURL+path, http.Header{"X-Demo-To": {"cart.shop"}})
		}
	}
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=policies&policy-search=cart.shop&policy-sort=name"))
	expect := func(rows ...string) {
		t.Helper()
		waitForValue(ctx, t, `[...document.querySelectorAll("#policies tr")].map(r => [
			r.querySelector("code") || r.firstChild, r.querySelector(".action"), r.lastChild,
		].filter(Boolean).map(e => e.textContent).join(" ")).join("\n")`, strings.Join(rows, "\n"))
	}
	send("/a", 3)
	send("/b", 2)
	send("/other", 1)
	expect("shop/cart ALLOW 5", "to paths [/a] 3", "to paths [/b] 2", "shop/other DENY 1", "to paths [/other] 1")

	testutil.WriteFile(t, file, policyYAML("cart", "ALLOW", "/new", "/b")+other)
	expect("shop/cart ALLOW 5", "to paths [/new] 0", "to paths [/b] 2", "shop/other DENY 1", "to paths [/other] 1")

	testutil.WriteFile(t, file, policyYAML("cart", "ALLOW", "/first", "/new", "/b"))
	expect("shop/cart ALLOW 5", "to paths [/first] 0", "to paths [/new] 0", "to paths [/b] 0")

	testutil.WriteFile(t, file, policyYAML("cart", "DENY", "/first"))
	expect("shop/cart DENY 0", "to paths [/first] 0")
	send("/first", 4)
	reload(ctx, t)
	expect("shop/cart DENY 4", "to paths [/first] 4")

	runActions(ctx, t, chromedp.EmulateViewport(390, 844))
	waitForVisibleText(ctx, t, "#policies .action", "DENY")
	checkPageLayouts(ctx, t, "edited-policies")

	// "Show all" keeps the search.
	evaluateScript[string](ctx, t, `location.hash = "tab=policies&policy-search=first"`)
	waitForValue(ctx, t, `document.querySelector("#find-policy").value`, "first")
	click(ctx, t, "#denials-all button")
	waitForText(ctx, t, "#tap", "4 requests listed")
	waitForText(ctx, t, "#tap", "keeps 200 requests")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestPageFollowsRestart stops the proxy and starts another at the same address.
func TestPageFollowsRestart(t *testing.T) {
	d := startDemo(t)
	var target atomic.Pointer[url.URL]
	target.Store(testutil.Must(url.Parse(d.adminURL)))
	front := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target.Load())
			r.Out.Host = r.In.Host // the admin port compares it with the origin
		},
		FlushInterval: -1,
		ErrorHandler:  func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) },
	})
	t.Cleanup(front.Close)
	ctx, _ := startBrowser(t) // the failed requests are console errors
	runActions(ctx, t, chromedp.Navigate(front.URL+"/#tab=requests&live=1&open=helloworld.default.svc.cluster.local"))
	waitForText(ctx, t, "#tap", "Waiting")
	waitForText(ctx, t, "#services .endpoints", "healthy")

	d.stop()
	waitForText(ctx, t, "#tap", "Reconnecting")
	waitForText(ctx, t, "#services .endpoints", "out of date")
	if text := readElementText(ctx, t, "#services"); strings.Contains(text, "healthy") {
		t.Errorf("an endpoint is healthy after the proxy has exited:\n%s", text)
	}

	evaluateScript[string](ctx, t, `document.querySelector("#name").textContent = "another.waypoint"`)
	openTab(ctx, t, "policies")
	waitForText(ctx, t, "#policies-stale", "The policies are unknown, because the waypoint is unreachable.")
	evaluateScript[string](ctx, t, `location.hash = location.hash.replace("policies", "requests").replace("live=1", "live=")`)
	waitForText(ctx, t, "#tap", "The requests are unknown, because the waypoint is unreachable.")
	evaluateScript[string](ctx, t, `location.hash = location.hash.replace("live=", "live=1")`)

	d = startDemo(t)
	target.Store(testutil.Must(url.Parse(d.adminURL)))
	waitForText(ctx, t, "#tap", "Waiting")
	sendRequest(t, http.MethodGet, d.trafficURL+"/after-restart", nil)
	waitForText(ctx, t, "#requests", "/after-restart")
	waitForText(ctx, t, "#services .endpoints", "healthy, 0 in flight, 0 requests")
	waitForValue(ctx, t, `document.querySelector("#name").textContent == "another.waypoint"`, "false")
}

func TestDeletingOpenServiceIsNoError(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policies.yaml")
	testutil.WriteFile(t, file, policyYAML("cart", "ALLOW", "/a")+"---\n"+
		string(testutil.Must(os.ReadFile(filepath.Join("testdata", "database.yaml")))))
	d := startDemo(t, file)
	ctx, _ := startBrowser(t) // the 404 is a console error
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open=db.shop.svc.cluster.local"))
	waitForText(ctx, t, "#services .policies", "shop/db")
	evaluateScript[bool](ctx, t, `(banner => new MutationObserver(() => window.shownError ||= banner.textContent)
		.observe(banner, {childList: true}))(document.querySelector("#load-errors")), true`)
	testutil.WriteFile(t, file, policyYAML("cart", "ALLOW", "/a"))
	waitForScript(ctx, t, `!document.querySelector('#services tr[data-key^="db.shop"]')`)
	waitForValue(ctx, t, `window.shownError || ""`, "")
}

// TestOldFailuresDoNotLookCurrent lets a Service fail, stops calling it, and reloads.
func TestOldFailuresDoNotLookCurrent(t *testing.T) {
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
	}))
	defer app.Close()
	d := startDemo(t, "--backend", "helloworld="+app.Listener.Addr().String())
	sendRequest(t, http.MethodGet, d.trafficURL+"/hello", http.Header{"X-Demo-As": {"jobs/early"}})
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open=helloworld.default.svc.cluster.local"))
	waitForText(ctx, t, "#services .callers", "jobs/early0 requests/s") // it called before the page was opened
	for range 20 {
		sendRequest(t, http.MethodGet, d.trafficURL+"/hello", nil)
	}
	waitForScript(ctx, t, `document.querySelectorAll("#map-edges g.failing").length == 1`)
	waitForScript(ctx, t, `document.querySelectorAll("#map-edges g.idle").length == 2`)
	waitForText(ctx, t, "#verdict", "No traffic at the moment")

	// The first rendering has only one sample.
	reload(ctx, t)
	const row = `document.querySelector('#services tr[data-key^="helloworld.default"]')`
	waitForScript(ctx, t, row)
	first := evaluateScript[string](ctx, t, `document.querySelector("#verdict").textContent + "\n" + `+row+`.innerText`)
	if strings.Contains(first, "is failing") || strings.Contains(first, "✕") || strings.Contains(first, "%") {
		t.Errorf("the page shows old failures as current:\n%s", first)
	}
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestListSaysThatItIsPaused also verifies that the focus survives its row.
func TestListSaysThatItIsPaused(t *testing.T) {
	d := startDemo(t)
	sendRequest(t, http.MethodPost, d.trafficURL+"/first", nil)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	for tab, list := range map[string]string{"overview": "#latest", "requests": "#requests", "policies": "#denials"} {
		openTab(ctx, t, tab)
		waitForScript(ctx, t, `(e => (e?.focus(), e == document.activeElement))(document.querySelector("`+list+` summary"))`)
		sendRequest(t, http.MethodPost, d.trafficURL+"/"+tab, nil)
		waitForVisibleText(ctx, t, list+"-paused", "Paused")
		evaluateScript[bool](ctx, t, `document.activeElement.blur(), true`)
		waitForText(ctx, t, chromedp.CSS(list), "/"+tab)
		waitForValue(ctx, t, `document.querySelector("`+list+`-paused").textContent`, "")
	}

	evaluateScript[bool](ctx, t, `import("./dom.js").then(dom => {
		const parent = document.body.appendChild(document.createElement("div"));
		const show = keys => dom.syncChildren(parent, [...keys], key => key, key => dom.button(key, () => {}));
		show("abc");
		parent.lastChild.focus();
		window.focused = ["cab", "xab"].map(keys => (show(keys), document.activeElement.textContent)).join();
	}), true`)
	waitForValue(ctx, t, "window.focused", "c,x")
}

func TestClientErrorDoesNotFailService(t *testing.T) {
	d := startDemo(t)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	const row = `#services tr[data-key^="helloworld.default"]`
	waitForVisibleText(ctx, t, row, "ready")
	sendRequest(t, http.MethodGet, d.trafficURL+"/a%00b", nil)
	waitForVisibleText(ctx, t, row, "client errors")
	waitForText(ctx, t, "#verdict", "No services are failing")
	waitForText(ctx, t, "#problems", "Rejected: ")
	waitForValue(ctx, t, `document.querySelectorAll("#map-edges g.failing").length`, "0")
}
