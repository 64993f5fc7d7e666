package authzcmd

import (
	"strings"
	"testing"
)

func ambientMesh() string {
	return shopNamespaceYAML("istio.io/dataplane-mode: ambient") + serviceYAML("cart", "") + cartDeploymentYAML("")
}

// TestZtunnelPatchReleases verifies that the commands follow the releases in which ztunnel
// starts to enforce empty selectors and trust domains, and claim nothing without one.
func TestZtunnelPatchReleases(t *testing.T) {
	const check = "check m.yaml --for shop/cart --source web/front --istio "
	const depends = "depends on the patch release"
	onlyShop := policyYAML("cart", cartSelector+", rules: [{from: [{source: {namespaces: [shop]}}]}]")
	noWeb := policyYAML("no-web", cartSelector+", action: DENY, rules: [{from: [{source: {namespaces: [web]}}]}]")
	closed := ambientMesh() + "---\nmeshConfig: {trustDomain: cluster.local}\n" + onlyShop
	for name, policy := range map[string]string{
		"empty selector": policyYAML("p", "selector: {}, rules: [{}]"),
		"mesh-wide":      policyYAML("istio-system/p", "selector: {}, rules: [{}]"),
		"field":          policyYAML("p", cartSelector+", rules: [{from: [{source: {trustDomains: [cluster.local]}}]}]"),
		"negated field":  policyYAML("p", cartSelector+", rules: [{from: [{source: {notTrustDomains: [a.example]}}]}]"),
		"condition":      policyYAML("p", cartSelector+", rules: [{when: [{key: source.trustDomain, values: [cluster.local]}]}]"),
	} {
		t.Run(name, func(t *testing.T) {
			mesh, addition := filesFromManifests(closed, policy), added(closed, policy)
			withoutEffect := exitOK
			if !strings.Contains(policy, "selector: {}") {
				withoutEffect = exitError // A sidecar would enforce the policy.
			}
			runCommandCases(t, []commandCase{
				{"1.30.10", mesh, check + "1.30.10", exitOK, "ALLOW"},
				{"1.31.4", mesh, check + "1.31.4", exitDenied, "DENY"},
				{"1.31.6", mesh, check + "1.31.6", exitOK, "ALLOW"},
				{"1.32.0", mesh, check + "1.32.0", exitDenied, "DENY"},
				{"1.32.2", mesh, check + "1.32.2", exitOK, "ALLOW"},
				{"added in 1.32.2", addition, diffFiles + " --istio 1.32.2", exitDenied, "DENIED -> ALLOWED"},
				{"added in 1.32.0", addition, diffFiles + " --istio 1.32.0 --for shop/cart", withoutEffect, "!" + depends},
				{"added in any release", addition, diffFiles, exitError, "--istio 1.32.2"},
				{"added in 1.32", addition, diffFiles + " --istio 1.32", exitError, depends},
				{"added in an unknown release", addition, diffFiles + " --istio 1.33.1", exitError, depends},
				{"added for one target", addition, diffFiles + " --for shop/cart", exitError, depends},
				{"hides another edit", diffSides(closed+policy+noWeb, closed+policy), diffFiles, exitError, depends},
				{"beside a harmless edit", edited(t, closed+policy, "[shop]", "[shop, shop]"), diffFiles, exitOK, "(proved)"},
				{"unchanged", added(closed+policy, ""), diffFiles, exitOK, "identical"},
				{"at a sidecar", added(sidecarMesh()+onlyShop, policy), diffFiles + " --for shop/cart --trust-domain cluster.local", exitDenied, "(proved)"},
			})
		})
	}
	withPath := policyYAML("p", cartSelector+", action: DENY, "+
		"rules: [{from: [{source: {trustDomains: [cluster.local]}}], to: [{operation: {ports: ['8080'], paths: [/a]}}]}]")
	runCommandCases(t, []commandCase{
		{"beside an HTTP field", filesFromManifests(ambientMesh(), withPath), check + "1.32.2", exitDenied, "shop/p"},
		{"lint, trust domains", filesFromManifests(ambientMesh(), withPath), "lint m.yaml", exitDenied, "depends on the Istio release"},
		{"lint, empty selector", filesFromManifests(ambientMesh(), policyYAML("p", "selector: {}")), "lint m.yaml", exitDenied, "depends on the Istio release"},
	})
}
