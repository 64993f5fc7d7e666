package browser

import (
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// policyRowsScript lists the policies with their Services, results and totals.
const policyRowsScript = `[...document.querySelectorAll("#policies tr.policy")]
	.map(r => [0, 1, 3, 5].map(i => r.children[i].textContent).join(" | ")).join("\n")`

// writeManifests returns the name of a new file with the given content.
func writeManifests(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "policies.yaml")
	testutil.WriteFile(t, file, text)
	return file
}

func asDryRun(policy string) string {
	return strings.ReplaceAll(policy, "namespace: shop}", `namespace: shop, annotations: {istio.io/dry-run: "true"}}`)
}

func sendToService(t *testing.T, d demoURLs, service, path string, times int) {
	t.Helper()
	for range times {
		sendRequest(t, http.MethodGet, d.trafficURL+path, http.Header{"X-Demo-To": {service}})
	}
}

// TestDryRunDenialsShowBesidePolicy has dry runs for several Services, so that their sum
// cannot pass for the count of one.
func TestDryRunDenialsShowBesidePolicy(t *testing.T) {
	const database = `---
{apiVersion: v1, kind: Service, metadata: {name: db, namespace: shop}, spec: {ports: [{name: tcp, port: 5432}]}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: db, namespace: shop}, spec: {
  targetRefs: [{kind: Service, group: "", name: db}], rules: [{from: [{source: {namespaces: [billing]}}]}]}}
`
	cart := policyYAML("cart", "ALLOW", "/open")
	d := startDemo(t, writeManifests(t, asDryRun(cart+strings.ReplaceAll(cart, "cart", "stock")+database)))
	sendToService(t, d, "cart.shop", "/closed", 4)
	sendToService(t, d, "cart.shop", "/open", 1)
	sendToService(t, d, "stock.shop", "/closed", 2)
	sendToService(t, d, "db.shop:5432", "/", 1)

	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open=cart.shop.svc.cluster.local"))
	waitForVisibleText(ctx, t, "#services .policies", "4 would-be denials of this Service")
	waitForVisibleText(ctx, t, "#services .policies", "1 allowed (dry run)")
	const ofCart = "(no policy matched) | cart.shop | denied (dry run) | 4\nshop/cart | cart.shop | allowed (dry run) | 1"
	for _, c := range [][2]string{
		{"cart.shop", ofCart},
		{"shop/db", "(no policy matched) | db.shop | denied (dry run) | 1\nshop/db | db.shop | allowed (dry run) | 0"},
		{"no policy dry", "(no policy matched) | cart.shop | denied (dry run) | 4\n" +
			"(no policy matched) | stock.shop | denied (dry run) | 2\n(no policy matched) | db.shop | denied (dry run) | 1"},
		{"shop/cart", ofCart},
	} {
		setView(ctx, t, url.Values{"tab": {"policies"}, "policy-search": {c[0]}})
		waitForValue(ctx, t, policyRowsScript, c[1])
	}
	setView(ctx, t, url.Values{"tab": {"policies"}, "policy-search": {"shop/db"}})
	waitForVisibleText(ctx, t, "#would-deny", "the port is treated as TCP")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

func TestServiceShowsItsOwnCountsAndEdits(t *testing.T) {
	shared := strings.Replace(policyYAML("shared", "DENY", "/admin"), "name: cart}", `name: cart}, {kind: Service, group: "", name: stock}`, 1)
	file := writeManifests(t, shared)
	d := startDemo(t, file)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open=cart.shop.svc.cluster.local"))
	waitForText(ctx, t, "#services .policies", "shop/shared")

	// The edit precedes the first request of any Service.
	testutil.WriteFile(t, file, shared+policyYAML("late", "DENY", "/late"))
	waitForText(ctx, t, "#services .policies", "shop/late")
	sendToService(t, d, "cart.shop", "/admin", 1)
	sendToService(t, d, "stock.shop", "/admin", 7)
	waitForText(ctx, t, "#services .policies", "8 denied since startup, for all Services together")
	waitForText(ctx, t, "#services .changes", "changes to this Service's configuration")

	setView(ctx, t, url.Values{"open": {"stock.shop.svc.cluster.local"}})
	waitForText(ctx, t, "#services .changes", "changes to other Services")
}
