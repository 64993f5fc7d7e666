package browser

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func setView(ctx context.Context, t *testing.T, settings url.Values) {
	t.Helper()
	evaluateScript[string](ctx, t, fmt.Sprintf("location.hash = %q", settings.Encode()))
}

// TestSearchFindsWhatRowsShow has two Services that deny requests, so that a count of
// the whole waypoint cannot pass for that of one.
func TestSearchFindsWhatRowsShow(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policies.yaml")
	cart := policyYAML("cart", "ALLOW", "/open")
	testutil.WriteFile(t, file, cart+strings.ReplaceAll(cart, "cart", "stock"))
	d := startDemo(t, file)
	for range 3 {
		sendRequest(t, http.MethodPost, d.trafficURL+"/cart?item=7", http.Header{"X-Demo-To": {"cart.shop"}})
	}
	const id = "order-503db"
	sendRequest(t, http.MethodDelete, d.trafficURL+"/item",
		http.Header{"X-Demo-To": {"stock.shop"}, "X-Request-Id": {id}})
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open=cart.shop.svc.cluster.local"))
	waitForText(ctx, t, "#services .policies", "(no policy matched)3 denials")

	const unmatchedScript = `[...document.querySelectorAll("#policies tr")]
		.find(r => r.textContent.startsWith("(no policy matched)") && r.textContent.includes("denied"))?.lastChild.textContent`
	for _, c := range [][2]string{{"cart.shop", "3"}, {"", "4"}, {"shop/cart", "3"}, {"no policy", "4"}} {
		setView(ctx, t, url.Values{"tab": {"policies"}, "policy-search": {c[0]}})
		waitForValue(ctx, t, unmatchedScript, c[1])
	}

	for _, c := range [][3]string{
		{"text", "POST /cart", "3 requests listed"},
		{"text", "delete", "1 request listed"},
		{"text", "503db", "No denied or failed requests match"},
		{"text", id, "1 request listed"},
		{"text", "/cart%3Fitem=7", "3 requests listed"},
		{"text", "/cart?item=7", "3 requests listed"},
		{"text", "http://cart.shop/cart?item=7", "3 requests listed"},
		{"text", "cart.shop:80 denied 403", "3 requests listed"},
		{"text", "cart.shop:81", "No denied or failed requests match"},
		{"path", "/cart?item=7", "3 requests listed"},
		{"status", "Denied", "4 requests listed"},
		{"status", "denied, 5xx", "4 requests listed"},
	} {
		setView(ctx, t, url.Values{"tab": {"requests"}, c[0]: {c[1]}})
		waitForValue(ctx, t, `document.querySelector("#filter [name=`+c[0]+`]").value`, c[1])
		waitForText(ctx, t, "#tap", c[2])
	}
	shownTime := evaluateScript[string](ctx, t, `document.querySelector("#requests .time").firstChild.textContent`)
	setView(ctx, t, url.Values{"tab": {"requests"}, "text": {"DELETE " + shownTime}})
	waitForText(ctx, t, "#tap", "1 request listed")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

func TestCountsSayThatTheyOmitRequests(t *testing.T) {
	d := startDemo(t)
	for i := range 400 {
		sendRequest(t, http.MethodPost, fmt.Sprint(d.trafficURL, "/", i), nil)
	}
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=requests"))
	waitForText(ctx, t, "#tap", "200 requests listed")
	waitForText(ctx, t, "#tap", "omits 200 earlier requests")

	setView(ctx, t, url.Values{"tab": {"requests"}, "live": {"1"}})
	waitForText(ctx, t, "#tap", "Waiting")
	sendRequest(t, http.MethodPost, d.trafficURL+"/again", nil)
	sendRequest(t, http.MethodPost, d.trafficURL+"/again", nil)
	const countScript = `document.querySelector("#requests .count")?.textContent`
	waitForValue(ctx, t, countScript, "×2")
	click(ctx, t, "#pause")
	waitForText(ctx, t, "#tap", "Paused")
	sendRequest(t, http.MethodPost, d.trafficURL+"/again", nil)
	click(ctx, t, "#pause")
	waitForValue(ctx, t, countScript, "×2+")
}

func TestSearchFindsClientsRulesAndHosts(t *testing.T) {
	rule := "  - from: [{source: {principals: [cluster.local/ns/shop/sa/orders]}}]\n"
	d := startDemo(t, writeManifests(t, policyYAML("callers", "ALLOW")+rule+policyYAML("paths", "DENY", "/a", "/b")))
	for _, host := range []string{"store.example", "other.example"} {
		sendRequest(t, http.MethodGet, d.trafficURL+"/b", http.Header{"X-Demo-To": {"cart.shop"}, "Host": {host}})
	}
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	for _, c := range [][2]string{
		{"shop/orders", "shop/callers | cart.shop | allowed | 0"},
		{"shop/paths rules[1]", "shop/paths | cart.shop | denied | 2"},
		{"spiffe://cluster.local/ns/shop/sa/orders", "shop/callers | cart.shop | allowed | 0"},
		{"shop/callers rules[1]", ""},
	} {
		setView(ctx, t, url.Values{"tab": {"policies"}, "policy-search": {c[0]}})
		waitForValue(ctx, t, policyRowsScript, c[1])
	}
	setView(ctx, t, url.Values{"tab": {"requests"}, "text": {"store.example"}})
	waitForText(ctx, t, "#tap", "1 request listed")
}

func TestInvalidFilterIsReportedAtItsField(t *testing.T) {
	d := startDemo(t)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	const invalidFields = `[...document.querySelectorAll("[aria-invalid]")].map(e => e.name)`
	for _, live := range []string{"", "1"} {
		for _, c := range [][2]string{{"status", "Result"}, {"cause", "Cause"}} {
			setView(ctx, t, url.Values{"tab": {"requests"}, "live": {live}, c[0]: {"oops"}})
			waitForVisibleText(ctx, t, "#filter-error", c[1]+": invalid "+c[0])
			waitForValue(ctx, t, invalidFields, c[0])
			if text := readElementText(ctx, t, "#load-errors"); text != "" {
				t.Errorf("the banner says %q, want none", text)
			}
		}
	}
	checkPageLayouts(ctx, t, "invalid-filter")
	setView(ctx, t, url.Values{"tab": {"requests"}})
	waitForValue(ctx, t, invalidFields, "")
}
