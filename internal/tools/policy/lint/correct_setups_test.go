package lint_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

func shopService(name, labels, spec string) string {
	return object("v1", "Service", "namespace: shop, name: "+name+", labels: {"+labels+"}", "selector: {app: cart}, "+spec)
}

func asDryRun(policy string) string {
	return strings.Replace(policy, "metadata: {", `metadata: {annotations: {istio.io/dry-run: "true"}, `, 1)
}

var (
	waypointForAll = strings.Replace(waypoint, "metadata: {", "metadata: {labels: {istio.io/waypoint-for: all}, ", 1)
	sharedWaypoint = strings.Replace(waypoint, "HBONE", "HBONE, allowedRoutes: {namespaces: {from: All}}", 1)
)

func TestDefaultDeny(t *testing.T) {
	t.Parallel()
	const (
		rule      = findingid.NamespaceWideNotAtWaypoint
		onGateway = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}], "
		onClass   = "targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}], "
		onSecond  = `targetRefs: [{kind: Service, group: "", name: second}], `
	)
	rootPolicy := func(name, spec string) string {
		return object("security.istio.io/v1", "AuthorizationPolicy", "namespace: istio-system, name: "+name, spec)
	}
	denyAll := shopPolicy("pods", "")
	closeGateway := shopPolicy("gateway", onGateway)
	closeCart := shopPolicy("cart", onService+allowsWeb)
	second := shopService("second", "", "ports: [{port: 80}]")
	otherWaypoint := strings.Replace(waypoint, "name: waypoint", "name: other", 1) +
		shopService("second", "istio.io/use-waypoint: other", "ports: [{port: 80}]")
	withOtherTeam := enrolled + sharedWaypoint + service + pod + object("v1", "Service", "namespace: billing, name: ledger, "+
		"labels: {istio.io/use-waypoint: waypoint, istio.io/use-waypoint-namespace: shop}", "ports: [{port: 80}]")
	checkVerdicts(t, []verdictCase{
		{"the Gateway is closed", rule, "", complete + second + denyAll + closeGateway},
		{"the Gateway admits some clients", rule, "", complete + denyAll + shopPolicy("gateway", onGateway+allowsWeb)},
		{"all waypoints are closed", rule, "", complete + rootPolicy("pods", "") + rootPolicy("waypoints", onClass)},
		{"each Service has a policy", rule, "", complete + second + denyAll + closeCart + shopPolicy("second", onSecond)},
		{"a headless Service has none", rule, "", complete + shopService("db", "", "clusterIP: None") + denyAll + closeCart},
		{"another team's Service has none", rule, "", withOtherTeam + denyAll + closeCart},
		{"both are a dry run", rule, "", complete + asDryRun(denyAll) + asDryRun(closeGateway)},
		{"only the default deny is a dry run", rule, "", complete + asDryRun(denyAll) + closeGateway},

		{"nothing closes the waypoint", rule, lint.Warning, complete + denyAll},
		{"one Service has no policy", rule, lint.Warning, complete + second + denyAll + closeCart},
		{"one Service allows everything", rule, lint.Warning, complete + denyAll + closeCart + shopPolicy("all", onService+rules("{}"))},
		{"one of two waypoints is open", rule, lint.Warning, complete + otherWaypoint + denyAll + closeGateway},
		{"mesh-wide, with another team's Service", rule, lint.Warning, withOtherTeam + rootPolicy("pods", "") + closeCart},
		{"pod IPs stay open", rule, lint.Warning, enrolled + waypointForAll + service + pod + denyAll + closeCart},
		{"the Gateway's policy is a dry run", rule, lint.Warning, complete + denyAll + asDryRun(closeGateway)},
		{"the Gateway has only a DENY", rule, lint.Warning, complete + denyAll + shopPolicy("gateway", onGateway+deniesPOST)},
		{"the Gateway allows everything", rule, lint.Warning, complete + denyAll + closeGateway + shopPolicy("all", onGateway+rules("{}"))},
		{"a GatewayClass outside the root namespace", rule, lint.Warning, complete + denyAll + shopPolicy("waypoints", onClass)},
		{"the policy has rules", rule, lint.Warning, complete + shopPolicy("pods", allowsWeb) + closeGateway},
		{"the policy is a DENY", rule, lint.Warning, complete + shopPolicy("pods", deniesPOST) + closeGateway},
	})
}

func TestPolicyForMetricsPort(t *testing.T) {
	t.Parallel()
	const (
		rule    = findingid.SelectorBehindWaypoint
		scraper = `{from: [{source: {namespaces: [monitoring]}}], to: [{operation: {ports: ["9102"]}}]}`
	)
	admitWaypoint := shopPolicy("waypoint", onCartPods+rules(from("principals: [cluster.local/ns/shop/sa/waypoint]")))
	guarded := complete + admitWaypoint
	onPods := func(all ...string) string { return shopPolicy("p", onCartPods+rules(all...)) }
	metrics := onPods(to(`ports: ["9102"]`))
	combined := onPods(from("principals: [cluster.local/ns/shop/sa/waypoint]"), to(`ports: ["9102"]`))
	closeCart := shopPolicy("cart", onService+allowsWeb)
	meshWide := func(policy string) string {
		return strings.Replace(policy, "namespace: shop", "namespace: istio-system", 1)
	}
	annotated := strings.Replace(metrics, "metadata: {", "metadata: {annotations: {"+lint.DisableAnnotation+": "+rule+"}, ", 1)
	checkVerdicts(t, []verdictCase{
		{"any client", rule, "", guarded + metrics},
		{"one client", rule, "", guarded + onPods(scraper)},
		{"a condition on the port", rule, "", guarded + onPods(when("destination.port", `values: ["9102"]`))},
		{"one policy with the waypoint's rule", rule, "", complete + combined},
		{"a headless Service", rule, "", guarded + metrics + shopService("m", "", "clusterIP: None, ports: [{port: 9102}]")},
		{"mesh-wide", rule, "", guarded + meshWide(metrics)},
		{"a Service without a waypoint", rule, "", guarded + metrics + shopService("m", "istio.io/use-waypoint: none", "ports: [{port: 9102}]")},

		{"the application's port", rule, lint.Warning, guarded + onPods(to(`ports: ["8080"]`))},
		{"the application's port, mesh-wide", rule, lint.Warning, guarded + meshWide(onPods(to(`ports: ["8080"]`)))},
		{"the Service's port", rule, lint.Warning, guarded + onPods(to(`ports: ["80"]`))},
		{"both kinds of port", rule, lint.Warning, guarded + onPods(to(`ports: ["9102", "5432"]`))},
		{"all ports but some", rule, lint.Warning, guarded + onPods(to(`notPorts: ["80", "8080", "5432"]`))},
		{"another rule for clients", rule, lint.Warning, guarded + onPods(scraper, from("namespaces: [web]"))},
		{"a Service with a waypoint", rule, lint.Warning, guarded + metrics + shopService("m", "", "ports: [{port: 90, targetPort: 9102}]")},
		{"an unknown port name", rule, lint.Warning, guarded + metrics + shopService("m", "", "ports: [{port: 90, targetPort: m}]")},
		{"one client, and a waypoint for pod IPs", rule, lint.Warning, enrolled + waypointForAll + service + pod + admitWaypoint + onPods(scraper)},
		{"a DENY", rule, "", guarded + shopPolicy("p", onCartPods+"action: DENY, "+rules(scraper))},

		{"the metrics port is no bypass", findingid.AroundWaypoint, "", guarded + closeCart + metrics},
		{"nor is it in the waypoint's policy", findingid.AroundWaypoint, "", complete + closeCart + combined},
		{"the application's port is one", findingid.AroundWaypoint, lint.Info, guarded + closeCart + onPods(to(`ports: ["8080"]`))},

		{"another policy admits the waypoint", findingid.WaypointDenied, "", guarded + metrics},
		{"no policy admits the waypoint", findingid.WaypointDenied, lint.Error, complete + metrics},
		{"the same for one client", findingid.WaypointDenied, lint.Error, complete + onPods(scraper)},
		{"an accepted selector", findingid.WaypointDenied, lint.Error, complete + annotated},
	})
}

// Many namespaces have a Gateway named waypoint.
func TestFindingNamesNoUnrelatedGateway(t *testing.T) {
	t.Parallel()
	const target = "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: waypoint}], "
	gateways := strings.Replace(waypoint, "shop", "billing", 1) + strings.Replace(sharedWaypoint, "shop", "infra", 1) +
		strings.Replace(waypoint, "shop", "billing2", 1)
	shared := shopService("cart", "istio.io/use-waypoint: waypoint, istio.io/use-waypoint-namespace: infra", "ports: [{port: 80}]")
	for input, want := range map[string]string{
		gateways + shared + shopPolicy("p", target): "Service shop/cart uses Gateway infra/waypoint",
		gateways + shopPolicy("p", target):          "another namespace has a Gateway of that name",
		gateways + shared + shopLogin(target):       "list those Services in targetRefs",
	} {
		got := formatFindings(lintManifest(t, "mesh.yaml", input))
		if !strings.Contains(got, want) || strings.Contains(got, "billing") {
			t.Errorf("findings:\n%swant %q, and nothing about the namespace billing", got, want)
		}
	}
}

func TestDenyThatExemptsWaypointAndClient(t *testing.T) {
	t.Parallel()
	const (
		rule    = findingid.SeesWaypointIdentity
		self    = "cluster.local/ns/shop/sa/waypoint"
		exempts = self + ", cluster.local/ns/web/sa/site"
	)
	deniesAllBut := func(rule string) string { return shopPolicy("p", onCartPods+"action: DENY, "+rules(rule)) }
	open := complete + deniesAllBut(from("notPrincipals: ["+exempts+"]"))
	closeCart := shopPolicy("cart", onService+allowsWeb)
	checkVerdicts(t, []verdictCase{
		{"no policy at the waypoint", rule, lint.Warning, open},
		{"a condition", rule, lint.Warning, complete + deniesAllBut(when("source.principal", "notValues: ["+exempts+"]"))},
		{"namespace-wide", rule, lint.Warning, strings.Replace(open, onCartPods, "", 1)},
		{"a dry run at the waypoint", rule, lint.Warning, open + asDryRun(closeCart)},
		{"a second Service has no policy", rule, lint.Warning, open + closeCart + shopService("second", "", "ports: [{port: 80}]")},

		{"a policy at the waypoint", rule, "", open + closeCart},
		{"only the waypoint", rule, "", complete + deniesAllBut(from("notPrincipals: ["+self+"]"))},
		{"only a metrics port", rule, "", complete + deniesAllBut(`{from: [{source: {notPrincipals: [`+exempts+`]}}], to: [{operation: {ports: ["9102"]}}]}`)},
	})
}
