package authzcmd

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// These YAML fragments are used to build small test meshes.

const (
	ambientLabel          = "istio.io/dataplane-mode: ambient"
	useWaypointLabels     = ambientLabel + ", istio.io/use-waypoint: waypoint"
	sidecarInjectionLabel = "istio-injection: enabled"
	cartTargetRef         = `targetRefs: [{kind: Service, group: "", name: cart}]`
	waypointTargetRef     = "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]"
	gatewayClassTargetRef = "targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}]"
	cartSelector          = "selector: {matchLabels: {app: cart}}"
	denyAllSpec           = ", action: DENY, rules: [{}]"
	denyAdminSpec         = `, action: DENY, rules: [{to: [{operation: {paths: ["/admin*"]}}]}]`
	frontPrincipal        = "cluster.local/ns/web/sa/front"
)

// objectYAML returns a YAML document for a Kubernetes resource. The resource is
// in namespace shop unless name has the form namespace/name.
func objectYAML(version, kind, name, labels, spec string) string {
	namespace, name, ok := strings.Cut(name, "/")
	if !ok {
		namespace, name = "shop", namespace
	}
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: {name: %s, namespace: %s, labels: {%s}}\nspec: {%s}\n",
		version, kind, name, namespace, labels, spec)
}

func shopNamespaceYAML(labels string) string {
	return objectYAML("v1", "Namespace", "shop", labels, "")
}

func serviceYAML(name, more string) string {
	return objectYAML("v1", "Service", name, "",
		more+"selector: {app: "+name+"}, ports: [{name: http, port: 80, targetPort: 8080}]")
}

func cartDeploymentYAML(labels string) string {
	return objectYAML("apps/v1", "Deployment", "cart", "",
		"selector: {}, template: {metadata: {labels: {app: cart, "+labels+"}}, spec: {containers: [{name: a}]}}")
}

func gatewayYAML(name, class, labels string) string {
	return objectYAML("gateway.networking.k8s.io/v1", "Gateway", name, labels, "gatewayClassName: "+class)
}

func policyYAML(name, spec string) string {
	return objectYAML("security.istio.io/v1", "AuthorizationPolicy", name, "", spec)
}

func requestAuthnYAML(spec string) string {
	return objectYAML("security.istio.io/v1", "RequestAuthentication", "tokens", "",
		spec+", jwtRules: [{issuer: a, jwksUri: 'https://a.example/keys'}]")
}

// rewriteRouteYAML returns an HTTPRoute that sends requests to the cart Service
// and rewrites their path prefix. The arguments from and to are the old and the
// new prefix.
func rewriteRouteYAML(parent, from, to string) string {
	return objectYAML("gateway.networking.k8s.io/v1", "HTTPRoute", "r", "",
		"parentRefs: [{"+parent+"}], rules: [{matches: [{path: {value: "+from+"}}], backendRefs: [{name: cart}], "+
			"filters: [{type: URLRewrite, urlRewrite: {path: {replacePrefixMatch: "+to+"}}}]}]")
}

// A commandCase is a test case that runs an authz subcommand on a set of files
// and checks its exit code and output.
type commandCase struct {
	name         string
	files        map[string]string
	command      string
	wantExitCode int
	// wantOutput is a substring of the expected output. With a leading "!", the
	// rest must not appear in the output.
	wantOutput string
}

func runCommandCases(t *testing.T, all []commandCase) {
	t.Helper()
	for _, c := range all {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			for name, text := range c.files {
				testutil.WriteFile(t, name, text)
			}
			here, err := os.Getwd()
			testutil.NoError(t, err)
			args := strings.Fields(c.command)
			for i := range args {
				args[i] = strings.ReplaceAll(args[i], "$PWD", here)
			}
			out, code := runForStdout(t, args...)
			want, not := strings.CutPrefix(c.wantOutput, "!")
			if code != c.wantExitCode || strings.Contains(out, want) == not {
				t.Errorf("waypoint authz %s: want %q and exit code %d, got %d:\n%s", c.command, c.wantOutput,
					c.wantExitCode, code, out)
			}
		})
	}
}

func filesFromManifests(objects ...string) map[string]string {
	return map[string]string{"m.yaml": strings.Join(objects, "")}
}

// diffInputFiles returns the old and the new input file for "waypoint authz
// diff". The old file, a.yaml, contains the manifests in the first argument.
// The new file, b.yaml, contains those of both arguments.
func diffInputFiles(before, more string) map[string]string {
	return map[string]string{"a.yaml": before, "b.yaml": before + more}
}

// TestCheckFindsEveryEnforcingProxy verifies that check considers every proxy
// that could deny a request, however the manifests put that proxy on the
// request path.
func TestCheckFindsEveryEnforcingProxy(t *testing.T) {
	const cart = "check m.yaml --for Service/shop/cart"
	class, headless := policyYAML("istio-system/all", gatewayClassTargetRef+denyAllSpec),
		serviceYAML("cart", "clusterIP: None, ")
	ingress := shopNamespaceYAML(sidecarInjectionLabel) + serviceYAML("cart", "") + gatewayYAML("in", "istio", "") +
		gatewayYAML("other", "istio", "") + policyYAML("d", cartSelector+denyAdminSpec) +
		rewriteRouteYAML("name: in", "/public", "/admin")
	runCommandCases(t, []commandCase{
		{"a class alone", filesFromManifests(class), "check m.yaml", exitDenied, "istio-system/all"},
		{
			"the waypoint of the Namespace", filesFromManifests(shopNamespaceYAML(useWaypointLabels),
				gatewayYAML("other", "istio-waypoint", ""), policyYAML("d", waypointTargetRef+denyAllSpec)),
			"check m.yaml --for Service/shop/cart", exitError, "shop/waypoint exists: DENY: policy shop/d",
		},
		{
			"a waypoint that pods name", filesFromManifests(shopNamespaceYAML(ambientLabel),
				cartDeploymentYAML("istio.io/use-waypoint: waypoint"), policyYAML("d", waypointTargetRef+denyAllSpec)),
			"check m.yaml --for Deployment/shop/cart", exitError, "handles workloads: DENY: policy shop/d",
		},
		{
			"headless, a waypoint for workloads", filesFromManifests(shopNamespaceYAML(useWaypointLabels), headless,
				gatewayYAML("waypoint", "istio-waypoint", "istio.io/waypoint-for: workload"),
				policyYAML("d", waypointTargetRef+denyAllSpec)), cart, exitDenied, "shop/d",
		},
		{
			"headless, one for services", filesFromManifests(shopNamespaceYAML(useWaypointLabels), headless,
				gatewayYAML("waypoint", "istio-waypoint", ""), policyYAML("d", cartTargetRef+denyAllSpec)), cart,
			exitOK, "ALLOW",
		},
		{
			"pods with a revision", filesFromManifests(shopNamespaceYAML(""), serviceYAML("cart", ""),
				cartDeploymentYAML("istio.io/rev: canary"), policyYAML("d", "")), cart, exitDenied, "sidecar",
		},
		{
			"no injection in the Namespace",
			filesFromManifests(shopNamespaceYAML(ambientLabel+", istio-injection: disabled"),
				serviceYAML("cart", ""), cartDeploymentYAML(`sidecar.istio.io/inject: "true"`), policyYAML("d", "")),
			cart, exitDenied, "ztunnel",
		},
		{
			"labels of a Gateway", filesFromManifests(gatewayYAML("in", "istio", "team: a"),
				policyYAML("d", "selector: {matchLabels: {team: a}}")), "check m.yaml --for Gateway/shop/in",
			exitDenied, "gateway shop/in",
		},
		{
			"a gateway by another label", filesFromManifests(shopNamespaceYAML(ambientLabel),
				policyYAML("d",
					"selector: {matchLabels: {app.kubernetes.io/name: internal-ingressgateway}}, action: DENY, "+
						"rules: [{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}]")),
			"check m.yaml --remote-ip 192.0.2.1", exitDenied, "the gateway of",
		},
		{
			"the routes of a gateway", filesFromManifests(ingress),
			cart + " --path /public --source cluster.local/ns/shop/sa/in-istio", exitDenied, "shop/d",
		},
		{
			"are not those of another", filesFromManifests(ingress),
			cart + " --path /public --source cluster.local/ns/shop/sa/other-istio", exitOK, "ALLOW",
		},
		{
			"two rewrites", filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel+
				", istio.io/use-waypoint: waypoint, istio.io/ingress-use-waypoint: 'true'"), serviceYAML("cart", ""),
				gatewayYAML("in", "istio", ""), policyYAML("d", cartSelector+denyAdminSpec),
				gatewayYAML("waypoint", "istio-waypoint", ""), rewriteRouteYAML("name: in", "/a", "/b"),
				rewriteRouteYAML("kind: Service, name: cart", "/b", "/admin")),
			cart + " --path /a --source cluster.local/ns/shop/sa/in-istio", exitDenied, "shop/d",
		},
	})
}

// TestDiffDetectsIndirectChanges verifies that diff reports decision changes
// that are caused by a GatewayClass policy, a workload waypoint, a
// namespace-wide policy or a route.
func TestDiffDetectsIndirectChanges(t *testing.T) {
	const diff = "diff a.yaml b.yaml"
	class := policyYAML("istio-system/all", gatewayClassTargetRef+denyAllSpec)
	guarded := shopNamespaceYAML(sidecarInjectionLabel) + serviceYAML("cart", "") +
		policyYAML("d", cartSelector+denyAdminSpec)
	classic := objectYAML("networking.istio.io/v1", "VirtualService", "r", "",
		"gateways: [web], hosts: ['*'], http: [{match: [{uri: {prefix: /open/}}], rewrite: {uri: /}, route: "+
			"[{destination: {host: cart}}]}]")
	runCommandCases(t, []commandCase{
		{"a class", diffInputFiles(serviceYAML("cart", ""), class), diff, exitDenied, "Service/shop/cart"},
		{"a class alone", diffInputFiles("", class), diff, exitDenied, "ALLOWED -> DENIED"},
		{
			"a waypoint for workloads", diffInputFiles(shopNamespaceYAML(useWaypointLabels)+serviceYAML("cart", "")+
				cartDeploymentYAML("")+gatewayYAML("waypoint", "istio-waypoint", "istio.io/waypoint-for: workload"),
				policyYAML("d", waypointTargetRef+denyAllSpec)), diff, exitDenied, "Workload/shop/cart",
		},
		{
			"the other pods of a namespace", diffInputFiles(policyYAML("open", cartSelector+", rules: [{}]"),
				policyYAML("nothing", "")), diff, exitDenied, "--for 'Workload/shop/*'",
		},
		{
			"a route", diffInputFiles(guarded+gatewayYAML("in", "istio", ""),
				rewriteRouteYAML("name: in", "/public", "/admin")), diff, exitDenied, "GET /public",
		},
		{"a route of the classic gateway", diffInputFiles(guarded, classic), diff, exitDenied, "GET /open/admin"},
	})
}

// TestLintFindingsAreAccurate verifies that lint reports real problems and does
// not warn about intentional configuration.
func TestLintFindingsAreAccurate(t *testing.T) {
	const lint = "lint m.yaml"
	whole := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("") +
		gatewayYAML("waypoint", "istio-waypoint", "")
	client := "{from: [{source: {principals: [" + frontPrincipal + "]}}]}"
	paths := func(action, path string) map[string]string {
		return filesFromManifests(policyYAML("p",
			cartTargetRef+", action: "+action+", rules: [{to: [{operation: {paths: ['"+path+"']}}]}]"))
	}
	runCommandCases(t, []commandCase{
		{
			"tokens at a ztunnel", filesFromManifests(whole, requestAuthnYAML(cartSelector)), lint, exitDenied,
			"RequestAuthentication shop/tokens spec.selector [l7-at-ztunnel]",
		},
		{
			"tokens for no pod",
			filesFromManifests(whole, requestAuthnYAML("selector: {matchLabels: {app: carts}}")), lint,
			exitOK, "[selects-nothing]",
		},
		{
			"tokens without a waypoint", filesFromManifests(shopNamespaceYAML(ambientLabel), serviceYAML("cart", ""),
				gatewayYAML("waypoint", "istio-waypoint", ""), requestAuthnYAML(cartTargetRef)), lint, exitOK,
			"[target-without-waypoint]",
		},
		{
			"a provider of the mesh, and another", filesFromManifests(policyYAML("istio-system/a",
				"action: CUSTOM, provider: {name: a}, rules: [{}]"),
				policyYAML("b", "action: CUSTOM, provider: {name: b}, rules: [{}]")), lint, exitDenied,
			"[custom-providers]",
		},
		{
			"another trust domain, without pods", filesFromManifests("trustDomain: corp.example\n",
				shopNamespaceYAML(ambientLabel), policyYAML("p", cartSelector+", rules: ["+client+"]")), lint,
			exitDenied, "[foreign-domain-at-ztunnel]",
		},
		{
			"a Service of another repository", filesFromManifests(serviceYAML("billing", ""),
				policyYAML("p", cartTargetRef+", rules: ["+client+"]")), lint, exitOK, "0 errors, 0 warnings, 0 notes",
		},
		{
			"a slip in its name", filesFromManifests(serviceYAML("carts", ""),
				policyYAML("p", cartTargetRef+", rules: ["+client+"]")), lint, exitDenied, "[target-missing]",
		},
		{
			"the pods of a Gateway", filesFromManifests(whole, gatewayYAML("in", "istio", "team: a"),
				policyYAML("p", "selector: {matchLabels: {team: a}}")), lint, exitOK, "!selects-nothing",
		},
		{
			"a name that says who else is denied", filesFromManifests(policyYAML("deny-all-but-front",
				cartTargetRef+", rules: ["+client+"]")), lint, exitOK, "!name-says-deny",
		},
		{
			"metrics beside a client", filesFromManifests(policyYAML("p",
				cartSelector+", rules: ["+client+", {to: [{operation: {ports: ['15020']}}]}]")), lint, exitOK,
			"!rules-or-trap",
		},
		{
			"an exception that a rule takes up", filesFromManifests(policyYAML("p",
				cartTargetRef+
					", rules: [{to: [{operation: {notMethods: [PUT]}}]}, {from: [{source: {namespaces: [web]}}], "+
					"to: [{operation: {methods: [PUT]}}]}]")), lint, exitOK, "!only-exceptions",
		},
		{
			"addresses that a gateway tells", filesFromManifests(policyYAML("p",
				cartTargetRef+", rules: [{from: [{source: {principals: ["+frontPrincipal+
					"], remoteIpBlocks: [192.0.2.0/24]}}]}]")), lint, exitOK, "!forwarded-address",
		},
		{
			"hosts at a gateway", filesFromManifests(policyYAML("p",
				"selector: {matchLabels: {istio: ingressgateway}}, rules: [{to: [{operation: {hosts: "+
					"[shop.example]}}]}]")), lint, exitOK, "!warning:",
		},
		{"no fix locks out all queries", paths("DENY", "/search?debug=1"), lint, exitDenied, "!fix:"},
		{"no fix lets in words for numbers", paths("ALLOW", "/users/[0-9]+"), lint, exitDenied, "!fix:"},
		{
			"no fix lets in longer names", paths("ALLOW", "/api(/.*)?"), lint, exitDenied,
			"fix: replace with /api and /api/*",
		},
		{
			"files by their place in the repository", paths("ALLOW", "api"), "lint $PWD -o github",
			exitDenied, "file=m.yaml,",
		},
	})
}
