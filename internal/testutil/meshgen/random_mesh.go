package meshgen

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A RequestWithDestination is a request to evaluate against authorization
// policies, together with the Service or workload that it is sent to.
type RequestWithDestination struct {
	query.Query
	TargetResource string // as in --for; "" to infer from the input
}

// RandomMesh returns the manifests of a small random mesh and a request to
// evaluate against it. The mesh can include pods with sidecars, in ambient mode
// and outside the mesh, gateways, several labeled waypoints, routes and
// RequestAuthentications. Its policies use selectors, targetRefs or a
// GatewayClass. Some resources are deliberately missing from the manifests. The
// same seed always gives the same result.
func RandomMesh(seed uint64) (string, RequestWithDestination) {
	g := &randomGenerator{rand.New(rand.NewPCG(seed, 7))}
	return g.meshYAML(), g.randomQuery()
}

type randomGenerator struct{ *rand.Rand }

func (g *randomGenerator) pick(of ...string) string { return of[g.IntN(len(of))] }

func (g *randomGenerator) meshYAML() string {
	var b strings.Builder
	object := func(format string, args ...any) { fmt.Fprintf(&b, "---\n"+format+"\n", args...) }
	if g.IntN(8) == 0 {
		object("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\ndata: {mesh: "+
			"'trustDomain: %s'}", g.pick("cluster.local", "example.org"))
	}
	if g.IntN(2) > 0 {
		object("apiVersion: v1\nkind: Namespace\nmetadata: {name: shop, labels: {%s}}",
			g.pick("", "istio-injection: enabled", "istio.io/dataplane-mode: ambient",
				"istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint"))
	}
	if g.IntN(2) > 0 {
		object("apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {name: waypoint, namespace: " +
			"shop}\nspec: {gatewayClassName: istio-waypoint}")
	}
	if g.IntN(4) == 0 {
		object("apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {name: own, namespace: "+
			"shop%s}\nspec: {gatewayClassName: istio-waypoint}",
			g.pick("", ", labels: {istio.io/waypoint-for: all}", ", labels: {istio.io/waypoint-for: workload}"))
	}
	if g.IntN(4) == 0 {
		object("apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {name: ingress, namespace: " +
			"shop}\nspec: {gatewayClassName: istio}")
	}
	if g.IntN(4) == 0 {
		object("apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: cart, namespace: "+
			"shop}\nspec: {hosts: [cart], gateways: [%s], http: [{match: [{uri: {prefix: /a}}], rewrite: {uri: "+
			"/b}, route: [{destination: {host: cart}}]}]}",
			g.pick("mesh", "edge"))
	}
	for _, name := range []string{"cart", "stock"} {
		if g.IntN(3) > 0 {
			object("apiVersion: v1\nkind: Service\nmetadata: {name: %s, namespace: shop%s}\nspec: {selector: {app: "+
				"%s}, ports: [{name: %s, port: 80, targetPort: 8080}%s]}",
				name, g.pick("", "", ", labels: {istio.io/use-waypoint: waypoint}",
					", labels: {istio.io/use-waypoint: none}", ", labels: {istio.io/use-waypoint: own}"), name,
				g.pick("http", "http", "tcp"), g.pick("", "", "", ", {name: http-admin, port: 9090}"))
		}
		for i := range g.IntN(3) {
			object("apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: %s-%d, namespace: shop}\nspec: "+
				"{template: {metadata: {labels: {app: %s, version: v%d}}, spec: {containers: [{name: %s}]}}}",
				name, i, name, i, g.pick("web", "web", "istio-proxy"))
		}
	}
	if g.IntN(4) == 0 {
		object("apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: front, namespace: web}\nspec: {template: "+
			"{spec: {serviceAccountName: front, containers: [{name: %s}]}}}", g.pick("web", "istio-proxy"))
	}
	if g.IntN(4) == 0 {
		object("apiVersion: security.istio.io/v1\nkind: RequestAuthentication\nmetadata: {name: tokens, namespace: "+
			"shop}\nspec:\n  %s\n  jwtRules: [{issuer: i, jwks: '{\"keys\": []}'}]",
			g.pick("selector: {matchLabels: {app: cart}}", `targetRefs: [{kind: Service, group: "", name: cart}]`))
	}
	for i := range 1 + g.IntN(4) {
		g.emitPolicy(object, i)
	}
	return b.String()
}

func (g *randomGenerator) emitPolicy(object func(string, ...any), i int) {
	scope := g.pick("", "selector: {matchLabels: {app: cart}}", "selector: {matchLabels: {app: stock}}",
		"selector: {matchLabels: {app: cart, version: v1}}",
		`targetRefs: [{kind: Service, group: "", name: cart}]`,
		"targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]",
		"selector: {}", "selector: {matchLabels: {}}", "selector: {matchLabels: {istio: ingressgateway}}",
		"targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}]",
		"targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: own}]")
	namespace := g.pick("shop", "shop", "shop", "istio-system")
	if strings.Contains(scope, "GatewayClass") {
		namespace = "istio-system"
	}
	object("apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p%d, namespace: "+
		"%s%s}\nspec:\n  action: %s\n  %s\n  %s", i, namespace,
		g.pick("", "", "", `, annotations: {istio.io/dry-run: "true"}`), g.pick("ALLOW", "ALLOW", "DENY", "AUDIT"),
		scope, RandomRules(g.Rand))
}

// RandomRules returns a random YAML "rules" field for a policy in the namespace
// shop. The rules refer to clients in the namespace web and to shop's waypoint.
// In one of eight cases the result is empty.
func RandomRules(r *rand.Rand) string {
	g := &randomGenerator{r}
	from := g.pick("", "", "from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]",
		"from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]",
		"from: [{source: {namespaces: [web]}}]", "from: [{source: {notNamespaces: [web]}}]",
		"from: [{source: {serviceAccounts: [web/front]}}]", "from: [{source: {notPrincipals: [\"*\"]}}]",
		`from: [{source: {requestPrincipals: ["*"]}}]`, "from: [{source: {ipBlocks: [10.0.0.0/8]}}]")
	to := g.pick("", "", "to: [{operation: {methods: [GET]}}]", `to: [{operation: {ports: ["8080"]}}]`,
		`to: [{operation: {paths: ["/a*"], ports: ["80"]}}]`,
		"to: [{operation: {notMethods: [GET]}}]", `to: [{operation: {ports: ["9090"]}}]`)
	rules := "rules: [{}]"
	if from+to != "" {
		rules = "rules:\n  - " + strings.TrimSpace(from+"\n    "+to)
		if g.IntN(4) == 0 {
			rules += "\n  - from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]"
		}
	}
	if g.IntN(8) == 0 {
		rules = ""
	}
	return rules
}

func (g *randomGenerator) randomQuery() RequestWithDestination {
	q := RequestWithDestination{Query: query.Query{Method: g.pick("GET", "POST"), Path: g.pick("/a", "/b")}}
	q.TargetResource = g.pick("", "Service/shop/cart", "Service/shop/cart", "Service/shop/stock", "Pod/shop/app=cart",
		"Gateway/shop/waypoint", "Gateway/shop/ingress", "Pod/shop/istio=ingressgateway")
	q.ClientIdentity = g.pick("", "cluster.local/ns/web/sa/front", "cluster.local/ns/web/sa/front",
		"cluster.local/ns/jobs/sa/batch", "cluster.local/ns/istio-system/sa/istio-ingressgateway")
	if g.IntN(3) == 0 {
		q.SourceIP = netip.MustParseAddr(g.pick("10.1.2.3", "192.0.2.7"))
	}
	if strings.HasPrefix(q.TargetResource, "Service") && g.IntN(2) == 0 {
		q.Port = 80
		if g.IntN(4) == 0 {
			q.Port = 9090
		}
	}
	if g.IntN(4) == 0 {
		q.Claims = map[string]any{"iss": "i", "sub": "s"}
	}
	return q
}
