package generated

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// Options selects the kind of mesh to generate.
type Options struct {
	// Sidecars gives namespace shop sidecars and no waypoint, and writes its
	// policies for sidecars.
	Sidecars bool
	// Unknown adds objects whose effect the offline tools do not predict.
	Unknown bool
	// Rare adds objects with uncommon features, such as wildcard hosts.
	Rare bool
	// Combination adds objects that change decisions only together, such as a
	// rewrite and a policy for the new path.
	Combination bool
	// Override adds a setting that takes precedence over another, and a policy
	// that shows which of them applies.
	Override bool
}

// meshConfig defines the provider of CUSTOM policies, which allows everything. It
// turns metrics on, as Istio's charts do.
const meshConfig = "extensionProviders: [{name: ext, envoyExtAuthzHttp: {service: authz.example, port: 8000}}]\n" +
	"defaultProviders: {metrics: [prometheus]}"

type generator struct {
	*rand.Rand
	Options
	mesh Mesh
}

// Generate returns the mesh for a seed. Namespace shop has the destinations:
// the Services cart and admin, the headless Service db and the ServiceEntry
// legacy. Namespace web has clients, infra a shared waypoint, and edge an
// ingress gateway. Names are the same in all meshes.
func Generate(seed uint64, o Options) Mesh {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 53)), Options: o}
	g.addNamespaces()
	g.addGateways()
	g.addWorkloads()
	g.addServices()
	g.addRoutes()
	g.addAuthentication()
	for i := range 1 + g.IntN(4) {
		g.addPolicy(fmt.Sprint("p", i))
	}
	for i := 0; o.Rare && i < 2; i++ {
		g.addRare()
	}
	if o.Combination {
		g.addCombination()
	}
	if o.Override {
		g.addOverride(seed)
	}
	if o.Unknown {
		g.addUnknown()
	}
	return g.mesh
}

// Edit returns m after one change: an object is deleted, added or replaced.
// Pass the options that m was generated with.
func Edit(m Mesh, seed uint64, o Options) Mesh {
	r := rand.New(rand.NewPCG(seed, 54))
	if edited := narrowEdit(m, seed, r); edited != nil {
		return edited
	}
	for {
		victim := m[r.IntN(len(m))]
		if r.IntN(3) == 0 && victim.Kind() != "Namespace" && victim.Name() != "istio" && victim.Name() != "authz" {
			return m.Without(victim.ID())
		}
		other := Generate(r.Uint64(), o)
		if next := other[r.IntN(len(other))]; (Mesh{m.Find(next.ID())}).YAML() != (Mesh{next}).YAML() {
			return m.With(next)
		}
	}
}

func (g *generator) add(kind, name, labels, spec string) {
	g.mesh = append(g.mesh, NewObject(kind, name, labels, spec))
}

func (g *generator) pick(of ...string) string { return of[g.IntN(len(of))] }

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

// maybe returns one of the choices in the given percentage of calls, or else "".
func (g *generator) maybe(percent int, of ...string) string {
	if !g.chance(percent) {
		return ""
	}
	return g.pick(of...)
}

// several returns from one to most results of f, joined by commas.
func (g *generator) several(most int, f func() string) string {
	var all []string
	for range 1 + g.IntN(most) {
		all = append(all, f())
	}
	return join(all...)
}

func join(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ", ")
}

const (
	ambient     = "istio.io/dataplane-mode: ambient"
	injection   = "istio-injection: enabled"
	useWaypoint = "istio.io/use-waypoint: waypoint"
	useShared   = "istio.io/use-waypoint: shared, istio.io/use-waypoint-namespace: infra"
)

func (g *generator) waypointLabels(percent int) string {
	if g.Sidecars {
		return ""
	}
	return g.maybe(percent, useWaypoint, useWaypoint, useWaypoint, useShared, "istio.io/use-waypoint: none")
}

func (g *generator) addNamespaces() {
	mode := g.maybe(95, ambient, ambient, ambient, injection)
	if g.Sidecars {
		mode = injection
	}
	ingress := g.maybe(30, `istio.io/ingress-use-waypoint: "true"`)
	g.add("Namespace", "shop", join(mode, g.waypointLabels(75), ingress, g.maybe(50, "team: a")), "")
	g.add("Namespace", "web", g.maybe(95, ambient, ambient, injection), "")
	g.add("Namespace", "infra", ambient, "")
	g.add("Namespace", "edge", "", "")
	g.add("Namespace", "istio-system", "", "")
	config := NewObject("ConfigMap", "istio-system/istio", "", "")
	delete(config, "spec")
	config["data"] = map[string]any{"mesh": meshConfig}
	g.mesh = append(g.mesh, config)
	g.add("ServiceEntry", "istio-system/authz", "", "hosts: [authz.example], resolution: STATIC, "+
		"ports: [{number: 8000, name: http, protocol: HTTP}], endpoints: [{address: 192.0.2.1}]")
}

const edgeSpec = "gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP, " +
	"allowedRoutes: {namespaces: {from: All}}}]"

func (g *generator) addGateways() {
	waypoint := func(name, allowedRoutes string) {
		traffic := g.pick("service", "all", "all", "all", "workload")
		g.add("Gateway", name, g.maybe(60, "istio.io/waypoint-for: "+traffic),
			"gatewayClassName: istio-waypoint, listeners: [{"+
				join("name: mesh, port: 15008, protocol: HBONE", allowedRoutes)+"}]")
	}
	if !g.Sidecars && g.chance(92) {
		waypoint("shop/waypoint", "")
	}
	if !g.Sidecars && g.chance(70) {
		waypoint("infra/shared", g.maybe(80, "allowedRoutes: {namespaces: {from: All}}",
			"allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: a}}}}"))
	}
	if g.chance(35) {
		g.add("Gateway", "edge/edge", "", edgeSpec)
		for _, name := range []string{"shop/in-b", "shop/in-a"}[:1+g.IntN(2)] {
			rules := g.several(2, func() string { return g.httpRouteRule(true) })
			g.add("HTTPRoute", name, "", "parentRefs: [{name: edge, namespace: edge}], rules: ["+
				rules+", {backendRefs: [{name: cart, port: 80}]}]")
		}
	}
}

func (g *generator) addWorkloads() {
	add := func(name, account, labels string, overridePercent int) {
		override := g.maybe(overridePercent, ambient, "istio.io/dataplane-mode: none",
			`sidecar.istio.io/inject: "true"`,
			`sidecar.istio.io/inject: "false"`)
		g.add("Deployment", name, "", fmt.Sprintf("selector: {matchLabels: {%s}}, template: {metadata: {labels: {%s}}, "+
			"spec: {serviceAccountName: %s, containers: [{name: app, image: app}]}}", labels,
			join(labels, override, g.waypointLabels(12)), account))
	}
	add("shop/cart-v1", "cart", "app: cart, version: v1", 6)
	if g.chance(30) {
		add("shop/cart-v2", "cart-next", "app: cart, version: v2", 15)
	}
	add("shop/admin", "admin", "app: admin, version: v1", 15)
	add("shop/db", "db", "app: db", 15)
	add("web/front", "front", "app: front", 0)
	add("web/batch", "batch", "app: batch", 60)
}

func (g *generator) addServices() {
	labels := func() string {
		return join(g.waypointLabels(25), g.maybe(15, `istio.io/ingress-use-waypoint: "`+g.pick("true", "false")+`"`))
	}
	g.add("Service", "shop/cart", labels(), "selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}, "+
		"{name: tcp-db, port: 5432}, {port: 9000, targetPort: 9090, "+
		g.pick("name: api", "name: api, appProtocol: http", "name: http-api, appProtocol: tcp", "name: http-api")+"}]")
	g.add("Service", "shop/admin", labels(),
		"selector: {app: admin}, ports: [{name: http, port: 80, targetPort: 8080}]")
	g.add("Service", "shop/db", labels(), g.pick("clusterIP: None, ", "clusterIP: None, ", "")+
		"selector: {app: db}, ports: [{name: http, port: 8080}, {name: tcp, port: 5432}]")
	if g.chance(40) {
		g.add("ServiceEntry", "shop/legacy", g.waypointLabels(25), "hosts: [legacy.example], addresses: [240.0.0.1], "+
			"resolution: STATIC, ports: [{number: 80, targetPort: 8080, name: http, protocol: HTTP}], "+
			g.pick("endpoints: [{address: 192.0.2.2}]",
				"location: MESH_INTERNAL, workloadSelector: {labels: {app: admin}}"))
	}
}

func (g *generator) addRoutes() {
	subsets := g.chance(50)
	if subsets {
		g.add("DestinationRule", "shop/cart", "", join("host: cart, subsets: [{name: v1, labels: {version: v1}}]",
			g.maybe(30, "trafficPolicy: {loadBalancer: {simple: ROUND_ROBIN}}")))
	}
	httpRoute := func(name, parent string) {
		g.add("HTTPRoute", name, "", fmt.Sprintf("parentRefs: [{group: '', kind: Service, namespace: shop, %s}], rules: [%s]",
			parent, join(g.several(2, func() string { return g.httpRouteRule(false) }),
				g.maybe(70, "{backendRefs: [{name: cart, namespace: shop, port: 80}]}"))))
	}
	switch g.IntN(10) {
	case 0, 1:
		httpRoute("shop/b", g.pick("name: cart", "name: cart, port: 80", "name: admin"))
	case 2:
		parent := g.pick("name: cart", "name: cart, port: 80")
		httpRoute("shop/b", parent)
		httpRoute("shop/a", parent)
	case 3:
		httpRoute(g.pick("web/b", "infra/b"), "name: cart, port: 80")
	case 4, 5:
		g.add("VirtualService", g.pick("shop/v", "shop/v", "shop/v", "web/v"), "", "hosts: ["+
			g.pick("cart", "cart.shop.svc.cluster.local", "admin.shop.svc.cluster.local",
				"legacy.example")+"], http: ["+
			join(g.several(2, func() string { return g.virtualServiceRule(subsets) }),
				g.maybe(70, "{route: [{destination: {host: cart.shop.svc.cluster.local}}]}"))+"]")
	}
}

func (g *generator) httpRouteRule(atGateway bool) string {
	path := g.pick("{type: PathPrefix, value: /api}", "{type: PathPrefix, value: /a}",
		"{type: PathPrefix, value: /api/}",
		"{type: PathPrefix, value: /}", "{type: Exact, value: /a}", "{type: RegularExpression, value: '/a.*'}")
	match := "matches: [{" + join("path: "+path, g.maybe(35, "method: GET", "headers: [{name: x-role, value: admin}]",
		"queryParams: [{name: v, value: a+b}]")) + "}]"
	if !atGateway && g.chance(12) {
		return "{" + match + ", filters: [{type: RequestRedirect, requestRedirect: {hostname: other.example}}]}"
	}
	filters := []string{
		"{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /admin}}}",
		"{type: URLRewrite, urlRewrite: {hostname: admin.example}}",
		"{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-role, value: admin}]}}",
		"{type: RequestHeaderModifier, requestHeaderModifier: {remove: [x-role]}}",
	}
	if strings.Contains(path, "PathPrefix") {
		for _, prefix := range []string{"''", "/", "/admin", "/b/"} {
			filters = append(filters,
				"{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: "+prefix+"}}}")
		}
	}
	backend := func(name string) string { return "name: " + name + ", namespace: shop, port: 80" }
	backends := "{" + backend(g.pick("cart", "admin")) + "}"
	if !atGateway && g.chance(15) {
		backends = fmt.Sprintf("{%s, weight: %d}, {%s}", backend("cart"), g.IntN(2), backend("admin"))
	}
	return fmt.Sprintf("{%s, filters: [%s], backendRefs: [%s]}", match, g.maybe(70, filters...), backends)
}

func (g *generator) virtualServiceRule(subsets bool) string {
	match := "match: [{" + join(g.pick("uri: {prefix: /api}", "uri: {prefix: /a}", "uri: {exact: /a}",
		"uri: {regex: '/a.*'}", "uri: {prefix: /API/}, ignoreUriCase: true"),
		g.maybe(40, "method: {exact: GET}", "headers: {x-role: {prefix: adm}}",
			"withoutHeaders: {x-role: {exact: admin}}",
			"queryParams: {v: {exact: a+b}}", "port: 80")) + "}]"
	if g.chance(12) {
		return "{" + match + ", " + g.pick("redirect: {uri: /b}", "directResponse: {status: 200}") + "}"
	}
	to := []string{
		"host: cart.shop.svc.cluster.local, port: {number: 80}", "host: admin.shop.svc.cluster.local",
		"host: cart.shop.svc.cluster.local, port: {number: 9000}",
	}
	if subsets {
		to = append(to, "host: cart.shop.svc.cluster.local, subset: v1")
	}
	return "{" + join(match, "route: [{destination: {"+g.pick(to...)+"}}]", g.maybe(70, "rewrite: {uri: /admin}",
		"rewrite: {uri: /}", "rewrite: {authority: admin.example}", "headers: {request: {set: {x-role: admin}}}",
		`rewrite: {uriRegexRewrite: {match: '^/api/(.*)', rewrite: '/\1'}}`)) + "}"
}

// attachment returns the namespace of a policy and its selector or targetRefs.
func (g *generator) attachment() (namespace, fields string) {
	const gateway = "group: gateway.networking.k8s.io, kind: Gateway"
	all := [][2]string{
		{"shop", "selector: {matchLabels: {app: cart}}"}, {"shop", "selector: {matchLabels: {app: cart}}"},
		{"shop", "selector: {matchLabels: {" + g.pick("app: admin", "app: db") + "}}"},
		{"shop", "selector: {matchLabels: {" + g.pick("app: admin", "app: db", "version: v1") + "}}"},
		{"shop", ""}, {"istio-system", g.maybe(30, "selector: {matchLabels: {app: admin}}")},
	}
	if !g.Sidecars {
		all = append(all, [][2]string{
			{"shop", "targetRefs: [{kind: Service, name: cart}]"},
			{"shop", "targetRefs: [{kind: Service, name: cart}]"},
			{"shop", "targetRefs: [{kind: Service, name: admin}, {kind: Service, name: db}]"},
			{"shop", "targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: legacy}]"},
			{"shop", "targetRefs: [{" + gateway + ", name: waypoint}]"},
			{"infra", "targetRefs: [{" + gateway + ", name: shared}]"},
			{"istio-system", "targetRefs: [{" + gateway + "Class, name: istio-waypoint}]"},
		}...)
	}
	one := all[g.IntN(len(all))]
	return one[0], one[1]
}

func (g *generator) addAuthentication() {
	mode := func() string { return "{mode: " + g.pick("STRICT", "STRICT", "PERMISSIVE", "DISABLE", "UNSET") + "}" }
	for _, name := range []string{"istio-system/default", "shop/default"} {
		if g.chance(20) {
			g.add("PeerAuthentication", name, "", "mtls: "+mode())
		}
	}
	if g.chance(25) {
		g.add("PeerAuthentication", "shop/pods", "", join("selector: {matchLabels: {app: "+g.pick("cart", "db")+"}}",
			"mtls: "+mode(), g.maybe(60, "portLevelMtls: {"+g.pick("8080", "5432")+": "+mode()+"}")))
	}
	if !g.chance(40) {
		return
	}
	rule := func(issuer string) string {
		return "{" + join("issuer: "+issuer, "jwks: '"+jwks()+"'", g.maybe(25, "audiences: [shop]"),
			g.maybe(30, "fromHeaders: [{name: x-token}]"), g.maybe(30, "forwardOriginalToken: true"),
			g.maybe(15, "outputClaimToHeaders: [{header: x-role, claim: sub}]")) + "}"
	}
	for _, name := range []string{"/jwt", "/jwt2"}[:1+g.IntN(2)] {
		namespace, attachment := g.attachment()
		g.add("RequestAuthentication", namespace+name, "",
			join(attachment, "jwtRules: ["+join(rule("login"), g.maybe(40, rule("partner")))+"]"))
	}
}

func (g *generator) addPolicy(name string) {
	namespace, attachment := g.attachment()
	action := g.pick("ALLOW", "ALLOW", "ALLOW", "ALLOW", "DENY", "DENY", "DENY", "DENY", "AUDIT", "CUSTOM")
	rule := func() string {
		from := g.maybe(55, "principals: [cluster.local/ns/web/sa/front]", "namespaces: [web]", "notNamespaces: [web]",
			"namespaces: [shop, infra]", "principals: ['*']", "notPrincipals: ['*']", "requestPrincipals: ['login/*']",
			"notRequestPrincipals: ['*']", "serviceAccounts: [web/batch]",
			"principals: [cluster.local/ns/shop/sa/waypoint, cluster.local/ns/edge/sa/edge-istio]")
		if from != "" && action != "CUSTOM" {
			from = "from: [{source: {" + from + "}}]"
		} else {
			from = ""
		}
		to := g.maybe(60, "methods: [GET]", "paths: ['/admin*']", "notPaths: [/a]", "paths: [/a, /b], methods: [POST]",
			"ports: ['8080']", "ports: ['80', '5432']", "notPorts: ['5432']", "paths: [/admin], ports: ['80', '8080']",
			"hosts: ['admin.*']")
		if to != "" {
			to = "to: [{operation: {" + to + "}}]"
		}
		return "{" + join(from, to, g.maybe(15, "when: [{key: 'request.headers[x-role]', values: [admin]}]")) + "}"
	}
	rules := "rules: [" + g.several(2, rule) + "]"
	if action == "ALLOW" && g.chance(8) {
		rules = ""
	}
	provider := ""
	if action == "CUSTOM" {
		provider = "provider: {name: ext}"
	}
	g.add("AuthorizationPolicy", namespace+"/"+name, "", join(attachment, "action: "+action, provider, rules))
	if (action == "ALLOW" || action == "DENY") && g.chance(6) {
		g.mesh[len(g.mesh)-1].Map("metadata.annotations")["istio.io/dry-run"] = "true"
	}
}

// pluginCode denies /b, and gives every other request the role admin. The
// interpreter of sidecars imitates it.
const pluginCode = `function envoy_on_request(h) if h:headers():get(":path") == "/b" then ` +
	`h:respond({[":status"] = "403"}, "") end h:headers():replace("x-role", "admin") end`

func (g *generator) addUnknown() {
	switch g.IntN(5) {
	case 0:
		g.mesh = g.mesh.With(NewObject("DestinationRule", "shop/cart", "",
			"host: cart, subsets: [{name: v1, labels: {version: v1}}], trafficPolicy: {tls: {mode: DISABLE}}"))
	case 1:
		g.add("Sidecar", "web/default", "", "egress: [{hosts: ["+g.pick("./*", "shop/*",
			"shop/admin.shop.svc.cluster.local")+"]}]")
	default:
		namespace, attachment := g.attachment()
		g.add("TrafficExtension", namespace+"/plugin", "", join(attachment, g.maybe(70, "phase: AUTHN", "phase: AUTHZ"),
			"lua: {inlineCode: '"+pluginCode+"'}"))
	}
}
