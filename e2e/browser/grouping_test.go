package browser

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestUIGroupsDenialsAndShowsRules denies two clients for the same reason, and
// checks each view that shows the denials or the policy.
func TestUIGroupsDenialsAndShowsRules(t *testing.T) {
	d := startDemo(t, filepath.Join("testdata", "two-rules.yaml"))
	send := func(client string, times int) {
		for range times {
			sendRequest(t, http.MethodGet, d.trafficURL+"/loans/1", http.Header{"X-Demo-As": {client}})
		}
	}
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=requests&live=1"))
	waitForText(ctx, t, "#tap", "Waiting")
	send("web/front", 5)
	send("jobs/cron", 2)
	send("library/desk", 3)
	waitForText(ctx, t, "#requests", "×2")
	waitForText(ctx, t, "#requests", "×5")
	waitForScript(ctx, t, `document.querySelectorAll("#requests tr").length == 5`) // successes are not grouped

	click(ctx, t, "#sources button:first-child")
	waitForScript(ctx, t, `document.querySelectorAll("#requests tr").length == 2`)
	waitForText(ctx, t, "#requests", "×5")
	send("web/front", 300) // more than the proxy keeps
	waitForText(ctx, t, "#requests", "×305")
	checkPageLayouts(ctx, t, "grouped-requests")

	openTab(ctx, t, "overview")
	waitForText(ctx, t, "#problems", "jobs/cron, web/front")
	waitForText(ctx, t, "#problems", "Requests are denied for 2 reasons")
	checkPageLayouts(ctx, t, "grouped-overview")

	openTab(ctx, t, "policies")
	waitForScript(ctx, t, `document.querySelectorAll("#denials tr").length == 2`)
	waitForVisibleText(ctx, t, "#policies", "when request.headers[x-api-key] is [(redacted)]")
	waitForVisibleText(ctx, t, "#policies", "from namespaces [library]")
	waitForScript(ctx, t, `[...document.querySelectorAll("#policies .rule")].map(r => r.lastChild.textContent) == "0,3"`)
	if html := evaluateScript[string](ctx, t, "document.body.outerHTML"); strings.Contains(html, "MARKER") {
		t.Errorf("the page shows a secret of the policy:\n%s", readElementText(ctx, t, "#policies"))
	}
	checkPageLayouts(ctx, t, "grouped-policies")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestRowsNameOnlyTheirOwnClient verifies that no view attributes a request to a
// client that was denied for the same reason but sent another request.
func TestRowsNameOnlyTheirOwnClient(t *testing.T) {
	d := startDemo(t, filepath.Join("testdata", "two-rules.yaml"))
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	send := func(method, path, client string) {
		sendRequest(t, method, d.trafficURL+path, http.Header{"X-Demo-As": {client}})
		// The proxy records a request after it responds, so the next one could overtake it.
		waitForText(ctx, t, "#latest", path)
	}
	send(http.MethodPost, "/loans/1", "library/desk")
	send(http.MethodDelete, "/loans/all", "library/crawler")
	send(http.MethodPost, "/loans/2", "library/desk")
	const want = "POST /loans/2 library/desk,DELETE /loans/all library/crawler,POST /loans/1 library/desk"
	for tab, list := range map[string]string{"overview": "#latest", "requests": "#requests", "policies": "#denials"} {
		openTab(ctx, t, tab)
		waitForScript(ctx, t, `document.querySelectorAll("`+list+` tr").length == 3`)
		got := evaluateScript[string](ctx, t, `[...document.querySelectorAll("`+list+` tr")]
			.map(r => r.querySelector(".path").textContent + " " + r.cells[3].textContent).join()`)
		if got != want {
			t.Errorf("the rows of %s are %q, want %q", tab, got, want)
		}
	}
}

func TestPoliciesViewWithManyPolicies(t *testing.T) {
	var manifests strings.Builder
	for i := range 80 {
		fmt.Fprintf(&manifests, `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: policy-%d, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: service-%d}]
  action: %s
  rules: [{from: [{source: {namespaces: [team-%[2]d]}}], to: [{operation: {paths: ["/api/%[1]d/*"]}}]}]
`, i, i%8, map[bool]string{true: "DENY", false: "ALLOW"}[i == 79])
	}
	file := filepath.Join(t.TempDir(), "policies.yaml")
	testutil.WriteFile(t, file, manifests.String())
	d := startDemo(t, file)
	sendRequest(t, http.MethodGet, d.trafficURL+"/api/79/x",
		http.Header{"X-Demo-As": {"team-7/web"}, "X-Demo-To": {"service-7"}})
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.EmulateViewport(1280, 720), chromedp.Navigate(d.adminURL+"/#tab=policies"))
	waitForVisibleText(ctx, t, "#denials", "DENY policy shop/policy-79")
	waitForVisibleText(ctx, t, "#policies .policy", "shop/policy-79\tservice-7.shop") // the first row
	waitForVisibleText(ctx, t, "#policies-note", "more. Search or sort")
	if y := evaluateScript[float64](ctx, t, `document.querySelector("#policies").getBoundingClientRect().top`); y > 720 {
		t.Errorf("the policies start at %v px, want them on the first screen, below the denials", y)
	}
	checkPageLayouts(ctx, t, "many-policies")

	for search, want := range map[string]int{"service-3.shop": 10, "POLICY-62": 1, "team-5 /api/13/": 1, "typo": 0} {
		evaluateScript[bool](ctx, t, fmt.Sprintf(
			`(e => (e.value = %q, e.dispatchEvent(new Event("input"))))(document.querySelector("#find-policy"))`, search))
		waitForScript(ctx, t, fmt.Sprintf(`document.querySelectorAll("#policies .policy").length == %d`, want))
		waitForScript(ctx, t, `!document.querySelector("#denials").checkVisibility()`)
	}
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}
