package browser

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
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
	waitUntil(ctx, t, `document.querySelectorAll("#requests tr").length == 5`) // successes are not grouped

	click(ctx, t, "#sources button:first-child")
	waitUntil(ctx, t, `document.querySelectorAll("#requests tr").length == 2`)
	waitForText(ctx, t, "#requests", "×5")
	checkPageLayouts(ctx, t, "grouped-requests")

	openTab(ctx, t, "overview")
	waitForText(ctx, t, "#problems", "jobs/cron, web/front")
	waitForText(ctx, t, "#problems", `source principal is one of 2 clients, expected namespace "library"`)
	checkPageLayouts(ctx, t, "grouped-overview")

	openTab(ctx, t, "policies")
	waitForText(ctx, t, "#denials", "jobs/cronweb/front")
	waitForVisibleText(ctx, t, "#policies", "when request.headers[x-api-key] is [(redacted)]")
	waitForVisibleText(ctx, t, "#policies", "from namespaces [library]")
	waitUntil(ctx, t, `[...document.querySelectorAll("#policies .rule")].map(r => r.lastChild.textContent) == "0,3"`)
	if html := evaluateScript[string](ctx, t, "document.body.outerHTML"); strings.Contains(html, "MARKER") {
		t.Errorf("the page shows a secret of the policy:\n%s", readElementText(ctx, t, "#policies"))
	}
	checkPageLayouts(ctx, t, "grouped-policies")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}
