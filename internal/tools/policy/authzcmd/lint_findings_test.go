package authzcmd

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestLintReportsOverlyBroadPolicies(t *testing.T) {
	own := policyYAML("own", "rules: [{from: [{source: {namespaces: [shop]}}]}]")
	db := objectYAML("v1", "Service", "cart", "",
		"selector: {app: cart}, ports: [{name: http, port: 80}, {name: tcp, port: 5432, targetPort: 15432}]")
	deny := func(more string) string {
		return policyYAML("d", cartSelector+", action: DENY, rules: [{to: [{operation: {methods: [DELETE]"+more+"}}]}]")
	}
	const route = "targetRefs: [{kind: HTTPRoute, group: gateway.networking.k8s.io, name: r}]"
	runCommandCases(t, []commandCase{
		{
			"allow-all", filesFromManifests(policyYAML("istio-system/all", "rules: [{}]"), own), "lint .", exitDenied,
			"warning: AuthorizationPolicy istio-system/all",
		},
		{
			"reported once", filesFromManifests(policyYAML("istio-system/all", "rules: [{}]"), own),
			"lint .", exitDenied,
			"!shadowed-rule",
		},
		{
			"at all waypoints",
			filesFromManifests(policyYAML("istio-system/all", gatewayClassTargetRef+", rules: [{}]")),
			"lint .", exitDenied, "mesh-wide-allow-all",
		},
		{
			"by a wildcard",
			filesFromManifests(policyYAML("istio-system/all", `rules: [{to: [{operation: {paths: ["/*"]}}]}]`)),
			"lint .", exitDenied, "mesh-wide-allow-all",
		},
		{
			"with a selector",
			filesFromManifests(policyYAML("istio-system/all", cartSelector+", rules: [{}]")), "lint .",
			exitOK, "!mesh-wide-allow-all",
		},
		{
			"a DENY closes a TCP port",
			filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel), db, cartDeploymentYAML(""),
				deny("")), "lint .", exitDenied, "port 15432 of the pods",
		},
		{"without the pods", filesFromManifests(db, deny("")), "lint .", exitDenied, "l7-on-tcp-port"},
		{
			"limited to HTTP", filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel), db, cartDeploymentYAML(""),
				deny(`, ports: ["80"]`)), "lint .", exitOK, "!l7-on-tcp-port",
		},
		{
			"an HTTPRoute", filesFromManifests(policyYAML("r", route+denyAllSpec)), "lint .", exitDenied,
			"0 errors, 1 warning",
		},
		{
			"with the feature flag", filesFromManifests(policyYAML("r", route+denyAllSpec)),
			"lint . --disable target-route",
			exitOK, "0 errors, 0 warnings",
		},
		{
			"AUDIT for an HTTPRoute",
			filesFromManifests(policyYAML("r", route+", action: AUDIT, rules: [{}]")), "lint .",
			exitDenied, "target-kind",
		},
	})
}

func TestLintIsQuietAboutTargetsThatMayBeDefinedElsewhere(t *testing.T) {
	const clean = "0 errors, 0 warnings, 0 notes"
	unnamed := strings.Replace(annotatedDeploymentYAML("job", "", ""), "namespace: shop, ", "", 1)
	selecting := func(app string) map[string]string {
		return filesFromManifests(shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""),
			gatewayYAML("edge", "istio", ""), cartDeploymentYAML(""), unnamed,
			policyYAML("p", "selector: {matchLabels: {app: "+app+"}}"))
	}
	runCommandCases(t, []commandCase{
		{"pods from a chart", selecting("grafana"), "lint .", exitOK, clean},
		{"a misspelled label", selecting("carts"), "lint .", exitOK, "selects-nothing"},
		{
			"a Service from a chart", filesFromManifests(serviceYAML("grafana", ""), allowGetPolicy()),
			"lint .", exitOK, clean,
		},
		{"no HTTP attributes", filesFromManifests(policyYAML("none", "")), "lint .", exitOK, clean},
	})
}

func TestLintEscapesPolicyValues(t *testing.T) {
	path := func(value string) map[string]string {
		return filesFromManifests(policyYAML("p",
			cartTargetRef+`, rules: [{to: [{operation: {paths: ["`+value+`"]}}]}]`))
	}
	runCommandCases(t, []commandCase{
		{"a line break in a hint", path(`a\n::error::x`), "lint .", exitDenied, "!\n::error"},
		{"an escape sequence in a hint", path(`a\e[2J`), "lint .", exitDenied, "!\x1b"},
		{"a link in SARIF", path("[click](https://example.com)"), "lint . -o sarif", exitDenied, `\\[click\\](`},
		{"a placeholder in SARIF", path("/a/{0}"), "lint . -o sarif", exitDenied, "/a/{{0}}"},
	})
}

func TestReplayNotesMatchCSVLogFormat(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "p.yaml", allowGetPolicy())
	testutil.WriteFile(t, "access.csv", "method,path,status\nGET,/,200\n")
	var out strings.Builder
	c := Command()
	c.SetArgs([]string{"replay", "-f", "p.yaml", "access.csv"})
	c.SetOut(&out)
	c.SetErr(&out)
	err := c.Execute()
	text := out.String()
	if err != nil {
		t.Fatalf("replay failed: %v\n%s", err, text)
	}
	if want := `method is "method"`; !strings.Contains(text, want) {
		t.Errorf("output does not contain %q:\n%s", want, text)
	}
	for _, unwanted := range []string{"JSON", "proxy log messages"} {
		if strings.Contains(text, unwanted) {
			t.Errorf("output contains %q, want it absent:\n%s", unwanted, text)
		}
	}
}

func TestMarkdownDiffShowsConditions(t *testing.T) {
	var all []commandCase
	for want, rule := range map[string]string{
		`with JWT claims {`:     `{when: [{key: "request.auth.claims[role]", values: [admin]}]}`,
		"with x-team: ops`<br>": `{when: [{key: "request.headers[x-team]", values: [ops]}]}`,
		" for 192.0.2.":         `{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}`,
	} {
		files := diffInputFiles(policyYAML("none", cartTargetRef),
			policyYAML("p", cartTargetRef+", rules: ["+rule+"]"))
		all = append(all, commandCase{want, files, "diff a.yaml b.yaml -o markdown", exitDenied, want})
	}
	runCommandCases(t, all)
}

func TestLintAcceptsConditionOnHost(t *testing.T) {
	files := filesFromManifests(policyYAML("p", cartTargetRef+`, rules: [{when: [{key: "request.headers[host]", values: ["a.example", "a.example:*"]}]}]`))
	runCommandCases(t, []commandCase{{"host", files, "lint .", exitOK, "!header-name"}})
}

func TestLintPrintsEqualFindingsOnce(t *testing.T) {
	const rules = ", rules: [{to: [{operation: {methods: [get]}}]}]"
	files := filesFromManifests(policyYAML("a", cartTargetRef+rules), policyYAML("b", "targetRefs: [{kind: Service, name: web}]"+rules))
	runCommandCases(t, []commandCase{
		{"text", files, "lint .", exitDenied, "also at: m.yaml:10 (AuthorizationPolicy shop/b)"},
		{"json", files, "lint . -o json", exitDenied, `"object": "AuthorizationPolicy shop/b"`},
	})
}

func TestOnlyClusterProvesAbsence(t *testing.T) {
	objects := []string{shopNamespaceYAML(ambientLabel), serviceYAML("cart", ""), policyYAML("p", cartTargetRef)}
	runCommandCases(t, []commandCase{
		{"files", filesFromManifests(objects...), "lint .", exitOK, "[target-without-waypoint]"},
		{"cluster", nil, "lint " + fakeKubectl(t, objects...), exitDenied, "[target-without-waypoint]"},
	})
}
