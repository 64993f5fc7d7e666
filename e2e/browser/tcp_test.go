package browser

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func toDatabaseAs(client string) http.Header {
	return http.Header{"X-Demo-To": {"db.shop"}, "X-Demo-As": {client}}
}

// startHoldingApp starts a backend for testdata/database.yaml. The function hold opens
// a connection to it, which stays open until the test ends.
func startHoldingApp(t *testing.T) (address string, hold func(d demoURLs, client string)) {
	arrived := make(chan struct{})
	app := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/hold" {
			arrived <- struct{}{}
			<-t.Context().Done()
		}
	}))
	t.Cleanup(app.Close)
	return app.Listener.Addr().String(), func(d demoURLs, client string) {
		r := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, d.trafficURL+"/hold", http.NoBody))
		r.Header = toDatabaseAs(client)
		go func() {
			if response, err := http.DefaultClient.Do(r); err == nil {
				_ = response.Body.Close()
			}
		}()
		<-arrived
	}
}

const openConnectionsScript = `[...document.querySelectorAll("#connections tr")]
	.map(r => r.cells[0].textContent + " " + r.cells[1].textContent)`

// TestUIShowsTCPConnections keeps connections open from before the page loads.
func TestUIShowsTCPConnections(t *testing.T) {
	app, hold := startHoldingApp(t)
	d := startDemo(t, filepath.Join("testdata", "database.yaml"), "--backend", "db.shop="+app)
	for _, client := range []string{"shop/orders", "shop/orders", "shop/reports"} {
		hold(d, client)
	}
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open=db.shop.svc.cluster.local"))
	waitForValue(ctx, t, openConnectionsScript, "db.shop:5432 3,shop/orders 2,shop/reports 1")
	waitForVisibleText(ctx, t, `#services tr[data-key^="db.shop"]`, "TCP: 3 open")
	waitForText(ctx, t, "#services .callers", "2 open connections, 0 new/s")
	waitForValue(ctx, t, `document.querySelector("#verdict").textContent`, "No requests are failing")

	sendRequest(t, http.MethodGet, d.trafficURL+"/query", toDatabaseAs("shop/reports"))
	sendRequest(t, http.MethodGet, d.trafficURL+"/query", toDatabaseAs("web/crawler"))
	waitForScript(ctx, t, `document.querySelector('#connections [data-key$="/crawler"] .warn')`)
	waitForScript(ctx, t,
		`document.querySelector('#connections [data-key$="/reports"]').cells[3].textContent.endsWith("/s")`)
	click(ctx, t, `#services button[title^="db.shop"]`) // closes the details
	checkPageLayouts(ctx, t, "tcp")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// startClosingApp starts a backend for testdata/database.yaml that closes each
// connection after one request.
func startClosingApp(t *testing.T) (address string) {
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // the test checks the number of bytes
		w.Header().Set("Connection", "close")
	}))
	t.Cleanup(app.Close)
	return app.Listener.Addr().String()
}

// upload sends 100 kB to the database.
func upload(t *testing.T, d demoURLs, client string) {
	t.Helper()
	body := strings.NewReader(strings.Repeat("x", 100_000))
	r := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodPost, d.trafficURL+"/q", body))
	r.Header = toDatabaseAs(client)
	response, err := http.DefaultClient.Do(r)
	testutil.NoError(t, err)
	testutil.NoError(t, response.Body.Close())
}

// waitUntilClosed waits for n TCP connections to end. It reads the metrics, because
// reading /top would count as watching.
func waitUntilClosed(t *testing.T, d demoURLs, client string, n int) {
	t.Helper()
	testutil.Eventually(t, "the connections to close", func() error {
		r := testutil.Must(http.NewRequestWithContext(t.Context(), http.MethodGet, d.adminURL+"/stats/prometheus", nil))
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			return err
		}
		defer func() { _ = response.Body.Close() }()
		for line := range strings.Lines(string(testutil.Must(io.ReadAll(response.Body)))) {
			isOfClient := strings.HasPrefix(line, "istio_tcp_connections_closed_total") && strings.Contains(line, client)
			if isOfClient && strings.HasSuffix(line, fmt.Sprintf(" %d\n", n)) {
				return nil
			}
		}
		return fmt.Errorf("%s has not closed %d connections", client, n)
	})
}

// totalsScript lists each row's open and total connections, and its received kB. The
// HTTP headers add up to 1 kB.
const totalsScript = `[...document.querySelectorAll("#connections tr")].map(r => [
	r.cells[0].textContent, r.cells[1].textContent, r.cells[2].firstChild.textContent,
	r.cells[3].firstChild.textContent.replace(/\d kB/, "0 kB"),
].join(" "))`

func checkEachTab(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	for _, tab := range []string{"overview", "requests", "policies", "configuration"} {
		openTab(ctx, t, tab)
		switch tab {
		case "policies":
			waitForScript(ctx, t, `document.querySelector("#policies tr")`)
		case "requests":
			waitForText(ctx, t, "#tap", "listed")
		}
		checkPageLayouts(ctx, t, name+"-"+tab)
	}
}

// TestUIShowsEarlierTCPTraffic opens the page after all connections have closed.
func TestUIShowsEarlierTCPTraffic(t *testing.T) {
	d := startDemo(t, filepath.Join("testdata", "database.yaml"), "--backend", "db.shop="+startClosingApp(t))
	for _, client := range []string{"shop/orders", "shop/orders", "shop/orders", "shop/reports"} {
		upload(t, d, client)
	}
	sendRequest(t, http.MethodGet, d.trafficURL+"/q", toDatabaseAs("web/crawler"))
	waitUntilClosed(t, d, "sa/orders", 3)
	waitUntilClosed(t, d, "sa/reports", 1)

	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#open=db.shop.svc.cluster.local&search=db.shop:5432"))
	waitForValue(ctx, t, totalsScript,
		"db.shop:5432 0 5 400 kB,web/crawler 0 1 0 B,shop/orders 0 3 300 kB,shop/reports 0 1 100 kB")
	waitForText(ctx, t, "#services .callers", "shop/orders3 connections since startup, 30")
	waitForText(ctx, t, "#services .callers", "shop/reports1 connection since startup, 100 kB in")
	waitForText(ctx, t, "#services .endpoints", "0 open, 4 connections")
	waitForText(ctx, t, "#services .policies", "(no policy matched)1 denial")
	waitForText(ctx, t, "#services", "0 conn/s")
	waitForValue(ctx, t, `[...document.querySelectorAll("#services .name")].map(e => e.textContent)`, "db.shopTCP")
	for _, section := range []chromedp.CSS{"#services .charts", "#services .lists", "#verdict"} {
		if text := readElementText(ctx, t, section); strings.Contains(strings.ToLower(text), "request") {
			t.Errorf("%s calls connections requests:\n%s", section, text)
		}
	}
	checkEachTab(ctx, t, "earlier-tcp")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// TestDashboardShowsEarlierTCPTraffic also checks that the totals outlast a replica.
func TestDashboardShowsEarlierTCPTraffic(t *testing.T) {
	app := startClosingApp(t)
	a := startDemo(t, filepath.Join("testdata", "database.yaml"), "--backend", "db.shop="+app)
	b := startDemo(t, filepath.Join("testdata", "database.yaml"), "--backend", "db.shop="+app)
	for _, d := range []demoURLs{a, b} {
		upload(t, d, "shop/orders")
		sendRequest(t, http.MethodGet, d.trafficURL+"/q", toDatabaseAs("web/crawler"))
		waitUntilClosed(t, d, "sa/orders", 1)
	}
	upload(t, b, "shop/reports")
	waitUntilClosed(t, b, "sa/reports", 1)

	address := startDashboard(t, map[string]string{"a": a.adminURL, "b": b.adminURL})
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address+"/#open=db.shop.svc.cluster.local"))
	const want = "db.shop:5432 0 5 300 kB,web/crawler 0 2 0 B,shop/orders 0 2 200 kB,shop/reports 0 1 100 kB"
	waitForValue(ctx, t, totalsScript, want)
	waitForText(ctx, t, "#services .policies", "(no policy matched)2 denials")
	waitForText(ctx, t, "#services", "0 conn/s")
	waitForValue(ctx, t, `document.querySelectorAll("#connections .rate:not(:empty)").length`, "0")

	b.stop()
	waitForText(ctx, t, "#facts", "! 1 of 2 replicas")
	waitForValue(ctx, t, totalsScript, want)
}

// TestUIShowsConnectionThatEditEnded checks the counters, and that a row has the time
// at which its connection ended.
func TestUIShowsConnectionThatEditEnded(t *testing.T) {
	app, hold := startHoldingApp(t)
	file := filepath.Join(t.TempDir(), "database.yaml")
	database := string(testutil.Must(os.ReadFile(filepath.Join("testdata", "database.yaml"))))
	testutil.WriteFile(t, file, database)
	d := startDemo(t, file, "--backend", "db.shop="+app)
	hold(d, "shop/orders")
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=policies&policy-search=DENY+db.shop:5432"))
	testutil.WriteFile(t, file, database+`---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-orders, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: db}]
  action: DENY
  rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/orders]}}]}]
`)
	waitForValue(ctx, t, `[...document.querySelectorAll("#policies tr")].map(r => r.lastChild.textContent)`, "1,1")
	waitForText(ctx, t, "#verdict", "some connections are denied by policy")

	evaluateScript[bool](ctx, t, `import("./request-row.js").then(({createRequestRow}) => {
		const request = {at: new Date(2020, 0, 1, 10).toISOString(), ms: 2 * 3600e3, verdict: "denied"};
		window.shownTime = createRequestRow({request, count: 1}).firstChild.firstChild.textContent.slice(-8);
	}), true`)
	waitForValue(ctx, t, "window.shownTime", "12:00:00")
}

// TestEndedConnectionsDoNotHideAllowedOnes has a client whose old connections are
// denied, as by a policy edit, while another client opens fewer new ones.
func TestEndedConnectionsDoNotHideAllowedOnes(t *testing.T) {
	d := startDemo(t, filepath.Join("testdata", "database.yaml"))
	const topFormat = `{"at": %q, "since": "2020-01-01T00:00:00Z", "state": "LIVE", "connections": [
		{"caller": "reports", "service": "db.shop.svc.cluster.local", "port": 5432,
			"open": 0, "new": 100000, "denied": %d, "errors": 0, "received": 0, "sent": 0},
		{"caller": "orders", "service": "db.shop.svc.cluster.local", "port": 5432,
			"open": 0, "new": %d, "denied": 0, "errors": 0, "received": 0, "sent": 0}]}`
	address := stubGrowingResponses(t, d, func(polls int) map[string]string {
		at := time.Date(2020, time.January, 1, 0, 0, 2*polls, 0, time.UTC).Format(time.RFC3339)
		return map[string]string{"/top": fmt.Sprintf(topFormat, at, 20*polls, 2*polls)}
	})
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address+"/#search=db.shop"))
	const rowScript = `[...document.querySelectorAll("#services .value")].slice(0, 4).map(e => e.textContent)`
	waitForValue(ctx, t, rowScript, "✓ ready,1.0 conn/s,0%,10")
	waitForText(ctx, t, `#connections [data-key$="reports"]`, "0 10/s")
}
