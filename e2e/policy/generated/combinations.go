package generated

import "fmt"

// Some features change a decision only together with others. A rewrite, for
// example, needs a policy for the new path at a later proxy that reads HTTP.
// Independent choices make that too rare, so this file adds such groups whole.

func (g *generator) addCombination() {
	if g.chance(55) {
		g.addRewriteBeforePolicy()
	} else {
		g.addVersionPolicy()
	}
}

func (g *generator) set(kind, name, spec string) {
	g.mesh = g.mesh.With(NewObject(kind, name, "", spec))
}

// withSidecar gives the pods of a Deployment a sidecar.
func (g *generator) withSidecar(id string) {
	if o := g.mesh.Find(id); o != nil {
		o.Map("spec.template.metadata.labels")["sidecar.istio.io/inject"] = "true"
	}
}

func (g *generator) removeMeshRoutes() {
	for _, route := range g.mesh.OfKind("HTTPRoute", "VirtualService") {
		if route.Name() != "in-a" && route.Name() != "in-b" { // the gateway's
			g.mesh = g.mesh.Without(route.ID())
		}
	}
}

// addRewriteBeforePolicy routes the requests for cart with a change that the
// policy of its sidecars tests.
func (g *generator) addRewriteBeforePolicy() {
	g.removeMeshRoutes()
	g.withSidecar("Deployment/shop/cart-v1")
	g.withSidecar("Deployment/shop/cart-v2")
	if g.chance(60) {
		g.withSidecar("Deployment/web/front") // routes even if cart has no waypoint
	}
	changes := []struct{ filter, fields, rule string }{
		{
			"type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /admin}}",
			"rewrite: {uri: /admin}", "to: [{operation: {paths: ['/admin*']}}]",
		},
		{
			"type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /secret}}",
			"rewrite: {uriRegexRewrite: {match: '^/.*', rewrite: /secret}}", "to: [{operation: {paths: [/secret]}}]",
		},
		{
			"type: URLRewrite, urlRewrite: {hostname: admin.example}",
			"rewrite: {authority: admin.example}", "to: [{operation: {hosts: ['admin.*']}}]",
		},
		{
			"type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-role, value: admin}]}",
			"headers: {request: {set: {x-role: admin}}}", "when: [{key: 'request.headers[x-role]', values: [admin]}]",
		},
	}
	change, prefix := changes[g.IntN(len(changes))], g.pick("/", "/api")
	if g.chance(50) {
		const backend = "backendRefs: [{name: cart, port: 80}]"
		g.set("HTTPRoute", "shop/rewrite", fmt.Sprintf("parentRefs: [{group: '', kind: Service, name: cart, "+
			"port: 80}], rules: [{matches: [{path: {type: PathPrefix, value: %s}}], filters: [{%s}], %s}, {%[3]s}]",
			prefix, change.filter, backend))
	} else {
		const route = "route: [{destination: {host: " + cartHost + "}}]"
		g.set("VirtualService", "shop/rewrite", fmt.Sprintf(
			"hosts: [%s], http: [{match: [{uri: {prefix: %s}}], %s, %s}, {%[4]s}]",
			cartHost, prefix, change.fields, route))
	}
	g.set("AuthorizationPolicy", "shop/rewritten",
		"selector: {matchLabels: {app: cart}}, action: "+g.pick("ALLOW", "DENY")+", rules: [{"+change.rule+"}]")
}

// addVersionPolicy adds a policy for only one version of cart. The labels that
// all versions share sort before and after "version", so that an index of one
// label cannot stand in for matching the whole selector.
func (g *generator) addVersionPolicy() {
	for _, o := range g.mesh.OfKind("Deployment") {
		o.Map("spec.template.metadata.labels")["zone"] = "a"
	}
	labels := join(g.maybe(70, "app: cart"), "version: "+g.pick("v1", "v2", "v2"), g.maybe(70, "zone: a"))
	selector := "selector: {matchLabels: {" + labels + "}}"
	g.set("AuthorizationPolicy", "shop/version", join(selector, g.pick("action: ALLOW", "action: DENY, rules: [{}]",
		"action: DENY, rules: [{to: [{operation: {ports: ['8080']}}]}]")))
}
