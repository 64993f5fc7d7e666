package authzcmd

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	shopWaypointPrincipal = "cluster.local/ns/shop/sa/waypoint"
	cartLacksWaypoint     = "a waypoint reported requests to Service/shop/cart, for which the input has no waypoint; " +
		"in the input, set the label istio.io/use-waypoint on the Namespace or the Service"
)

// clusterLogLine returns a JSON log line for a request from front to the given cluster.
func clusterLogLine(cluster string, status int) string {
	return fmt.Sprintf(`{"method":"GET","path":"/a","code":%d,"cluster":%q,"principal":"spiffe://%s"}`+"\n",
		status, cluster, frontPrincipal)
}

func waypointLogLine(service string) string {
	return clusterLogLine("inbound-vip|80|http|"+service+".shop.svc.cluster.local", 200)
}

const waypointCallLine = `{"format":"gowaypoint.calls/v1","kind":"call","reporter":"waypoint","protocol":"http","waypoint":"shop/waypoint",` +
	`"source":"` + frontPrincipal + `","namespace":"shop","service":"cart.shop.svc.cluster.local","count":9}` + "\n"

func podCallLine(client string) string {
	return `{"format":"gowaypoint.calls/v1","kind":"call","reporter":"destination","protocol":"tcp","source":"` + client +
		`","namespace":"shop","service":"cart.shop.svc.cluster.local","workload":"cart","count":9}` + "\n"
}

func withLabel(object, label string) string {
	return strings.Replace(object, "labels: {", "labels: {"+label, 1)
}

// A missingWaypointCase runs a command on the files m.yaml and log.
type missingWaypointCase struct {
	name, mesh, log, flags string
	wantExitCode           int
	want                   string // in the output or the error
}

func runMissingWaypointCases(t *testing.T, subcommand string, all []missingWaypointCase) {
	t.Helper()
	for _, c := range all {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "m.yaml", c.mesh)
			testutil.WriteFile(t, "log", c.log)
			expectAuthzOutput(t, c.wantExitCode, c.want, strings.Fields(subcommand+" -f m.yaml log "+c.flags)...)
		})
	}
}

// TestSuggestAsksForWaypointLabel covers manifests that lack a label which was set with kubectl.
func TestSuggestAsksForWaypointLabel(t *testing.T) {
	const (
		none        = "istio.io/use-waypoint: none"
		atWaypoint  = "targetRefs:"
		atPods      = "matchLabels:"
		defaultText = `[2026-12-20T09:00:01.154Z] "GET /cart HTTP/1.1" 200 - via_upstream - "-" 0 12 3 2 "-" "curl/8.0" "9d0c1c1e" "cart:80" ` +
			`"10.244.1.9:8080" inbound-vip|80|http|cart.shop.svc.cluster.local; envoy://connect_originate/ 10.96.0.5:80 10.244.2.3:51034 - default`
		tcp = `{"cluster":"inbound-vip|80|tcp|cart.shop.svc.cluster.local","principal":"spiffe://` + frontPrincipal + `"}`
	)
	namespace, gateway := shopNamespaceYAML(ambientLabel), gatewayYAML("waypoint", "istio-waypoint", "")
	service, pods := serviceYAML("cart", ""), cartDeploymentYAML("")
	unlabeled := namespace + gateway + service + pods
	fromCluster := func(object string) string { return strings.Replace(object, "metadata: {", "metadata: {uid: a1, ", 1) }
	front := withLabel(serviceYAML("front", ""), "istio.io/use-waypoint: waypoint")
	route := httpRouteYAML("r", "kind: Service, group: '', name: front", "{backendRefs: [{name: cart, port: 80}]}")
	entry := func(spec string) string {
		return namespace + istioYAML("ServiceEntry", "legacy", spec+"hosts: [legacy.example], ports: [{number: 80, name: http}]")
	}
	toEntry := clusterLogLine("inbound-vip|80|http|legacy.example", 200)
	toPodAddress := strings.Replace(waypointCallLine, `"service":"cart.shop.svc.cluster.local"`, `"workload":"cart"`, 1)
	shared := shopNamespaceYAML(useWaypointLabels+", istio.io/use-waypoint-namespace: infra") +
		gatewayYAML("infra/waypoint", "istio-waypoint", "")
	many, toMany := namespace, ""
	for _, name := range strings.Fields("g f e d c b a") {
		many += serviceYAML(name, "")
		toMany += waypointLogLine(name)
	}
	log, call := waypointLogLine("cart"), waypointCallLine

	runMissingWaypointCases(t, "suggest", []missingWaypointCase{
		{"JSON log", unlabeled, log, "", exitError, cartLacksWaypoint},
		{"default log format", unlabeled, defaultText, "", exitError, cartLacksWaypoint},
		{"TCP", unlabeled, tcp, "", exitError, cartLacksWaypoint},
		{"calls file", unlabeled, call + podCallLine(shopWaypointPrincipal), "-o json", exitError, cartLacksWaypoint},
		{"no Gateway", namespace + service, log, "", exitError, cartLacksWaypoint},
		{"sidecars", shopNamespaceYAML(sidecarInjectionLabel) + service, log, "", exitError, cartLacksWaypoint},
		{"several Services", many, toMany, "", exitError, "Service/shop/d, Service/shop/e and 2 more, for which"},
		{"the called Service has a route", unlabeled + serviceYAML("front", "") + route, call, "", exitError, "Service/shop/cart, Service/shop/front, for which"},
		{"shared waypoint", namespace + gatewayYAML("infra/waypoint", "istio-waypoint", "") + service, log, "", exitError, "istio.io/use-waypoint-namespace"},
		{"only the Service is from a cluster", namespace + fromCluster(service), log, "", exitError, cartLacksWaypoint},
		{"only the Namespace is from a cluster", fromCluster(namespace) + service, log, "", exitError, cartLacksWaypoint},
		{"the waypoint excludes the Namespace", shared + service, log, "", exitError, "allowedRoutes of Gateway/infra/waypoint"},
		{
			"ServiceEntry with pods", entry("workloadSelector: {labels: {app: cart}}, "), toEntry, "",
			exitError, "requests to ServiceEntry/shop/legacy, for which",
		},
		{
			"ServiceEntry with a policy", entry("") + policyYAML("p", "targetRefs: [{kind: ServiceEntry, group: networking.istio.io, name: legacy}]"),
			toEntry, "", exitError, "requests to ServiceEntry/shop/legacy, for which",
		},
		{"no selector", namespace + objectYAML("v1", "Service", "cart", "", "ports: [{port: 80}]"), log, "", exitError, cartLacksWaypoint},
		{"no Namespace, and the pods would deny the waypoint", service + pods, call + podCallLine(frontPrincipal), "", exitError, cartLacksWaypoint},

		{"label", shopNamespaceYAML(useWaypointLabels) + service, log, "", exitOK, atWaypoint},
		{"Service labeled none", namespace + withLabel(service, none), log, "", exitOK, atPods},
		{"Namespace labeled none", shopNamespaceYAML(ambientLabel+", "+none) + service, log, "", exitOK, atPods},
		{"both are from a cluster", fromCluster(namespace) + fromCluster(service), log, "", exitOK, atPods},
		{"no Namespace", service + pods, log, "", exitOK, atWaypoint},
		{"no Namespace, and the pods admit the waypoint", service + pods, call + podCallLine(shopWaypointPrincipal), "", exitOK, atWaypoint},
		{"no Service", namespace + gateway, log, "", exitOK, atWaypoint},
		{"ServiceEntry without pods", entry(""), toEntry, "", exitOK, atWaypoint},
		{"backend of a route", unlabeled + front + route, call + podCallLine(shopWaypointPrincipal), "", exitOK, "name: front-as-seen"},
		{
			"waypoint for workloads", namespace + gatewayYAML("waypoint", "istio-waypoint", "istio.io/waypoint-for: workload") + service + pods,
			toPodAddress, "", exitOK, "kind: Gateway",
		},
		{"ztunnel's metrics", unlabeled, podCallLine(frontPrincipal), "", exitOK, atPods},
		{"gateway's log", unlabeled, clusterLogLine("outbound|80||cart.shop.svc.cluster.local", 200), "", exitOK, atPods},
		{"sidecar's log", unlabeled, clusterLogLine("inbound|8080||", 200), "--for shop/cart", exitOK, atPods},
		{
			"skipped entry", unlabeled + front,
			waypointLogLine("front") + clusterLogLine("inbound-vip|80|http|cart.shop.svc.cluster.local", 404), "", exitOK, atWaypoint,
		},
	})
}

// TestReplayAsksForWaypointLabel verifies that a request from a waypoint's log is not
// evaluated as if the pods saw its client.
func TestReplayAsksForWaypointLabel(t *testing.T) {
	const allowed = "1 request: 1 allowed"
	from := func(principal string) string {
		return ", rules: [{from: [{source: {principals: [" + principal + "]}}]}]"
	}
	namespace, gateway := shopNamespaceYAML(ambientLabel), gatewayYAML("waypoint", "istio-waypoint", "")
	service, pods := serviceYAML("cart", ""), cartDeploymentYAML("")
	unlabeled := namespace + gateway + service + pods
	admitsFront := policyYAML("pods", cartSelector+from(frontPrincipal))
	admitsWaypoint := policyYAML("pods", cartSelector+from(shopWaypointPrincipal))
	dryRun := strings.Replace(admitsFront, "labels: {}", "annotations: {istio.io/dry-run: 'true'}", 1)
	routed := withLabel(serviceYAML("front", ""), "istio.io/use-waypoint: waypoint") +
		httpRouteYAML("r", "kind: Service, group: '', name: front", "{backendRefs: [{name: cart, port: 80}]}")
	before := "--before " + tempFile(t, "before.yaml", unlabeled+admitsWaypoint)
	log := waypointLogLine("cart")

	runMissingWaypointCases(t, "replay", []missingWaypointCase{
		{"the pods would deny the waypoint", unlabeled + admitsFront, log, "", exitDenied, cartLacksWaypoint},
		{"calls file", unlabeled + admitsFront, waypointCallLine, "-o json", exitDenied, cartLacksWaypoint},
		{"no Namespace or Gateway", service + pods + admitsFront, log, "", exitDenied, cartLacksWaypoint},
		{"only the policy", admitsFront, log, "", exitDenied, cartLacksWaypoint},
		{"the pods admit only the waypoint", unlabeled + admitsWaypoint, log, "", exitDenied, cartLacksWaypoint},
		{"the waypoint would deny", namespace + service + pods + policyYAML("p", cartTargetRef), log, "", exitDenied, cartLacksWaypoint},
		{"only the old decision depends on it", unlabeled + policyYAML("pods", cartSelector), log, before, exitDenied, cartLacksWaypoint},
		{"dry run", unlabeled + dryRun, log, "", exitOK, "depends on the waypoint: " + cartLacksWaypoint},

		{"the waypoint allows", unlabeled + policyYAML("p", cartTargetRef+from(frontPrincipal)), log, "", exitOK, allowed},
		{"the pods admit both", unlabeled + policyYAML("pods", cartSelector+from(frontPrincipal+", "+shopWaypointPrincipal)), log, "", exitOK, allowed},
		{"labeled none", namespace + withLabel(service, "istio.io/use-waypoint: none") + pods + admitsFront, log, "", exitOK, allowed},
		{"--waypoint none", unlabeled + admitsFront, log, "--waypoint none", exitOK, allowed},
		{"--waypoint with a name", unlabeled + admitsWaypoint, log, "--waypoint shop/waypoint", exitOK, allowed},
		{"ztunnel's metrics", unlabeled + admitsFront, podCallLine(frontPrincipal), "", exitOK, "9 allowed"},
		{
			"backend of a route", unlabeled + routed + admitsFront, waypointCallLine + podCallLine(shopWaypointPrincipal), "",
			exitDenied, "9 allowed, 9 denied",
		},
	})
}

// TestReplayEvaluatesCallsAtWaypoint verifies that a call which a waypoint has reported is
// not taken for one that bypassed it, although it names the client and the workload.
func TestReplayEvaluatesCallsAtWaypoint(t *testing.T) {
	labeled := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") +
		serviceYAML("cart", "") + cartDeploymentYAML("")
	admitsWaypoint := policyYAML("pods", cartSelector+", rules: [{from: [{source: {principals: ["+shopWaypointPrincipal+"]}}]}]")
	call := strings.Replace(waypointCallLine, `"count"`, `"workload":"cart","count"`, 1)

	runMissingWaypointCases(t, "replay", []missingWaypointCase{
		{"the waypoint denies", labeled + policyYAML("p", cartTargetRef), call, "", exitDenied, "9 denied"},
		{"the pods admit only the waypoint", labeled + admitsWaypoint, call, "", exitOK, "9 allowed"},
		{"ztunnel reports a bypass", labeled + admitsWaypoint, podCallLine(frontPrincipal), "", exitDenied, "9 denied"},
	})
}
