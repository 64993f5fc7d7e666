package authzcmd

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	checkCart = "check m.yaml --for Service/shop/cart --source other/x"
	onlyWeb   = ", rules: [{from: [{source: {namespaces: [web]}}]}]"
	httpEdge  = "gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]"
)

func deploymentYAML(name, account string) string {
	_, app, _ := strings.Cut(name, "/")
	return objectYAML("apps/v1", "Deployment", name, "", "selector: {}, template: {metadata: {labels: {app: "+app+
		"}}, spec: {serviceAccountName: "+account+", containers: [{name: a}]}}")
}

func edgeYAML(name, spec string) string {
	return objectYAML("gateway.networking.k8s.io/v1", "Gateway", name, "", spec)
}

func TestAbsenceIsNotEvidence(t *testing.T) {
	cart := serviceYAML("cart", "") + cartDeploymentYAML("")
	noGateway := shopNamespaceYAML(useWaypointLabels) + cart + policyYAML("p", cartTargetRef+onlyWeb)
	entry := istioYAML("ServiceEntry", "legacy", "hosts: [legacy.example], ports: [{number: 80, name: http}]")
	blog := objectYAML("v1", "Namespace", "blog", "", "") + deploymentYAML("blog/blog", "blog") +
		gatewayYAML("blog/waypoint", "istio-waypoint", "")
	besideBlog := filesFromManifests(blog, serviceYAML("cart", ""), policyYAML("p", cartSelector+onlyWeb))
	unplaced := strings.ReplaceAll(cart+policyYAML("p", cartSelector+onlyWeb), "namespace: shop, ", "")
	runCommandCases(t, []commandCase{
		{"ingress in another namespace", filesFromManifests(noGateway, edgeYAML("edge/edge", httpEdge)), checkCart,
			exitError, "if the Gateway shop/waypoint exists: DENY"},
		{"ingress in the same namespace", filesFromManifests(noGateway, edgeYAML("edge", httpEdge)), checkCart,
			exitError, "if the Gateway shop/waypoint exists: DENY"},
		{"waypoint is named", filesFromManifests(noGateway), checkCart + " --waypoint shop/waypoint", exitDenied, "DENY"},
		{"waypoint is ruled out", filesFromManifests(noGateway), checkCart + " --waypoint none", exitOK, "ALLOW"},
		{"ServiceEntry", filesFromManifests(noGateway, entry, policyYAML("d", waypointTargetRef+denyAllSpec)),
			"check m.yaml --for ServiceEntry/shop/legacy", exitError, "DEPENDS"},
		{"no Namespace", filesFromManifests(cart, policyYAML("p", cartTargetRef+onlyWeb)), checkCart, exitError,
			"if the Service uses no waypoint: ALLOW"},
		{"only policies", filesFromManifests(policyYAML("p", cartTargetRef+onlyWeb)), checkCart, exitDenied, "DENY"},
		{"only policies for this namespace", filesFromManifests(blog, policyYAML("p", cartTargetRef+onlyWeb)), checkCart,
			exitDenied, "DENY"},
		{"waypoint of another namespace", besideBlog, "check m.yaml --for Service/shop/cart --source web/front", exitOK,
			"ALLOW"},
		{"lint beside a complete namespace", besideBlog, "lint m.yaml", exitOK, "0 errors"},
		{"no namespaces", filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel), unplaced), checkCart, exitError,
			"!ALLOW"},
		{"empty input", filesFromManifests(""), checkCart, exitError, "!ALLOW"},
		{"target is not mentioned", filesFromManifests(policyYAML("blog/p", onlyWeb[2:])), checkCart + " -o json", exitOK,
			"Service/shop/cart is not in the input"},
	})
}

func TestRareTopologies(t *testing.T) {
	edgePolicy := policyYAML("p", "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: edge}]"+onlyWeb)
	const mutual = "{name: m, port: 443, protocol: HTTPS, tls: {options: " +
		"{gateway.istio.io/tls-terminate-mode: ISTIO_MUTUAL}}}, "
	both := filesFromManifests(edgeYAML("edge", strings.Replace(httpEdge, "[", "["+mutual, 1)), edgePolicy)
	const checkEdge = "check m.yaml --for Gateway/shop/edge --source web/front"
	classic := filesFromManifests(policyYAML("p", "selector: {matchLabels: {istio: ingressgateway}}"+onlyWeb),
		istioYAML("Gateway", "in", "selector: {istio: ingressgateway}, servers: [{port: {number: 80, protocol: HTTP}}]"))
	repeated := istioYAML("ServiceEntry", "web/cart", "hosts: [cart.shop.svc.cluster.local], resolution: DNS, "+
		"ports: [{number: 80, name: http, protocol: HTTP}]")
	peer := func(year, mode string) string {
		return strings.Replace(objectYAML("security.istio.io/v1", "PeerAuthentication", "p"+year, "",
			"mtls: {mode: "+mode+"}"), "labels:", "creationTimestamp: '"+year+"-01-01T00:00:00Z', labels:", 1)
	}
	const checkEntry = "check m.yaml --for ServiceEntry/web/cart --source other/x"
	runCommandCases(t, []commandCase{
		{"plain listener", filesFromManifests(edgeYAML("edge", httpEdge), edgePolicy), checkEdge, exitDenied, "DENY"},
		{"mixed listeners", both, checkEdge + " -o json", exitError, "--port 80, or --port 443"},
		{"mutual listener", both, checkEdge + " --port 443", exitOK, "ALLOW"},
		{"plain server", classic, "check m.yaml --source web/front", exitDenied, "DENY"},
		{"entry for a Service", filesFromManifests(sidecarMesh(), repeated, policyYAML("p", cartSelector+onlyWeb)),
			checkEntry, exitDenied, "sidecar"},
		{"entry hides the Service", filesFromManifests(sidecarMesh(), repeated, policyYAML("p", cartSelector+onlyWeb),
			objectYAML("v1", "Namespace", "web", sidecarInjectionLabel, "")),
			"check m.yaml --for Service/shop/cart --source web/front", exitError, "instead of the Service"},
		{"entry for a missing Service", filesFromManifests(repeated, policyYAML("p", cartSelector+onlyWeb)), checkEntry,
			exitError, "repeats the host"},
		{"oldest PeerAuthentication wins", filesFromManifests(sidecarMesh(), peer("2025", "PERMISSIVE"),
			peer("2024", "STRICT")), "check m.yaml --for Service/shop/cart", exitDenied, "shop/p2024"},
		{"revision beside ambient", filesFromManifests(shopNamespaceYAML(ambientLabel+", istio.io/rev: stable"),
			serviceYAML("cart", ""), cartDeploymentYAML(""), policyYAML("p", cartSelector+denyAdminSpec)),
			checkCart + " --path /admin", exitDenied, "sidecar"},
	})
}

func TestDiffComparesUnseenPodsAndAccounts(t *testing.T) {
	pair := func(before, after string) map[string]string {
		return map[string]string{"a.yaml": sidecarMesh() + before, "b.yaml": sidecarMesh() + after}
	}
	const diff, noDelete = "diff a.yaml b.yaml", "action: DENY, rules: [{to: [{operation: {methods: [DELETE]}}]}]"
	front := policyYAML("p", cartSelector+onlyFront)
	web := policyYAML("p", cartSelector+onlyWeb)
	runCommandCases(t, []commandCase{
		{"policy gets a selector", pair(policyYAML("d", noDelete), policyYAML("d", cartSelector+", "+noDelete)), diff,
			exitDenied, "Workload/shop/*"},
		{"client is added", pair(web, web+deploymentYAML("web/front", "front")), diff, exitOK, "no "},
		{"account is listed", pair(front+deploymentYAML("web/front", "front"), front+deploymentYAML("web/front", "new")),
			diff, exitDenied, "ALLOWED -> DENIED"},
		{"account does not matter", pair(web+deploymentYAML("web/front", "front"), web+deploymentYAML("web/front", "new")),
			diff, exitOK, "no decision changes"},
	})
}

func TestMigrateSummarizesStrict(t *testing.T) {
	t.Chdir(t.TempDir())
	text := shopNamespaceYAML(sidecarInjectionLabel) +
		objectYAML("security.istio.io/v1", "PeerAuthentication", "default", "", "mtls: {mode: STRICT}") +
		policyYAML("p", "rules: [{from: [{source: {namespaces: [shop]}}]}, {to: [{operation: {methods: [GET]}}]}]")
	for _, name := range []string{"cart", "mail"} {
		text += serviceYAML(name, "") + deploymentYAML("shop/"+name, name)
	}
	testutil.WriteFile(t, "m.yaml", text)
	out, _ := runForStdout(t, "migrate", "m.yaml", "-n", "shop", "--trust-domain", "cluster.local")
	if n := strings.Count(out, "STRICT") + strings.Count(out, "requires mutual TLS"); n != 1 {
		t.Errorf("the report mentions STRICT %d times, want once:\n%s", n, out)
	}
	var destination string
	for line := range strings.Lines(out) {
		if !strings.HasPrefix(line, "    ") {
			destination = line
		} else if strings.Contains(destination, "/mail ") && strings.Contains(line, "Workload shop/cart") {
			t.Errorf("a change for mail names the pods of cart: %s", line)
		}
	}
}

// TestNextStepWorks follows the advice of each result that is not definite.
func TestNextStepWorks(t *testing.T) {
	cart := serviceYAML("cart", "") + cartDeploymentYAML("") + deploymentYAML("shop/front", "front")
	filter := istioYAML("EnvoyFilter", "login", "configPatches: [{applyTo: HTTP_FILTER}]")
	for name, text := range map[string]string{
		"Namespace is labeled with kubectl": shopNamespaceYAML("") + cart + policyYAML("p", cartSelector+onlyGet),
		"waypoint is created with istioctl": shopNamespaceYAML(useWaypointLabels) + cart +
			policyYAML("p", cartTargetRef+onlyWeb),
		"Namespace is missing":    cart + policyYAML("p", cartTargetRef+onlyWeb) + policyYAML("q", cartSelector+onlyGet),
		"object is not evaluated": sidecarMesh() + filter + policyYAML("p", cartSelector+onlyGet),
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "m.yaml", text)
			const check = "check m.yaml --for Service/shop/cart --source shop/front "
			out, _ := runForStdout(t, strings.Fields(check)...)
			if !strings.HasPrefix(out, "DEPENDS") || strings.Count(out, "\n  if ") > 3 {
				t.Errorf("output = %q, want DEPENDS with at most three cases", out)
			}
			out, _ = runForStdout(t, strings.Fields(check+"-o json")...)
			_, offers, found := strings.Cut(out, " --")
			if !found {
				t.Fatalf("output = %q, want a note with flags", out)
			}
			offers, _, _ = strings.Cut("--"+offers, `"`)
			for flags := range strings.SplitSeq(offers, ", or ") {
				if out, code := runForStdout(t, strings.Fields(check+flags)...); code == exitError {
					t.Errorf("with %s, output = %q, want ALLOW or DENY", flags, out)
				}
			}
		})
	}
}
