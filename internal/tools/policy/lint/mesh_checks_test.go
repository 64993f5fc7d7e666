package lint_test

import (
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// moved returns objects in another namespace than shop, or without one.
func moved(namespace, objects string) string {
	return strings.NewReplacer("namespace: shop", "namespace: '"+namespace+"'", "name: shop", "name: "+namespace).
		Replace(objects)
}

var metadataName = regexp.MustCompile(`(metadata: .*?name: )\w+`)

func renamed(name, object string) string {
	return metadataName.ReplaceAllString(object, "${1}"+name)
}

func withMetadata(field, object string) string {
	return strings.Replace(object, "metadata: {", "metadata: {"+field+", ", 1)
}

func dryRun(policy string) string {
	return withMetadata(`annotations: {istio.io/dry-run: "true"}`, policy)
}

// using returns the Service cart with labels that name its waypoint.
func using(name, namespace string) string {
	labels := "istio.io/use-waypoint: " + name + ", istio.io/use-waypoint-namespace: " + namespace
	return withMetadata("labels: {"+labels+"}", httpService)
}

func onServiceNamed(name string) string { return "targetRefs: [{kind: Service, name: " + name + "}], " }

func onGatewayNamed(name string) string {
	return "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: " + name + "}], "
}

func onLabels(labels string) string { return "selector: {matchLabels: {" + labels + "}}, " }

const (
	onClass    = "targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}], "
	onEdgePods = "selector: {matchLabels: {service.istio.io/canonical-name: edge-istio}}, "
	route      = "{kind: HTTPRoute, group: gateway.networking.k8s.io, name: r}"
)

var (
	ingress       = renamed("edge", strings.Replace(waypoint, "istio-waypoint", "istio", 1))
	waypointInWeb = moved("web", strings.Replace(waypoint, "HBONE",
		"HBONE, allowedRoutes: {namespaces: {from: All}}", 1))
	wholeCluster = []manifest.Extent{{}}
)

func TestFindingsAboutTargets(t *testing.T) {
	t.Parallel()
	on := func(target string) string { return shopPolicy("p", target+allowsWeb) }
	second := func(target string) string { return shopPolicy("q", target+rules(from("namespaces: [dev]"))) }
	disabling := func(rule, policy string) string {
		return withMetadata("annotations: {lint.gowaypoint.io/disable: "+rule+"}", policy)
	}
	entry := func(name string) string {
		return object("networking.istio.io/v1", "ServiceEntry", "namespace: shop, name: "+name, "hosts: [a.example]")
	}
	onEntry := func(name string) string {
		return "targetRefs: [{kind: ServiceEntry, group: networking.istio.io, name: " + name + "}], "
	}
	const (
		missing          = " target-missing targetRefs[0].name"
		serviceElsewhere = " target-other-namespace targetRefs[0].name"
		gatewayElsewhere = " gateway-other-namespace targetRefs[0].name"
		noWaypoint       = " target-without-waypoint targetRefs[0]"
		noPods           = " selects-nothing selector"
		optional         = "warning jwt-optional jwtRules"
		ofWaypoint       = "gateway.networking.k8s.io/gateway-name: waypoint"
		unplaced         = "info not-at-waypoint spec"
	)
	sharedWaypoint := waypointInWeb + on(onGatewayNamed("waypoint"))
	withSidecar := sidecars + service + pod
	unenrolled := ambient + waypoint + service
	notInMesh := object("v1", "Namespace", "name: shop, labels: {istio.io/dataplane-mode: none}", "") + pod
	waypointPod := object("v1", "Pod", "name: w, namespace: shop, labels: {"+ofWaypoint+"}", "")
	homelessPod := moved("", renamed("job", pod))
	lintRun{}.check(t, []findingsCase{
		{service + on(onServiceNamed("mail")), ""},
		{service + on(onServiceNamed("cart-canary")), "warning" + missing},
		{service + on(onServiceNamed("ca")), "warning" + missing},
		{service + moved("web", renamed("mails", service)) + on(onServiceNamed("mail")), ""},
		{complete + on(onServiceNamed("mail")), "info" + missing},
		{complete + on(onGatewayNamed("waypoints")), "warning" + missing},
		{complete + on("targetRef: {kind: Service, name: kart}, "), "warning target-missing targetRef.name"},
		{service + entry("pay") + moved("web", entry("ship")) + on(onEntry("mail")), "info?" + missing},
		{entry("pay") + entry("ship") + on(onEntry("mail")), ""},
		{entry("pay") + on(onEntry("mail")) + second(onEntry("pay")), ""},
		{ambient + renamed("mail", service) + moved("web", service) + on(onService), "error" + serviceElsewhere},
		{service + moved("", on(onService)), ""},
		{ambient + renamed("mail", service) + moved("web", service) +
			on("targetRefs: [{kind: Service, name: cart}, {kind: Pod, name: a}], "),
			"error target-kind targetRefs[1].kind; error" + serviceElsewhere},
		{sharedWaypoint, "info?" + gatewayElsewhere},
		{sharedWaypoint + using("waypoint", "web"), "error" + gatewayElsewhere},
		{sharedWaypoint + using("other", "web"), "info?" + gatewayElsewhere},
		{sharedWaypoint + using("waypoint", "shop"), "info?" + gatewayElsewhere},
		{sharedWaypoint + moved("dev", using("waypoint", "web")), "info?" + gatewayElsewhere},
		{on("targetRefs: [{kind: Service, group: core, name: cart}], "), ""},
		{on("targetRefs: [{kind: Gateway, group: core, name: edge}], "), "error target-kind targetRefs[0].group"},
		{on("targetRefs: [" + route + "], action: DENY, "), "warning target-route targetRefs[0].kind"},
		{on("targetRefs: [" + route + ", {kind: Service, name: cart}], "), "error target-kind targetRefs[0].kind"},
		{on("targetRefs: [" + route + "], action: AUDIT, "),
			"info audit-alone action; error target-kind targetRefs[0].kind"},

		{ambient + service + on(onService), "info?" + noWaypoint},
		{withSidecar + on(onService) + second(onService), "error" + noWaypoint},
		{withSidecar + disabling("target-without-waypoint", on(onService)) + second(onService), "error" + noWaypoint},
		{unenrolled + on(onGatewayNamed("waypoint")), "info waypoint-unused spec"},
		{ambient + pod + on(onLabels("app: mail")), "info" + noPods},
		{ambient + pod + homelessPod + on(onLabels("app: kart")), "info?" + noPods},
		{ambient + pod + homelessPod + on(onLabels("app: cart, tier: back")), ""},
		{notInMesh + on(onCartPods), "info not-in-mesh selector"},
		{object("v1", "Namespace", "name: shop", "") + pod + on(onCartPods), "info? not-in-mesh selector"},

		{on(onCartPods), ""},
		{waypoint + on(onCartPods) + second(onCartPods), unplaced},
		{waypoint + disabling("not-at-waypoint", on(onCartPods)) + second(onCartPods), unplaced},
		{waypoint + on(onIngress) + second(onLabels("gateway.networking.k8s.io/gateway-name: edge")), ""},
		{waypoint + sidecars + on(onCartPods), ""},
		{waypoint + moved("istio-system", sidecars+on(onCartPods)), unplaced},
		{moved("web", ambient+pod) + shopPolicy("p", deniesPOST), unplaced},
		{moved("web", sidecars+pod) + shopPolicy("p", deniesPOST), ""},

		{service + shopLogin("targetRef: {kind: Service, name: kart}, "), "warning target-missing targetRef.name"},
		{service + shopLogin(onServiceNamed("mail")), "info" + missing},
		{moved("web", service) + shopLogin(onService), optional},
		{renamed("mail", service) + moved("web", service) + shopLogin(onService), "warning" + missing},
		{renamed("mail", service) + moved("", service) + shopLogin(onService), optional},
		{withSidecar + shopLogin(onService), "error" + noWaypoint},
		{ambient + service + shopLogin(onService), optional},
		{moved("default", ambient+pod) + moved("", shopLogin(onCartPods)), optional},
		{sidecars + pod + homelessPod + shopLogin(onLabels("app: mail")), optional},
		{sidecars + pod + ingress + shopLogin(onEdgePods), optional},
		{complete + waypointPod + shopLogin(onLabels(ofWaypoint)), "error selects-waypoint selector"},
		{shopLogin(onClass), "error gatewayclass-outside-root targetRefs[0]"},
	})
	lintRun{silent: "target-missing", disabled: "target-missing"}.check(t, []findingsCase{
		{service + on(onServiceNamed("kart")) + shopLogin(onServiceNamed("kart")), ""},
	})
	lintRun{silent: "waypoint-unused", complete: wholeCluster}.check(t, []findingsCase{
		{complete + on(onServiceNamed("mail")), "warning" + missing},
		{ambient + on(onService), "warning" + missing},
		{ambient + on(onGatewayNamed("waypoint")), "error gateway-missing targetRefs[0].name"},
		{enrolled + service + on(onService), "error waypoint-missing targetRefs[0]"},
		{unenrolled + on(onService), "error" + noWaypoint},
		{notInMesh + on(onCartPods), "warning not-in-mesh selector"},
		{complete + on(onLabels("app: mail")) + second(onLabels("app: mail")), "error" + noPods + "; error" + noPods},
		{complete + on(onIngress), ""},
		{complete + ingress + on(onEdgePods), ""},
		{complete + ingress + on(onIngress), "error" + noPods},
		{complete + ingress + on(onLabels("gateway.networking.k8s.io/gateway-name: edge")), ""},
		{ambient + strings.Replace(pod, "app: cart", "istio: egressgateway", 1) + on(onIngress), "error" + noPods},
		{enrolled + service + shopLogin(onService), "error waypoint-missing targetRefs[0]"},
	})

	// If the Namespace's labels are not confirmed, an unused waypoint or a script suggests one more.
	run := lintRun{silent: "waypoint-unused target-missing", complete: []manifest.Extent{{Kind: "Service"}, {Kind: "Gateway"}}}
	otherVendor := enrolled + service + strings.Replace(waypoint, "istio-waypoint", "vendor", 1)
	run.check(t, []findingsCase{
		{ambient + service + on(onService), "error" + noWaypoint},
		{unenrolled + on(onService), "warning" + noWaypoint},
		{unenrolled + shopLogin(onService), "error" + noWaypoint},
		{otherVendor + on(onService), "info waypoint-missing targetRefs[0]"},
		{otherVendor + shopLogin(onService), optional},
		{enrolled + service + renamed("other", waypoint) + on(onService), "error waypoint-missing targetRefs[0]"},
	})
	run.prepare = func(set *manifest.Set) {
		set.EnrollmentCommands = []string{"istioctl waypoint apply -n shop --enroll-namespace"}
	}
	run.check(t, []findingsCase{
		{unenrolled + on(onService), "info" + noWaypoint},
		{unenrolled + shopLogin(onService), optional},
		{unenrolled + on(onGatewayNamed("waypoint")), ""},
		{enrolled + service + on(onService), "error waypoint-missing targetRefs[0]"},
	})
}

func TestFindingsAboutEnforcement(t *testing.T) {
	t.Parallel()
	const (
		tcp      = "warning l7-on-tcp-port methods"
		behind   = "warning selector-behind-waypoint spec"
		allowAll = "warning mesh-wide-allow-all rules[0]"
		foreign  = "warning foreign-domain-at-ztunnel principals[0]: corp/ns/a/sa/b"
		remote   = "remoteIpBlocks: [10.0.0.0/8], "
		self     = "cluster.local/ns/shop/sa/waypoint"
	)
	policy := func(target string, all ...string) string { return shopPolicy("p", target+rules(all...)) }
	meshWide := func(target string, all ...string) string { return moved("istio-system", policy(target, all...)) }
	get, port8080, fromIP := to("methods: [GET]"), to(`ports: ["8080"]`), from("ipBlocks: [10.0.0.0/8]")
	corp, local := meshConfig("trustDomain: corp"), from("principals: [cluster.local/ns/a/sa/b]")
	excluding := withMetadata(`annotations: {traffic.sidecar.istio.io/excludeInboundPorts: "5432"}`, pod)
	withoutSelector := strings.Replace(service, "selector: {app: cart}, ", "", 1)
	twoTargets := "targetRefs: [{kind: Service, name: cart}, {kind: Service, name: mail}], "
	lintRun{}.check(t, []findingsCase{
		{service + pod + renamed("b", pod) + allow(port8080), "warning port-not-of-service ports[0]: 80"},
		{service + allow(to(`notPorts: ["8080"]`)), "warning port-not-of-service notPorts[0]"},
		{strings.Replace(service, "5432", "5432, targetPort: 8080", 1) + pod + allow(port8080),
			"warning port-not-of-service ports[0]"},
		{withoutSelector + pod + allow(port8080), "warning port-not-of-service ports[0]"},
		{service + policy(twoTargets, port8080), ""},
		{object("v1", "Service", "name: cart, namespace: shop", "") + allow(port8080), ""},
		{service + allow(to("ports: [http]")), "error port-form ports[0]"},
		{httpService + allow(when("request.headers[x]", `values: ["1"]`)), ""},

		{service + allow(get, to("methods: [PUT]")), tcp},
		{complete + allow(get), tcp},
		{service + renamed("mail", service) + policy(twoTargets, get), tcp},
		{service + allow(to(`methods: [GET], ports: ["80"]`), to(`methods: [PUT], notPorts: ["5432"]`)), ""},
		{service + deny(to(`ports: ["80"]`), to(`methods: [GET], ports: ["5432"]`)),
			"warning l7-on-tcp-port rules[1].to[0].operation.methods"},
		{service + renamed("b", service) + policy("action: DENY, ", get, to("methods: [PUT]")), tcp},
		{service + policy("action: DENY, ", port8080, get), "warning l7-on-tcp-port rules[1].to[0].operation.methods"},
		{service + meshWide("action: DENY, ", get), tcp},
		{service + moved("web", policy("action: DENY, ", get)), ""},
		{service + policy("", get), ""},
		{withoutSelector + policy("action: DENY, ", get), ""},
		{sidecars + service + excluding + policy("action: DENY, ", get), ""},
		{strings.Replace(service, "app: cart", "istio: ingressgateway", 1) + policy("action: DENY, ", get), ""},

		{complete + deny(fromIP), "warning ip-at-waypoint ipBlocks"},
		{complete + policy(onGatewayNamed("waypoint"), fromIP), "warning ip-at-waypoint ipBlocks"},
		{policy(onGatewayNamed("edge"), fromIP) + shopPolicy("q", onCartPods+rules(fromIP)), ""},
		{allow(from(remote + "serviceAccounts: [edge/gateway]")), ""},
		{allow(from(remote + "notServiceAccounts: [edge/gateway]")), "warning forwarded-address remoteIpBlocks"},
		{allow(from(remote + "namespaces: [edge]")), "warning forwarded-address remoteIpBlocks"},

		{complete + policy(onCartPods, when("source.principal", "values: ["+self+"]")), ""},
		{complete + policy(onCartPods, from(`principals: [`+self+`, "a/*"]`)), behind},
		{complete + policy(onCartPods, from("principals: ["+self+"]"), local), behind},
		{complete + policy(onCartPods, from("notPrincipals: ["+self+"]")), behind},

		{meshWide("", to(`methods: ["*"], hosts: ["*"], paths: ["/*"]`)), allowAll},
		{meshWide(onClass, to(`paths: ["*"]`)), allowAll},
		{meshWide("", "{}") + policy("", local), allowAll},
		{meshWide("", local, "{}"),
			"warning shadowed-rule rules[0]: remove the rule; warning mesh-wide-allow-all rules[1]"},
		{meshWide("", to(`methods: ["*"], notMethods: [PUT]`), to("paths: [/a]")), ""},
		{meshWide("", from(`principals: ["*"]`)), ""},
		{meshWide(onCartPods, "{}") + policy(onService, "{}"), ""},
		{meshWide(onGatewayNamed("istio-waypoint"), "{}"), ""},
		{meshWide("action: DENY, ", "{}"), ""},
		{dryRun(meshWide("", "{}")), ""},

		{corp + ambient + policy(onCartPods, local), foreign},
		{corp + ambient + pod + policy(onCartPods, local), foreign},
		{corp + ambient + policy(onCartPods, from("principals: [ns/a/sa/b]")), "error principal-form principals[0]"},
		{corp + ambient + ingress + pod + policy("", local), "info gateways-too principals; warning foreign-domain-at-ztunnel principals[0]"},
		{corp + ambient + ingress + policy(onEdgePods, local), ""},
		{corp + ambient + policy(onIngress, local) + shopPolicy("q", onService+rules(local)), ""},
		{corp + ambient + pod + policy(onLabels("app: mail"), local), "info selects-nothing selector"},
		{corp + moved("istio-system", ambient) + meshWide(onCartPods, local), ""},
		{corp + sidecars + policy(onCartPods, local), ""},

		{policy(onCartPods, when("typo", "values: [a]")), "error invalid when[0].key"},
		{policy(onGatewayNamed("edge"), when("typo", "values: [a]")), "error invalid when[0].key"},
		{policy("targetRefs: ["+route+"], ", when("typo", "values: [a]")),
			"warning target-route targetRefs[0].kind; error invalid when[0].key"},
		{policy(onClass, "{}"), "error gatewayclass-outside-root targetRefs[0]"},
	})

	// ztunnel takes an inner wildcard literally, so only other proxies see an overlap.
	const duplicate = "info duplicate-value namespaces[1]: remove it"
	const optOut = "sidecar.istio.io/inject: 'false', istio.io/dataplane-mode: ambient"
	inner := from(`namespaces: ["w*b", web]`)
	lintRun{}.check(t, []findingsCase{
		{policy(onIngress, inner), duplicate},
		{sidecars + policy("", inner), duplicate},
		{policy("action: AUDIT, ", inner), duplicate},
		{policy("", from(`namespaces: ["w*", web]`)), duplicate},
		{policy("", from(`namespaces: ["*e*", web]`)), ""},
		{moved("istio-system", sidecars) + meshWide("", inner), ""},
		{sidecars + strings.Replace(pod, "app: cart", optOut, 1) + policy("", inner), ""},
	})
}

func TestFindingsAboutProviders(t *testing.T) {
	t.Parallel()
	custom := func(name, target, rule string) string {
		return shopPolicy(name, target+"action: CUSTOM, provider: {name: "+name+"}, "+rules(rule))
	}
	get := to("methods: [GET]")
	providers := meshConfig("extensionProviders: [{name: a, envoyExtAuthzHttp: {service: a.example, port: 1}}, " +
		"{name: b, envoyExtAuthzGrpc: {service: b.example, port: 1}}, {name: log, envoyFileAccessLog: {}}]")
	const conflict = "error custom-providers provider.name"
	lintRun{}.check(t, []findingsCase{
		{providers + custom("a", onService, get) + custom("b", onServiceNamed("mail"), get), ""},
		{providers + custom("log", onService, get), "error custom-provider provider.name"},
		{meshConfig("trustDomain: corp") + custom("a", onService, get), ""},
		{custom("a", onService, from(`requestPrincipals: ["*"]`)), "error custom-field requestPrincipals"},
		{custom("a", onService, when("request.auth.claims[x]", "values: [a]")), "error custom-field when[0].values"},
		{custom("a", onService, get) + dryRun(custom("b", onService, get)), ""},
		{custom("a", onCartPods, get) + custom("b", "", get), conflict + "; " + conflict},
		{custom("a", onCartPods, get) + moved("istio-system", custom("b", "", get)), conflict},
		{custom("a", "", get) + moved("web", custom("b", "", get)), ""},
	})
	withPatches := func(set *manifest.Set) { set.UnbuiltKustomizations = append(set.UnbuiltKustomizations, "overlay") }
	lintRun{prepare: withPatches}.check(t, []findingsCase{
		{providers + custom("c", onService, get), "info? custom-provider provider.name"},
	})
}

func TestFindingsAboutTokens(t *testing.T) {
	t.Parallel()
	const (
		unverified = " jwt-without-authentication requestPrincipals"
		optional   = "warning jwt-optional jwtRules"
		unpaired   = "info" + unverified + "; " + optional
	)
	requires := func(target string) string { return shopPolicy("p", target+rules(from(`requestPrincipals: ["*"]`))) }
	onWaypoint := onGatewayNamed("waypoint")
	lintRun{}.check(t, []findingsCase{
		{requires(onService), "info?" + unverified},
		{enrolled + waypoint + httpService + requires(onService), "info" + unverified},
		{requires(onService) + shopLogin(onServiceNamed("mail")), unpaired},
		{requires(onCartPods) + moved("web", shopLogin(onCartPods)), unpaired},
		{dryRun(requires(onService)) + shopLogin(onService), optional},
		{requires("") + dryRun(renamed("q", requires(""))) + shopLogin(onCartPods), ""},
		{requires("") + shopLogin(onCartPods) + renamed("b", shopLogin(onIngress)), ""},
		{requires("") + moved("istio-system", shopLogin(onCartPods)), ""},
		{moved("istio-system", requires("")) + shopLogin(onCartPods), ""},
		{moved("", requires(onService)) + shopLogin(onService), ""},
		{requires(onService) + moved("", shopLogin(onService)), ""},
		{using("waypoint", "web") + waypointInWeb + moved("web", requires(onWaypoint)) + shopLogin(onService), ""},
		{object("security.istio.io/v1", "RequestAuthentication", "namespace: shop, name: none", onService), ""},
	})
	lintRun{complete: []manifest.Extent{{Kind: "RequestAuthentication"}}}.check(t, []findingsCase{
		{requires(onService) + shopLogin(onServiceNamed("mail")), "warning" + unverified + "; " + optional},
	})
}
