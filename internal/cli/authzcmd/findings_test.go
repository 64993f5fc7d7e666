package authzcmd

import (
	"strings"
	"testing"
)

func TestLintOfWidePolicies(t *testing.T) {
	own := policy("own", "rules: [{from: [{source: {namespaces: [shop]}}]}]")
	db := object("v1", "Service", "cart", "", "selector: {app: cart}, ports: [{name: http, port: 80}, {name: tcp, port: 5432, targetPort: 15432}]")
	deny := func(more string) string {
		return policy("d", selectsCart+", action: DENY, rules: [{to: [{operation: {methods: [DELETE]"+more+"}}]}]")
	}
	const route = "targetRefs: [{kind: HTTPRoute, group: gateway.networking.k8s.io, name: r}]"
	askAll(t, []asking{
		{"allow-all", mesh(policy("istio-system/all", "rules: [{}]"), own), "lint .", exitDenied, "warning: AuthorizationPolicy istio-system/all"},
		{"reported once", mesh(policy("istio-system/all", "rules: [{}]"), own), "lint .", exitDenied, "!shadowed-rule"},
		{"at all waypoints", mesh(policy("istio-system/all", forClass+", rules: [{}]")), "lint .", exitDenied, "mesh-wide-allow-all"},
		{"by a wildcard", mesh(policy("istio-system/all", `rules: [{to: [{operation: {paths: ["/*"]}}]}]`)), "lint .", exitDenied, "mesh-wide-allow-all"},
		{"with a selector", mesh(policy("istio-system/all", selectsCart+", rules: [{}]")), "lint .", exitOK, "!mesh-wide-allow-all"},
		{"a DENY closes a TCP port", mesh(shop(sidecars), db, cartPods(""), deny("")), "lint .", exitDenied, "port 15432 of the pods"},
		{"without the pods", mesh(db, deny("")), "lint .", exitDenied, "l7-on-tcp-port"},
		{"limited to HTTP", mesh(shop(sidecars), db, cartPods(""), deny(`, ports: ["80"]`)), "lint .", exitOK, "!l7-on-tcp-port"},
		{"an HTTPRoute", mesh(policy("r", route+denyAll)), "lint .", exitDenied, "0 errors, 1 warning"},
		{"with the feature flag", mesh(policy("r", route+denyAll)), "lint . --disable target-route", exitOK, "0 errors, 0 warnings"},
		{"AUDIT for an HTTPRoute", mesh(policy("r", route+", action: AUDIT, rules: [{}]")), "lint .", exitDenied, "target-kind"},
	})
}

func TestLintOmitsNotesWithoutEvidence(t *testing.T) {
	const clean = "0 errors, 0 warnings, 0 notes"
	unnamed := strings.Replace(annotatedPods("job", "", ""), "namespace: shop, ", "", 1)
	selecting := func(app string) map[string]string {
		return mesh(shop(sidecars), service("cart", ""), gateway("edge", "istio", ""), cartPods(""), unnamed,
			policy("p", "selector: {matchLabels: {app: "+app+"}}"))
	}
	askAll(t, []asking{
		{"pods from a chart", selecting("grafana"), "lint .", exitOK, clean},
		{"a misspelled label", selecting("carts"), "lint .", exitOK, "selects-nothing"},
		{"a Service from a chart", mesh(service("grafana", ""), allowGet()), "lint .", exitOK, clean},
		{"no HTTP attributes", mesh(policy("none", "")), "lint .", exitOK, clean},
	})
}

func TestUserTextStaysText(t *testing.T) {
	path := func(value string) map[string]string {
		return mesh(policy("p", forCart+`, rules: [{to: [{operation: {paths: ["`+value+`"]}}]}]`))
	}
	askAll(t, []asking{
		{"a line break in a hint", path(`a\n::error::x`), "lint .", exitDenied, "!\n::error"},
		{"an escape sequence in a hint", path(`a\e[2J`), "lint .", exitDenied, "!\x1b"},
		{"a link in SARIF", path("[click](https://example.com)"), "lint . -o sarif", exitDenied, `\\[click\\](`},
		{"a placeholder in SARIF", path("/a/{0}"), "lint . -o sarif", exitDenied, "/a/{{0}}"},
	})
}

func TestNotesDoNotCallEveryLogJSON(t *testing.T) {
	t.Chdir(t.TempDir())
	writeFile(t, "p.yaml", allowGet())
	writeFile(t, "access.csv", "method,path,status\nGET,/,200\n")
	var out strings.Builder
	c := Command()
	c.SetArgs([]string{"replay", "-f", "p.yaml", "access.csv"})
	c.SetOut(&out)
	c.SetErr(&out)
	err := c.Execute()
	if text := out.String(); err != nil || !strings.Contains(text, `method is "method"`) ||
		strings.Contains(text, "JSON") || strings.Contains(text, "proxy log messages") {
		t.Errorf("replay printed %q, %v; want the columns, and no notes about JSON or proxy messages", text, err)
	}
}

func TestMarkdownDiffShowsConditions(t *testing.T) {
	var all []asking
	for want, rule := range map[string]string{
		`with JWT claims {`:   `{when: [{key: "request.auth.claims[role]", values: [admin]}]}`,
		"with x-team: ops` |": `{when: [{key: "request.headers[x-team]", values: [ops]}]}`,
		" for 192.0.2.":       `{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}`,
	} {
		files := added(policy("none", forCart), policy("p", forCart+", rules: ["+rule+"]"))
		all = append(all, asking{want, files, "diff a.yaml b.yaml -o markdown", exitDenied, want})
	}
	askAll(t, all)
}
