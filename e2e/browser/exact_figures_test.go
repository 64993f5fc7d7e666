package browser

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// Each of these names is a part of another.
var (
	overlappingServices = []string{"cart.shop", "old-cart.shop", "cart.shop2"}
	overlappingClients  = []string{"shop/web", "shop/web-admin", "old-shop/web"}
)

// These requests have different results. The policy and the application both send 403.
const (
	deniedRequest    = "GET /admin"
	forbiddenRequest = "GET /403"
	brokenRequest    = "GET /500"
	writeRequest     = "POST /200" // only a dry run denies it
	readRequest      = "GET /200"
)

func overlappingMesh(dryRunName, methods string) string {
	const policy = `---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy,
  metadata: {name: %s, namespace: %s, annotations: {istio.io/dry-run: "%t"}},
  spec: {targetRefs: [%s], action: %s, rules: [{to: [{operation: {%s}}]}]}}
`
	const cart = `{kind: Service, group: "", name: cart}`
	const both = cart + `, {kind: Service, group: "", name: old-cart}`
	return fmt.Sprintf(policy, "no-admin", "shop", false, both, "DENY", "paths: [/admin]") +
		fmt.Sprintf(policy, "no-admin", "shop2", false, cart, "DENY", "paths: [/admin]") +
		fmt.Sprintf(policy, dryRunName, "shop", true, both, "ALLOW", "methods: ["+methods+"]")
}

// startOverlappingDemo runs a demo whose applications respond with the status in the path.
func startOverlappingDemo(t *testing.T, file string) demoURLs {
	t.Helper()
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status, err := strconv.Atoi(strings.TrimPrefix(r.URL.Path, "/"))
		if err == nil {
			w.WriteHeader(status)
		}
	}))
	t.Cleanup(app.Close)
	flags := []string{file}
	for _, service := range overlappingServices {
		flags = append(flags, "--backend", service+"="+app.Listener.Addr().String())
	}
	return startDemo(t, flags...)
}

type sentRequest struct{ service, client, request string }

// A ledger sends requests and counts them.
type ledger struct {
	t    *testing.T
	demo demoURLs
	sent map[sentRequest]int
}

func (l *ledger) send(r sentRequest) {
	method, path, _ := strings.Cut(r.request, " ")
	sendRequest(l.t, method, l.demo.trafficURL+path, http.Header{"X-Demo-To": {r.service}, "X-Demo-As": {r.client}})
	l.sent[r]++
}

// sendRandom sends each request once to each Service, and then n more.
func (l *ledger) sendRandom(random *rand.Rand, n int, services ...string) {
	requests := []string{deniedRequest, forbiddenRequest, brokenRequest, writeRequest, readRequest}
	pick := func(list []string) string { return list[random.IntN(len(list))] }
	for _, service := range services {
		for _, request := range requests {
			l.send(sentRequest{service, pick(overlappingClients), request})
		}
	}
	for range n {
		l.send(sentRequest{pick(services), pick(overlappingClients), pick(requests)})
	}
}

// rows returns the result of listedScript for the given request to services, and their number.
func (l *ledger) rows(request string, services ...string) (text string, total int) {
	var lines []string
	for r, n := range l.sent {
		if r.request == request && slices.Contains(services, r.service) {
			lines = append(lines, fmt.Sprint(r.service, " ", r.client, " ", r.request, " ", n))
			total += n
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n"), total
}

// listedScript returns a script that sums the rows of a list by Service, client and request.
func listedScript(list string) string {
	return `[...Map.groupBy(document.querySelectorAll("` + list + ` tr"), r => [
			r.children[2].querySelector(".hint").textContent.split(":")[0], r.children[3].textContent,
			r.querySelector(".path").textContent].join(" "))]
		.map(([key, rows]) => key + " " + rows.reduce((n, r) => n + Number(r.querySelector(".count").textContent.slice(1) || 1), 0))
		.sort().join("\n")`
}

// cardScript returns a script for the card whose latest request is the given one.
func cardScript(request string) string {
	return fmt.Sprintf(`[...document.querySelectorAll("#problems details")]
		.find(d => d.querySelector(".occurrence").textContent.includes(%q))`, request+" from")
}

// checkCard compares the card for request, and the list behind its button, with what l has
// sent to services.
func (l *ledger) checkCard(ctx context.Context, request string, services ...string) {
	l.t.Helper()
	setView(ctx, l.t, url.Values{"earlier": {"1"}})
	testutil.Within(l.t, time.Minute, func() error {
		_, total := l.rows(request, services...)
		want := fmt.Sprint(strings.Join(slices.Sorted(slices.Values(services)), ","), " ", total)
		// One script reads and clicks, because the card changes when its requests get old.
		got := evaluateScript[string](ctx, l.t, fmt.Sprintf(`(card => {
			if (!card) return "no card";
			const names = [...card.querySelectorAll(".names li")].map(li => li.textContent).sort();
			const text = names + " " + parseInt(card.querySelector(".occurrence").textContent);
			if (text == %q) card.querySelector("button").click();
			return text;
		})(%s)`, want, cardScript(request)))
		if got == want {
			return nil
		}
		if shown, _, _ := strings.Cut(got, " "); shown != strings.Fields(want)[0] {
			for _, service := range services { // a slow machine has let their requests get old
				l.send(sentRequest{service, overlappingClients[0], request})
			}
			waitForNextPoll(ctx, l.t)
		}
		return fmt.Errorf("the card for %s has %q, want %q", request, got, want)
	})
	rows, _ := l.rows(request, services...)
	waitForValue(ctx, l.t, listedScript("#requests"), rows)
}

func waitForNextPoll(ctx context.Context, t *testing.T) {
	t.Helper()
	evaluateScript[bool](ctx, t, `performance.clearResourceTimings(), true`)
	waitForScript(ctx, t, `performance.getEntriesByType("resource").filter(r => r.name.endsWith("/top")).length > 1`)
}

// dryRunRows returns the result of policyRowsScript for the would-be denials of services.
func (l *ledger) dryRunRows(services ...string) (rows []string) {
	for _, service := range services {
		_, total := l.rows(writeRequest, service)
		rows = append(rows, fmt.Sprintf("(no policy matched) | %s | denied (dry run) | %d", service, total))
	}
	return rows
}

// wouldDenyRowsScript is like policyRowsScript for the would-be denials, sorted.
const wouldDenyRowsScript = policyRowsScript + `.split("\n").filter(r => r.includes("denied (dry run)")).sort().join("\n")`

func TestFiguresAndButtonsMatchTraffic(t *testing.T) {
	file := writeManifests(t, overlappingMesh("read", "GET"))
	d := startOverlappingDemo(t, file)
	ctx, scriptErrors := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	waitForText(ctx, t, "#services", "old-cart.shop")
	l := &ledger{t: t, demo: d, sent: map[sentRequest]int{}}
	random := rand.New(rand.NewPCG(1, 2))
	cardRequests := []string{deniedRequest, forbiddenRequest, brokenRequest}

	l.sendRandom(random, 60, overlappingServices...)
	for _, request := range cardRequests {
		l.checkCard(ctx, request, overlappingServices...)
	}

	// Once the other Services are quiet, the cards are about one.
	setView(ctx, t, url.Values{"earlier": {"1"}})
	waitForValue(ctx, t, `[...document.querySelectorAll("#problems summary b")].map(b => /^seen (\d\d+ s|\d+ min)/.test(b.textContent))`,
		"true,true,true")
	l.sendRandom(random, 10, "cart.shop")
	for _, request := range cardRequests {
		l.checkCard(ctx, request, "cart.shop")
	}
	checkPageLayouts(ctx, t, "selected-requests")
	openTab(ctx, t, "overview")
	checkPageLayouts(ctx, t, "exact-cards")

	checkMapButton(ctx, t, d)
	checkDryRun(ctx, l)

	testutil.WriteFile(t, file, overlappingMesh("read-write", "GET, POST"))
	setView(ctx, t, url.Values{"tab": {"policies"}, "policy-search": {"dry-run"}})
	waitForText(ctx, t, "#policies", "shop/read-write")
	waitForValue(ctx, t, wouldDenyRowsScript, "(no policy matched) |  | denied (dry run) | 0")
	waitForScript(ctx, t, `document.querySelector("#would-deny-section").hidden`)
	l.send(sentRequest{"cart.shop", "shop/web", writeRequest})
	l.send(sentRequest{"old-cart.shop", "shop/web", "PUT /200"})
	waitForValue(ctx, t, wouldDenyRowsScript, "(no policy matched) | old-cart.shop | denied (dry run) | 1")
	waitForValue(ctx, t, listedScript("#would-deny"), "old-cart.shop shop/web PUT /200 1")
	if list := scriptErrors(); len(list) > 0 {
		t.Errorf("script errors = %q, want none", list)
	}
}

// checkMapButton streams the requests of one client to one Service, while all send some.
func checkMapButton(ctx context.Context, t *testing.T, d demoURLs) {
	t.Helper()
	setView(ctx, t, url.Values{
		"map-caller":  {"spiffe://cluster.local/ns/shop/sa/web"},
		"map-service": {"cart.shop.svc.cluster.local"},
	})
	waitForVisibleText(ctx, t, "#map-actions", "Show live requests")
	evaluateScript[bool](ctx, t, `document.querySelector("#map-actions button").click(), true`)
	waitForText(ctx, t, "#tap", "Waiting")
	l := &ledger{t: t, demo: d, sent: map[sentRequest]int{}}
	for _, service := range slices.Backward(overlappingServices) {
		for _, client := range slices.Backward(overlappingClients) { // the selected pair is last
			l.send(sentRequest{service, client, readRequest})
		}
	}
	waitForValue(ctx, t, listedScript("#requests"), "cart.shop shop/web GET /200 1")
}

// checkDryRun compares the views of the dry run shop/read with the writes that l has sent.
func checkDryRun(ctx context.Context, l *ledger) {
	t := l.t
	t.Helper()
	for search, services := range map[string][]string{
		"":                   {"cart.shop", "old-cart.shop"},
		"dry-run":            {"cart.shop", "old-cart.shop"},
		"shop/read":          {"cart.shop", "old-cart.shop"},
		"shop/read old-cart": {"old-cart.shop"},
	} {
		setView(ctx, t, url.Values{"tab": {"policies"}, "policy-search": {search}})
		waitForValue(ctx, t, wouldDenyRowsScript, strings.Join(l.dryRunRows(services...), "\n"))
		waitForVisibleText(ctx, t, "#would-deny", `method is "POST", expected "GET"`)
		if search == "" {
			checkPageLayouts(ctx, t, "dry-run-policies")
		}
		evaluateScript[bool](ctx, t, `document.querySelector("#would-deny-all button").click(), true`)
		rows, _ := l.rows(writeRequest, services...)
		waitForValue(ctx, t, listedScript("#requests"), rows)
	}
	checkPageLayouts(ctx, t, "dry-run-list")

	setView(ctx, t, url.Values{"tab": {"requests"}, "client": {"web-admin"}, "service": {"old-cart"}})
	waitForVisibleText(ctx, t, "#dry-run", "would be denied: no ALLOW policy matched")
	checkPageLayouts(ctx, t, "dry-run-recent")
	setView(ctx, t, url.Values{"tab": {"requests"}, "status": {"denied,failed"}, "text": {"POST"}})
	waitForText(ctx, t, "#tap", "No denied or failed requests match")
	waitForScript(ctx, t, `document.querySelector("#dry-run-section").hidden`)

	setView(ctx, t, url.Values{"tab": {"requests"}, "live": {"1"}, "status": {"dry-run"}})
	waitForText(ctx, t, "#tap", "Waiting")
	l.send(sentRequest{"cart.shop", "shop/web", readRequest})
	l.send(sentRequest{"cart.shop", "shop/web", writeRequest})
	waitForValue(ctx, t, listedScript("#requests"), "cart.shop shop/web POST /200 1")
	checkPageLayouts(ctx, t, "dry-run-live")
}

// TestDashboardSumsDryRunsOfReplicas also replaces the policy, whose would-be denials the
// dashboard must then forget although its other totals never decrease.
func TestDashboardSumsDryRunsOfReplicas(t *testing.T) {
	file := writeManifests(t, overlappingMesh("read", "GET"))
	l := &ledger{t: t, sent: map[sentRequest]int{}}
	random := rand.New(rand.NewPCG(3, 4))
	adminURLs := map[string]string{}
	for _, pod := range []string{"a", "b"} {
		l.demo = startOverlappingDemo(t, file)
		adminURLs[pod] = l.demo.adminURL
		l.sendRandom(random, 20, overlappingServices...)
	}
	address := startDashboard(t, adminURLs)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(address+"/#tab=requests&status=dry-run"))
	rows, _ := l.rows(writeRequest, "cart.shop", "old-cart.shop")
	waitForValue(ctx, t, listedScript("#requests"), rows)
	l.checkCard(ctx, deniedRequest, overlappingServices...)
	setView(ctx, t, url.Values{"tab": {"policies"}})
	waitForValue(ctx, t, wouldDenyRowsScript, strings.Join(l.dryRunRows("cart.shop", "old-cart.shop"), "\n"))

	testutil.WriteFile(t, file, overlappingMesh("read-write", "GET, POST"))
	waitForValue(ctx, t, wouldDenyRowsScript, "(no policy matched) |  | denied (dry run) | 0")
	waitForScript(ctx, t, `document.querySelector("#would-deny-section").hidden`)
}

func TestIncompleteListOfWouldBeDenialsSaysSo(t *testing.T) {
	d := startOverlappingDemo(t, writeManifests(t, overlappingMesh("read", "GET")))
	l := &ledger{t: t, demo: d, sent: map[sentRequest]int{}}
	l.send(sentRequest{"cart.shop", "shop/web", deniedRequest})
	for i := range 250 { // more than the list keeps, at any rate
		l.send(sentRequest{"cart.shop", "shop/web", fmt.Sprint("POST /item-", i)})
	}
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=policies&policy-search=nobody"))
	waitForVisibleText(ctx, t, "#would-deny-note", "No kept request matches. The list is incomplete")
	checkPageLayouts(ctx, t, "dry-run-incomplete")
	setView(ctx, t, url.Values{"tab": {"requests"}, "status": {"dry-run"}})
	waitForValue(ctx, t, `document.querySelector("#tap").textContent.match(/^(\d+) .* omits (\d+)/)?.slice(1).reduce((a, b) => +a + +b)`, "250")
	l.checkCard(ctx, deniedRequest, "cart.shop")
}

// TestFailureButtonOmitsEarlierAttempts has a request whose first attempt fails like
// another request, but which ends for another cause.
func TestFailureButtonOmitsEarlierAttempts(t *testing.T) {
	var attempts atomic.Int64
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/close" && attempts.Add(1) > 1 {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusInternalServerError)
	}))
	t.Cleanup(app.Close)
	const retries = `---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: cart, namespace: shop},
  spec: {hosts: [cart], http: [{route: [{destination: {host: cart}}], retries: {attempts: 1, retryOn: 5xx}}]}}
`
	d := startDemo(t, writeManifests(t, policyYAML("cart", "DENY", "/admin")+retries),
		"--backend", "cart.shop="+app.Listener.Addr().String())
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	l := &ledger{t: t, demo: d, sent: map[sentRequest]int{}}
	l.send(sentRequest{"cart.shop", "shop/web", "GET /close"})
	l.send(sentRequest{"cart.shop", "shop/web", brokenRequest})
	l.checkCard(ctx, brokenRequest, "cart.shop")
	l.checkCard(ctx, "GET /close", "cart.shop")
}

// TestMixedFailuresSelectAllServices has an entry that names one Service but also counts
// the failures of others.
func TestMixedFailuresSelectAllServices(t *testing.T) {
	const at = "2026-01-01T00:01:00Z"
	front := stubAdminResponses(t, startDemo(t), map[string]string{
		"/top": fmt.Sprintf(`{"at": %[1]q, "since": "2026-01-01T00:00:00Z", "state": "LIVE",
			"causes": {"no_endpoints": "the Service has no endpoints"},
			"failures": [{"service": "cart.shop", "cause": "no_endpoints", "reason": "cart has no pods",
				"count": 2, "last": %[1]q, "mixed": true}]}`, at),
		"/recent": fmt.Sprintf(`{"requests": [
			{"at": %[1]q, "service": "cart.shop", "cause": "no_endpoints", "reason": "cart has no pods"},
			{"at": %[1]q, "service": "stock.shop", "cause": "no_endpoints", "reason": "stock has no pods"}]}`, at),
	})
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(front))
	waitForText(ctx, t, "#problems .title", "the Service has no endpoints")
	waitForValue(ctx, t, `document.querySelector("#problems .scope").textContent`, "1 or more services")
	evaluateScript[bool](ctx, t, `document.querySelector("#problems details button").click(), true`)
	waitForText(ctx, t, "#requests", "stock has no pods")
}

func TestLiveListSaysThatWaypointIsUnreachable(t *testing.T) {
	d := startDemo(t)
	front := stubAdminResponses(t, d, map[string]string{"/top": ""}) // the stream stays open
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(front+"/#tab=requests&live=1"))
	waitForText(ctx, t, "#load-errors", "Cannot reach the waypoint")
	waitForText(ctx, t, "#tap", "No new requests are shown, because the waypoint is unreachable.")
}
