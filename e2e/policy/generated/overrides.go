package generated

import "math/rand/v2"

// A setting that overrides another matters only if a policy tells the two apart.
// Independent choices make that too rare, so this file adds such groups whole.

func (g *generator) addOverride(seed uint64) {
	all := []func(){
		g.addIngressOverride, g.addPortOverride, g.addRouteOverride, g.addRevisionLabel, g.addGatewayPolicy,
		g.addRepeatedHost,
	}
	if g.Sidecars {
		all = all[1:] // there is no waypoint
	}
	all[seed/3%uint64(len(all))]() // in turn, so that a few meshes have them all
}

func (g *generator) label(id, name, value string) {
	g.mesh.Find(id).Map("metadata.labels")[name] = value
}

// addIngressOverride gives cart the opposite of its Namespace's
// ingress-use-waypoint label, and a waypoint that denies the gateway.
func (g *generator) addIngressOverride() {
	own, inherited := "false", "true"
	if g.chance(25) {
		own, inherited = inherited, own
	}
	g.label("Namespace//shop", "istio.io/ingress-use-waypoint", inherited)
	g.mesh.Find("Service/shop/cart").Map("metadata")["labels"] = map[string]any{
		"istio.io/use-waypoint": "waypoint", "istio.io/ingress-use-waypoint": own,
	}
	g.set("Gateway", "shop/waypoint",
		"gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]")
	g.addEdge()
	g.set("AuthorizationPolicy", "shop/no-edge",
		"targetRefs: [{kind: Service, name: cart}], action: DENY, rules: [{from: [{source: {namespaces: [edge]}}]}]")
}

// addEdge adds the ingress gateway, unless the mesh has it.
func (g *generator) addEdge() {
	if g.mesh.Find("Gateway/edge/edge") == nil {
		g.set("Gateway", "edge/edge", edgeSpec)
		g.set("HTTPRoute", "shop/in-a",
			"parentRefs: [{name: edge, namespace: edge}], rules: [{backendRefs: [{name: cart, port: 80}]}]")
	}
}

// addPortOverride gives one port of cart another mutual TLS mode than the rest,
// and takes the main client out of the mesh.
func (g *generator) addPortOverride() {
	pod, port := "STRICT", "PERMISSIVE"
	if g.chance(50) {
		pod, port = port, pod
	}
	g.set("PeerAuthentication", "shop/pods", "selector: {matchLabels: {app: cart}}, mtls: {mode: "+pod+
		"}, portLevelMtls: {8080: {mode: "+port+"}}")
	labels := g.mesh.Find("Deployment/web/front").Map("spec.template.metadata.labels")
	labels["istio.io/dataplane-mode"] = "none"
	labels["sidecar.istio.io/inject"] = "false"
}

// addRouteOverride adds an HTTPRoute whose later, more specific rules take
// precedence, and send their requests to pods that deny them.
func (g *generator) addRouteOverride() {
	g.removeMeshRoutes()
	g.withSidecar("Deployment/web/front") // routes even if cart has no waypoint
	const toAdmin = "backendRefs: [{name: admin, port: 80}]"
	g.set("HTTPRoute", "shop/order", "parentRefs: [{group: '', kind: Service, name: cart, port: 80}], rules: ["+
		"{backendRefs: [{name: cart, port: 80}]}, {matches: [{path: {type: PathPrefix, value: /api}}], "+toAdmin+
		"}, {matches: [{method: POST}, {path: {type: Exact, value: /a}}], "+toAdmin+"}]")
	g.set("AuthorizationPolicy", "shop/closed", "selector: {matchLabels: {app: admin}}, action: DENY, rules: [{}]")
}

// addRevisionLabel enables injection by revision, perhaps next to the label for
// ambient mode.
func (g *generator) addRevisionLabel() {
	id := "Namespace//" + g.pick("shop", "shop", "web")
	delete(g.mesh.Find(id).Map("metadata.labels"), "istio-injection")
	g.label(id, "istio.io/rev", "stable")
	g.set("AuthorizationPolicy", "shop/no-posts",
		"selector: {matchLabels: {app: cart}}, action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}]")
}

// addGatewayPolicy tests the identity of clients at a plain HTTP listener.
func (g *generator) addGatewayPolicy() {
	g.addEdge()
	g.set("AuthorizationPolicy", "edge/clients",
		"targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: edge}], action: "+
			g.pick("ALLOW", "DENY")+", rules: [{from: [{source: {namespaces: [web]}}]}]")
}

// addRepeatedHost adds a ServiceEntry for the host of the Service admin.
func (g *generator) addRepeatedHost() {
	g.set("ServiceEntry", g.pick("web", "infra")+"/repeat", "hosts: ["+adminHost+"], location: MESH_INTERNAL, "+
		"resolution: DNS, ports: [{number: 80, name: http, protocol: HTTP}]")
	g.set("AuthorizationPolicy", "shop/only-web",
		"selector: {matchLabels: {app: admin}}, rules: [{from: [{source: {namespaces: [web]}}]}]")
}

// narrowEdit returns m after an edit that a random replacement rarely makes by
// itself, or nil if seed has none.
func narrowEdit(m Mesh, seed uint64, r *rand.Rand) Mesh {
	switch seed % 8 {
	case 3: // a client's identity
		client := m.Find("Deployment/web/" + []string{"front", "front", "batch"}[r.IntN(3)]).Clone()
		client.Map("spec.template.spec")["serviceAccountName"] = "renamed"
		return m.With(client)
	case 5: // a port that only a pod's address leads to
		return m.With(NewObject("AuthorizationPolicy", "shop/port", "",
			"selector: {matchLabels: {app: cart}}, action: DENY, rules: [{to: [{operation: {ports: ['7070']}}]}]"))
	case 7: // a port's protocol
		service := m.Find("Service/shop/cart").Clone()
		ports := service.Get("spec.ports").([]any)
		port := ports[r.IntN(len(ports))].(map[string]any)
		if port["appProtocol"] == "tcp" || port["name"] == "tcp-db" {
			port["appProtocol"] = "http"
		} else {
			port["appProtocol"] = "tcp"
		}
		return m.With(service)
	}
	return nil
}
