package authzcmd

import (
	"strings"
	"testing"
)

// TestSuggestLocksOutNoUnseenCaller verifies that a waypoint's log is not enough for a
// policy on pods that the input shows other clients of, and that ztunnel's traffic is.
func TestSuggestLocksOutNoUnseenCaller(t *testing.T) {
	const toCart = "{backendRefs: [{name: cart, port: 80}]}"
	namespace := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "")
	service, pods := serviceYAML("cart", ""), cartDeploymentYAML("")
	mesh := namespace + service + pods
	route := httpRouteYAML("public", "name: edge", toCart)
	second := func(labels, spec string) string {
		return objectYAML("v1", "Service", "peers", labels, spec+"selector: {app: cart}, ports: [{name: http, port: 80}]")
	}
	monitor := func(kind, spec string) string {
		return objectYAML("monitoring.coreos.com/v1", kind, "metrics", "", spec)
	}
	const byApp = "selector: {matchLabels: {app: cart}}"
	log := waypointLogLine("cart")
	var cases []missingWaypointCase
	for _, c := range []struct{ name, mesh, log, caller string }{
		{"HTTPRoute", mesh + route, log, "gateway shop/edge"},
		{"GRPCRoute", mesh + strings.Replace(route, "HTTPRoute", "GRPCRoute", 1), log, "gateway shop/edge"},
		{
			"VirtualService", mesh + istioYAML("VirtualService", "public", "hosts: ['*'], gateways: [edge], http: [{route: [{destination: {host: cart}}]}]"),
			log, "gateway shop/edge",
		},
		{"route to a second Service", mesh + second("", "") + strings.Replace(route, "name: cart", "name: peers", 1), log, "gateway shop/edge"},
		{
			"Ingress", mesh + objectYAML("networking.k8s.io/v1", "Ingress", "public", "", "rules: [{http: {paths: [{backend: {service: {name: cart}}}]}}]"),
			log, "Ingress/shop/public",
		},
		{"load balancer", mesh + second("", "type: LoadBalancer, "), log, "LoadBalancer Service/shop/peers"},
		{"external IP", mesh + second("", "externalIPs: [192.0.2.1], "), log, "the externalIPs of Service/shop/peers"},
		{"PodMonitor", mesh + monitor("PodMonitor", byApp), log, "PodMonitor/shop/metrics"},
		{"ServiceMonitor", mesh + second("app: cart", "") + monitor("ServiceMonitor", byApp), log, "ServiceMonitor/shop/metrics"},
		{
			"monitor of all namespaces",
			mesh + strings.Replace(monitor("PodMonitor", byApp+", namespaceSelector: {any: true}"), "shop", "ops", 1),
			log, "PodMonitor/ops/metrics",
		},
		{
			"annotated Service",
			mesh + strings.Replace(second("", ""), "name: peers", "name: peers, annotations: {prometheus.io/scrape: 'true'}", 1),
			log, "Prometheus",
		},
		{"headless Service", mesh + second("", "clusterIP: None, "), log, "the clients of Service/shop/peers"},
		{"Service without a waypoint", mesh + second("istio.io/use-waypoint: none", ""), log, "the clients of Service/shop/peers"},
		{"sidecar", mesh + objectYAML("v1", "Pod", "web", "", "containers: [{name: istio-proxy}]"), log, "the sidecar of Workload/shop/web"},
		{
			"Prometheus",
			namespace + service + objectYAML("apps/v1", "Deployment", "cart", "",
				"template: {metadata: {labels: {app: cart}, annotations: {prometheus.io/scrape: 'true'}}}"),
			log, "Prometheus",
		},
		{
			"client's log", mesh,
			log + `{"method":"GET","path":"/a","code":200,"cluster":"outbound|80||cart.shop.svc.cluster.local","principal":"-"}` + "\n",
			"a sidecar or gateway",
		},
		{
			"client's log without identities", mesh,
			log + `{"method":"GET","path":"/a","code":200,"cluster":"outbound|80||cart.shop.svc.cluster.local"}` + "\n",
			"a sidecar or gateway",
		},
	} {
		cases = append(cases,
			missingWaypointCase{c.name, c.mesh, c.log, "", exitError, c.caller},
			missingWaypointCase{c.name + " with ztunnel", c.mesh, c.log + podCallLine(frontPrincipal), "", exitOK, "name: cart-pods-as-seen"})
	}
	moved := strings.Replace(waypointCallLine, "shop/waypoint", "shop/cart-waypoint", 1)
	runMissingWaypointCases(t, "suggest", append(cases, []missingWaypointCase{
		{"another waypoint", mesh, moved, "", exitError, `would deny the waypoint "shop/cart-waypoint"`},
		{"no other client", mesh, log, "", exitOK, "name: cart-pods-as-seen"},
		{"ztunnel's pod", mesh + objectYAML("v1", "Pod", "ztunnel", "app: ztunnel", "containers: [{name: istio-proxy}]"), log, "", exitOK, "name: cart-pods-as-seen"},
		{"monitor of other pods", mesh + monitor("PodMonitor", "selector: {matchLabels: {app: web}}"), log, "", exitOK, "name: cart-pods-as-seen"},
		{
			"monitor of another namespace", mesh + monitor("PodMonitor", byApp+", namespaceSelector: {matchNames: [web]}"),
			log, "", exitOK, "name: cart-pods-as-seen",
		},
		{"mesh route", mesh + httpRouteYAML("r", "kind: Service, group: '', name: cart", toCart), log, "", exitOK, "name: cart-pods-as-seen"},
		{
			"gateway that uses the waypoint", namespace + withLabel(service, "istio.io/ingress-use-waypoint: 'true'") + pods + route,
			log, "", exitOK, "name: cart-pods-as-seen",
		},
	}...))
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
		{"rare request", mesh, noIdentities, "", exitOK, "- /checkout"},
		{"rare request with --least", mesh, noIdentities, "--least 2", exitOK, "too rare:\n#   1 request: GET /checkout"},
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
