package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// meshWithSetting returns a mesh whose only Service has one pod and three ports, and whose
// waypoint keeps the escaped slashes of the Service that entry names.
func meshWithSetting(entry string) string {
	return fmt.Sprintf(`---
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/use-waypoint: waypoint}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: waypoint
  namespace: shop
  annotations: {proxy.istio.io/config: "proxyMetadata: {GOWAYPOINT_KEEP_ESCAPED_SLASHES: %s}"}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop},
  spec: {selector: {app: cart}, ports: [{name: http, port: 80}, {name: tcp, port: 81}, {name: any, port: 82}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: cart, namespace: shop},
  spec: {replicas: 1, template: {metadata: {labels: {app: cart}}, spec: {containers: [{name: app}]}}}}
`, entry) + policyYAML("projects", "ALLOW", `"/projects/{*}"`)
}

// TestRemedyNamesEntryThatWorks starts with the host in place of the setting's entry, and
// then follows the page's advice.
func TestRemedyNamesEntryThatWorks(t *testing.T) {
	header := http.Header{"X-Demo-To": {"cart.shop:80"}}
	path := "/projects/" + strings.Repeat("src%2Fmain%2F", 13) + "java"
	d := startDemo(t, writeManifests(t, meshWithSetting("cart.shop")))
	sendRequest(t, http.MethodGet, d.trafficURL+path, header)
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL))
	waitForText(ctx, t, "#latest", `…" (if the backend keeps`)
	waitForText(ctx, t, "#latest", `expected "/projects/{*}"`)
	waitForText(ctx, t, "#settings", `invalid entry "cart.shop"`)
	waitForText(ctx, t, "#config-summary", "Some startup settings are ignored")
	waitForValue(ctx, t, `document.querySelector("#services tr:has([title^=cart])")?.lastChild.textContent`, "1 of 1")
	checkPageLayouts(ctx, t, "long-reason")

	advice := regexp.MustCompile(`KEEP_ESCAPED_SLASHES as ([\w/]+)`).FindStringSubmatch(readElementText(ctx, t, "#latest"))
	if advice == nil {
		t.Fatalf("the reason names no entry: %s", readElementText(ctx, t, "#latest"))
	}
	d = startDemo(t, writeManifests(t, meshWithSetting(advice[1])))
	for path, want := range map[string]int{
		path:                   http.StatusOK,
		"/projects/a/b":        http.StatusForbidden,
		"/projects/..%2Fadmin": http.StatusForbidden,
	} {
		if got := sendRequest(t, http.MethodGet, d.trafficURL+path, header); got != want {
			t.Errorf("with the entry %s, %s gets %d, want %d", advice[1], path, got, want)
		}
	}
}

func TestPodThatHasRespondedSpeaksProtocol(t *testing.T) {
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/close" {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("Connection", "close") // or the next failure would be a keep-alive race
		w.WriteHeader(http.StatusInternalServerError)
	}))
	t.Cleanup(app.Close)
	d := startDemo(t, writeManifests(t, policyYAML("cart", "DENY", "/admin")),
		"--backend", "cart.shop="+app.Listener.Addr().String())
	ctx, _ := startBrowser(t)
	runActions(ctx, t, chromedp.Navigate(d.adminURL+"/#tab=requests&cause=endpoint_reset"))
	sendToService(t, d, "cart.shop", "/error", 1)
	sendToService(t, d, "cart.shop", "/close", 1)
	waitForText(ctx, t, "#requests", "closed the connection without responding")
	if row := readElementText(ctx, t, "#requests"); strings.Contains(strings.ToLower(row), "protocol") {
		t.Errorf("the row blames the protocol: %s", row)
	}
}
