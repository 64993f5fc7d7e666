package browser

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"
)

// TestUIRevealsNoCredentials sends denied, failed and retried requests with a
// marker in their headers, query and path parameter, and in the policy. It
// searches the page, both with live requests and with the recent ones.
func TestUIRevealsNoCredentials(t *testing.T) {
	var attempts atomic.Int64
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/failed") {
			w.WriteHeader(http.StatusInternalServerError)
		} else if strings.HasPrefix(r.URL.Path, "/retried") && attempts.Add(1) == 1 {
			w.WriteHeader(http.StatusBadGateway)
		}
	}))
	defer app.Close()
	d := startDemo(t, "-f", filepath.Join("testdata", "secrets.yaml"),
		"--backend", "helloworld="+app.Listener.Addr().String())
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=requests&live=1"))
	waitForText(ctx, t, "#tap", "Waiting")
	for _, path := range []string{"/denied", "/failed", "/retried", "/script"} {
		sendRequest(t, http.MethodGet, d.trafficURL+path+";jsessionid=MARKER-session?code=MARKER-query", http.Header{
			"Authorization":   {"Bearer MARKER-token"},
			"User-Agent":      {"MARKER-agent"},
			"X-Origin-Verify": {"MARKER-sent"},
		})
	}
	search := func(view, selector string) {
		for _, want := range []string{"x-origin-verify is different", "status 500", "status 502", "bad token"} {
			waitForText(ctx, t, chromedp.CSS(selector), want)
		}
		html := evaluateScript[string](ctx, t, "document.documentElement.outerHTML")
		if i := strings.Index(html, "MARKER"); i >= 0 {
			t.Errorf("%s contains a credential marker, want none: %s", view, html[max(i-200, 0):i+len("MARKER")])
		}
	}
	search("the live view", "#requests")
	runActions(ctx, t, chromedp.Navigate("about:blank"), chromedp.Navigate(d.adminURL))
	waitForText(ctx, t, "#services", "helloworld.default")
	click(ctx, t, `#services button[title^="helloworld."]`)
	waitForText(ctx, t, "#services", "from-cdn")
	search("the overview", "main")
}

// TestUIMasksCredentialForms puts each form of a credential into the values that the page keeps.
func TestUIMasksCredentialForms(t *testing.T) {
	const jwt = "eyJhbGciOiJub25lIn0.MARKER.MARKER"
	rule := "  - to: [{operation: {hosts: [cart.example], paths: [/open]}}]\n"
	d := startDemo(t, writeManifests(t, policyYAML("cart", "ALLOW")+rule+policyYAML("logs", "DENY", `"*.log"`)))
	for path, headers := range map[string]http.Header{
		"/host":                           {"Host": {jwt}},
		"/id":                             {"X-Request-Id": {"Bearer MARKER"}},
		"/token/Bearer%20MARKER":          {"Host": {"cart.example"}},
		"/url/https://ann:MARKER@db/":     {"Host": {"cart.example"}},
		"/https://ann:MARKER@db/read.LOG": {},
	} {
		headers.Set("X-Demo-To", "cart.shop")
		sendRequest(t, http.MethodGet, d.trafficURL+path, headers)
	}
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=requests"))
	waitForText(ctx, t, "#tap", "5 requests listed")
	waitForText(ctx, t, "#requests", "--host '(redacted)'")
	html := evaluateScript[string](ctx, t, "document.documentElement.outerHTML")
	if i := strings.Index(strings.ToUpper(html), "MARKER"); i >= 0 {
		t.Errorf("the page contains a credential marker, want none: %s", html[max(i-200, 0):i+len("MARKER")])
	}
}
