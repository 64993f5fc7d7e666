package authzcmd

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func admitting(principals ...string) string {
	return ", rules: [{from: [{source: {principals: ['" + strings.Join(principals, "', '") + "']}}]}]"
}

// TestOtherTrustDomainIsNamed verifies which policies cast doubt on the default trust
// domain, and that the commands then print one line and keep their exit codes.
func TestOtherTrustDomainIsNamed(t *testing.T) {
	const corpWaypoint = "corp.example/ns/shop/sa/waypoint"
	mesh := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("") +
		gatewayYAML("waypoint", "istio-waypoint", "")
	atPods := func(principals ...string) string { return policyYAML("pods", cartSelector+admitting(principals...)) }
	atWaypoint := func(principals ...string) string { return policyYAML("cart", cartTargetRef+admitting(principals...)) }
	condition := policyYAML("pods", cartSelector+", rules: [{when: [{key: source.principal, values: ["+corpWaypoint+"]}]}]")
	for _, c := range []struct {
		name, input, flags string
		wantLine           bool
	}{
		{"waypoint", mesh + atPods(corpWaypoint), "", true},
		{"waypoint in a condition", mesh + condition, "", true},
		{"cluster.local as an alias", mesh + atPods(corpWaypoint) + atWaypoint(frontPrincipal), "", true},
		{"workload", mesh + atWaypoint("corp.example/ns/shop/sa/default", frontPrincipal), "", true},
		{"prefix", mesh + atWaypoint("corp.example/ns/shop/*"), "", true},
		{"only policies", atWaypoint("corp.example/ns/shop/sa/web"), "", true},
		{"MeshConfig without a domain", mesh + atPods(corpWaypoint) + "---\nmeshConfig: {rootNamespace: istio-system}\n", "", true},

		{"flag", mesh + atPods(corpWaypoint), "--trust-domain corp.example", false},
		{"flag with the default", mesh + atPods(corpWaypoint), "--trust-domain cluster.local", false},
		{"MeshConfig", mesh + atPods(corpWaypoint) + "---\nmeshConfig: {trustDomain: corp.example}\n", "", false},
		{"alias", mesh + atPods(corpWaypoint) + "---\nmeshConfig: {trustDomainAliases: [corp.example]}\n", "", false},
		{"both domains", mesh + atPods(corpWaypoint, shopWaypointPrincipal), "", false},
		{"federated namespace", mesh + atWaypoint("partner.example/ns/billing/sa/waypoint"), "", false},
		{"federated account", mesh + atWaypoint("partner.example/ns/shop/sa/billing"), "", false},
		{"federated mesh", mesh + atWaypoint("partner.example/*"), "", false},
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
				lines := strings.Count(out, "--trust-domain")
				if (c.wantLine && lines != 1) || (!c.wantLine && lines != 0) {
					t.Errorf("%s names the flag %d times, want once = %t:\n%s", command, lines, c.wantLine, out)
				}
				if code == exitError && !strings.HasPrefix(command, "check") {
					t.Errorf("%s exits with %d:\n%s", command, code, out)
				}
			}
		})
	}
}

func TestDiffProvesNothingPlainlyInAnAssumedTrustDomain(t *testing.T) {
	const assuming = "assuming that the trust domain is cluster.local"
	mesh := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("") +
		gatewayYAML("waypoint", "istio-waypoint", "") +
		policyYAML("pods", cartSelector+admitting("corp.example/ns/shop/sa/waypoint"))
	files := map[string]string{
		"old.yaml": mesh + policyYAML("cart", cartTargetRef+admitting("corp.example/ns/web/sa/front")),
		"new.yaml": mesh + policyYAML("cart", cartTargetRef+", rules: [{}]"),
	}
	scrape := policyYAML("scrape", cartSelector+", rules: [{to: [{operation: {ports: ['9090']}}]}]")
	files["scrape.yaml"] = files["new.yaml"] + scrape
	files["same.yaml"] = files["old.yaml"] + policyYAML("nothing", cartTargetRef)
	runCommandCases(t, []commandCase{
		{"text", files, "diff old.yaml same.yaml", exitOK, "(proved, " + assuming + ")"},
		{"another change", files, "diff old.yaml scrape.yaml", exitDenied, "(proved, " + assuming + ")"},
		{"Markdown", files, "diff old.yaml same.yaml -o markdown", exitOK, "found, **" + assuming},
		{"JSON", files, "diff old.yaml new.yaml -o json", exitOK, "--trust-domain"},
		{"flag", files, "diff old.yaml new.yaml --trust-domain corp.example", exitDenied, "1 decision change found (proved)"},
		{"printed command", files, "diff old.yaml new.yaml --trust-domain corp.example", exitDenied, "--trust-domain corp.example"},
	})
}

func TestSuggestAsksForTrustDomain(t *testing.T) {
	const asks = "pass it in --trust-domain"
	plain := shopNamespaceYAML(ambientLabel) + serviceYAML("cart", "") + cartDeploymentYAML("")
	mesh := shopNamespaceYAML(useWaypointLabels) + serviceYAML("cart", "") + cartDeploymentYAML("")
	from := func(client string) string { return strings.Replace(waypointLogLine("cart"), frontPrincipal, client, 1) }
	corpLog, defaultLog := from("corp.example/ns/web/sa/front"), from(frontPrincipal)
	corpPolicy := policyYAML("pods", cartSelector+admitting("corp.example/ns/shop/sa/waypoint"))
	runMissingWaypointCases(t, "suggest", []missingWaypointCase{
		{"log", mesh, corpLog, "", exitError, asks},
		{"calls file", mesh, strings.Replace(waypointCallLine, "cluster.local/ns", "corp.example/ns", 1), "", exitError, asks},
		{"local client beside a peer in the default domain", mesh, defaultLog + from("corp.example/ns/shop/sa/default"), "", exitError, asks},
		{"policy", mesh + corpPolicy, defaultLog, "", exitError, asks},
		{"invalid flag", mesh, corpLog, "--trust-domain spiffe://corp.example", exitError, "invalid --trust-domain"},

		{"flag", mesh, corpLog, "--trust-domain corp.example", exitOK, "- corp.example/ns/shop/sa/waypoint"},
		{"only federated clients", mesh, corpLog, "--trust-domain cluster.local", exitOK, "- " + shopWaypointPrincipal},
		{"some federated clients", mesh, corpLog + defaultLog, "", exitOK, "- " + shopWaypointPrincipal},
		{"MeshConfig", mesh + "---\nmeshConfig: {trustDomain: corp.example}\n", corpLog, "", exitOK, "- corp.example/ns/shop/sa/waypoint"},
		{"no waypoint to name", plain, podCallLine("corp.example/ns/web/sa/front"), "", exitOK, "- corp.example/ns/web/sa/front"},
	})
}

func TestMigrateNamesTrustDomain(t *testing.T) {
	const assumes = "The trust domain is assumed to be cluster.local"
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
		{"no evidence", frontPrincipal, "", exitDenied, assumes},
		{"no evidence in JSON", frontPrincipal, "-o json", exitDenied, `"assumedTrustDomain": "cluster.local"`},
		{"federated client", "partner.example/ns/billing/sa/api", "", exitDenied, assumes},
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
