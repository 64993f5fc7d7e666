package authzcmd

import (
	"strings"
	"testing"
)

// TestClientWithoutIdentity verifies that STRICT rejects a client that has no
// identity, but not one whose identity is merely unspecified.
func TestClientWithoutIdentity(t *testing.T) {
	strict := objectYAML("security.istio.io/v1", "PeerAuthentication", "default", "", "mtls: {mode: STRICT}")
	denyAdmin := policyYAML("deny", cartTargetRef+denyAdminSpec)
	redirect := istioYAML("VirtualService", "v", "hosts: [cart], http: [{redirect: {uri: /}}]")
	const check, rejected = "check m.yaml --for Service/shop/cart", "requires mutual TLS"
	with := func(name, text string) map[string]string {
		return map[string]string{"m.yaml": waypointMesh() + strict + denyAdmin, name: text}
	}
	const connection = "2026-01-01T00:00:00Z\tinfo\taccess\tconnection complete\tsrc.addr=10.0.0.1:1 " +
		`dst.addr=10.0.0.2:8080 dst.workload="cart" dst.namespace="shop" direction="inbound"`
	runCommandCases(t, []commandCase{
		{"sidecar", filesFromManifests(sidecarMesh(), strict), check, exitDenied, rejected},
		{"pod address", filesFromManifests(waypointMesh(), strict), "check m.yaml --for Deployment/shop/cart",
			exitDenied, rejected},
		{"waypoint", filesFromManifests(waypointMesh(), strict, denyAdmin), check, exitDenied, rejected},
		{"route", filesFromManifests(waypointMesh(), strict, denyAdmin, redirect), check, exitDenied, rejected},
		{"PERMISSIVE", filesFromManifests(sidecarMesh()), check, exitOK, "ALLOW"},
		{"client in the mesh", filesFromManifests(waypointMesh(), strict), check + " --source web/x", exitOK, "ALLOW"},
		{"STRICT added", diffInputFiles(waypointMesh(), strict), "diff a.yaml b.yaml", exitDenied, "ALLOWED -> DENIED"},
		{"STRICT removed", diffInputFiles(sidecarMesh(), strict), "diff b.yaml a.yaml", exitDenied,
			"DENIED -> ALLOWED"},
		{"STRICT added without the pods", diffInputFiles(policyYAML("p", cartTargetRef+onlyFront), strict),
			"diff a.yaml b.yaml", exitDenied, "ALLOWED -> DENIED"},
		{"STRICT hides no other change", diffInputFiles(waypointMesh()+strict, denyAdmin), "diff a.yaml b.yaml",
			exitDenied, "GET /admin"},
		{"test cases", with("c.yaml", "cases: [{name: a, to: GET /, expect: allow}, "+
			"{name: b, from: nobody, to: GET /, expect: deny}, "+
			"{name: c, from: nobody, to: GET /admin, expect: deny, by: shop/deny}]"),
			"test -f m.yaml c.yaml", exitOK, "3 passed"},
		{"plaintext in ztunnel's log", with("log", connection), "replay -f m.yaml log", exitDenied, rejected},
		{"identity in ztunnel's log", with("log", connection+` src.identity="spiffe://`+frontPrincipal+`"`),
			"replay -f m.yaml log", exitOK, "!" + rejected},
		{"log without identities", with("log", `{"method":"GET","path":"/","response_code":200,`+
			`"upstream_cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"}`),
			"replay -f m.yaml log", exitOK, "!" + rejected},
	})
}

// TestDiffReportsRoutesPastPolicies verifies that diff reports a route that starts
// to deliver requests which its backend's policies deny, and no other route.
func TestDiffReportsRoutesPastPolicies(t *testing.T) {
	const diff, parent = "diff a.yaml b.yaml", "kind: Service, name: public"
	open := waypointMesh() + serviceYAML("public", "") + gatewayYAML("edge", "istio", "")
	protected := open + policyYAML("deny", cartTargetRef+denyAdminSpec)
	route := func(parent, path, backend string) string {
		return httpRouteYAML("r", parent, "{matches: [{path: {value: "+path+"}}], backendRefs: [{name: "+backend+
			", port: 80}]}")
	}
	edit := func(before, after string) map[string]string {
		return map[string]string{"a.yaml": protected + before, "b.yaml": protected + after}
	}
	const bypass = "shop/r sends it to Service/shop/cart"
	version := objectYAML("v1", "Service", "v2", "", "selector: {app: cart, version: v2}, ports: [{port: 80}]") +
		policyYAML("v2", "targetRefs: [{kind: Service, name: v2}]")
	runCommandCases(t, []commandCase{
		{"HTTPRoute", edit("", route(parent, "/", "cart")), diff, exitDenied, bypass},
		{"Markdown", edit("", route(parent, "/", "cart")), diff + " -o markdown", exitDenied, "Gains access"},
		{"VirtualService with a rewrite", edit("", istioYAML("VirtualService", "r", "hosts: [public], http: [{match: "+
			"[{uri: {prefix: /x}}], rewrite: {uri: /admin}, route: [{destination: {host: cart}}]}]")),
			diff, exitDenied, bypass},
		{"gateway", edit("", route("name: edge", "/", "cart")), diff, exitDenied, bypass},
		{"wider match", edit(route(parent, "/api", "cart"), route(parent, "/", "cart")), diff, exitDenied, bypass},
		{"other backend", edit(route(parent, "/", "public"), route(parent, "/", "cart")), diff, exitDenied, bypass},
		{"narrower match", edit(route(parent, "/", "cart"), route(parent, "/admin", "cart")), diff, exitOK, "no dec"},
		{"route removed", edit(route(parent, "/", "cart"), ""), diff, exitOK, "no dec"},
		{"only allowed paths", edit("", route(parent, "/api", "cart")), diff, exitOK, "no dec"},
		{"backend without policies", diffInputFiles(open, route(parent, "/", "cart")), diff, exitOK, "no dec"},
		{"version of the Service", edit(version, version+route("kind: Service, name: cart", "/", "v2")), diff, exitOK,
			"no dec"},
	})
}

// TestDiffFollowsRenames verifies that diff compares a renamed Service with the
// one that it replaces, and tells a detached policy from a deleted one.
func TestDiffFollowsRenames(t *testing.T) {
	const diff = "diff a.yaml b.yaml"
	denyAdmin := policyYAML("deny", cartTargetRef+denyAdminSpec)
	edit := func(oldAndNew ...string) map[string]string {
		before := waypointMesh() + denyAdmin
		return map[string]string{"a.yaml": before, "b.yaml": strings.NewReplacer(oldAndNew...).Replace(before)}
	}
	cart := serviceYAML("cart", "")
	basket := strings.Replace(cart, "name: cart", "name: basket", 1)
	renamedPolicy := strings.Replace(denyAdmin, "name: cart", "name: basket", 1)
	runCommandCases(t, []commandCase{
		{"policy left behind", edit(cart, basket), diff, exitDenied, "basket was compared with Service/shop/cart"},
		{"old name in --for", edit(cart, basket), diff + " --for Service/shop/cart", exitDenied, "DENIED -> ALLOWED"},
		{"policy follows", edit(cart, basket, denyAdmin, renamedPolicy), diff, exitOK, "no decision changes"},
		{"second Service for the pods", edit(cart, cart+basket), diff, exitDenied, "called through Service/shop/cart"},
		{"second Service with the policy",
			edit(cart, cart+basket+strings.Replace(renamedPolicy, "name: deny", "name: b", 1)),
			diff, exitDenied, "!DENIED -> ALLOWED"},
		{"second Service for another port", edit(cart, cart+strings.Replace(basket, "80", "90", 2)), diff, exitOK, ""},
		{"unrelated Service", edit(cart, serviceYAML("cart-db", "")), diff, exitOK, "!was compared with"},
		{"waypoint label removed", edit(useWaypointLabels, "istio.io/dataplane-mode: ambient"), diff, exitDenied,
			"shop/deny stops applying to Service/shop/cart\n"},
	})
}

// TestDiffOfNewAndDeletedTargets verifies that a target has no decisions in the
// input that lacks it, and that this hides no change of access.
func TestDiffOfNewAndDeletedTargets(t *testing.T) {
	const add, remove = "diff a.yaml b.yaml", "diff b.yaml a.yaml"
	strict := objectYAML("security.istio.io/v1", "PeerAuthentication", "default", "", "mtls: {mode: STRICT}")
	selected := policyYAML("deny", cartSelector+denyAdminSpec)
	targeted := policyYAML("deny", cartTargetRef+denyAdminSpec)
	sidecars, ambient := sidecarMesh()+selected+strict, waypointMesh()+targeted+strict
	external := istioYAML("ServiceEntry", "ext",
		"hosts: [api.example.com], ports: [{number: 443, name: tls, protocol: TLS}], resolution: DNS")
	workload := func(kind, name, app string) string {
		return objectYAML(map[string]string{"Deployment": "apps/v1", "Job": "batch/v1"}[kind], kind, name, "",
			"selector: {}, template: {metadata: {labels: {app: "+app+"}}, spec: {containers: [{name: a}]}}")
	}
	second := func(labels, port string) string {
		return objectYAML("v1", "Service", "basket", labels,
			"selector: {app: cart}, ports: [{name: http, port: "+port+", targetPort: 8080}]")
	}
	blog, version := serviceYAML("blog", "")+workload("Deployment", "blog", "blog"), workload("Deployment", "v3", "cart")
	var cases []commandCase
	for name, files := range map[string]map[string]string{
		"ServiceEntry with sidecars":   diffInputFiles(sidecars, external),
		"ServiceEntry in ambient mode": diffInputFiles(ambient, external),
		"Service with sidecars":        diffInputFiles(sidecars, blog),
		"Service in ambient mode":      diffInputFiles(ambient, blog),
		"first Service":                diffInputFiles(shopNamespaceYAML(sidecarInjectionLabel)+strict, blog),
		"Job":                          diffInputFiles(sidecars, workload("Job", "once", "once")),
		"version":                      diffInputFiles(sidecars, version),
		"version without STRICT":       diffInputFiles(sidecarMesh()+selected, version),
		"second Service with sidecars": diffInputFiles(sidecars, second("", "80")),
	} {
		cases = append(cases, commandCase{"add " + name, files, add, exitOK, "!->"},
			commandCase{"remove " + name, files, remove, exitOK, "!->"})
	}
	blogPolicy := policyYAML("blog", "selector: {matchLabels: {app: blog}}"+denyAdminSpec)
	route := httpRouteYAML("r", "kind: Service, name: blog", "{backendRefs: [{name: cart, port: 80}]}")
	const noWaypoint = "istio.io/use-waypoint: none"
	runCommandCases(t, append(cases, []commandCase{
		{"--for", diffInputFiles(sidecars, version), add + " --for Deployment/shop/v3", exitOK, "!->"},
		{"check of a missing ServiceEntry", filesFromManifests(sidecars),
			"check m.yaml --for ServiceEntry/shop/ext --tcp --port 443", exitOK, "ALLOW: no policy applies"},
		{"added with a policy", diffInputFiles(sidecars, blog+blogPolicy), add, exitDenied, "shop/blog was added"},
		{"removed with a policy", diffInputFiles(sidecars, blog+blogPolicy), remove, exitDenied, "blog was removed"},
		{"added with STRICT", diffInputFiles(sidecarMesh(), blog+strict), add, exitDenied, "Service/shop/cart"},
		{"added with a route past a policy", diffInputFiles(ambient, blog+route), add, exitDenied,
			"sends it to Service/shop/cart"},
		{"removed with a route past a policy", diffInputFiles(ambient, blog+route), remove, exitOK, "!->"},
		{"other port past a waypoint", diffInputFiles(waypointMesh()+policyYAML("d", waypointTargetRef+denyAdminSpec),
			second(noWaypoint, "81")), add, exitDenied, "called through Service/shop/cart"},
		{"only policies before", diffInputFiles(targeted, objectYAML("v1", "Service", "cart", noWaypoint,
			"selector: {app: cart}, ports: [{name: http, port: 80}]")), add, exitDenied, "DENIED -> ALLOWED"},
	}...))
}

// TestOverlaysWithNamePrefix verifies that an overlay whose objects have other
// names does not become part of its siblings.
func TestOverlaysWithNamePrefix(t *testing.T) {
	files := map[string]string{
		"base/m.yaml": waypointMesh(), "base/kustomization.yaml": "resources: [m.yaml]",
		"prod/kustomization.yaml": "resources: [../base]",
		"test/p.yaml":             policyYAML("deny", cartTargetRef+denyAdminSpec),
		"test/kustomization.yaml": "resources: [../base, p.yaml]\nnamePrefix: x-",
	}
	labeled := mergeFiles(files, map[string]string{
		"test/kustomization.yaml": files["test/kustomization.yaml"] +
			"\nlabels: [{pairs: {a: b}, includeSelectors: true}]",
	})
	renamed := map[string]string{
		"base/m.yaml": waypointMesh() + files["test/p.yaml"], "base/kustomization.yaml": "resources: [m.yaml]",
		"test/kustomization.yaml": strings.Replace(labeled["test/kustomization.yaml"], ", p.yaml", "", 1),
	}
	runCommandCases(t, []commandCase{
		{"chosen", files, "check . --variant prod" + checkAdmin, exitOK, "ALLOW"},
		{"not chosen", files, "check ." + checkAdmin, exitOK, "ALLOW"},
		{"sibling has other labels", labeled, "check . --variant prod" + checkAdmin, exitOK, "ALLOW"},
		{"the prefix detaches the policy", renamed, "diff base test", exitDenied, "DENIED -> ALLOWED"},
	})
}
