package authzcmd

import (
	"io"
	"maps"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func mergeFiles(files, more map[string]string) map[string]string {
	out := maps.Clone(files)
	maps.Copy(out, more)
	return out
}

// TestInvalidUnrelatedResourcesAreSkipped verifies that the authz commands
// ignore an invalid Kubernetes resource in a manifest directory, such as a
// StatefulSet with a misspelled field. The resource must cause an error only if
// a policy or a command-line argument refers to it.
func TestInvalidUnrelatedResourcesAreSkipped(t *testing.T) {
	good := filesFromManifests(policyYAML("d", cartTargetRef+denyAllSpec))
	broken := mergeFiles(good, map[string]string{
		"old.yaml":        objectYAML("apps/v1beta1", "Deployment", "old", "", ""),
		"typo.yaml":       objectYAML("apps/v1", "StatefulSet", "db", "", "selector: {}, replica: 1"),
		"ports.yaml":      objectYAML("v1", "Service", "billing", "", "ports: [{port: $PORT}]"),
		"istio.yaml":      objectYAML("install.istio.io/v1alpha2", "IstioOperator", "old", "", "meshConfig: {}"),
		"ytt.yaml":        policyYAML("p", "") + "#@ if data.values.open:\ntypo: #@ data.values.rules\n",
		"debug/dump.json": `{"configs": [{"@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump", "dynamic_listeners": [{"active_state": {"listener": {"filter_chains": [{}]}}}]}]}`,
		"release.yaml":    objectYAML("helm.toolkit.fluxcd.io/v9", "HelmRelease", "db", "", ""),
	})
	runCommandCases(t, []commandCase{
		{"they are left out", broken, "check .", exitDenied, "shop/d"},
		{"but not for who asks about them", broken, "check . --for Service/shop/billing", exitError, ""},
		{"nor if they are named", broken, "check m.yaml typo.yaml", exitError, ""},
		{
			"a Service of a policy", mergeFiles(good, map[string]string{"s.yaml": serviceYAML("cart", "typo: 1, ")}),
			"check .", exitError, "",
		},
		{
			"a waypoint", mergeFiles(good, map[string]string{
				"w.yaml": gatewayYAML("waypoint", "istio-waypoint, typo: 1", ""),
			}), "check .", exitError, "",
		},
		{
			"a policy", mergeFiles(good, map[string]string{"p.yaml": policyYAML("p", "typo: 1")}),
			"check .", exitError, "",
		},
	})
}

// TestPoliciesPatchedByOverlaysAreEvaluated covers a kustomize overlay that
// patches a policy. The authz commands must evaluate the patched policy in
// addition to the base version. Lint findings about the patched values must
// point to the patch, not to the base file.
func TestPoliciesPatchedByOverlaysAreEvaluated(t *testing.T) {
	repository := func(root, patches string) map[string]string {
		return map[string]string{
			root + "/base/kustomization.yaml": "resources: [p.yaml]\n",
			root + "/base/p.yaml": policyYAML("p",
				cartTargetRef+", rules: [{to: [{operation: {paths: [/a]}}]}]"),
			root + "/prod/kustomization.yaml": "resources: [../base]\nnamePrefix: prod-\n" + patches,
		}
	}
	merged := mergeFiles(repository("b", "patches: [{path: wider.yaml}]\n"), map[string]string{
		"b/prod/wider.yaml": policyYAML("p", "rules: [{to: [{operation: {paths: [/b, c]}}]}]"),
	})
	inline := repository("b",
		"patches:\n- target: {kind: AuthorizationPolicy}\n  patch: '- {op: add, path: "+
			"/spec/rules/0/to/0/operation/paths/-, value: c}'\n")
	runCommandCases(t, []commandCase{
		{"chosen by its folder", merged, "check b --variant prod --path /b", exitOK, "ALLOW: policy shop/prod-p"},
		{"lint looks at it", merged, "lint b", exitDenied, "b/prod/wider.yaml:5: error"},
		{"a patch in the kustomization", inline, "lint b/prod", exitDenied, "b/prod/kustomization.yaml:4: error"},
		{"a patch that is added", mergeFiles(merged, repository("a", "")), "diff a b", exitDenied,
			"Service/shop/cart, HTTP\n  DENIED -> ALLOWED  GET /b from cluster.local/ns/elsewhere/sa/somebody (example)\n" +
				"    before: no ALLOW policy matches\n    after:  shop/prod-p rules[0]"},
		{
			"… and chosen", mergeFiles(merged, repository("a", "")), "diff a b --variant prod", exitDenied,
			"shop/prod-p was changed",
		},
		{"one name in two namespaces", map[string]string{
			"kustomization.yaml": "resources: [a.yaml, b.yaml]\nnamePrefix: x-\n", "a.yaml": policyYAML("web/p", ""),
			"b.yaml": policyYAML("p", "rules: [{to: [{operation: {paths: [c]}}]}]"),
		}, "lint .", exitDenied, "b.yaml:5: error"},
	})
}

func runForStderr(args ...string) string {
	var out strings.Builder
	c := Command()
	c.SetArgs(args)
	c.SetOut(io.Discard)
	c.SetErr(&out)
	_ = c.Execute() // it prints the error
	return out.String()
}

func TestBrokenMeshConfigIsNamed(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "policy.yaml", policyYAML("d", cartTargetRef+", rules: [{from: [{source: {remoteIpBlocks: [10.0.0.1]}}]}]"))
	testutil.WriteFile(t, "mesh.yaml", "trustDomain: corp\npathNormalization: {normalization: [\n")
	for _, command := range []string{"check .", "check . --source-ip 10.0.0.1", "lint .", "diff . ."} {
		if out := runForStderr(strings.Fields(command)...); !strings.Contains(out, `"mesh.yaml" looks like a MeshConfig`) {
			t.Errorf("%s does not name the file:\n%s", command, out)
		}
	}
}
