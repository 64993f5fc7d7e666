package authzcmd

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A generatedMesh has the Service shop/cart behind a waypoint. Its policies are meant to
// allow only frontPrincipal, and a scraper on the metrics port of the pods.
type generatedMesh struct {
	namespace, workload, gateway, rest string
	hasScraper, hasWaypointForPods     bool
	// namesOtherClients is true if a policy for the pods names clients that come through
	// the waypoint. That deserves a warning even if the mesh works.
	namesOtherClients bool
}

func (m *generatedMesh) whole() string { return m.namespace + m.workload + m.gateway + m.rest }

// partial returns the mesh without each of the objects that are often kept elsewhere.
func (m *generatedMesh) partial() map[string]string {
	return map[string]string{
		"Namespace": m.workload + m.gateway + m.rest,
		"workload":  m.namespace + m.gateway + m.rest,
		"Gateway":   m.namespace + m.workload + m.rest,
	}
}

func oneOf(r *rand.Rand, choices ...string) string { return choices[r.IntN(len(choices))] }

func podRuleYAML(source, operation string) string {
	var parts []string
	if source != "" {
		parts = append(parts, "from: [{source: {"+source+"}}]")
	}
	if operation != "" {
		parts = append(parts, "to: [{operation: {"+operation+"}}]")
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

func generateMesh(r *rand.Rand) *generatedMesh {
	m := &generatedMesh{}
	waypoint := oneOf(r, "shop/waypoint", "shop/waypoint", "shop/cart-proxy", "infra/shared")
	m.addObjects(r, waypoint)
	m.addClientPolicy(r, waypoint)
	m.addPodPolicies(r, waypoint)
	return m
}

func (m *generatedMesh) addObjects(r *rand.Rand, waypoint string) {
	namespace, name, _ := strings.Cut(waypoint, "/")
	traffic := oneOf(r, "service", "service", "service", "all")
	m.hasWaypointForPods = traffic == "all"
	m.gateway = gatewayYAML(waypoint,
		"istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {from: All}}}]",
		"istio.io/waypoint-for: "+traffic)
	enrollment := "istio.io/use-waypoint: " + name + ", istio.io/use-waypoint-namespace: " + namespace
	serviceLabels := oneOf(r, "", enrollment)
	if serviceLabels == "" {
		m.namespace = shopNamespaceYAML(ambientLabel + ", " + enrollment)
	} else {
		m.namespace = shopNamespaceYAML(ambientLabel)
		// A neighbor without a waypoint sees its clients.
		m.rest += oneOf(r, "", serviceYAML("db", "")+
			allowRulesYAML("db", "selector: {matchLabels: {app: db}}", podRuleYAML("serviceAccounts: [cart]", "")))
	}
	m.workload = objectYAML("apps/v1", "Deployment", "cart", "", "selector: {}, template: {metadata: {labels: {app: cart, tier: back}}, "+
		"spec: {serviceAccountName: cart, containers: [{name: app, ports: [{name: web, containerPort: 8080}]}]}}")
	m.rest += objectYAML("v1", "Service", "cart", serviceLabels,
		"selector: {app: cart}, ports: [{name: http, port: 80, targetPort: "+oneOf(r, "8080", "8080", "web")+"}]")
}

func (m *generatedMesh) addClientPolicy(r *rand.Rand, waypoint string) {
	namespace, name, _ := strings.Cut(waypoint, "/")
	onGateway := strings.Replace(waypointTargetRef, "name: waypoint", "name: "+name, 1)
	front := "principals: [" + frontPrincipal + "]"
	atService := allowRulesYAML("clients", cartTargetRef, podRuleYAML(front, oneOf(r, "", "methods: [GET]")))
	m.rest += oneOf(r,
		atService,
		atService+policyYAML(namespace+"/closed", onGateway),
		allowRulesYAML(namespace+"/clients", onGateway, podRuleYAML(front, "")),
		requestAuthnYAML(cartTargetRef)+allowRulesYAML("clients", cartTargetRef, podRuleYAML(front+`, requestPrincipals: ["a/*"]`, "")),
	)
}

func (m *generatedMesh) addPodPolicies(r *rand.Rand, waypoint string) {
	namespace, name, _ := strings.Cut(waypoint, "/")
	principal := "cluster.local/ns/" + namespace + "/sa/" + name
	source := "principals: [" + principal + "]"
	m.rest += oneOf(r, "", "", policyYAML("nothing", ""), policyYAML("istio-system/nothing", ""), policyYAML("nothing", cartSelector))

	const metrics = `ports: ["9090"]`
	if r.IntN(2) == 0 {
		m.hasScraper = true
		scraper := oneOf(r, "", "namespaces: [monitoring]", "ipBlocks: [10.1.0.0/16]")
		m.rest += allowRulesYAML("metrics", oneOf(r, cartSelector, cartSelector, "action: ALLOW"), podRuleYAML(scraper, metrics))
	}

	m.addPodDenyPolicy(r, waypoint, principal)

	attachment := oneOf(r, cartSelector, cartSelector, "selector: {matchLabels: {tier: back}}", "action: ALLOW")
	admit := func(rule string) string { return allowRulesYAML("pods", attachment, rule) }
	switch r.IntN(8) {
	case 0, 1, 2, 3:
		m.rest += admit(oneOf(r,
			podRuleYAML(source, ""),
			podRuleYAML(source, `ports: ["8080"]`),
			podRuleYAML("serviceAccounts: ["+waypoint+"]", ""),
			podRuleYAML(`principals: ["*/ns/`+namespace+"/sa/"+name+`"]`, ""),
			"{when: [{key: source.principal, values: ["+principal+"]}]}",
		))
	case 4:
		m.rest += admit(oneOf(r, podRuleYAML(source, `ports: ["80"]`), podRuleYAML(source, "methods: [GET]")))
	case 5:
		m.namesOtherClients = true
		m.rest += oneOf(r,
			admit(podRuleYAML("principals: ["+frontPrincipal+"]", "")),
			admit(podRuleYAML("principals: [cluster.local/ns/istio-system/sa/"+name+"]", "")),
			admit(podRuleYAML("namespaces: [shop, web]", "")),
			allowRulesYAML("pods", cartSelector+", action: DENY", podRuleYAML("notNamespaces: [web]", "")),
		)
	}
}

// addPodDenyPolicy adds a DENY policy for the metrics port, the one that Istio recommends
// to make the waypoint mandatory, one that closes the application's port, or none.
func (m *generatedMesh) addPodDenyPolicy(r *rand.Rand, waypoint, principal string) {
	deny := func(rules ...string) string {
		selector := cartSelector + ", "
		if hasNeighbor := strings.Contains(m.rest, "app: db"); !hasNeighbor {
			selector = oneOf(r, selector, "")
		}
		return allowRulesYAML("deny", selector+"action: DENY", rules...)
	}
	metrics := podRuleYAML(oneOf(r, "notNamespaces: [monitoring]", "namespaces: [shop, infra]"), `ports: ["9090"]`)
	mandatory := oneOf(r,
		podRuleYAML("notPrincipals: ["+principal+"]", ""),
		podRuleYAML("notPrincipals: ["+principal+"]", `ports: ["8080"]`),
		podRuleYAML("notPrincipals: ["+principal+", cluster.local/ns/monitoring/sa/prometheus]", ""),
		podRuleYAML("notServiceAccounts: ["+waypoint+"]", ""),
		"{when: [{key: source.principal, notValues: ["+principal+"]}]}",
	)
	switch r.IntN(8) {
	case 0, 1:
		m.rest += deny(mandatory)
	case 2:
		m.rest += deny(podRuleYAML("notNamespaces: [monitoring]", `ports: ["8080"]`))
	case 3:
		// A waypoint for pod IPs hides the scraper too.
		m.namesOtherClients = m.hasWaypointForPods
		m.rest += oneOf(r, deny(metrics), deny(mandatory, metrics))
	}
}

// TestLintAgreesWithCheck lints generated meshes, whole and with one object missing. check
// on the whole mesh says whether it locks the intended client out, or is correct.
func TestLintAgreesWithCheck(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "mesh.yaml")
	run := func(mesh, command string) (string, int) {
		testutil.WriteFile(t, file, mesh)
		out, code := runForStdout(t, append(strings.Fields(command), "-f", file)...)
		if code != exitOK && code != exitDenied {
			t.Fatalf("%s exited with %d:\n%s\ninput:\n%s", command, code, out, mesh)
		}
		return out, code
	}
	const (
		toCart = `--for Service/shop/cart --jwt {"iss":"a","sub":"b"} --source `
		toPods = "--for Deployment/shop/cart --port 8080 --source "
		scrape = "--for Deployment/shop/cart --port 9090 --source monitoring/prometheus --source-ip 10.1.0.1"
	)
	var correct, lockouts, partial, found int
	for seed := range testutil.Scaled[uint64](600) {
		m := generateMesh(rand.New(rand.NewPCG(seed, 0)))
		allows := func(flags string) bool {
			_, code := run(m.whole(), "check "+flags)
			return code == exitOK
		}
		switch {
		case !allows(toCart + frontPrincipal):
			lockouts++
			if out, code := run(m.whole(), "lint"); code != exitDenied || !strings.Contains(out, "[waypoint-denied]") {
				t.Errorf("seed %d: lint exited with %d, want 1 and waypoint-denied:\n%s\ninput:\n%s", seed, code, out, m.whole())
			}
			for _, mesh := range m.partial() {
				partial++
				if out, _ := run(mesh, "lint"); strings.Contains(out, "[waypoint-denied]") {
					found++
				}
			}
		case allows(toCart + "dev/stranger"), m.hasWaypointForPods && allows(toPods+"dev/stranger"):
			// The waypoint is open.
		case m.namesOtherClients, m.hasScraper && !allows(scrape):
			// A policy for the pods does not work as written.
		default:
			correct++
			inputs := m.partial()
			inputs["nothing"] = m.whole()
			for missing, mesh := range inputs {
				if out, code := run(mesh, "lint"); code != exitOK {
					t.Errorf("seed %d, with %s missing: lint fails a correct mesh:\n%s\ninput:\n%s", seed, missing, out, mesh)
				}
			}
		}
	}
	summary := fmt.Sprintf("%d correct meshes and %d lockouts; with an object missing, lint finds %d of %d", correct, lockouts, found, partial)
	t.Log(summary)
	if correct == 0 || lockouts == 0 || found*10 < partial*9 {
		t.Errorf("%s, want meshes of both kinds, and nine tenths", summary)
	}
}
