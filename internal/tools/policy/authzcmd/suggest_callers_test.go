package authzcmd

import (
	"strings"
	"testing"
)

// TestSuggestClosesPodsOnlyFromMetrics verifies that no log gets the pods behind a waypoint
// a policy, which would deny the gateways and scrapers that the log cannot show.
func TestSuggestClosesPodsOnlyFromMetrics(t *testing.T) {
	const (
		suggest    = "suggest -f m.yaml log"
		staysOpen  = "# The pods stay open to clients that call them directly.\n# To close them, pass ztunnel's metrics"
		closed     = "name: cart-pods-as-seen"
		noSelector = "!matchLabels"
		ztunnelLog = `2027-01-05T16:51:27.850000Z info access connection complete src.addr=10.244.0.9:4000 ` +
			`src.identity="spiffe://` + shopWaypointPrincipal + `" dst.addr=10.244.0.8:15008 dst.hbone_addr=10.244.0.8:8080 ` +
			`dst.service="cart.shop.svc.cluster.local" dst.workload="cart-0" dst.namespace="shop" direction="inbound"` + "\n"
	)
	namespace := shopNamespaceYAML(useWaypointLabels)
	cart := serviceYAML("cart", "") + cartDeploymentYAML("")
	mesh := namespace + gatewayYAML("waypoint", "istio-waypoint", "") + cart
	forWorkloads := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "istio.io/waypoint-for: all") + cart
	route := httpRouteYAML("public", "name: edge", "{backendRefs: [{name: cart, port: 80}]}")
	peers := objectYAML("v1", "Service", "peers", "istio.io/use-waypoint: none", "selector: {app: cart}, ports: [{name: http, port: 80}]")
	orders := objectYAML("v1", "Service", "orders", "", "selector: {app: orders}, ports: [{name: http, port: 80}]")
	admitsWaypoint := policyYAML("pods", cartSelector+", rules: [{from: [{source: {principals: ["+shopWaypointPrincipal+"]}}]}]")
	log, metrics := waypointLogLine("cart"), podCallLine(shopWaypointPrincipal)
	gatewayLog := clusterLogLine("outbound|80||cart.shop.svc.cluster.local", 200)
	moved := strings.Replace(waypointCallLine, "shop/waypoint", "shop/cart-waypoint", 1)
	files := func(mesh, log string) map[string]string { return map[string]string{"m.yaml": mesh, "log": log} }

	var cases []commandCase
	for _, c := range []struct{ name, mesh, log string }{
		{"the waypoint's log", mesh, log},
		{"the waypoint's metrics", mesh, waypointCallLine},
		{"an ingress gateway", mesh + route, log},
		{"ztunnel's log", mesh + route, log + ztunnelLog},
		{"a gateway's log", mesh, log + gatewayLog},
		{"ztunnel's log for a second Service", mesh + peers, log + strings.Replace(ztunnelLog, `"cart.`, `"peers.`, 1)},
		{"ztunnel's log without the Service", namespace, log + ztunnelLog},
		{"ztunnel's log without the Namespace", cart, log + ztunnelLog},
	} {
		cases = append(cases,
			commandCase{c.name + " leaves the pods open", files(c.mesh, c.log), suggest, exitOK, staysOpen},
			commandCase{c.name + " selects no pods", files(c.mesh, c.log), suggest, exitOK, noSelector})
	}
	runCommandCases(t, append(cases, []commandCase{
		{"JSON", files(mesh, log), suggest + " -o json", exitOK, `"podsOpen": true`},
		{"a waypoint for workloads", files(forWorkloads, log), suggest, exitOK, "!kind: Gateway"},
		{"pods that are already closed", files(mesh+admitsWaypoint, log), suggest, exitOK, "!stay open"},
		{"metrics of other pods", files(mesh+orders, log+strings.ReplaceAll(metrics, `"cart`, `"orders`)), suggest, exitOK, staysOpen},

		{"ztunnel's metrics", files(mesh+route, log+metrics), suggest, exitOK, closed},
		{"metrics for a second Service", files(mesh+peers, log+strings.Replace(metrics, `"cart.`, `"peers.`, 1)), suggest, exitOK, closed},
		{"metrics with a waypoint for workloads", files(forWorkloads, log+metrics), suggest, exitOK, "kind: Gateway"},
	}...))
	runMissingWaypointCases(t, "suggest", []missingWaypointCase{
		{"only ztunnel's log", mesh, ztunnelLog, "", exitError, "1 request: no log shows all clients of the pods"},
		{"another waypoint", mesh, moved + metrics, "", exitError, `would deny the waypoint "shop/cart-waypoint"`},
	})
}

func TestSuggestDeniesNoServedRequest(t *testing.T) {
	const (
		served  = "would deny a request that was served"
		startup = "2026-12-20T09:00:00.000000Z\tinfo\tEffective config: binaryPath: /usr/local/bin/envoy\n" +
			"concurrency: 2\nproxyMetadata:\n  A: b\n\n"
	)
	line := waypointLogLine("cart")
	log := strings.Repeat(line, 300)
	with := func(old, value string) string { return log + strings.Replace(line, old, value, 1) }
	noIdentities := strings.ReplaceAll(with("/a", "/checkout"), `,"principal":"spiffe://`+frontPrincipal+`"`, "")
	plaintext := with("spiffe://"+frontPrincipal, "-")
	fromSidecar := clusterLogLine("outbound|80||cart.shop.svc.cluster.local", 200)
	mesh := waypointMesh()
	runMissingWaypointCases(t, "suggest", []missingWaypointCase{
		{"rare request", mesh, noIdentities, "--allow-any-client", exitOK, "- /checkout"},
		{"rare request with --least", mesh, noIdentities, "--allow-any-client --least 2", exitOK, "too rare:\n#   1 request: GET /checkout"},
		{"path that no rule can name", mesh, with("/a", "/a*"), "", exitError, served},
		{"such a path that was not found", mesh, with(`/a","code":200`, `/a*","code":404`), "", exitOK, "name: cart-as-seen"},
		{"such a path at ztunnel", ambientMesh(), strings.Replace(fromSidecar, "/a", "/a*", 1), "", exitOK, "- " + frontPrincipal},
		{"client without an identity", mesh, plaintext, "", exitError, served},
		{"such a client with --least", mesh, plaintext, "--least 1", exitOK, "# Skipped 1 request"},
		{"cut line", mesh, log + line[:40], "", exitError, "1 line could not be parsed"},
		{"startup of Istio's agent", mesh, startup + log, "", exitOK, "name: cart-as-seen"},
		{"cut line after the startup", mesh, startup + line[:40] + "\n" + log, "", exitError, "1 line could not be parsed"},
	})
}
