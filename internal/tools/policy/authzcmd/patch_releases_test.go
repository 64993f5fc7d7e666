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
				{"1.33.0", mesh, check + "1.33.0", exitOK, "ALLOW"},
				{"default", mesh, strings.TrimSuffix(check, " --istio "), exitError, depends},
				{"added in 1.32.2", addition, diffFiles + " --istio 1.32.2", exitDenied, "DENIED -> ALLOWED"},
				{"added in 1.32.0", addition, diffFiles + " --istio 1.32.0 --for shop/cart", withoutEffect, "!" + depends},
				{"added in any release", addition, diffFiles, exitError, "pass --istio"},
				{"added in 1.32", addition, diffFiles + " --istio 1.32", exitError, depends},
				{"added in a later release", addition, diffFiles + " --istio 1.33.1", exitDenied, "!" + depends},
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

// TestEmptySelectorOpensOlderReleases verifies that the default release does not hide an edit
// that is harmless in it.
func TestEmptySelectorOpensOlderReleases(t *testing.T) {
	const rules = "rules: [{from: [{source: {namespaces: [shop]}}]}]"
	edit := diffSides(ambientMesh()+policyYAML("p", rules), ambientMesh()+policyYAML("p", "selector: {}, "+rules))
	after := filesFromManifests(ambientMesh(), policyYAML("p", "selector: {}, "+rules))
	runCommandCases(t, []commandCase{
		{"diff", edit, diffFiles, exitError, "1.32.2 changed how ztunnel enforces the empty selector of shop/p"},
		{"diff in 1.31", edit, diffFiles + " --istio 1.31", exitError, "1.31.6 changed how"},
		{"diff in 1.31.4", edit, diffFiles + " --istio 1.31.4", exitDenied, "DENIED -> ALLOWED"},
		{"diff in 1.32.3", edit, diffFiles + " --istio 1.32.3", exitOK, "(proved)"},
		{"lint", after, "lint m.yaml", exitDenied, "[empty-selector]"},
		{"lint in 1.31.4", after, "lint m.yaml --istio 1.31.4", exitDenied, "[empty-selector]"},
		{"lint in 1.32", after, "lint m.yaml --istio 1.32", exitDenied, "[empty-selector]"},
		{"lint in 1.32.3", after, "lint m.yaml --istio 1.32.3", exitOK, "![empty-selector]"},
		{"lint in 1.33", after, "lint m.yaml --istio 1.33", exitOK, "![empty-selector]"},
	})
}

// TestEmptySelectorOfPeerAuthentication verifies that older releases of ztunnel ignore such
// a selector only in a mesh-wide PeerAuthentication.
func TestEmptySelectorOfPeerAuthentication(t *testing.T) {
	const (
		check   = "check m.yaml --for shop/cart --istio="
		finding = "PeerAuthentication istio-system/default [empty-selector]"
		depends = "the empty selector of PeerAuthentication istio-system/default"
	)
	strict := func(name, selector string) string {
		return objectYAML("security.istio.io/v1", "PeerAuthentication", name, "", selector+"mtls: {mode: STRICT}")
	}
	plain, withSelector := strict("istio-system/default", ""), strict("istio-system/default", "selector: {}, ")
	meshWide := filesFromManifests(ambientMesh(), withSelector)
	fixed := filesFromManifests(ambientMesh(), plain)
	withoutLabels := filesFromManifests(ambientMesh(), strict("istio-system/default", "selector: {matchLabels: {}}, "))
	withNull := filesFromManifests(ambientMesh(), strict("istio-system/default", "selector: null, "))
	inNamespace := filesFromManifests(ambientMesh(), strict("default", "selector: {}, "))
	edit := diffSides(ambientMesh()+plain, ambientMesh()+withSelector)
	noPlaintext := policyYAML("p", cartSelector+", action: DENY, rules: [{from: [{source: {notPrincipals: ['*']}}]}]")
	hiddenEdit := diffSides(ambientMesh()+withSelector+noPlaintext, ambientMesh()+withSelector)
	noWeb := policyYAML("p", cartSelector+", action: DENY, rules: [{from: [{source: {namespaces: [web]}}]}]")
	runCommandCases(t, []commandCase{
		{"default", meshWide, check, exitError, dependsOnRelease},
		{"1.31.6", meshWide, check + "1.31.6", exitDenied, "DENY"},
		{"1.31.5", meshWide, check + "1.31.5", exitOK, "ALLOW"},
		{"no labels in 1.31.5", withoutLabels, check + "1.31.5", exitOK, "ALLOW"},
		{"null in 1.31.5", withNull, check + "1.31.5", exitDenied, "DENY"},
		{"namespace in 1.31.5", inNamespace, check + "1.31.5", exitDenied, "DENY"},
		{"sidecar in 1.31.5", filesFromManifests(sidecarMesh(), withSelector), check + "1.31.5", exitDenied, "DENY"},
		{"fixed in 1.31.5", fixed, check + "1.31.5", exitDenied, "DENY"},

		{"lint", meshWide, "lint m.yaml", exitDenied, finding},
		{"lint in 1.31.5", meshWide, "lint m.yaml --istio 1.31.5", exitDenied, finding},
		{"lint in 1.32.3", meshWide, "lint m.yaml --istio 1.32.3", exitOK, "!" + finding},
		{"lint of a namespace", inNamespace, "lint m.yaml", exitOK, "![empty-selector]"},
		{"lint after its hint", fixed, "lint m.yaml", exitOK, "!" + finding},

		{"diff", edit, diffFiles, exitError, depends},
		{"diff in 1.31.5", edit, diffFiles + " --istio 1.31.5", exitDenied, "DENIED -> ALLOWED"},
		{"diff in 1.32.3", edit, diffFiles + " --istio 1.32.3", exitOK, "!" + depends},
		{"diff of a hidden edit", hiddenEdit, diffFiles, exitError, depends},
		{"diff of another edit", added(ambientMesh()+withSelector, noWeb), diffFiles, exitDenied, "!" + depends},
	})
}

// TestLintWithoutAmbientPods covers an input in which only a Namespace shows the ambient mode.
func TestLintWithoutAmbientPods(t *testing.T) {
	const denial = "action: DENY, rules: [{to: [{operation: {methods: [PUT]}}]}]"
	ambient := shopNamespaceYAML("istio.io/dataplane-mode: ambient") + "---\nmeshConfig: {trustDomain: cluster.local}\n"
	meshWide := policyYAML("istio-system/p", denial)
	forGateway := policyYAML("istio-system/p", "selector: {matchLabels: {app: edge}}, "+denial)
	local := filesFromManifests(ambient, policyYAML("p", denial))
	domains := filesFromManifests(ambient, policyYAML("p", "rules: [{from: [{source: {trustDomains: [cluster.local]}}]}]"))
	runCommandCases(t, []commandCase{
		{"mesh-wide", filesFromManifests(ambient, meshWide), "lint m.yaml", exitDenied, "[deny-l7-at-ztunnel]"},
		{"mesh-wide with sidecars", filesFromManifests(sidecarMesh(), meshWide), "lint m.yaml --disable l7-on-tcp-port", exitOK, "!at-ztunnel]"},
		{"selector in the root namespace", filesFromManifests(ambient, forGateway), "lint m.yaml", exitOK, "!at-ztunnel]"},
		{"1.31", local, "lint m.yaml --istio 1.31", exitDenied, "[l7-at-ztunnel]"},
		{"1.31.4", local, "lint m.yaml --istio 1.31.4", exitOK, "[not-at-waypoint]"},
		{"trust domains", domains, "lint m.yaml", exitDenied, "[trust-domains-at-ztunnel]"},
		{"trust domains in 1.32.3", domains, "lint m.yaml --istio 1.32.3", exitOK, "!at-ztunnel]"},
	})
}

// TestHTTPDenialAtZtunnel follows a DENY policy that is left over from sidecars, and the hint for it.
func TestHTTPDenialAtZtunnel(t *testing.T) {
	const (
		denial  = "action: DENY, rules: [{to: [{operation: {paths: ['/admin*']}}]}]"
		outage  = "error: AuthorizationPolicy shop/p spec.rules[0].to[0].operation.paths [deny-l7-at-ztunnel]"
		request = "check m.yaml --for shop/cart --source web/front --path "
		direct  = "check m.yaml --for Workload/shop/cart --source web/front --path /admin"
	)
	leftover := policyYAML("p", cartSelector+", "+denial)
	plain := filesFromManifests(ambientMesh(), leftover)
	behindWaypoint := meshWithWaypoint(waypointWithImage(""))
	fixed := filesFromManifests(behindWaypoint,
		policyYAML("copy", cartTargetRef+", action: DENY, rules: [{to: [{operation: {paths: ['/admin*'], ports: ['80']}}]}]"),
		policyYAML("pods", cartSelector+", rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]"))
	all := []commandCase{
		{"lint", plain, "lint m.yaml", exitDenied, outage},
		{"lint does not call it harmless", plain, "lint m.yaml", exitDenied, "!denies nothing"},
		{"lint, despite the accepted warning", plain, "lint m.yaml --disable l7-at-ztunnel", exitDenied, outage},
		{"lint, with only the Namespace", filesFromManifests(shopNamespaceYAML("istio.io/dataplane-mode: ambient"), leftover), "lint m.yaml", exitDenied, outage},
		{"lint, behind a waypoint", filesFromManifests(behindWaypoint, leftover), "lint m.yaml", exitDenied, outage},
		{"lint does not exempt the waypoint", filesFromManifests(behindWaypoint, leftover), "lint m.yaml", exitDenied, "!Then exempt"},
		{"lint, with sidecars", filesFromManifests(sidecarMesh(), leftover), "lint m.yaml --disable path-bypass,l7-on-tcp-port", exitOK, "!ztunnel"},
		{"lint in 1.32", plain, "lint m.yaml --istio 1.32", exitDenied, outage},
		{"lint in 1.31.5", plain, "lint m.yaml --istio 1.31.5", exitDenied, "denies nothing"},
		{"diff", added(ambientMesh(), leftover), diffFiles, exitError, "the HTTP attributes of shop/p"},
		{"diff in 1.32.3", added(ambientMesh(), leftover), diffFiles + " --istio 1.32.3", exitDenied, "ALLOWED -> DENIED"},
		{"fixed, lint", fixed, "lint m.yaml --disable path-bypass", exitOK, "!ztunnel"},
	}
	for release, isClosed := range map[string]bool{
		"1.27": false, "1.30.10": false, "1.31.5": false, "1.31.6": true, "1.32.1": false, "1.32.2": true, "1.33.0": true,
	} {
		flag := " --istio=" + release
		leftoverCase := commandCase{"check in " + release, plain, request + "/items" + flag, exitOK, "ALLOW"}
		if isClosed {
			leftoverCase = commandCase{"check in " + release, plain, request + "/items" + flag, exitDenied, "DENY"}
		}
		all = append(all, leftoverCase,
			commandCase{"fixed in " + release, fixed, request + "/items" + flag, exitOK, "ALLOW"},
			commandCase{"fixed, denied path in " + release, fixed, request + "/admin" + flag, exitDenied, "DENY"},
			commandCase{"fixed, at the pod in " + release, fixed, direct + flag, exitDenied, "DENY"})
	}
	runCommandCases(t, all)
}

func TestAliasesAtZtunnel(t *testing.T) {
	const (
		check   = "check m.yaml --for shop/cart --source "
		finding = "[foreign-domain-at-ztunnel]"
	)
	base := ambientMesh() + "---\nmeshConfig: {trustDomain: corp.example, trustDomainAliases: [old.example]}\n"
	admitting := func(principals string) string {
		return policyYAML("p", cartSelector+", rules: [{from: [{source: {principals: ["+principals+"]}}]}]")
	}
	local := filesFromManifests(base, admitting("cluster.local/ns/web/sa/front"))
	own := filesFromManifests(base, admitting("corp.example/ns/web/sa/front"))
	both := admitting("corp.example/ns/web/sa/front, old.example/ns/web/sa/front")
	runCommandCases(t, []commandCase{
		{"cluster.local", local, check + "web/front", exitError, dependsOnRelease},
		{"cluster.local in 1.30.9", local, check + "web/front --istio 1.30.9", exitOK, "ALLOW"},
		{"cluster.local in 1.30.8", local, check + "web/front --istio 1.30.8", exitDenied, "DENY"},
		{"alias", own, check + "old.example/ns/web/sa/front --istio 1.32.1", exitOK, "ALLOW"},
		{"alias in 1.32.0", own, check + "old.example/ns/web/sa/front --istio 1.32.0", exitDenied, "DENY"},

		{"lint", local, "lint m.yaml", exitDenied, "works only since"},
		{"lint in 1.31.4", local, "lint m.yaml --istio 1.31.4", exitDenied, "matches no client"},
		{"lint in 1.31.5", local, "lint m.yaml --istio 1.31.5", exitOK, "!" + finding},
		{"lint of the own domain", own, "lint m.yaml", exitDenied, `also matches "old.example/ns/web/sa/front"`},
		{"lint after its hint", filesFromManifests(base, both), "lint m.yaml", exitOK, "0 errors, 0 warnings, 0 notes"},

		{"diff", diffSides(base+both, base+admitting("corp.example/ns/web/sa/front")), diffFiles, exitError, "1.32.1 changed how"},
		{"diff of explicit lists", added(base, both), diffFiles, exitDenied, "(proved)"},
	})
}
