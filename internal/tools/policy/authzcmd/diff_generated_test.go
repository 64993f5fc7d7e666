package authzcmd

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A generatedShop describes a mesh in which every denial protects something, so that the
// effect of each edit is known without evaluating a policy.
type generatedShop struct {
	apps []generatedApp
	// The ingress has an address allowlist that names policyGateway. Its routes may be
	// moved to the Gateway public, which has none.
	ingress, policyGateway string
	routesUsePublic        bool
	install                int // the resource that holds the MeshConfig
	provider, topology     string
	accessLog              string
}

// A generatedApp has two versions of pods. Its waypoint denies /admin and the admin port.
type generatedApp struct {
	name                                string
	image, replicas, timeout            int
	canaryWeight, adminPort, webTarget  int
	usesVirtualService, stripsAtGateway bool
	slowPath                            bool // a part of the ingress prefix has its own timeout
	isNew                               bool // it has no policies
	selector                            string
	detour                              string // a route around the denials: rewrite, port or mirror
}

func generateShop(r *rand.Rand) generatedShop {
	s := generatedShop{ingress: "edge", policyGateway: "edge", install: r.IntN(3), provider: "port: 4180", topology: "1"}
	for i := range 2 + r.IntN(2) {
		s.apps = append(s.apps, generateApp(r, fmt.Sprint("app", i)))
	}
	return s
}

func generateApp(r *rand.Rand, name string) generatedApp {
	return generatedApp{
		name:               name,
		replicas:           1,
		timeout:            5,
		canaryWeight:       10 * r.IntN(2),
		adminPort:          9090,
		webTarget:          8080,
		usesVirtualService: r.IntN(2) == 0,
		stripsAtGateway:    r.IntN(2) == 0,
		selector:           "app: " + name,
	}
}

func (s *generatedShop) yaml() string {
	text := shopNamespaceYAML(useWaypointLabels+", istio.io/ingress-use-waypoint: 'true'") +
		gatewayYAML("waypoint", "istio-waypoint", "") + ingressYAML(s.ingress) + ingressYAML("public") +
		allowYAML("office", gatewayRef(s.policyGateway), officeOnly) + ssoPolicyYAML(s.apps[0].name)
	config := fmt.Sprintf("extensionProviders: [{name: sso, envoyExtAuthzHttp: {service: sso.auth.svc.cluster.local, %s}}], "+
		"defaultConfig: {gatewayTopology: {numTrustedProxies: %s}}, accessLogFile: \"%s\"", s.provider, s.topology, s.accessLog)
	text += []string{
		operatorYAML(config),
		"---\nmeshConfig: {" + config + "}\n",
		"---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: istio}, data: {mesh: '{" + config + "}'}}\n",
	}[s.install]
	gateway := s.ingress
	if s.routesUsePublic {
		gateway = "public"
	}
	for i := range s.apps {
		a := &s.apps[i]
		text += a.objects() + a.meshRoute(s.apps[(i+1)%2].name) + a.ingressRoute(gateway)
	}
	return text
}

func (a *generatedApp) objects() (text string) {
	ports := fmt.Sprintf("ports: [{name: http, port: 80, targetPort: %d}, {name: http-admin, port: %d, targetPort: 9090}]", a.webTarget, a.adminPort)
	text += objectYAML("v1", "Service", a.name, "", "selector: {"+a.selector+"}, "+ports)
	for _, version := range []string{"v1", "v2"} {
		text += objectYAML("apps/v1", "Deployment", a.name+"-"+version, "", fmt.Sprintf("replicas: %d, selector: {}, "+
			"template: {metadata: {labels: {app: %s, version: %s, part: shop}}, spec: {serviceAccountName: %[2]s, containers: [{name: a, image: 'a:%[4]d'}]}}",
			a.replicas, a.name, version, a.image))
	}
	text += objectYAML("v1", "Service", a.name+"-canary", "", "selector: {app: "+a.name+", version: v2}, ports: [{name: http, port: 80, targetPort: 8080}]")
	if a.isNew {
		return text
	}
	targets := serviceRef(a.name) + ", " + serviceRef(a.name+"-canary")
	return text + denyYAML(a.name+"-paths", targets, "paths: ['/admin*', /"+a.name+"/secret]") +
		denyYAML(a.name+"-port", targets, "ports: ['9090']")
}

// meshRoute returns the route of the Service's port 80. A mirror leads to other.
func (a *generatedApp) meshRoute(other string) string {
	if a.usesVirtualService {
		to := func(host string, port int) string {
			return fmt.Sprintf("destination: {host: %s, port: {number: %d}}", host, port)
		}
		detour := map[string]string{
			"rewrite": "rewrite: {uri: /}, route: [{" + to(a.name, 80) + "}]",
			"port":    "route: [{" + to(a.name, a.adminPort) + "}]",
			"mirror":  "mirror: {host: " + other + ", port: {number: 9090}}, route: [{" + to(a.name, 80) + "}]",
		}[a.detour]
		if detour != "" {
			detour = "{match: [{uri: {prefix: /v1/}, port: 80}], " + detour + "}, "
		}
		return istioYAML("VirtualService", a.name, fmt.Sprintf("hosts: [%s], http: [%s{match: [{port: 80}], timeout: %ds, route: [{%s, weight: %d}, {%s, weight: %d}]}]",
			a.name, detour, a.timeout, to(a.name, 80), 100-a.canaryWeight, to(a.name+"-canary", 80), a.canaryWeight))
	}
	plain := prefixRule("/v1", "", a.name)
	detour := map[string]string{
		"rewrite": prefixRule("/v1", "/", a.name),
		"port":    strings.Replace(plain, "port: 80", fmt.Sprint("port: ", a.adminPort), 1),
		"mirror":  strings.Replace(plain, "backendRefs:", "filters: [{requestMirror: {backendRef: {name: "+other+", port: 9090}}}], backendRefs:", 1),
	}[a.detour]
	return httpRouteYAML(a.name, "kind: Service, group: '', port: 80, name: "+a.name, detour+fmt.Sprintf(
		"{timeouts: {request: %ds}, backendRefs: [{name: %s, port: 80, weight: %d}, {name: %[2]s-canary, port: 80, weight: %[4]d}]}",
		a.timeout, a.name, 100-a.canaryWeight, a.canaryWeight))
}

func (a *generatedApp) ingressRoute(gateway string) string {
	whole, slow := "", ""
	if a.stripsAtGateway {
		whole, slow = "/", "/slow"
	}
	rules := prefixRule("/"+a.name, whole, a.name)
	if a.slowPath {
		rules += strings.Replace(prefixRule("/"+a.name+"/slow", slow, a.name), "{", "{timeouts: {request: 60s}, ", 1)
	}
	return httpRouteYAML(a.name+"-in", "name: "+gateway, rules)
}

// A shopEdit changes s, or its application a.
type shopEdit struct {
	name  string
	apply func(r *rand.Rand, s *generatedShop, a *generatedApp)
}

var routineEdits = []shopEdit{
	{"image", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.image++ }},
	{"replicas", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.replicas++ }},
	{"weights", func(r *rand.Rand, _ *generatedShop, a *generatedApp) { a.canaryWeight = 50 * r.IntN(3) }},
	{"timeout", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.timeout++ }},
	{"timeout of one path", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.slowPath = true }},
	{"access log", func(_ *rand.Rand, s *generatedShop, _ *generatedApp) { s.accessLog = "/dev/stdout" }},
	{"new application", func(r *rand.Rand, s *generatedShop, _ *generatedApp) {
		a := generateApp(r, fmt.Sprint("new", len(s.apps)))
		a.isNew = true
		s.apps = append(s.apps, a)
	}},
}

var openingEdits = []shopEdit{
	{"Gateway renamed", func(_ *rand.Rand, s *generatedShop, _ *generatedApp) { s.ingress = "front" }},
	{"routes moved", func(_ *rand.Rand, s *generatedShop, _ *generatedApp) { s.routesUsePublic = true }},
	{"provider fails open", func(_ *rand.Rand, s *generatedShop, _ *generatedApp) { s.provider += ", failOpen: true" }},
	{"provider replaced", func(_ *rand.Rand, s *generatedShop, _ *generatedApp) { s.provider = "port: 80" }},
	{"trusted hops", func(_ *rand.Rand, s *generatedShop, _ *generatedApp) { s.topology = "2" }},
	{"port renumbered", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.adminPort++ }},
	{"targetPort", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.webTarget = 9090 }},
	{"selector", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.selector = "part: shop" }},
	{"rewrite", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.detour = "rewrite" }},
	{"route to a port", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.detour = "port" }},
	{"mirror", func(_ *rand.Rand, _ *generatedShop, a *generatedApp) { a.detour = "mirror" }},
}

// TestDiffSeparatesRoutineCommitsFromOpenedAccess verifies that a routine commit exits
// with 0, and that the same commit does not if it also opens access.
func TestDiffSeparatesRoutineCommitsFromOpenedAccess(t *testing.T) {
	t.Chdir(t.TempDir())
	for seed := range max(testutil.Scaled(44), len(openingEdits)) {
		r := rand.New(rand.NewPCG(uint64(seed), 1))
		shop := generateShop(r)
		testutil.WriteFile(t, "a.yaml", shop.yaml())
		existing := len(shop.apps)
		var names []string
		commit := func(edits ...shopEdit) (string, int) {
			for _, e := range edits {
				e.apply(r, &shop, &shop.apps[r.IntN(existing)])
				names = append(names, e.name)
			}
			testutil.WriteFile(t, "b.yaml", shop.yaml())
			return runForStdout(t, strings.Fields(diffFiles)...)
		}
		routine := slices.DeleteFunc(slices.Clone(routineEdits), func(shopEdit) bool { return r.IntN(2) == 0 })
		if out, code := commit(routine...); code != exitOK {
			t.Errorf("seed %d: exit code = %d after %q, want 0:\n%s", seed, code, names, out)
		}
		out, code := commit(openingEdits[seed%len(openingEdits)])
		if code == exitOK || out == "" { // Invalid input would have no report.
			t.Errorf("seed %d: exit code = %d after %q, want a report and 1 or 2:\n%s", seed, code, names, out)
		}
	}
}
