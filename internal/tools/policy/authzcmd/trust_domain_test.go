package authzcmd

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func admitting(principals ...string) string {
	return ", rules: [{from: [{source: {principals: ['" + strings.Join(principals, "', '") + "']}}]}]"
}

// TestOtherTrustDomainMustBeStated verifies which policies cast doubt on the default trust
// domain, and that the commands then ask for it.
func TestOtherTrustDomainMustBeStated(t *testing.T) {
	const corpWaypoint = "corp.example/ns/shop/sa/waypoint"
	mesh := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("") +
		gatewayYAML("waypoint", "istio-waypoint", "")
	atPods := func(principals ...string) string { return policyYAML("pods", cartSelector+admitting(principals...)) }
	atWaypoint := func(principals ...string) string { return policyYAML("cart", cartTargetRef+admitting(principals...)) }
	condition := policyYAML("pods", cartSelector+", rules: [{when: [{key: source.principal, values: ["+corpWaypoint+"]}]}]")
	for _, c := range []struct {
		name, input, flags string
		asks               bool
	}{
		{"waypoint", mesh + atPods(corpWaypoint), "", true},
		{"waypoint in a condition", mesh + condition, "", true},
		{"cluster.local as an alias", mesh + atPods(corpWaypoint) + atWaypoint(frontPrincipal), "", true},
		{"workload", mesh + atWaypoint("corp.example/ns/shop/sa/default", frontPrincipal), "", true},
		{"prefix", mesh + atWaypoint("corp.example/ns/shop/*"), "", true},
		{"only policies", atWaypoint("corp.example/ns/shop/sa/web"), "", true},
		{"MeshConfig without a domain", mesh + atPods(corpWaypoint) + "---\nmeshConfig: {rootNamespace: istio-system}\n", "", true},
		{"both domains", mesh + atPods(corpWaypoint, shopWaypointPrincipal), "", true},
		{"another namespace", mesh + atWaypoint("partner.example/ns/billing/sa/waypoint"), "", true},
		{"whole domain", mesh + atWaypoint("partner.example/*"), "", true},
		{"suffix", mesh + atWaypoint("*.example/ns/web/sa/front"), "", true},
		{"trustDomains", mesh + policyYAML("cart", cartTargetRef+", rules: [{from: [{source: {trustDomains: [corp.example]}}]}]"), "", true},

		{"flag", mesh + atPods(corpWaypoint), "--trust-domain corp.example", false},
		{"flag with the default", mesh + atPods(corpWaypoint), "--trust-domain cluster.local", false},
		{"MeshConfig", mesh + atPods(corpWaypoint) + "---\nmeshConfig: {trustDomain: corp.example}\n", "", false},
		{"alias", mesh + atPods(corpWaypoint) + "---\nmeshConfig: {trustDomainAliases: [corp.example]}\n", "--istio 1.32.1", false},
		{"any domain", mesh + atPods("*/ns/shop/sa/waypoint"), "", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "m.yaml", c.input)
			testutil.WriteFile(t, "log", waypointLogLine("cart"))
			testutil.WriteFile(t, "cases.yaml", "cases: [{name: stranger, for: Service/shop/cart, from: web/other, expect: deny}]")
			for _, command := range []string{
				"check m.yaml --for shop/cart --source web/front",
				"test -f m.yaml cases.yaml",
				"lint m.yaml",
				"replay -f m.yaml --before m.yaml log",
				"diff m.yaml m.yaml",
			} {
				args := strings.Fields(command + " " + c.flags)
				out, code := runAuthz(t, args...)
				out += runForStderr(args...)
				if asks := strings.Contains(out, "pass it in --trust-domain"); asks != c.asks {
					t.Errorf("%s asks for the domain: %t, want %t:\n%s", command, asks, c.asks, out)
				}
				if (code == exitError) != c.asks {
					t.Errorf("%s exits with %d:\n%s", command, code, out)
				}
			}
		})
	}
}

func TestDiffPrintsCommandsWithTrustDomain(t *testing.T) {
	mesh := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("") +
		gatewayYAML("waypoint", "istio-waypoint", "") +
		policyYAML("pods", cartSelector+admitting("corp.example/ns/shop/sa/waypoint"))
	files := editedFiles(mesh, policyYAML("cart", cartTargetRef+onlyFront), policyYAML("cart", cartTargetRef+", rules: [{}]"))
	const diff = diffOldAndNew + " --trust-domain corp.example"
	runCommandCases(t, []commandCase{
		{"result", files, diff, exitDenied, "1 decision change found (proved)"},
		{"printed command", files, diff, exitDenied, "--trust-domain corp.example"},
	})
}

func TestReplayAsksForTrustDomain(t *testing.T) {
	mesh := waypointMesh() + policyYAML("cart", cartTargetRef+onlyFront)
	log := strings.Replace(waypointLogLine("cart"), "spiffe://cluster.local", "spiffe://corp.example", 1)
	runMissingWaypointCases(t, "replay", []missingWaypointCase{
		{"unstated", mesh, log, "", exitError, "pass it in --trust-domain"},
		{"the mesh's own", mesh, log, "--trust-domain corp.example", exitOK, "1 allowed"},
		{"federated", mesh, log, "--trust-domain cluster.local", exitDenied, "1 denied"},
	})
}

func TestReadyAsksForTrustDomain(t *testing.T) {
	prometheus := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var series string
		if strings.Contains(r.FormValue("query"), "istio_requests_total") {
			series = `{"metric":{"reporter":"waypoint","source_principal":"spiffe://corp.example/ns/web/sa/front","response_code":"200",` +
				`"destination_service":"cart.shop.svc.cluster.local","destination_service_namespace":"shop"},` +
				`"values":[[` + r.FormValue("end") + `,"1"]]}`
		}
		fmt.Fprintf(w, `{"status":"success","data":{"resultType":"matrix","result":[%s]}}`, series)
	}))
	defer prometheus.Close()
	mesh := tempFile(t, "m.yaml", waypointMesh()+policyYAML("cart", cartTargetRef+onlyFront))
	ready := []string{"ready", "-f", mesh, "--stable-for", "1h", "--prometheus", prometheus.URL}
	expectAuthzOutput(t, exitError, "pass it in --trust-domain", ready...)
	if out, _ := runAuthz(t, append(ready, "--trust-domain", "corp.example")...); !strings.Contains(out, "callers seen: 1") {
		t.Errorf("ready gives no result with --trust-domain:\n%s", out)
	}
}

func TestSuggestAsksForTrustDomain(t *testing.T) {
	const asks = "pass it in --trust-domain"
	mesh := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("")
	from := func(client string) string { return strings.Replace(waypointLogLine("cart"), frontPrincipal, client, 1) }
	corpLog, defaultLog := from("corp.example/ns/web/sa/front"), from(frontPrincipal)
	withMetrics := corpLog + podCallLine("corp.example/ns/web/sa/front")
	corpPolicy := policyYAML("pods", cartSelector+admitting("corp.example/ns/shop/sa/waypoint"))
	runMissingWaypointCases(t, "suggest", []missingWaypointCase{
		{"log", mesh, corpLog, "", exitError, asks},
		{"calls file", mesh, strings.Replace(waypointCallLine, "cluster.local/ns", "corp.example/ns", 1), "", exitError, asks},
		{"local client beside a peer in the default domain", mesh, defaultLog + from("corp.example/ns/shop/sa/default"), "", exitError, asks},
		{"policy", mesh + corpPolicy, defaultLog, "", exitError, asks},
		{"invalid flag", mesh, corpLog, "--trust-domain spiffe://corp.example", exitError, "invalid --trust-domain"},

		{"flag", mesh, withMetrics, "--trust-domain corp.example", exitOK, "- corp.example/ns/shop/sa/waypoint"},
		{"only federated clients", mesh, withMetrics, "--trust-domain cluster.local", exitOK, "- " + shopWaypointPrincipal},
		{"MeshConfig", mesh + "---\nmeshConfig: {trustDomain: corp.example}\n", withMetrics, "", exitOK, "- corp.example/ns/shop/sa/waypoint"},
	})
}

func TestMigrateAsksForTrustDomain(t *testing.T) {
	sidecars := func(client string) string {
		rule := ", rules: [{from: [{source: {principals: [" + client + "]}}], to: [{operation: {methods: [GET]}}]}]"
		return shopNamespaceYAML(sidecarInjectionLabel) + serviceYAML("cart", "") + cartDeploymentYAML("") +
			policyYAML("cart", cartSelector+rule)
	}
	for _, c := range []struct {
		name, client, flags string
		wantExitCode        int
		want                string
	}{
		{"local account", "corp.example/ns/shop/sa/default", "", exitError, "pass it in --trust-domain"},
		{"flag", "corp.example/ns/shop/sa/default", "--trust-domain corp.example", exitOK, "(corp.example/ns/shop/sa/waypoint)"},
		{"no evidence", frontPrincipal, "", exitError, "pass the mesh's domain in --trust-domain"},
		{"stated as the default", frontPrincipal, "--trust-domain cluster.local", exitDenied, "(" + shopWaypointPrincipal + ")"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "m.yaml", sidecars(c.client))
			args := strings.Fields("migrate m.yaml -n shop " + c.flags)
			out, code := runAuthz(t, args...)
			out += runForStderr(args...)
			if code != c.wantExitCode || !strings.Contains(out, c.want) {
				t.Errorf("exit code %d, want %d and %q in:\n%s", code, c.wantExitCode, c.want, out)
			}
		})
	}
}
