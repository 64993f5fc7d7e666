package authzcmd

import (
	"fmt"
	"strings"
	"testing"
)

const diffFiles = "diff a.yaml b.yaml"

// edited returns the files for diff: before, and before with each old text replaced by
// the new text that follows it.
func edited(t *testing.T, before string, oldAndNew ...string) map[string]string {
	t.Helper()
	for i := 0; i < len(oldAndNew); i += 2 {
		if !strings.Contains(before, oldAndNew[i]) {
			t.Fatalf("the input does not contain %q:\n%s", oldAndNew[i], before)
		}
	}
	return diffSides(before, strings.NewReplacer(oldAndNew...).Replace(before))
}

// added returns the files for diff: before, and before with more.
func added(before, more string) map[string]string { return diffSides(before, before+more) }

// applicationYAML returns a Service with the ports 80 and 9090, and its pods.
func applicationYAML(name string) string {
	return applicationServiceYAML(name) + objectYAML("apps/v1", "Deployment", name, "", "replicas: 1, selector: {}, "+
		"template: {metadata: {labels: {app: "+name+", part: shop}, annotations: {team: "+name+"}}, "+
		"spec: {serviceAccountName: "+name+", containers: [{name: a, image: '"+name+":1'}]}}")
}

func applicationServiceYAML(name string) string {
	return objectYAML("v1", "Service", name, "", "selector: {app: "+name+"}, "+
		"ports: [{name: http, port: 80, targetPort: 8080}, {name: http-"+name+", port: 9090}]")
}

func shopYAML() string {
	return shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") +
		applicationYAML("cart") + applicationYAML("pay")
}

func serviceRef(name string) string { return "{kind: Service, group: '', name: " + name + "}" }

func gatewayRef(name string) string {
	return "{kind: Gateway, group: gateway.networking.k8s.io, name: " + name + "}"
}

func denyYAML(name, target, operation string) string {
	return policyYAML(name, "targetRefs: ["+target+"], action: DENY, rules: [{to: [{operation: {"+operation+"}}]}]")
}

func allowYAML(name, target, source string) string {
	return policyYAML(name, "targetRefs: ["+target+"], rules: [{from: [{source: {"+source+"}}]}]")
}

func ingressYAML(name string) string {
	return objectYAML("gateway.networking.k8s.io/v1", "Gateway", name, "",
		"gatewayClassName: istio, listeners: [{name: web, port: 8000, protocol: HTTP}]")
}

// prefixRule returns a rule of an HTTPRoute. It replaces the prefix unless to is empty.
func prefixRule(prefix, to, backend string) string {
	filters := ""
	if to != "" {
		filters = ", filters: [{type: URLRewrite, urlRewrite: {path: {replacePrefixMatch: " + to + "}}}]"
	}
	return "{matches: [{path: {value: " + prefix + "}}], backendRefs: [{name: " + backend + ", port: 80}]" + filters + "}, "
}

func operatorYAML(meshConfig string) string {
	return "---\n{apiVersion: install.istio.io/v1alpha1, kind: IstioOperator, spec: {meshConfig: {" + meshConfig + "}}}\n"
}

const (
	officeOnly  = "remoteIpBlocks: [198.51.100.0/24]"
	cartParent  = "kind: Service, group: '', name: cart, port: 80"
	ssoProvider = "extensionProviders: [{name: sso, envoyExtAuthzHttp: {service: sso.auth.svc.cluster.local, port: 4180}}]"
)

func ssoPolicyYAML(service string) string {
	return policyYAML("sso", "targetRefs: ["+serviceRef(service)+"], action: CUSTOM, provider: {name: sso}, "+
		"rules: [{to: [{operation: {paths: ['/me*']}}]}]")
}

func TestDiffFollowsGateways(t *testing.T) {
	route := httpRouteYAML("in", "name: edge", prefixRule("/pub", "", "cart"))
	office := shopYAML() + ingressYAML("edge") + route + allowYAML("office", gatewayRef("edge"), officeOnly)
	withPublic := office + ingressYAML("public")
	onEdge := func(operation string) string {
		return shopYAML() + ingressYAML("edge") + route + denyYAML("deny", gatewayRef("edge"), operation)
	}
	hosted := strings.Replace(onEdge("hosts: [admin.example]"), "parentRefs:", "hostnames: [admin.example], parentRefs:", 1)
	stripped := strings.Replace(onEdge("paths: ['/app/admin*']"), prefixRule("/pub", "", "cart"), prefixRule("/app", "/", "cart"), 1)
	byIdentity := shopYAML() + ingressYAML("edge") + route + policyYAML("no-edge",
		cartSelector+", action: DENY, rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/edge-istio]}}]}]")
	noServices := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") +
		allowYAML("web", gatewayRef("waypoint"), "namespaces: [web]")
	classicGateway := func(name, label string) string {
		return istioYAML("Gateway", name, "selector: {istio: "+label+"}, "+
			"servers: [{port: {number: 443, name: https, protocol: HTTPS}, hosts: ['*'], tls: {mode: MUTUAL}}]")
	}
	classic := shopYAML() + classicGateway("edge", "ingressgateway") + classicGateway("public", "public") +
		istioYAML("VirtualService", "in", "hosts: [shop.example], gateways: [edge], http: [{route: [{destination: {host: cart, port: {number: 80}}}]}]") +
		policyYAML("office", "selector: {matchLabels: {istio: ingressgateway}}, rules: [{from: [{source: {"+officeOnly+"}}]}]")
	elsewhere := strings.NewReplacer("name: public, namespace: shop", "name: public, namespace: infra",
		"[{name: edge}]", "[{name: edge}, {name: public, namespace: infra}]", "web, port: 8000, protocol: HTTP}", "web, port: 8000, protocol: HTTP, allowedRoutes: {}}").Replace(withPublic)
	rename := []string{"name: edge, ", "name: front, ", "[{name: edge}]", "[{name: front}]"}

	runCommandCases(t, []commandCase{
		{"renamed", edited(t, office, rename...), diffFiles, exitDenied, "shop/office stops applying to Gateway/shop/front"},
		{"renamed with its policy", edited(t, office, "name: edge", "name: front"), diffFiles, exitOK, "(proved)"},
		{"renamed, with a new identity", edited(t, byIdentity, rename...), diffFiles, exitDenied, "old identity"},
		{"waypoint renamed", edited(t, noServices, "use-waypoint: waypoint", "use-waypoint: next", "name: waypoint, ", "name: next, "), diffFiles, exitDenied, "DENIED -> ALLOWED"},
		{"waypoint given up", edited(t, noServices, "use-waypoint: waypoint", "use-waypoint: none"), diffFiles, exitError, "stop using Gateway/shop/waypoint"},
		{"other controller", edited(t, office, "gatewayClassName: istio,", "gatewayClassName: nginx,"), diffFiles, exitError, "gatewayClassName of Gateway/shop/edge"},
		{"route moved", edited(t, withPublic, "[{name: edge}]", "[{name: public}]"), diffFiles, exitError, "adds access from Gateway/shop/public to Service/shop/cart"},
		{"route on a second gateway", edited(t, withPublic, "[{name: edge}]", "[{name: edge}, {name: public}]"), diffFiles, exitError, "such as GET /pub"},
		{"route accepted", edited(t, elsewhere, "allowedRoutes: {}", "allowedRoutes: {namespaces: {from: All}}"), diffFiles, exitError, "adds access from Gateway/infra/public"},
		{"other target", edited(t, withPublic, "[{name: edge}]", "[{name: public}]"), diffFiles + " --for shop/pay", exitOK, "!adds access"},
		{"new application", added(withPublic, applicationYAML("blog")+httpRouteYAML("blog", "name: public", prefixRule("/blog", "/", "blog"))), diffFiles, exitOK, "!adds access"},
		{"listener renumbered", edited(t, onEdge("ports: ['8000']"), "port: 8000", "port: 8001"), diffFiles, exitError, "shop/deny rules[0]"},
		{"listener renumbered beside paths", edited(t, onEdge("paths: [/pub/a]"), "port: 8000", "port: 8001"), diffFiles, exitOK, "listeners[web].port of Gateway/shop/edge"},
		{"second host", edited(t, hosted, "hostnames: [admin.example]", "hostnames: [admin.example, new.example]"), diffFiles, exitError, "new.example"},
		{"rewrite", added(onEdge("paths: ['/admin*']"), httpRouteYAML("v1", "name: edge", prefixRule("/v1", "/", "cart"))), diffFiles, exitError, "/v1/admin"},
		{"second prefix", added(stripped, httpRouteYAML("v1", "name: edge", prefixRule("/v1", "/", "cart"))), diffFiles, exitError, "/v1/admin"},
		{"part of a prefix", added(stripped, httpRouteYAML("v1", "name: edge", prefixRule("/app/slow", "/slow", "cart"))), diffFiles, exitOK, "!adds access"},
		{"classic, renamed", edited(t, classic, "name: edge,", "name: front,", "[edge]", "[front]"), diffFiles, exitOK, "!adds access"},
		{"classic, route moved", edited(t, classic, "[edge]", "[public]"), diffFiles, exitError, "VirtualService shop/in adds access"},
		{"classic, other pods", edited(t, classic, "selector: {istio: ingressgateway}", "selector: {istio: other}"), diffFiles, exitError, "adds access"},
		{"classic, TLS mode", edited(t, classic, "MUTUAL", "SIMPLE"), diffFiles, exitOK, "servers[https].tls.mode of Gateway/shop/edge"},
	})
}

func TestDiffFollowsIdentityOfGateway(t *testing.T) {
	gateways := shopYAML() + ingressYAML("edge") + ingressYAML("public") +
		httpRouteYAML("in", "name: edge", prefixRule("/pub", "", "cart"))
	denying := func(account, path string) string {
		viaWaypoint := strings.Replace(gateways, "labels: {", "labels: {istio.io/ingress-use-waypoint: 'true', ", 1)
		return viaWaypoint + policyYAML("deny", "targetRefs: ["+serviceRef("cart")+"], action: DENY, "+
			"rules: [{to: [{operation: {paths: ["+path+"]}}], from: [{source: {principals: [cluster.local/ns/shop/sa/"+account+"]}}]}]")
	}
	atPods := gateways + policyYAML("deny",
		cartSelector+", action: DENY, rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/edge-istio]}}]}]")
	moved := func(before string) map[string]string { return edited(t, before, "[{name: edge}]", "[{name: public}]") }
	byNamespace := gateways + policyYAML("own", cartSelector+", rules: [{from: [{source: {namespaces: [shop]}}]}]")
	runCommandCases(t, []commandCase{
		{"old gateway denied", moved(denying("edge-istio", "/pub/a")), diffFiles, exitError, "identity of Gateway/shop/public"},
		{"denied by the pods", moved(atPods), diffFiles, exitError, "identity of Gateway/shop/public"},
		{"denied outside the route", moved(denying("edge-istio", "/admin")), diffFiles, exitOK, "!identity"},
		{"new gateway denied", moved(denying("public-istio", "/pub/a")), diffFiles, exitOK, "!identity"},
		{"both allowed", moved(byNamespace), diffFiles, exitOK, "!identity"},
	})
}

func TestDiffFollowsOpaqueRoutes(t *testing.T) {
	gateways := shopYAML() + ingressYAML("edge") + ingressYAML("public") + allowYAML("office", gatewayRef("edge"), officeOnly)
	const forward = "[{route: [{destination: {host: cart, port: {number: 80}}}]}]"
	httpOn := func(gateway string) string {
		return httpRouteYAML("web", "name: "+gateway, prefixRule("/pub", "", "cart"))
	}
	routes := map[string]string{}
	for _, kind := range []string{"GRPCRoute", "TCPRoute", "TLSRoute"} {
		routes[kind] = objectYAML("gateway.networking.k8s.io/v1", kind, "in", "",
			"parentRefs: [{name: GATEWAY}], rules: [{backendRefs: [{name: cart, port: 80}]}]")
	}
	for _, rules := range []string{"tcp: " + forward, "tls: " + forward, "http: [{delegate: {name: cart}}]"} {
		routes[rules] = istioYAML("VirtualService", "in", "hosts: [shop.example], gateways: [GATEWAY], "+rules)
	}
	for name, route := range routes {
		on := func(gateway string) string { return gateways + strings.Replace(route, "GATEWAY", gateway, 1) }
		runCommandCases(t, []commandCase{
			{name + " loses a policy", diffSides(on("edge"), on("public")), diffFiles, exitError, "adds access from Gateway/shop/public"},
			{name + " gains a policy", diffSides(on("public"), on("edge")), diffFiles, exitOK, "!adds access"},
			{name + " is added", diffSides(gateways, on("public")), diffFiles, exitOK, "!adds access"},
		})
		if strings.Contains(name, "delegate") {
			continue // the backends of a delegate are not followed
		}
		runCommandCases(t, []commandCase{
			{name + " beside a protected HTTPRoute", diffSides(gateways+httpOn("edge"), on("public")+httpOn("edge")),
				diffFiles, exitError, "adds access from Gateway/shop/public"},
			{name + " on the same gateway", diffSides(gateways+httpOn("edge"), on("edge")+httpOn("edge")),
				diffFiles, exitOK, "!adds access"},
			{name + " beside an open HTTPRoute", diffSides(gateways+httpOn("public"), on("public")+httpOn("public")),
				diffFiles, exitOK, "!adds access"},
			{name + " gains an open HTTPRoute", added(on("edge"), httpOn("public")),
				diffFiles, exitError, "adds access from Gateway/shop/public"},
		})
	}
}

func TestDiffFollowsRoutesToSamePods(t *testing.T) {
	route := func(name, gateway, backend string) string {
		return httpRouteYAML(name, "name: "+gateway, prefixRule("/pub", "", backend))
	}
	alias := func(app, targetPort, gateway string) string {
		spec := "selector: {app: " + app + "}, ports: [{name: http, port: 80, targetPort: " + targetPort + "}]"
		return objectYAML("v1", "Service", "alias", "", spec) + route("alias", gateway, "alias")
	}
	gateways := ingressYAML("edge") + ingressYAML("public") + route("in", "edge", "cart") +
		allowYAML("office", gatewayRef("edge"), officeOnly)
	office := shopYAML() + gateways
	withoutPods := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") +
		applicationServiceYAML("cart") + gateways
	namedPort := strings.Replace(office, "'cart:1'", "'cart:1', ports: [{name: web, containerPort: 8080}]", 1)
	alreadyOpen := office + route("open", "public", "cart")
	const newWay = "adds access from Gateway/shop/public to Service/shop/alias"
	runCommandCases(t, []commandCase{
		{"open gateway", added(office, alias("cart", "8080", "public")), diffFiles, exitError, newWay},
		{"unseen pods", added(withoutPods, alias("cart", "8080", "public")), diffFiles, exitError, newWay},
		{"named port", added(namedPort, alias("cart", "web", "public")), diffFiles, exitError, newWay},
		{"same gateway", added(office, alias("cart", "8080", "edge")), diffFiles, exitOK, "!adds access"},
		{"other pods", added(office, alias("pay", "8080", "public")), diffFiles, exitOK, "!adds access"},
		{"other port", added(office, alias("cart", "9090", "public")), diffFiles, exitOK, "!adds access"},
		{"already open", added(alreadyOpen, alias("cart", "8080", "public")), diffFiles, exitOK, "!adds access"},
	})
}

func TestDiffNamesIngress(t *testing.T) {
	office := shopYAML() + ingressYAML("edge") + allowYAML("office", gatewayRef("edge"), officeOnly) +
		httpRouteYAML("in", "name: edge", prefixRule("/pub", "", "cart"))
	const ingress = "---\n{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: a.image, " +
		"namespace: shop, annotations: {team: one, kubernetes.io/ingress.class: internal}}, " +
		"spec: {defaultBackend: {service: {name: pay, port: {number: 80}}}}}\n"
	const named = "not compared: Ingress/shop/a.image"
	ownFile := map[string]string{"a/m.yaml": office, "b/m.yaml": office, "b/ingress.yaml": ingress}
	runCommandCases(t, []commandCase{
		{"added", added(office, ingress), diffFiles, exitOK, named},
		{"added in its own file", ownFile, "diff a b", exitOK, named},
		{"backend", edited(t, office+ingress, "{name: pay, port", "{name: cart, port"), diffFiles, exitOK, named},
		{"class", edited(t, office+ingress, "class: internal", "class: nginx"), diffFiles, exitOK, named},
		{"other annotation", edited(t, office+ingress, "team: one", "team: two"), diffFiles, exitOK, "!Ingress/"},
	})
}

func TestDiffFindsSettingsInOtherObjects(t *testing.T) {
	configMap := func(namespace, data string) string {
		return "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: extra, namespace: " + namespace + "}, data: {" + data + "}}\n"
	}
	failingOpen := func(install string) map[string]string {
		return edited(t, shopYAML()+ssoPolicyYAML("cart")+install, "port: 4180", "port: 4180, failOpen: true")
	}
	revision := objectYAML("sailoperator.io/v1", "IstioRevision", "default", "", "values: {meshConfig: {"+ssoProvider+"}}")
	office := shopYAML() + ingressYAML("edge") + allowYAML("office", gatewayRef("edge"), officeOnly)
	parameters := office + configMap("shop", "service: 'spec: {externalTrafficPolicy: Local}'")
	exported := office + "---\n{apiVersion: v1, kind: Service, metadata: {name: db, namespace: shop, " +
		"annotations: {networking.istio.io/exportTo: web}}, spec: {ports: [{port: 1}]}}\n"
	runCommandCases(t, []commandCase{
		{"shared MeshConfig", failingOpen(configMap("istio-system", "mesh: '"+ssoProvider+"'")), diffFiles, exitError, "failOpen"},
		{"application's ConfigMap", failingOpen(configMap("shop", "mesh: '"+ssoProvider+"'")), diffFiles, exitOK, "!failOpen"},
		{"IstioRevision", failingOpen(revision), diffFiles, exitError, "failOpen"},
		{"parameters of a Gateway", edited(t, parameters, "Local", "Cluster"), diffFiles, exitError, "externalTrafficPolicy"},
		{"annotation of a Service", edited(t, exported, "exportTo: web", "exportTo: jobs"), diffFiles, exitOK, "exportTo of Service/shop/db"},
	})
}

func TestDiffFindsProvidersInReleases(t *testing.T) {
	const item = "meshConfig.extensionProviders[0]."
	const http = item + "envoyExtAuthzHttp."
	const values = "'meshConfig: {extensionProviders: [{name: sso, envoyExtAuthzHttp: " +
		"{service: sso.auth.svc.cluster.local, port: 4180, failOpen: false, timeout: 1s}}]}'"
	const source = "source: {chart: istiod, targetRevision: 1.27.0, helm: {"
	const chart = "chart: istiod, version: 1.27.0, "
	const parameters = "parameters: [{name: '" + item + "name', value: sso}, " +
		"{name: '" + http + "failOpen', value: 'false'}, {name: '" + http + "timeout', value: 1s}]"
	const set = "set: {'" + item + "name': sso, '" + http + "failOpen': 'false', '" + http + "timeout': 1s}"
	const argo, k3s = "argoproj.io/v1alpha1", "helm.cattle.io/v1"
	const template = "template: {spec: {" + source + "values: " + values + "}}}}"
	for name, release := range map[string]string{
		"parameters":     objectYAML(argo, "Application", "mesh", "", source+parameters+"}}"),
		"ApplicationSet": objectYAML(argo, "ApplicationSet", "mesh", "", template),
		"valuesContent":  objectYAML(k3s, "HelmChart", "mesh", "", chart+"valuesContent: "+values),
		"set":            objectYAML(k3s, "HelmChart", "mesh", "", chart+set),
	} {
		unused := shopYAML() + release
		used := unused + ssoPolicyYAML("cart")
		runCommandCases(t, []commandCase{
			{name, edited(t, used, "false", "true"), diffFiles, exitError, "shop/sso depends on a setting"},
			{name + ", unused", edited(t, unused, "false", "true"), diffFiles, exitOK, "failOpen"},
			{name + ", timeout", edited(t, used, " 1s", " 2s"), diffFiles, exitOK, "!depends on"},
			{name + ", version", edited(t, used, "1.27.0", "1.27.1"), diffFiles, exitOK, "!depends on"},
		})
	}
}

func TestDiffFollowsPortsAndSelectors(t *testing.T) {
	noAdminPort := shopYAML() + denyYAML("deny", serviceRef("cart"), "ports: ['9090']")
	atPods := shopYAML() + policyYAML("deny", cartSelector+", action: DENY, rules: [{to: [{operation: {ports: ['9090']}}]}]")
	onlyCart := allowYAML("pay", serviceRef("pay"), "principals: [cluster.local/ns/shop/sa/cart]")
	withoutPods := shopNamespaceYAML(useWaypointLabels) + gatewayYAML("waypoint", "istio-waypoint", "") +
		applicationServiceYAML("cart") + applicationServiceYAML("pay") + onlyCart
	const adminPort, newWay = "http-cart, port: 9090", "of Service/shop/cart adds access to its pods"

	runCommandCases(t, []commandCase{
		{"port renumbered", edited(t, noAdminPort, adminPort, "http-cart, port: 9091, targetPort: 9090"), diffFiles, exitError, "port 9091 " + newWay},
		{"pod's port renumbered too", edited(t, noAdminPort, adminPort, "http-cart, port: 9091"), diffFiles, exitError, "port 9091 " + newWay},
		{"pod's policy", edited(t, atPods, adminPort, "http-cart, port: 9091"), diffFiles, exitError, "port 9091 " + newWay},
		{"second port", edited(t, noAdminPort, adminPort, adminPort+"}, {name: http-b, port: 81, targetPort: 9090"), diffFiles, exitError, "port 81 " + newWay},
		{"targetPort", edited(t, noAdminPort, "targetPort: 8080", "targetPort: 9090"), diffFiles, exitError, "port 80 " + newWay},
		{"open port renumbered", edited(t, noAdminPort, "port: 80,", "port: 81,"), diffFiles, exitOK, "!adds access"},
		{"new port", edited(t, noAdminPort, adminPort, adminPort+"}, {name: http-metrics, port: 9102"), diffFiles, exitOK, "!adds access"},
		{"selector widened", edited(t, shopYAML()+onlyCart, "selector: {app: cart}", "selector: {part: shop}"), diffFiles, exitError, newWay},
		{"selector widened over open pods", edited(t, noAdminPort, "selector: {app: cart}", "selector: {part: shop}"), diffFiles, exitOK, "!adds access"},
		{"pods relabeled", edited(t, shopYAML()+onlyCart, "labels: {app: pay", "labels: {app: cart"), diffFiles, exitError, newWay},
		{"conflicting pods", added(shopYAML()+onlyCart+strings.Replace(applicationYAML("cart"), "labels: {app: cart", "labels: {app: pay", 1), applicationYAML("blog")), diffFiles, exitOK, "!adds access"},
		{"unseen pods, selector widened", edited(t, withoutPods, "selector: {app: cart}", "selector: {part: shop}"), diffFiles, exitError, newWay},
		{"unseen pods, selector narrowed", edited(t, withoutPods, "selector: {app: cart}", "selector: {app: cart, v: a}"), diffFiles, exitOK, "!adds access"},
	})
}

func TestDiffFollowsRoutesOfWaypoints(t *testing.T) {
	noAdmin := shopYAML() + denyYAML("deny", serviceRef("cart"), "paths: ['/admin*']")
	noAdminPort := shopYAML() + denyYAML("deny", serviceRef("cart"), "ports: ['9090']")
	noHost := shopYAML() + denyYAML("deny", serviceRef("cart"), "hosts: [admin.example]")
	guardedPay := shopYAML() + allowYAML("pay", serviceRef("pay"), "namespaces: [web]")
	route := func(rule string) string { return httpRouteYAML("r", cartParent, rule+prefixRule("/", "", "cart")) }
	filtered := func(filter string) string {
		return route("{matches: [{path: {value: /v1}}], backendRefs: [{name: cart, port: 80}], filters: [" + filter + "]}, ")
	}
	virtual := func(action string) string {
		return istioYAML("VirtualService", "r", "hosts: [cart], http: [{match: [{uri: {prefix: /v1/}}], "+action+
			", route: [{destination: {host: cart}}]}, {route: [{destination: {host: cart}}]}]")
	}
	const newWay = "shop/r adds access to the pods of Service/shop/cart"

	runCommandCases(t, []commandCase{
		{"prefix stripped", added(noAdmin, route(prefixRule("/v1", "/", "cart"))), diffFiles, exitError, "such as GET /v1/admin"},
		{"prefix replaced", added(noAdmin, route(prefixRule("/v1", "/v2", "cart"))), diffFiles, exitOK, "(proved)"},
		{"full path", added(noAdmin, filtered("{urlRewrite: {path: {replaceFullPath: /admin}}}")), diffFiles, exitError, newWay},
		{"harmless full path", added(noAdmin, filtered("{urlRewrite: {path: {replaceFullPath: /index}}}")), diffFiles, exitOK, "(proved)"},
		{"host", added(noHost, filtered("{urlRewrite: {hostname: admin.example}}")), diffFiles, exitError, newWay},
		{"port", added(noAdminPort, route("{matches: [{path: {value: /v1}}], backendRefs: [{name: cart, port: 9090}]}, ")), diffFiles, exitError, newWay},
		{"redirect", added(noAdmin, filtered("{requestRedirect: {path: {replaceFullPath: /admin}}}")), diffFiles, exitOK, "(proved)"},
		{"mirror", added(guardedPay, filtered("{requestMirror: {backendRef: {name: pay, port: 80}}}")), diffFiles, exitError, "starts to mirror"},
		{"mirror to an open Service", added(noAdmin, filtered("{requestMirror: {backendRef: {name: pay, port: 80}}}")), diffFiles, exitOK, "(proved)"},
		{"mirror to a port", added(noAdminPort, filtered("{requestMirror: {backendRef: {name: cart, port: 9090}}}")), diffFiles, exitError, "starts to mirror"},
		{"other Service", added(guardedPay, route(prefixRule("/v1", "/", "pay"))), diffFiles, exitDenied, "would deny it"},
		{"VirtualService", added(noAdmin, virtual("rewrite: {uri: /}")), diffFiles, exitError, "such as GET /v1/admin"},
		{"VirtualService, regex", added(noAdmin, virtual("rewrite: {uriRegexRewrite: {match: v1/x, rewrite: ad}}")), diffFiles, exitError, newWay},
		{"VirtualService, mirror", added(guardedPay, virtual("mirror: {host: pay}")), diffFiles, exitError, "starts to mirror"},
		{"VirtualService, timeout", added(noAdmin, virtual("timeout: 5s")), diffFiles, exitOK, "(proved)"},
	})
}

func TestDiffNamesMeshSettings(t *testing.T) {
	const failOpen, dependsOn = "port: 4180, failOpen: true", "depends on a setting that changed, but was not compared: "
	const named = "these settings changed, and may have effects that were not compared: "
	sso := shopYAML() + ssoPolicyYAML("cart")
	var cases []commandCase
	for name, install := range map[string]string{
		"IstioOperator": operatorYAML(ssoProvider),
		"MeshConfig":    "---\n" + ssoProvider + "\n",
		"Helm values":   "---\nmeshConfig: {" + ssoProvider + "}\n",
		"ConfigMap":     "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: istio}, data: {mesh: '" + ssoProvider + "'}}\n",
		"Flux values":   "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: v}, data: {values.yaml: 'meshConfig: {" + ssoProvider + "}'}}\n",
		"HelmRelease":   objectYAML("helm.toolkit.fluxcd.io/v2", "HelmRelease", "istiod", "", "values: {meshConfig: {"+ssoProvider+"}}"),
		"Application":   objectYAML("argoproj.io/v1alpha1", "Application", "mesh", "", "sources: [{chart: istiod, helm: {values: 'meshConfig: {"+ssoProvider+"}'}}]"),
	} {
		cases = append(cases,
			commandCase{name, edited(t, sso+install, "port: 4180", failOpen), diffFiles, exitError, "shop/sso " + dependsOn + "meshConfig.extensionProviders[sso].envoyExtAuthzHttp.failOpen"},
			commandCase{name + ", unused", edited(t, shopYAML()+install, "port: 4180", failOpen), diffFiles, exitOK, named + "meshConfig.extensionProviders[sso]"})
	}
	configured := func(policies, was, is string) map[string]string {
		return diffSides(shopYAML()+policies+operatorYAML(was), shopYAML()+policies+operatorYAML(is))
	}
	from := func(source string) string { return allowYAML("p", serviceRef("cart"), source) }
	web := from("namespaces: [web]")
	const hops = "defaultConfig: {gatewayTopology: {numTrustedProxies: 2}}"
	office := shopYAML() + ingressYAML("edge") + allowYAML("office", gatewayRef("edge"), officeOnly)
	rootPolicy := policyYAML("istio-system/p", "selector: {matchLabels: {app: unseen}}, action: DENY, rules: [{}]")
	annotated := func(annotation string) map[string]string {
		return edited(t, shopYAML()+web, "team: cart", annotation)
	}
	runCommandCases(t, append(cases, []commandCase{
		{"provider deleted", configured(ssoPolicyYAML("cart"), ssoProvider, ""), diffFiles, exitDenied, "ASKED -> DENIED"},
		{"provider of another target", edited(t, sso+operatorYAML(ssoProvider), "port: 4180", failOpen), diffFiles + " --for shop/pay", exitOK, named},
		{"provider's default", edited(t, sso+operatorYAML(ssoProvider), "port: 4180", "port: 4180, fail_open: false"), diffFiles, exitOK, "!setting"},
		{"provider's timeout", edited(t, sso+operatorYAML(ssoProvider), "port: 4180", "port: 4180, timeout: 1s"), diffFiles, exitOK, named},
		{"moved to a file", diffSides(sso+operatorYAML(ssoProvider), sso+"---\n"+ssoProvider), diffFiles, exitOK, "!setting"},
		{"trusted hops", configured(from(officeOnly), "", hops), diffFiles, exitError, "numTrustedProxies"},
		{"trusted hops, unused", configured(web, "", hops), diffFiles, exitOK, named + "meshConfig.defaultConfig.gatewayTopology.numTrustedProxies"},
		{"trusted hops of a Gateway", edited(t, office, "name: edge, ", "name: edge, annotations: {proxy.istio.io/config: 'gatewayTopology: {numTrustedProxies: 2}'}, "), diffFiles, exitError, "shop/office " + dependsOn},
		{"new trust domain in a policy", configured(from("principals: [b.example/ns/a/sa/a]"), "trustDomain: a.example", "trustDomain: b.example"), diffFiles, exitError, dependsOn + "meshConfig.trustDomain"},
		{"alias", configured(from("principals: [cluster.local/ns/a/sa/a]"), "", "trustDomainAliases: [b.example]"), diffFiles, exitDenied, "DENIED -> ALLOWED"},
		{"alias, unused", configured(web, "", "trustDomainAliases: [b.example]"), diffFiles, exitOK, named + "meshConfig.trustDomainAliases"},
		{"roots", configured(web, "", "caCertificates: [{pem: secret}]"), diffFiles, exitError, "!secret"},
		{"normalization", configured(denyYAML("p", serviceRef("cart"), "paths: ['*x']"), "pathNormalization: {normalization: MERGE_SLASHES}", ""), diffFiles, exitError, "pathNormalization"},
		{"root namespace", configured(rootPolicy, "", "rootNamespace: mesh"), diffFiles, exitError, "meshConfig.rootNamespace"},
		{"namespace no longer discovered", configured(web, "", "discoverySelectors: [{matchLabels: {a: b}}]"), diffFiles, exitError, "discoverySelectors"},
		{"namespace still discovered", configured(web, "", "discoverySelectors: [{matchLabels: {kubernetes.io/metadata.name: shop}}]"), diffFiles, exitOK, named},
		{"namespace relabeled", edited(t, strings.Replace(shopYAML(), "labels: {", "labels: {logging: a, ", 1)+web+operatorYAML("discoverySelectors: [{matchLabels: {logging: a}}]"), "logging: a, ", ""), diffFiles, exitError, "labels of Namespace shop"},
		{"empty annotation", annotated("traffic.sidecar.istio.io/includeOutboundIPRanges: ''"), diffFiles, exitOK, "includeOutboundIPRanges"},
		{"other setting", configured(web, "", "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"), diffFiles + " -o json", exitOK, named + "meshConfig.outboundTrafficPolicy.mode"},
		{"telemetry", configured(web, "", "accessLogFile: /dev/stdout"), diffFiles, exitOK, "!setting"},
		{"capture annotation", annotated("ambient.istio.io/bypass-inbound-capture: 'true'"), diffFiles + " -o markdown", exitOK, "bypass-inbound-capture of Workload/shop/cart"},
		{"resource annotation", annotated("sidecar.istio.io/proxyCPU: 1m"), diffFiles, exitOK, "!setting"},
	}...))
}

func TestIncompleteDiffClaimsNoProof(t *testing.T) {
	tokens := shopYAML() + requestAuthnYAML(cartTargetRef) + allowYAML("p", serviceRef("cart"), "namespaces: [web]")
	overlays := func(keys string) map[string]string {
		return map[string]string{
			"a/prod/m.yaml": tokens,
			"b/prod/m.yaml": strings.Replace(tokens, "[web]", "[web, jobs]", 1),
			"a/test/m.yaml": strings.Replace(tokens, "[web]", "[test]", 1),
			"b/test/m.yaml": strings.NewReplacer("[web]", "[test]", "/keys", keys).Replace(tokens),
		}
	}
	for _, format := range []string{"text", "markdown", "json"} {
		command := diffFiles + " -o " + format
		runCommandCases(t, []commandCase{
			{format + ", no change", edited(t, tokens, "/keys", "/other"), command, exitError, "!proved"},
			{format + ", a change", edited(t, tokens, "/keys", "/other", "[web]", "[jobs]"), command, exitDenied, "!proved"},
			{format + ", complete", edited(t, tokens, "[web]", "[jobs]"), command, exitDenied, "proved"},
		})
	}
	runCommandCases(t, []commandCase{
		{"one overlay", overlays("/other"), "diff a b", exitError, "!proved"},
		{"no overlay", overlays("/keys"), "diff a b", exitDenied, "proved"},
		{"scope in text", edited(t, tokens, "[web]", "[web, web]"), diffFiles, exitOK, proofScope},
		{"scope in Markdown", edited(t, tokens, "[web]", "[jobs]"), diffFiles + " -o markdown", exitDenied, proofScope},
	})
}

func TestDiffProvesHarmlessEdits(t *testing.T) {
	var rules, ranges, merged []string
	for i := range 100 {
		rules = append(rules, fmt.Sprintf("{from: [{source: {namespaces: [n%d, istio-system]}}], to: [{operation: {paths: [/r%[1]d, '/r%[1]d/*']}}]}", i))
	}
	for i := range 3 * 256 {
		ranges = append(ranges, fmt.Sprintf("10.%d.%d.0/24", i/256, i%256))
	}
	for i := range 3 {
		merged = append(merged, fmt.Sprintf("10.%d.0.0/16", i))
	}
	rewrite := func(from, to string) string {
		return "{match: [{uri: {prefix: " + from + "}}], rewrite: {uri: " + to + "}, route: [{destination: {host: cart}}]}"
	}
	gateway := sidecarMesh() + policyYAML("p", cartSelector+", rules: ["+strings.Join(rules, ", ")+"]") +
		istioYAML("VirtualService", "in", "hosts: [shop.example], gateways: [edge], http: ["+rewrite("/api/", "/")+"]")
	blocks := func(list []string) string {
		return shopYAML() + allowYAML("p", serviceRef("cart"), "remoteIpBlocks: ["+strings.Join(list, ", ")+"]")
	}
	outside := objectYAML("v1", "Namespace", "legacy", "", "") +
		objectYAML("v1", "Pod", "legacy/batch", "", "serviceAccountName: batch")
	strict := shopYAML() + allowYAML("p", serviceRef("cart"), "namespaces: [web]") +
		objectYAML("security.istio.io/v1", "PeerAuthentication", "default", "", "mtls: {mode: STRICT}")

	runCommandCases(t, []commandCase{
		{"own route for a rewritten path", edited(t, gateway, "http: [", "http: ["+rewrite("/api/r1/", "/r1/")+", "), diffFiles, exitOK, "(proved)"},
		{"own route with another rewrite", edited(t, gateway, "http: [", "http: ["+rewrite("/api/r1/", "/s1/")+", "), diffFiles, exitDenied, "/api/r1/"},
		{"ranges merged", diffSides(blocks(ranges), blocks(merged)), diffFiles, exitOK, "(proved)"},
		{"ranges merged over a hole", diffSides(blocks(ranges[1:]), blocks(merged)), diffFiles, exitDenied, "10.0.0.0"},
		{"client outside the mesh added", added(strict, outside), diffFiles, exitOK, "no "},
		{"client outside the mesh deleted", diffSides(strict+outside, strict), diffFiles, exitOK, "no "},
	})
}

func TestDiffSeesDotSegmentWithParameters(t *testing.T) {
	files := diffSides(shopYAML()+denyYAML("p", serviceRef("cart"), "paths: ['/..;/*']"), shopYAML())
	runCommandCases(t, []commandCase{{"deleted", files, diffFiles, exitDenied, "DENIED -> ALLOWED  GET /.%2e;/"}})
}

func TestDiffFollowsRedirectToHTTPS(t *testing.T) {
	mesh := func(policy, plain string) string {
		return shopYAML() + policyYAML("istio-system/p", "selector: {matchLabels: {istio: ingressgateway}}, "+policy) +
			istioYAML("VirtualService", "in", "hosts: [shop.example], gateways: [edge], http: [{route: [{destination: {host: cart, port: {number: 80}}}]}]") +
			istioYAML("Gateway", "edge", "selector: {istio: ingressgateway}, servers: ["+
				"{port: {number: 443, name: https, protocol: HTTPS}, hosts: ['*'], tls: {mode: SIMPLE}}, "+plain+"]")
	}
	server := func(protocol, tls string) string {
		return "{port: {number: 80, name: other, protocol: " + protocol + "}, hosts: ['*'], tls: {" + tls + "}}"
	}
	const on443 = "action: DENY, rules: [{to: [{operation: {paths: [/metrics], ports: ['443']}}]}]"
	const onAll = "action: DENY, rules: [{to: [{operation: {paths: [/metrics]}}]}]"
	redirect := server("HTTP", "httpsRedirect: true")
	edit := func(policy, was, is string) map[string]string { return diffSides(mesh(policy, was), mesh(policy, is)) }
	runCommandCases(t, []commandCase{
		{"added", edit(on443, "", redirect), diffFiles, exitOK, "no decision changes"},
		{"deleted", edit(on443, redirect, ""), diffFiles, exitOK, "no decision changes"},
		{"turned on", edit(on443, server("HTTP", ""), redirect), diffFiles, exitOK, "no decision changes"},
		{"turned off", edit(on443, redirect, server("HTTP", "httpsRedirect: false")), diffFiles, exitError, "/metrics to port 80"},
		{"omitted", edit(on443, redirect, server("HTTP", "")), diffFiles, exitError, "/metrics to port 80"},
		{"turned off beside a policy for all ports", edit(onAll, redirect, server("HTTP", "")), diffFiles, exitError, "httpsRedirect"},
		{"omitted on a server for HTTPS", edit(onAll, server("HTTPS", "mode: SIMPLE, httpsRedirect: true"), server("HTTPS", "mode: SIMPLE")), diffFiles, exitOK, "no decision changes"},
		{"on a server for HTTPS", edit(on443, "", server("HTTPS", "mode: SIMPLE, httpsRedirect: true")), diffFiles, exitError, "adds access"},
	})
}

func TestDiffNamesSettingsBesidePolicies(t *testing.T) {
	sso := shopYAML() + ssoPolicyYAML("cart") + operatorYAML(ssoProvider)
	provider := func(field string) map[string]string {
		return edited(t, sso, "port: 4180", "port: 4180, "+field+": [a]")
	}
	web := shopYAML() + allowYAML("p", serviceRef("cart"), "namespaces: [web]")
	secured := web + strings.Replace(ingressYAML("edge"), "HTTP}", "HTTPS, tls: {certificateRefs: [{name: old}]}}", 1)
	domain := func(source string) map[string]string {
		mesh := shopYAML() + allowYAML("p", serviceRef("cart"), source) + operatorYAML("trustDomain: old.example")
		return edited(t, mesh, "trustDomain: old.example", "trustDomain: new.example")
	}
	const policy = "name: p, namespace: shop, labels: {"
	runCommandCases(t, []commandCase{
		{"headers of a denial", provider("headersToDownstreamOnDeny"), diffFiles, exitOK, "headersToDownstreamOnDeny"},
		{"headers of an allowed response", provider("headersToDownstreamOnAllow"), diffFiles, exitOK, "headersToDownstreamOnAllow"},
		{"headers of the request", provider("headersToUpstreamOnAllow"), diffFiles, exitError, "headersToUpstreamOnAllow"},
		{"status of a sidecar", edited(t, web, "team: cart", "sidecar.istio.io/status: '{}'"), diffFiles, exitOK, "sidecar.istio.io/status"},
		{"certificates", edited(t, secured, "name: old", "name: new"), diffFiles, exitOK, "certificateRefs"},
		{"revision of a policy", edited(t, web, policy, policy+"istio.io/rev: canary"), diffFiles, exitOK, "istio.io/rev of AuthorizationPolicy/shop/p"},
		{"revision of a policy is a change", edited(t, web, policy, policy+"istio.io/rev: canary"), diffFiles, exitOK, "!identical"},
		{"other label of a policy", edited(t, web, policy, policy+"team: a"), diffFiles, exitOK, "identical"},
		{"issuer named like the trust domain", domain("requestPrincipals: [old.example/alice]"), diffFiles, exitOK, "!still names"},
		{"principal in the old trust domain", domain("principals: [old.example/ns/a/sa/a]"), diffFiles, exitError, "shop/p still names old.example"},
	})
}
