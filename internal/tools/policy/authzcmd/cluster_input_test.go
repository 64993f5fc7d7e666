package authzcmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// fakeKubectl returns the flags for a cluster that has the given objects. The lab
// tests the same commands against a real API server.
func fakeKubectl(t *testing.T, objects ...string) string {
	t.Helper()
	var items []string
	for text := range strings.SplitSeq(strings.Join(objects, "\n---\n"), "---\n") {
		if item, err := yaml.YAMLToJSON([]byte(text)); err != nil {
			t.Fatal(err)
		} else if string(item) != "null" {
			items = append(items, string(item))
		}
	}
	name := filepath.Join(t.TempDir(), "kubectl")
	script := `#!/bin/sh
case "$*" in
config*) echo shop ;;
*authorizationpolicies*) cat <<'END'
{"items": [` + strings.Join(items, ",") + `]}
END
;;
*configmap*) echo '{"data": {"mesh": "trustDomain: cluster.local"}}' ;;
*) echo '{"items": []}' ;;
esac
`
	if err := os.WriteFile(name, []byte(script), 0o700); err != nil { //nolint:gosec // It is a program.
		t.Fatal(err)
	}
	return " --cluster --kubectl " + name
}

// editKubectl replaces text in the script of flags, a result of fakeKubectl.
func editKubectl(t *testing.T, flags, from, to string) string {
	t.Helper()
	_, name, _ := strings.Cut(flags, "--kubectl ")
	script := testutil.ReadFile(t, name)
	testutil.WriteFile(t, name, strings.Replace(script, from, to, 1))
	return flags
}

func livePod(workload, account, containers string) string {
	return "{apiVersion: v1, kind: Pod, metadata: {name: " + workload + "-1-x, namespace: shop, labels: {app: " + workload +
		", pod-template-hash: '1'}, ownerReferences: [{kind: ReplicaSet, name: " + workload + "-1}]}, spec: " +
		"{serviceAccountName: " + account + ", newField: 1, containers: [" + containers + "]}}"
}

func TestClusterInput(t *testing.T) {
	const withProxy = "{name: app}, {name: istio-proxy}"
	deployment := func(image string) string {
		return objectYAML("apps/v1", "Deployment", "cart", "", "selector: {matchLabels: {app: cart}}, template: {metadata: "+
			"{labels: {app: cart}}, spec: {containers: [{name: app, image: "+image+"}]}}")
	}
	policy := policyYAML("front", cartSelector+", rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/front]}}]}]")
	cluster := func(cartContainers string) string {
		return fakeKubectl(t, shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""), policy, deployment("v1"),
			livePod("cart", "default", cartContainers), livePod("web", "front", withProxy),
			livePod("batch", "front", "{name: app}"))
	}
	meshed, notRestarted := cluster(withProxy), cluster("{name: app}")
	web := func(metadata, account string) string {
		return "{apiVersion: apps/v1, kind: Deployment, metadata: {" + metadata + "name: web, namespace: shop}, spec: {selector: " +
			"{matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {" + account + "containers: [{name: app}]}}}}"
	}
	const asFront = "serviceAccountName: front, "
	applied := fakeKubectl(t, shopNamespaceYAML(sidecarInjectionLabel), serviceYAML("cart", ""), policy,
		livePod("cart", "default", withProxy), livePod("web", "front", withProxy),
		web("annotations: {kubectl.kubernetes.io/last-applied-configuration: '"+web("", asFront)+"'}, ", asFront))
	discovering := func(label string) string {
		return editKubectl(t, cluster(withProxy), "trustDomain: cluster.local", "discoverySelectors: [{matchLabels: {"+label+"}}]")
	}
	noPolicies := editKubectl(t, cluster(withProxy), "*authorizationpolicies*)", `*authorizationpolicies*)
echo 'cannot list resource "authorizationpolicies" in API group "security.istio.io"' >&2; exit 1 ;;
*virtualservices*)`)
	const check = "check --for Service/shop/cart --source "
	file := func(text string) map[string]string { return oneFile("m.yaml", text) }
	runCommandCases(t, []commandCase{
		{"workload with a sidecar", nil, check + "deploy/web" + meshed, exitOK, "shop/front, rules[0] (cluster)"},
		{"pod", nil, check + "pod/web-1-x" + meshed, exitOK, "shop/front"},
		{"same account without a sidecar", nil, check + "deploy/batch" + meshed, exitDenied, "DENY"},
		{"unknown workload", nil, check + "deploy/none" + meshed, exitError, ""},
		{"pods from before the injection label", nil, check + "web/x" + notRestarted, exitOK, "ALLOW"},
		{"applying the same Deployment", file(deployment("v1")), "diff m.yaml" + notRestarted, exitOK, "no changes"},
		{"a rollout injects sidecars", file(deployment("v2")), "diff m.yaml" + notRestarted, exitDenied, "ALLOWED -> DENIED"},
		{"apply keeps the labels of others", file(shopNamespaceYAML("")), check + "web/x m.yaml" + meshed, exitDenied, "DENY"},
		{"the context's namespace", file(strings.Replace(policyYAML("d", cartSelector+denyAllSpec), "namespace: shop, ", "", 1)),
			"diff m.yaml" + meshed, exitDenied, "check --cluster --kubectl"},
		{"lint", nil, "lint" + meshed, exitOK, "0 errors"},
		{"apply cannot remove an account", file(web("", "")), "diff m.yaml" + applied, exitOK, "no changes"},
		{"apply changes an account", file(web("", "serviceAccountName: x, ")), "diff m.yaml" + applied, exitDenied, "ALLOWED -> DENIED"},
		{"empty file", file("# nothing\n"), "diff m.yaml" + meshed, exitError, "!no changes"},
		{"no such Service", nil, "check --for Service/shpo/cart --source deploy/web" + meshed, exitError, "!ALLOW"},
		{"policy for no Service", file(policyYAML("d", "targetRefs: [{kind: Service, group: '', name: none}]"+denyAllSpec)),
			"diff m.yaml" + meshed, exitError, "!ALLOWED ->"},
		{"istiod reads the namespace", nil, check + "deploy/batch" + discovering("istio-injection: enabled"), exitDenied, "DENY"},
		{"istiod ignores the namespace", nil, check + "deploy/batch" + discovering("a: b"), exitError, "discoverySelectors"},
		{"the policies are hidden", file(shopNamespaceYAML("istio-injection: disabled")), "diff m.yaml" + noPolicies, exitError,
			"may list its AuthorizationPolicy"},
	})
}

func TestInvalidSourceIsAnError(t *testing.T) {
	files := filesFromManifests(policyYAML("front", cartTargetRef+onlyFront))
	runCommandCases(t, []commandCase{
		{"name", files, "check . --source desk", exitError, "!DENY"},
		{"host", files, "check . --source desk.library", exitError, "!DENY"},
		{"other SPIFFE URI", files, "check . --source spiffe://example.org/desk", exitDenied, "DENY"},
		{"namespace named like a kind", files, "check . --source job/runner", exitDenied, "ns/job/sa/runner"},
		{
			"such a namespace next to workloads",
			filesFromManifests(policyYAML("front", cartTargetRef+onlyFront),
				"---\napiVersion: v1\nkind: Pod\nmetadata: {name: other, namespace: shop}\n"),
			"check . --source jobs/batch --waypoint shop/waypoint", exitDenied, "ns/jobs/sa/batch",
		},
	})
}
