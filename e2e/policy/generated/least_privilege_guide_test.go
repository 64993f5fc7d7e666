//go:build prometheus

package generated

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestLeastPrivilegeGuide follows the guide with the metrics of real requests. At
// the end, only the observed callers may get into any Service or pod.
func TestLeastPrivilegeGuide(t *testing.T) {
	t.Run("own waypoint", func(t *testing.T) { followLeastPrivilegeGuide(t, false) })
	t.Run("shared waypoint", func(t *testing.T) { followLeastPrivilegeGuide(t, true) })
}

// withSharedWaypoint returns m with its waypoint in the namespace infra. The Service
// billing/ledger uses that waypoint too.
func withSharedWaypoint(m Mesh) Mesh {
	labels := join(ambient, useWaypoint, "istio.io/use-waypoint-namespace: infra")
	return withAll(m.Without("Gateway/shop/waypoint"),
		NewObject("Namespace", "infra", ambient, ""),
		NewObject("Namespace", "shop", labels, ""),
		NewObject("Namespace", "billing", labels, ""),
		NewObject("Gateway", "infra/waypoint", "", "gatewayClassName: istio-waypoint, "+
			"listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {from: All}}}]"),
		newDeployment("billing/ledger", "app: ledger"),
		newService("billing/ledger", "app: ledger"))
}

// expectRepair fails the test unless "waypoint status" reports the problem in the
// mesh before, but not in the mesh after.
func expectRepair(t *testing.T, problem string, before, after Mesh) {
	t.Helper()
	if got := statusProblems(t, before); !strings.Contains(got, problem) {
		t.Errorf("before the repair, status does not report %q:\n%s", problem, got)
	}
	if got := statusProblems(t, after); strings.Contains(got, problem) {
		t.Errorf("after the repair, status still reports %q:\n%s", problem, got)
	}
}

func followLeastPrivilegeGuide(t *testing.T, isShared bool) {
	const (
		ingress     = "Gateway/shop/ingress"
		idleService = "Service/shop/idle"
		idlePod     = "Deployment/shop/idle"
		blocked     = "Deployment/web/blocked"
	)
	// This mesh has no API server. The lab follows the guide with one.
	g := guide(strings.ReplaceAll(string(readGuide(t, "least-privilege")), "--cluster -n shop", "-f mesh/"))
	prometheus := startPrometheus(t)
	m := withAll(shop(join(ambient, useWaypoint), "shop"), newWaypoint("service"),
		newDeployment("shop/idle", "app: idle"), newService("shop/idle", "app: idle"),
		newDeployment("web/blocked", "app: blocked"))
	waypointNamespace := "shop"
	closeServices := g.objects(t, "AuthorizationPolicy/shop/allow-nothing-at-waypoint")[0]
	var otherTeam []Request // which the guide must not affect
	if isShared {
		m = withSharedWaypoint(m)
		waypointNamespace = "infra"
		closeServices = g.objects(t, "AuthorizationPolicy/shop/allow-nothing-at-services")[0]
		spec := closeServices.Map("spec")
		spec["targetRefs"] = append(spec["targetRefs"].([]any), Object{"group": "", "kind": "Service", "name": "idle"})
		otherTeam = calls([]string{ambientStranger}, "Service/billing/ledger")
	}
	// Someone outside the namespace calls the ingress gateway itself.
	visitor := get(plainStranger, ingress)
	admitted := append(calls([]string{frontClient}, cartService), get(ingress, cartService))
	unobserved := slices.Concat(
		calls(append(strangers, blocked), append(waysIn, idleService, idlePod)...),
		calls([]string{frontClient}, secondService, cartPod, idleService, idlePod))
	expect(t, "without policies", m, slices.Concat(admitted, unobserved, []Request{visitor}), nil)

	t.Chdir(t.TempDir())
	testutil.NoError(t, os.Mkdir("mesh", 0o750))
	testutil.NoError(t, os.Mkdir("policies", 0o750))
	testutil.WriteFile(t, "mesh/shop.yaml", m.Without("Service/billing/ledger").Without("Deployment/billing/ledger").YAML())
	run := func(name string, flags []string, wantCode int, texts ...string) string {
		t.Helper()
		out, code := g.run(t, name, flags...)
		if code != wantCode {
			t.Fatalf("%s exited with %d, want %d:\n%s", name, code, wantCode, out)
		}
		for _, text := range texts {
			if !strings.Contains(out, text) {
				t.Errorf("the output of %s lacks %q:\n%s", name, text, out)
			}
		}
		return out
	}
	metricsOf := func(m Mesh, requests ...Request) []string {
		_, metrics := measure(t, m, requests)
		return metrics.store(t, prometheus)
	}
	readyFlags := func(m Mesh, requests ...Request) []string {
		return append(metricsOf(m, requests...), "--stable-for", "10m")
	}

	// A policy that is not in the input denies all calls of one client.
	block := NewObject("AuthorizationPolicy", "shop/block", "", "targetRefs: [{kind: Service, name: cart}], action: DENY, "+
		"rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/blocked]}}]}]")
	run("observe", metricsOf(m.With(block), append(calls([]string{blocked}, cartService), admitted...)...), 0)
	suggestion := run("suggest", nil, 0, secondService+" gets no policy", idleService+" gets no policy")
	// The real policy for the pods has more lines, because it also admits the ingress gateway.
	var shownPolicies string
	for _, block := range strings.Split(string(g), "```yaml\n")[1:3] {
		policy, _, _ := strings.Cut(block, "```")
		shownPolicies += policy
	}
	for line := range strings.Lines(strings.Replace(shownPolicies, "/shop/sa/waypoint", "/"+waypointNamespace+"/sa/waypoint", 1)) {
		if !strings.Contains(suggestion, line) {
			t.Errorf("the guide shows the line %q, which suggest does not write:\n%s", line, suggestion)
		}
	}
	m = withAll(m, parseObjects(t, suggestion)...)
	expect(t, "in the first dry run", m, slices.Concat(admitted, unobserved, []Request{visitor}), nil)
	_, shown, _ := strings.Cut(string(g), "```text\n")
	shown, _, _ = strings.Cut(shown, "```")
	run("ready", readyFlags(m, admitted...), 0, shown, cartService+" (callers seen: 2)",
		secondService+" (callers seen: 1; open to every client)", secondService+" stays open", idleService+" stays open")

	testutil.NoError(t, exec.CommandContext(t.Context(), "sh", "-c", g.command(t, "sed ")).Run())
	if got, want := parseObjects(t, testutil.ReadFile(t, "policies/shop.yaml")), parseObjects(t, suggestion); len(got) != len(want) ||
		strings.Contains(got.YAML(), dryRun) {
		t.Errorf("the guide's command does not leave the same policies without %s:\n%s", dryRun, got.YAML())
	}
	m = enforce(m)
	stillOpen := calls([]string{ambientStranger}, secondService, idleService, idlePod)
	expect(t, "with only the generated policies", m, slices.Concat(admitted, stillOpen), calls(strangers, cartService, cartPod))
	expectOpen(t, "with only the generated policies", m, "Service shop/cart-v1")

	// The pods that got no calls admit the waypoint, as in the security guide.
	admitWaypoint := NewObject("AuthorizationPolicy", "shop/idle-through-waypoint", "", "selector: {matchLabels: {app: idle}}, "+
		"rules: [{from: [{source: {principals: [cluster.local/ns/"+waypointNamespace+"/sa/waypoint]}}]}]")
	admitWaypoint.Map("metadata.annotations")[dryRun] = "true"
	rest := append(g.objects(t, "AuthorizationPolicy/shop/allow-nothing-at-pods", "AuthorizationPolicy/shop/public-ingress"),
		closeServices, admitWaypoint)
	testutil.WriteFile(t, "policies/allow-nothing.yaml", rest.YAML())
	m = withAll(m, rest...)
	expect(t, "in the last dry run", m, slices.Concat(admitted, stillOpen, []Request{visitor}), nil)
	out := run("ready", readyFlags(m, admitted...), 2, "READY        "+cartService+" (",
		"CANNOT TELL  "+secondService, "CANNOT TELL  "+idleService, "CANNOT TELL  "+ingress)
	if strings.Count(out, "CANNOT TELL") != 3 || strings.Contains(out, "NOT YET") || strings.Contains(out, "open to every client") {
		t.Errorf("ready reports more than the unused Services and the gateway:\n%s", out)
	}
	// The dry run finds a caller that comes after the policies were generated.
	run("ready", readyFlags(m, append(admitted, get(frontClient, secondService))...), 2, "NOT YET      "+secondService)

	m = enforce(m)
	expect(t, "at the end", m, slices.Concat(admitted, otherTeam, []Request{visitor}), unobserved)
	expectOpen(t, "at the end", m)
	g.expectCleanLint(t, "at the end", m)
	expectOpen(t, "without the policy that closes the Services", m.Without(closeServices.ID()), "Service shop/cart-v1", "Service shop/idle")
	expectRepair(t, "failed: pods of Service shop/idle deny the waypoint", m.Without(admitWaypoint.ID()), m)
	if !isShared {
		const headless = "clusterIP: None, selector: {app: db}, ports: [{name: tcp, port: 5432}]"
		admitFront := NewObject("AuthorizationPolicy", "shop/db", "", "selector: {matchLabels: {app: db}}, "+
			"rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]}]")
		unlabeled := withAll(m, newDeployment("shop/db", "app: db"), admitFront, NewObject("Service", "shop/db", "", headless))
		labeled := unlabeled.With(NewObject("Service", "shop/db", "istio.io/use-waypoint: none", headless))
		expectRepair(t, "failed: Service db is headless", unlabeled, labeled)
		connect := func(client string) []Request {
			return []Request{{Client: client, Target: "Service/shop/db", Port: 5432, TCP: true}}
		}
		expect(t, "with a headless Service", labeled, connect(frontClient), connect(ambientStranger))
	}
	expect(t, "without the gateway's policy", m.Without("AuthorizationPolicy/shop/public-ingress"), nil, []Request{visitor})
}
