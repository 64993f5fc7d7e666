package authzcmd

import (
	"fmt"
	"strings"
	"testing"
)

// repeat replaces each # with the number of the copy.
func repeat(n int, rule string) (all string) {
	for i := range n {
		all += strings.ReplaceAll(rule, "#", fmt.Sprint(i))
	}
	return all
}

// pigeonholePuzzle returns a mesh whose policies deny every request that matches the rule
// pigeons, because eleven headers cannot have different values if there are only ten. That
// is too hard for the solver.
func pigeonholePuzzle() (mesh, pigeons string) {
	header := func(number any, values string) string {
		return fmt.Sprintf("{key: 'request.headers[h%v]', values: [%s]}, ", number, values)
	}
	deny := func(name, rules string) string {
		return policyYAML(name, cartTargetRef+", action: DENY, rules: ["+rules+"]")
	}
	clashes := ""
	for i := range 11 {
		for j := range i {
			clashes += repeat(10, "{when: ["+header(i, "v#")+header(j, "v#")+"]}, ")
		}
	}
	half := strings.Index(clashes, "{when: [{key: 'request.headers[h8]'")
	mesh = waypointMesh() + deny("deny", clashes[:half]) + deny("more", clashes[half:])
	pigeons = "{when: [" + repeat(11, header("#", repeat(10, "v#, "))) + "]}"
	return mesh, pigeons
}

func TestDiffProvesOrSaysWhyNot(t *testing.T) {
	const diff = "diff a.yaml b.yaml"
	const proved = "no decision changes found (proved)"
	paths := func(list string) string { return "{to: [{operation: {paths: [" + list + "]}}]}, " }
	when := func(key, values string) string { return "{key: 'request." + key + "', values: [" + values + "]}, " }
	group := func(name string) string { return "{when: [" + when("auth.claims[groups]", name) + "]}" }
	allow := func(rules string) string { return policyYAML("allow", cartTargetRef+", rules: ["+rules+"]") }
	deny := func(rules string) string {
		return policyYAML("deny", cartTargetRef+", action: DENY, rules: ["+rules+"]")
	}
	onPods := func(rules string) string {
		return policyYAML("pods", "selector: {matchLabels: {app: cart}}, rules: ["+rules+"]")
	}
	without := func(kept, deleted string) map[string]string { return diffSides(kept+deleted, kept) }
	route := func(weight int) string {
		return istioYAML("VirtualService", "cart", fmt.Sprintf(`hosts: [cart], http: [{match: [{uri: {regex: "^/v[12]/.*$"}}], rewrite: {uri: /a},
  route: [{destination: {host: cart}, weight: %d}, {destination: {host: next}, weight: %d}]}]`, 100-weight, weight))
	}
	mesh := waypointMesh()
	whole := repeat(100, paths("/r#/*, /q#"))
	split := repeat(100, paths("/r#/*")+paths("/q#"))
	plugin := istioYAML("WasmPlugin", "login", cartTargetRef+", phase: AUTHN, url: 'oci://a/b'")
	plugin = strings.Replace(plugin, "networking.istio.io/v1", "extensions.istio.io/v1alpha1", 1)
	puzzle, pigeons := pigeonholePuzzle()

	runCommandCases(t, []commandCase{
		{"template", without(allow(paths("/api/v1/*")), deny(paths("'/api/{*}/admin/{**}'"))), diff, exitDenied, "GET /api/v1/admin/x"},
		{"two groups", without(allow(group("staff")), deny(group("temp"))), diff, exitDenied, `["temp","staff"]`},
		{"split beside a route", diffSides(mesh+route(10)+allow(whole), mesh+route(10)+allow(split)), diff + " --limit 1", exitOK, proved},
		{"split in unknown pods", diffSides(route(10)+onPods(whole), route(10)+onPods(split)), diff, exitOK, proved},
		{"split beside a plugin", diffSides(mesh+plugin+allow(whole), mesh+plugin+allow(split)), diff, exitOK, proved},
		{"weights", diffSides(mesh+route(0)+allow(whole), mesh+route(50)+allow(whole)), diff, exitOK, proved},
		{"capped", without(allow(whole), deny(repeat(30, paths("'*/s#'")))), diff, exitDenied, "the list is capped"},
		{"last value of a capped list", without(allow(whole), deny(repeat(30, paths("'*/s#'")))), diff, exitDenied, "removed paths: */s29"},
		{"normalization", without(allow(paths("'*'")), "---\npathNormalization: {normalization: MERGE_SLASHES}\n"), diff + " -o json", exitOK, `"method": "sampled"`},
		{"unknown pods", diffSides(onPods(paths("/a")), onPods(paths("/b"))), diff, exitDenied, "--pods ambient or --pods sidecar"},
		{"puzzle", diffSides(puzzle+allow(paths("/a")), puzzle+allow(paths("/a")+pigeons)), diff, exitError, "because the search stopped at its limit"},
		{"split beside a puzzle", diffSides(puzzle+allow(whole+pigeons), puzzle+allow(split+pigeons)), diff, exitOK, proved},
	})
}

func TestDiffAcceptsUnchangedSidecar(t *testing.T) {
	input := func(account, hosts string) string {
		return `---
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio-injection: enabled}}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop}, spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}}, spec: {serviceAccountName: ` + account + "}}\n" +
			istioYAML("Sidecar", "default", "egress: [{hosts: ["+hosts+"]}]") + policyYAML("p", "rules: [{from: [{source: {namespaces: [web]}}]}]")
	}
	runCommandCases(t, []commandCase{
		{"unchanged", diffSides(input("a", "other/*"), input("b", "other/*")), "diff a.yaml b.yaml", exitOK, "unchanged Sidecar resources were not evaluated"},
		{"changed", diffSides(input("a", "./*"), input("a", "other/*")), "diff a.yaml b.yaml", exitError, "applies differently"},
	})
}
