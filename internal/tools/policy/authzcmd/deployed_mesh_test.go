package authzcmd

import (
	"encoding/base64"
	"path/filepath"
	"strings"
	"testing"
)

const (
	checkAdmin = " --for Service/shop/cart --path /admin --source cluster.local/ns/other/sa/x"
	onlyFront  = ", rules: [{from: [{source: {principals: [" + frontPrincipal + "]}}]}]"
	onlyGet    = ", rules: [{to: [{operation: {methods: [GET]}}]}]"
)

func sidecarMesh() string {
	return shopNamespaceYAML(sidecarInjectionLabel) + serviceYAML("cart", "") + cartDeploymentYAML("")
}

func waypointMesh() string {
	return shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("") +
		gatewayYAML("waypoint", "istio-waypoint", "")
}

func istioYAML(kind, name, spec string) string {
	return objectYAML("networking.istio.io/v1", kind, name, "", spec)
}

func httpRouteYAML(name, parent, rules string) string {
	return objectYAML("gateway.networking.k8s.io/v1", "HTTPRoute", name, "",
		"parentRefs: [{"+parent+"}], rules: ["+rules+"]")
}

// TestDeployedManifestsAreEvaluated verifies that a repository has the result of
// the manifests that kustomize and Argo CD would apply.
func TestDeployedManifestsAreEvaluated(t *testing.T) {
	denyAdmin := policyYAML("deny", cartTargetRef+denyAdminSpec)
	unplaced := strings.Replace(denyAdmin, "namespace: shop, ", "", 1)
	overlays := map[string]string{
		"base/m.yaml": sidecarMesh(), "base/kustomization.yaml": "resources: [m.yaml]",
		"prod/p.yaml":             policyYAML("api", "selector: {matchLabels: {tier: api}}"+onlyFront),
		"prod/kustomization.yaml": "resources: [../base, p.yaml]\nlabels: [{pairs: {tier: api}, includeSelectors: true}]",
	}
	withDev := mergeFiles(overlays, map[string]string{"dev/kustomization.yaml": "resources: [../base]"})
	dropped := map[string]string{}
	for side, resources := range map[string]string{"a": "[m.yaml, policy]", "b": "[m.yaml]"} {
		dropped = mergeFiles(dropped, map[string]string{
			side + "/apps/m.yaml": waypointMesh(), side + "/apps/kustomization.yaml": "resources: " + resources,
			side + "/apps/policy/p.yaml": denyAdmin, side + "/apps/policy/kustomization.yaml": "resources: [p.yaml]",
		})
	}
	meshWide := filesFromManifests(shopNamespaceYAML(""), serviceYAML("cart", ""), cartDeploymentYAML(""),
		"---\n{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: nothing, namespace: istio-system}, spec: {}}\n")
	emptySelector := filesFromManifests(strings.Replace(meshWide["m.yaml"], "istio-system}, spec: {}", "istio-system}, spec: {selector: {matchLabels: {}}}", 1))
	unlabeled := filesFromManifests(shopNamespaceYAML(""), serviceYAML("cart", ""), cartDeploymentYAML(""),
		policyYAML("p", cartSelector+onlyFront))
	runCommandCases(t, []commandCase{
		{"overlay adds labels", overlays, "check ." + checkAdmin, exitDenied, "shop/api"},
		{"overlay is named by its file", withDev, "check prod/kustomization.yaml" + checkAdmin, exitDenied, "shop/api"},
		{"overlays disagree", withDev, "check ." + checkAdmin, exitError, "with dev:\nALLOW"},
		{"overlay is chosen", withDev, "check . --variant prod" + checkAdmin, exitDenied, "shop/api"},
		{"overlay cannot be built", mergeFiles(overlays, map[string]string{
			"prod/kustomization.yaml": overlays["prod/kustomization.yaml"] + "\ncomponents: [https://example.com/c]",
		}), "check ." + checkAdmin, exitError, "DEPENDS"},
		{"the hint names the overlay, not its component", mergeFiles(overlays, map[string]string{
			"prod/kustomization.yaml": "resources: [../base, 'https://example.com/r']\ncomponents: [../c]",
			"c/kustomization.yaml":    "kind: Component\npatches: [{target: {kind: AuthorizationPolicy}, patch: x}]",
		}), "check . -o json" + checkAdmin, exitError, "was not applied; pass the output of `kubectl kustomize prod`"},
		{"directory is dropped", dropped, "diff a b", exitDenied, "DENIED -> ALLOWED"},
		{"directory is dropped from the root", dropped, "diff a/apps b/apps", exitDenied, "DENIED -> ALLOWED"},
		{"Argo CD sets the namespace", map[string]string{
			"m.yaml": waypointMesh(), "policy/p.yaml": unplaced,
			"app.yaml": objectYAML("argoproj.io/v1alpha1", "Application", "argocd/p", "",
				"source: {path: policy}, destination: {namespace: shop}"),
		}, "check ." + checkAdmin, exitDenied, "shop/deny"},
		{"nothing sets the namespace", filesFromManifests(waypointMesh(), unplaced), "check ." + checkAdmin, exitError,
			"has no namespace"},
		{"no namespace and no waypoint", filesFromManifests(serviceYAML("cart", ""), unplaced), "check ." + checkAdmin,
			exitError, "has no namespace"},
		{"no namespace and no labels", filesFromManifests(shopNamespaceYAML(""), serviceYAML("cart", ""), unplaced),
			"check ." + checkAdmin, exitError, "has no namespace"},
		{"no namespace, for another Service", filesFromManifests(serviceYAML("web", ""), unplaced),
			"check . --for Service/shop/web", exitOK, "ALLOW"},
		{"Namespace without labels", unlabeled, "check ." + checkAdmin, exitError, "labeled for sidecars: DENY"},
		{"Namespace labeled by kubectl", unlabeled, "check . --pods sidecar" + checkAdmin, exitDenied, "shop/p"},
		{"mesh-wide policy, and no Namespace has labels", meshWide, "check ." + checkAdmin, exitError, "ambient mode: DENY"},
		{"mesh-wide policy with an empty selector", emptySelector, "check . --pods ambient" + checkAdmin, exitDenied, "istio-system/nothing"},
		{"mesh-wide policy with --pods", meshWide, "check . --pods ambient" + checkAdmin, exitDenied, "istio-system/nothing"},
		{"policy added to a Namespace without labels", diffInputFiles(unlabeled["m.yaml"],
			policyYAML("deny", cartSelector+denyAllSpec)), "diff a.yaml b.yaml", exitDenied, "DEPENDS"},
	})
}

// TestUnknownObjectsAreNamed verifies that an object whose effect is not
// predicted makes a result indefinite only if it can affect the request.
func TestUnknownObjectsAreNamed(t *testing.T) {
	filter := func(name string) string {
		return istioYAML("EnvoyFilter", "login", "workloadSelector: {labels: {app: cart}}, configPatches: [{applyTo: "+
			"HTTP_FILTER, match: {context: SIDECAR_INBOUND}, patch: {operation: INSERT_FIRST, value: {name: "+name+
			"}}}]")
	}
	plugin := func(spec string) string {
		return objectYAML("extensions.istio.io/v1alpha1", "WasmPlugin", "login", "", cartTargetRef+", "+spec)
	}
	denyAdmin := policyYAML("deny", cartTargetRef+denyAdminSpec)
	wrapper := func(namespace string) string {
		return objectYAML("kubernetes.crossplane.io/v1alpha2", "Object", "wrapped", "", "forProvider: {manifest: {"+
			"apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p, namespace: "+namespace+
			"}, spec: {}}}")
	}
	extAuthz := filter("envoy.filters.http.ext_authz")
	wildcard := istioYAML("VirtualService", "v", "hosts: ['*.local'], http: [{redirect: {uri: /}}]")
	check := "check ." + checkAdmin
	fromSidecar := "check . --for Service/shop/cart --source cluster.local/ns/shop/sa/default"
	runCommandCases(t, []commandCase{
		{"EnvoyFilter", filesFromManifests(sidecarMesh(), extAuthz), check, exitError, "EnvoyFilter shop/login"},
		{"EnvoyFilter without a sidecar", filesFromManifests(waypointMesh(), extAuthz), check, exitOK, "ALLOW"},
		{"harmless EnvoyFilter", filesFromManifests(sidecarMesh(), filter("envoy.filters.http.compressor")), check,
			exitOK,
			"ALLOW"},
		{"plugin before a denial", filesFromManifests(waypointMesh(), denyAdmin, plugin("phase: AUTHN")), check,
			exitError,
			"WasmPlugin shop/login"},
		{"plugin without a waypoint in the input", filesFromManifests(serviceYAML("cart", ""), plugin("phase: AUTHN")),
			check, exitError, "WasmPlugin shop/login"},
		{"plugin in a Namespace without labels",
			filesFromManifests(shopNamespaceYAML(""), serviceYAML("cart", ""), plugin("phase: AUTHN")),
			check, exitError, "WasmPlugin shop/login"},
		{"plugin after a denial", filesFromManifests(waypointMesh(), denyAdmin, plugin("phase: STATS")), check,
			exitDenied,
			"shop/deny"},
		{"rate limit", filesFromManifests(waypointMesh(), plugin("url: oci://gowaypoint.invalid/ratelimit")), check,
			exitOK,
			"ALLOW"},
		{"wrapped policy", filesFromManifests(waypointMesh(), wrapper("shop")), check + " -o json", exitError,
			"Object shop/wrapped"},
		{"wrapped policy elsewhere", filesFromManifests(waypointMesh(), wrapper("bank")), check, exitOK, "ALLOW"},
		{"route field", filesFromManifests(waypointMesh(), istioYAML("VirtualService", "v",
			"hosts: [cart], http: [{delegate: {name: other}}]")), check, exitError, "spec.http.delegate"},
		{"wildcard route", filesFromManifests(sidecarMesh(), wildcard), fromSidecar, exitOK, "ALLOW"},
		{"hidden wildcard route", filesFromManifests(sidecarMesh(), wildcard, httpRouteYAML("infra/r",
			"kind: Service, name: cart, namespace: shop", "{backendRefs: [{name: cart, namespace: shop}]}")),
			fromSidecar, exitError, "HTTPRoute infra/r may hide it"},
		{"route that a Sidecar hides", filesFromManifests(sidecarMesh(),
			istioYAML("Sidecar", "default", "egress: [{hosts: [./*]}]"), istioYAML("VirtualService", "infra/v",
				"hosts: [cart.shop.svc.cluster.local], http: [{redirect: {uri: /}}]")),
			fromSidecar, exitError, "Sidecar shop/default"},
		{"route to a headless Service", filesFromManifests(waypointMesh(),
			objectYAML("v1", "Service", "db", "", "clusterIP: None, selector: {app: db}, ports: [{port: 80}]"),
			httpRouteYAML("r", "kind: Service, name: cart", "{backendRefs: [{name: db, port: 80}]}")),
			check, exitError, "is headless"},
		{"plugin added", diffInputFiles(waypointMesh(), plugin("phase: AUTHN")), "diff a.yaml b.yaml", exitError,
			"WasmPlugin shop/login"},
		{"plugin unchanged", diffInputFiles(waypointMesh()+plugin("phase: AUTHN"), ""), "diff a.yaml b.yaml", exitOK,
			"no changes"},
	})
}

// TestRoutesTokensAndPodAddresses verifies decisions that depend on more than the
// policies.
func TestRoutesTokensAndPodAddresses(t *testing.T) {
	rewrite := func(name, to string) string {
		return httpRouteYAML(name, "name: edge", "{matches: [{path: {value: /api}}], backendRefs: [{name: cart}], "+
			"filters: [{type: URLRewrite, urlRewrite: {path: {replacePrefixMatch: "+to+"}}}]}")
	}
	part := func(json string) string { return base64.RawURLEncoding.EncodeToString([]byte(json)) }
	token := part(`{"alg":"RS256"}`) + "." + part(`{"iss":"b","sub":"ann"}`) + ".x"
	issuers := filesFromManifests(waypointMesh(), objectYAML("security.istio.io/v1", "RequestAuthentication", "jwt", "",
		cartTargetRef+", jwtRules: [{issuer: a, fromHeaders: [{name: x-a}]}, {issuer: b, fromHeaders: [{name: x-b}]}]"))
	onlyWaypoint := policyYAML("pods", cartSelector+
		", rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]")
	denyAdmin := policyYAML("deny", cartTargetRef+denyAdminSpec)
	withoutGateway := strings.Replace(waypointMesh(), gatewayYAML("waypoint", "istio-waypoint", ""), "", 1) + denyAdmin
	twoVersions := shopNamespaceYAML(sidecarInjectionLabel) + serviceYAML("cart", "") + cartDeploymentYAML("version: v1") +
		strings.Replace(cartDeploymentYAML("version: v2"), "name: cart", "name: cart-v2", 1) +
		policyYAML("deny", cartSelector+denyAdminSpec)
	tokensAt := func(version string) map[string]string {
		return filesFromManifests(twoVersions, requestAuthnYAML("selector: {matchLabels: {version: "+version+"}}"))
	}
	filterAtV2 := istioYAML("EnvoyFilter", "login", "workloadSelector: {labels: {version: v2}}, configPatches: "+
		"[{applyTo: HTTP_FILTER, patch: {operation: INSERT_FIRST, value: {name: envoy.filters.http.ext_authz}}}]")
	tcpAtV2 := objectYAML("v1", "Service", "raw", "", "selector: {version: v2}, ports: [{name: tcp, port: 90}]")
	checkToken := "check . --for Service/shop/cart --path /?access_token=" + token
	runCommandCases(t, []commandCase{
		{"the first route by name wins", filesFromManifests(sidecarMesh(), gatewayYAML("edge", "istio", ""),
			policyYAML("deny", cartSelector+denyAdminSpec), rewrite("b", "/old"), rewrite("a", "/admin")),
			"check . --for Service/shop/cart --source cluster.local/ns/shop/sa/edge-istio --path /api", exitDenied,
			"shop/deny"},
		{"token in its header", issuers, "check . --header x-b:" + token, exitOK, "ALLOW"},
		{"token in another issuer's header", issuers, "check . --header x-a:" + token, exitDenied, "issuer"},
		{"only the first pods check tokens", tokensAt("v1"), checkToken, exitError, "shop/cart-v2: ALLOW"},
		{"only the last pods check tokens", tokensAt("v2"), checkToken, exitError, "shop/cart-v2: DENY"},
		{"only the last pods have an EnvoyFilter", filesFromManifests(twoVersions, filterAtV2),
			"check . --for Service/shop/cart --path /", exitError, "EnvoyFilter shop/login"},
		{"only the last pods treat the port as TCP", filesFromManifests(twoVersions, tcpAtV2),
			"check . --for Service/shop/cart --port 90 --path /", exitError, "shop/cart-v2: DENY"},
		{"a sidecar sends plaintext to a pod address", filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel),
			cartDeploymentYAML(""), policyYAML("p", "action: DENY, rules: [{from: [{source: {namespaces: [shop]}}]}]")),
			"check . --for Deployment/shop/cart --source cluster.local/ns/shop/sa/default --port 80", exitOK, "ALLOW"},
		{"policy for the pods removed", diffInputFiles(waypointMesh()+denyAdmin, onlyWaypoint), "diff b.yaml a.yaml",
			exitDenied, "Workload/shop/cart"},
		{"waypoint deleted", diffInputFiles(withoutGateway, gatewayYAML("waypoint", "istio-waypoint", "")),
			"diff b.yaml a.yaml", exitDenied, "DENIED -> ALLOWED"},
		{"waypoint not in the input", filesFromManifests(withoutGateway), "check ." + checkAdmin, exitError,
			"the Gateway shop/waypoint exists: DENY"},
		{"policy that nothing enforces", diffInputFiles(sidecarMesh(), denyAdmin), "diff a.yaml b.yaml", exitError,
			"was not compared"},
	})
}

// TestClaimHeaders verifies that only a token sets the headers that JWT rules
// write.
func TestClaimHeaders(t *testing.T) {
	mesh := func(base, attachment string) string {
		return base + objectYAML("security.istio.io/v1", "RequestAuthentication", "jwt", "", attachment+
			", jwtRules: [{issuer: a}, {issuer: b, outputClaimToHeaders: [{header: x-role, claim: scope}]}]") +
			policyYAML("p", attachment+", rules: [{when: [{key: 'request.headers[x-role]', values: [admin]}]}]")
	}
	files := filesFromManifests(mesh(waypointMesh(), cartTargetRef))
	files["a.jwt"] = `{"iss": "a", "scope": "admin"}`
	files["b.jwt"] = `{"iss": "b", "scope": "admin"}`
	runCommandCases(t, []commandCase{
		{"without a token", files, "check . --header x-role:admin", exitDenied, "DENY"},
		{"token of another rule", files, "check . --header x-role:admin --jwt a.jwt", exitDenied, "DENY"},
		{"space-delimited claim", files, "check . --jwt b.jwt", exitOK, "ALLOW"},
		{"migration", filesFromManifests(mesh(sidecarMesh(), cartSelector)), "migrate m.yaml -n shop --trust-domain cluster.local", exitDenied,
			"ALLOWED -> DENIED"},
	})
}

// TestMigrateReportsLosses verifies that migrate names what the steps lose or
// open, and leaves alone what needs no change.
func TestMigrateReportsLosses(t *testing.T) {
	const migrate, parent = "migrate m.yaml -n shop --trust-domain cluster.local", "kind: Service, name: cart, port: 80"
	l4, l7 := policyYAML("p", cartSelector+onlyFront), policyYAML("p", cartSelector+onlyGet)
	admin := serviceYAML("admin", "") + strings.ReplaceAll(cartDeploymentYAML(""), "cart", "admin")
	mesh := func(more ...string) map[string]string {
		return filesFromManifests(append([]string{sidecarMesh()}, more...)...)
	}
	runCommandCases(t, []commandCase{
		{"L4 policy", mesh(policyYAML("p", cartSelector+
			", action: DENY, rules: [{to: [{operation: {ports: ['81']}}]}]")),
			migrate, exitOK, "!use-waypoint"},
		{"injection label", mesh(l7), migrate, exitDenied, "!Assuming"},
		{"no injection label", filesFromManifests(serviceYAML("cart", ""), cartDeploymentYAML(""), l7), migrate,
			exitDenied, "Assuming that namespace shop has sidecars"},
		{"only HTTP rules need the waypoint", mesh(admin, l7), migrate, exitDenied,
			"service cart istio.io/use-waypoint=waypoint istio.io/ingress-use-waypoint=true"},
		{"EnvoyFilter", mesh(l4, istioYAML("EnvoyFilter", "login", "configPatches: [{applyTo: HTTP_FILTER}]")), migrate,
			exitDenied, "EnvoyFilter shop/login"},
		{"route to another Service", mesh(admin, policyYAML("p", "selector: {matchLabels: {app: admin}}"+onlyGet),
			httpRouteYAML("by-path", parent, "{backendRefs: [{name: admin, port: 80}]}")), migrate, exitDenied,
			"HTTPRoute shop/by-path"},
		{"rewrite past a DENY", mesh(policyYAML("p", cartSelector+denyAdminSpec),
			rewriteRouteYAML(parent, "/manage", "/admin")),
			migrate, exitDenied, "DENIED -> ALLOWED"},
		{"competing routes that are listed for a rewrite", mesh(l7, rewriteRouteYAML(parent, "/a", "/b"),
			istioYAML("VirtualService", "v", "hosts: [cart], http: [{rewrite: {uri: /}, "+
				"route: [{destination: {host: cart}}]}]")), migrate, exitDenied, "was not compared: it competes with"},
		{"NetworkPolicy", mesh(l4, objectYAML("networking.k8s.io/v1", "NetworkPolicy", "n", "",
			"podSelector: {}, ingress: [{ports: [{port: 8080}]}]")), migrate, exitDenied, "15008"},
		{"outage between steps", mesh(policyYAML("p", cartSelector+", action: DENY, rules: [{from: [{source: "+
			"{notNamespaces: [web]}}], to: [{operation: {methods: [GET]}}]}]")), migrate, exitDenied,
			"temporarily after step"},
		{"pod opts out of ambient mode", filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel),
			serviceYAML("cart", ""),
			cartDeploymentYAML("istio.io/dataplane-mode: none"), l4), migrate, exitDenied,
			"no proxy protects its pods"},
		{"pod without a sidecar", mesh(l7, strings.ReplaceAll(cartDeploymentYAML("sidecar.istio.io/inject: 'false'"),
			"cart",
			"webhook")), migrate, exitDenied, "kubectl patch -n shop deployment webhook"},
		{"unrelated kustomization", map[string]string{
			"repo/m.yaml":                  sidecarMesh() + l7,
			"repo/crds/kustomization.yaml": "resources: [https://example.com/crds]\nimages: []",
		}, "migrate repo -n shop --trust-domain cluster.local", exitDenied, "Run these steps"},
	})
}

func TestMigrateOutputPassesLint(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	runMigrate(t, sidecarMesh()+
		policyYAML("p", cartSelector+", rules: [{from: [{source: {principals: ["+frontPrincipal+"]}}]}, "+
			"{from: [{source: {namespaces: [ops]}}], to: [{operation: {methods: [GET]}}]}]"), dir)
	after := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("")
	expectAuthzOutput(t, exitOK, "0 warnings", "lint", tempFile(t, "after.yaml", after), dir)
}

func TestCSVHeaderIsNotASkippedLine(t *testing.T) {
	log := "timestamp,method,path,code,cluster\n" +
		"2026-12-20 09:00:00,GET,/cart,200,inbound-vip|80|http|cart.shop.svc.cluster.local\n"
	out, code := runAuthz(t, "replay", "-f", tempFile(t, "p.yaml", policyYAML("p", cartTargetRef+onlyGet)),
		tempFile(t, "log.csv", log))
	if code != exitOK || strings.Contains(out, "skipped") {
		t.Errorf("replay exited with %d and printed %q, want 0 and no skipped line", code, out)
	}
}

// TestMutualTLSModes covers results of istiod that generated meshes revealed.
func TestMutualTLSModes(t *testing.T) {
	peer := func(name, spec string) string {
		return objectYAML("security.istio.io/v1", "PeerAuthentication", name, "", spec)
	}
	disable, strict := peer("default", "mtls: {mode: DISABLE}"), peer("default", "mtls: {mode: STRICT}")
	const check = "check . --for Service/shop/cart --source cluster.local/ns/shop/sa/default"
	runCommandCases(t, []commandCase{
		{"the namespace's mode decides what a sidecar sends", filesFromManifests(sidecarMesh(), disable,
			peer("cart", cartSelector+", mtls: {mode: STRICT}")), check, exitDenied, "requires mutual TLS"},
		{"a DestinationRule sends plaintext to a STRICT pod", filesFromManifests(sidecarMesh(), strict,
			istioYAML("DestinationRule", "plain", "host: cart, trafficPolicy: {tls: {mode: DISABLE}}")), check,
			exitError, "DestinationRule shop/plain"},
	})
}
