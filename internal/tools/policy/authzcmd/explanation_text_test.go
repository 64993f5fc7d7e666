package authzcmd

import "testing"

// These tests cover the text around a result, which must be true as well.

func TestDiffCreditsEditsThatHideEachOther(t *testing.T) {
	ports := func(port string) string {
		return cartSelector + ", rules: [{to: [{operation: {ports: ['" + port + "']}}]}]"
	}
	policies := policyYAML("nothing", cartSelector) + policyYAML("metrics", ports("9090"))
	outside := shopNamespaceYAML("istio-injection: disabled") + serviceYAML("cart", "") + cartDeploymentYAML("")
	joins := commit(filesFromManifests(outside), filesFromManifests(sidecarMesh(), policies))
	redundant := commit(filesFromManifests(sidecarMesh(), policyYAML("all", cartSelector+", rules: [{}]")),
		oneFile("new.yaml", policyYAML("deny", cartSelector+denyAdminSpec)+
			policyYAML("a", ports("1"))+policyYAML("b", ports("2"))))
	const noEffect = "was added, but the search found no request"
	runCommandCases(t, []commandCase{
		{"pods join the mesh", joins, "diff a b", exitDenied, "!" + noEffect},
		{"edits without an effect", redundant, "diff a b", exitDenied, "shop/a " + noEffect},
	})
}

func TestAuditPolicyIsNotReportedAsAbsent(t *testing.T) {
	files := filesFromManifests(sidecarMesh(), policyYAML("audit",
		cartSelector+", action: AUDIT, rules: [{to: [{operation: {hosts: [a.example]}}]}]"))
	const noVerdict = "no ALLOW or DENY policy applies"
	runCommandCases(t, []commandCase{
		{"match", files, "check . --host a.example" + checkAdmin, exitOK, noVerdict},
		{"no match", files, "check . --host b.example" + checkAdmin, exitOK, noVerdict},
	})
}

func TestCustomPolicyIsDescribedAsSuch(t *testing.T) {
	files := filesFromManifests(sidecarMesh(), policyYAML("login",
		cartSelector+", action: CUSTOM, provider: {name: sso}, rules: [{to: [{operation: {hosts: [a.example]}}]}]"))
	const noVerdict = "no ALLOW or DENY policy applies"
	runCommandCases(t, []commandCase{
		{"match", files, "check . --host a.example" + checkAdmin, exitOK, noVerdict},
		{"no match", files, "check . --host b.example" + checkAdmin, exitOK, noVerdict},
		{"lint", files, "lint .", exitDenied, "bypass this CUSTOM rule"},
	})
}

func TestPatchForNamespaceIsNotCalledPatchForPolicy(t *testing.T) {
	files := func(patch string) map[string]string {
		return map[string]string{
			"kustomization.yaml": "resources: [m.yaml, 'https://example.invalid/r.yaml']\npatches: [{path: p.yaml}]\n",
			"m.yaml":             sidecarMesh(),
			"p.yaml":             patch,
		}
	}
	const check = "check . -o json" + checkAdmin
	runCommandCases(t, []commandCase{
		{"Namespace", files(shopNamespaceYAML(useWaypointLabels)), check, exitError, "has a patch that was not"},
		{"policy", files(policyYAML("p", cartSelector)), check, exitError, "has a patch for a policy"},
	})
}
