package generated

import "strings"

const (
	cartHost  = "cart.shop.svc.cluster.local"
	adminHost = "admin.shop.svc.cluster.local"
	dbHost    = "db.shop.svc.cluster.local"
)

// addRare adds one object with a feature that few meshes use.
func (g *generator) addRare() {
	var o Object
	switch g.IntN(8) {
	case 0, 1:
		o = g.rareVirtualService()
	case 2, 3:
		o = g.rareHTTPRoute()
	case 4:
		o = NewObject("DestinationRule", g.pick("shop/mtls", "web/mtls", "istio-system/mtls"), "",
			"host: '"+g.pick(adminHost, dbHost, "*.local")+"', trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}")
	case 5:
		// A second Service for the same pods.
		o = NewObject("Service", "shop/alias", g.waypointLabels(50), g.maybe(40, "clusterIP: None, ")+
			"selector: {app: cart}, ports: [{"+g.pick("name: tcp, port: 7070", "name: http, port: 7070",
			"name: web, port: 8080", "name: http, port: 8080")+"}]")
	case 6:
		o = NewObject("PeerAuthentication", g.pick("istio-system/pods", "shop/more"), "",
			"selector: {matchLabels: {version: v1}}, mtls: {mode: "+g.pick("STRICT", "PERMISSIVE", "DISABLE")+"}")
	default:
		o = g.rarePolicy()
	}
	g.mesh = g.mesh.With(o)
}

func (g *generator) rareVirtualService() Object {
	to := func(host, more string) string { return "{" + join("destination: {host: "+host+"}", more) + "}" }
	rule := g.pick(
		"route: ["+to(adminHost, "weight: 50")+", "+to(cartHost+", port: {number: 80}", "weight: 50")+"]",
		"route: ["+to(dbHost+", port: {number: 8080}", "")+"]",
		"route: ["+to("legacy.example", "")+"]",
		"route: ["+to(adminHost, "")+"], rewrite: {uri: /admin}",
		"route: ["+to(adminHost, "")+"], headers: {request: {add: {x-role: admin}}}",
		"route: ["+to(adminHost, "")+"], headers: {request: {remove: [authorization]}}")
	host := g.pick(cartHost, adminHost, dbHost, "'*.shop.svc.cluster.local'", "'*.example'")
	return NewObject("VirtualService", g.pick("shop/w", "shop/w", "web/w", "infra/w"), "",
		join("hosts: ["+host+"]", g.maybe(20, "gateways: [mesh]", "gateways: [other]"), "http: [{"+rule+"}]"))
}

func (g *generator) rareHTTPRoute() Object {
	const service = "group: '', kind: Service, "
	parent := g.pick(service+"name: cart, sectionName: http", service+"name: cart, port: 9000", service+"name: db",
		service+"name: admin", "group: networking.istio.io, kind: ServiceEntry, name: legacy")
	rule := g.httpRouteRule(false)
	if g.chance(50) {
		rule = "{backendRefs: [{" + g.pick("name: db, port: 8080", "name: cart, port: 9000", "name: cart, port: 5432",
			"group: networking.istio.io, kind: Hostname, name: legacy.example, port: 80") + "}]}"
	}
	return NewObject("HTTPRoute", "shop/c", "", "parentRefs: [{"+parent+"}], rules: ["+rule+"]")
}

func (g *generator) rarePolicy() Object {
	namespace, attachment := g.attachment()
	switch {
	case g.chance(25):
		namespace = "shop"
		attachment = "selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: waypoint}}"
	case strings.Count(attachment, "kind:") == 1:
		attachment = strings.NewReplacer("targetRefs: [", "targetRef: ", "]", "").Replace(attachment)
	}
	condition := g.pick("source.namespace, values: [web]", "source.principal, notValues: ['*/sa/front']",
		"destination.port, values: ['8080', '9000']", "'request.auth.claims[sub]', values: [admin]",
		"request.auth.audiences, notValues: [shop]", "'request.headers[authorization]', values: ['*']")
	return NewObject("AuthorizationPolicy", namespace+"/rare", "",
		join(attachment, "action: "+g.pick("ALLOW", "DENY"), "rules: [{when: [{key: "+condition+"}]}]"))
}
