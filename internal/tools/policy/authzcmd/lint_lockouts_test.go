package authzcmd

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

const (
	lockoutFinding = "[waypoint-denied]"
	noLockout      = "!" + lockoutFinding
	lintFile       = "lint m.yaml"
	fromWaypoint   = "principals: [cluster.local/ns/shop/sa/waypoint]"
)

// These objects put the Service cart behind a waypoint that admits one client.
var (
	lockoutNamespace = shopNamespaceYAML(useWaypointLabels)
	lockoutGateway   = gatewayYAML("waypoint", "istio-waypoint", "")
	lockoutClients   = allowRulesYAML("clients", cartTargetRef, podRuleYAML("principals: ["+frontPrincipal+"]", ""))
	lockoutCart      = serviceYAML("cart", "") + cartDeploymentYAML("") + lockoutClients
	lockoutMesh      = lockoutNamespace + lockoutGateway + lockoutCart
	defaultDeny      = policyYAML("nothing", "")
)

func cartPodsAllow(source, operation string) string {
	return allowRulesYAML("pods", cartSelector, podRuleYAML(source, operation))
}

func disablingRule(rule, policy string) string {
	return strings.Replace(policy, "metadata: {", "metadata: {annotations: {"+lint.DisableAnnotation+": "+rule+"}, ", 1)
}

func TestLintNamesAssumptionsOfLockout(t *testing.T) {
	files := filesFromManifests
	labeled := strings.Replace(lockoutCart, "labels: {}", "labels: {istio.io/use-waypoint: waypoint}", 1)
	chart := func(policy string) map[string]string {
		return files(strings.ReplaceAll(lockoutGateway+lockoutCart+policy, "namespace: shop, ", ""))
	}
	scraped := cartPodsAllow("namespaces: [monitoring]", `ports: ["9090"]`)
	runCommandCases(t, []commandCase{
		{"nothing is missing", files(lockoutMesh, scraped), lintFile, exitDenied, "!assumes"},
		{"no Namespace", files(lockoutGateway, lockoutCart, defaultDeny), lintFile, exitDenied, "The Namespace is not in the input"},
		{"no Gateway", files(lockoutNamespace, lockoutCart, defaultDeny), lintFile, exitDenied, "The Gateway is not in the input"},
		{"a waypoint that no policy mentions", files(lockoutGateway, serviceYAML("cart", ""), defaultDeny), lintFile, exitOK, noLockout},
		{"a chart without a namespace", chart(cartPodsAllow(fromWaypoint, "")), lintFile, exitOK, noLockout},
		{"such a chart with a default deny", chart(defaultDeny), lintFile, exitDenied, lockoutFinding},
		{"neither", files(labeled, defaultDeny), lintFile, exitOK, noLockout},
		{
			"another repository", files(lockoutMesh, defaultDeny), lintFile, exitDenied,
			"in another repository, add it to the input, or annotate this one with lint.gowaypoint.io/disable: waypoint-denied",
		},
		{"that annotation", files(lockoutNamespace, lockoutCart, disablingRule("waypoint-denied", defaultDeny)), lintFile, exitOK, noLockout},
		{"an accepted selector", files(lockoutNamespace, lockoutCart, disablingRule("selector-behind-waypoint", scraped)), lintFile, exitDenied, lockoutFinding},
		{"a dry run", files(lockoutNamespace, lockoutCart, strings.Replace(defaultDeny, "metadata: {",
			`metadata: {annotations: {istio.io/dry-run: "true"}, `, 1)), lintFile, exitDenied, noLockout},
		{
			"a Gateway that may set an account", files(lockoutNamespace, lockoutCart, cartPodsAllow("serviceAccounts: [shop-waypoint]", "")),
			lintFile, exitOK, noLockout,
		},
		{"one that does not", files(lockoutMesh, cartPodsAllow("serviceAccounts: [shop-waypoint]", "")), lintFile, exitDenied, lockoutFinding},
	})
}

func TestLintFindsLockoutOfSomePods(t *testing.T) {
	files := filesFromManifests
	twoPorts := strings.Replace(lockoutMesh, "targetPort: 8080}", "targetPort: 8080}, {name: http-admin, port: 81, targetPort: 8081}", 1)
	onFirstPort := cartPodsAllow(fromWaypoint, `ports: ["8080"]`)
	forAdmin := allowRulesYAML("admin", cartTargetRef, podRuleYAML("namespaces: [ops]", `ports: ["81"]`))
	second := strings.Replace(cartDeploymentYAML("version: v2"), "name: cart", "name: cart-v2", 1)
	onlySecond := allowRulesYAML("pods", "selector: {matchLabels: {version: v2}}", podRuleYAML(fromWaypoint, ""))
	backend := objectYAML("v1", "Service", "next", "istio.io/use-waypoint: none", "selector: {app: next}, ports: [{name: http, port: 80}]") +
		httpRouteYAML("split", `kind: Service, group: "", name: cart`, "{backendRefs: [{name: cart, port: 80}, {name: next, port: 80}]}")
	headless := strings.Replace(lockoutNamespace+lockoutGateway+serviceYAML("cart", "clusterIP: None, "), "port: 80,", "port: 8080,", 1)
	toNext := strings.Replace(backend, "{name: cart, port: 80}, ", "", 1)
	metrics := objectYAML("v1", "Service", "metrics", "", "selector: {app: cart}, ports: [{name: http, port: 9090}]")
	forMetrics := strings.NewReplacer("name: cart", "name: metrics", "name: clients", "name: metrics").Replace(lockoutClients)
	noWorkload := strings.Replace(lockoutMesh, cartDeploymentYAML(""), "", 1)
	unprotected := serviceYAML("cart", "") + cartDeploymentYAML("")
	scrapes := cartPodsAllow("", `ports: ["9090"]`)
	closesAdmin := allowRulesYAML("admin", cartSelector+", action: DENY", podRuleYAML("", `ports: ["8081"]`))
	withSidecars := strings.Replace(lockoutMesh, ambientLabel, sidecarInjectionLabel, 1)
	runCommandCases(t, []commandCase{
		{"a port that may be closed on purpose", files(twoPorts, onFirstPort), lintFile, exitOK, noLockout},
		{"a port that the waypoint opens", files(twoPorts, onFirstPort, forAdmin), lintFile, exitDenied, "on the target port 8081"},
		{
			"the Service's number for one port", files(twoPorts, cartPodsAllow(fromWaypoint, `ports: ["8080", "81"]`)),
			lintFile, exitDenied, "on the target port 8081",
		},
		{"one of two workloads", files(lockoutNamespace, lockoutCart, second, defaultDeny, onlySecond), lintFile, exitDenied, "of Workload shop/cart sees"},
		{"the backend of a route", files(lockoutMesh, backend, defaultDeny, onFirstPort), lintFile, exitDenied, "the pods of Service/shop/next"},
		{"pods that a route avoids", files(lockoutMesh, toNext, policyYAML("old", cartSelector)), lintFile, exitDenied, noLockout},
		{"a Service for the metrics port", files(lockoutMesh, metrics, onFirstPort), lintFile, exitOK, noLockout},
		{"the same without the workload", files(noWorkload, metrics, onFirstPort), lintFile, exitOK, noLockout},
		{"such a Service with a policy", files(lockoutMesh, metrics, onFirstPort, forMetrics), lintFile, exitDenied, "on the target port 9090"},
		{"only such a Service is open", files(lockoutNamespace, lockoutGateway, unprotected, metrics, scrapes), lintFile, exitDenied, "on the target port 8080"},
		{"a DENY rule for the second port", files(twoPorts, cartPodsAllow(fromWaypoint, ""), closesAdmin), lintFile, exitDenied, noLockout},
		{
			"a DENY rule for the metrics port", files(lockoutMesh, allowRulesYAML("deny", cartSelector+", action: DENY",
				podRuleYAML("notNamespaces: [monitoring]", `ports: ["9090"]`))),
			lintFile, exitOK, noLockout,
		},
		{"a headless Service", files(headless, cartDeploymentYAML(""), cartPodsAllow("namespaces: [web]", "")), lintFile, exitOK, noLockout},
		{"a sidecar", files(withSidecars, defaultDeny), lintFile, exitDenied, "the sidecar of Workload shop/cart"},
		{"a sidecar that admits one method", files(withSidecars, cartPodsAllow(fromWaypoint, "methods: [POST]")), lintFile, exitOK, noLockout},
		{
			"an address that the waypoint may have", files(lockoutNamespace, lockoutCart, cartPodsAllow("ipBlocks: [10.0.0.0/8]", "")),
			lintFile, exitOK, noLockout,
		},
		{
			"a DENY rule", files(lockoutNamespace, lockoutCart, allowRulesYAML("deny", cartSelector+", action: DENY",
				podRuleYAML("ipBlocks: [10.0.0.0/8]", `ports: ["1"]`), podRuleYAML("notNamespaces: [web]", ""))),
			lintFile, exitDenied, "shop/deny spec.rules[1] " + lockoutFinding,
		},
	})
}

func TestLintJudgesLockoutsInStatedTrustDomain(t *testing.T) {
	files := filesFromManifests
	const inCorp = "principals: [corp.example/ns/shop/sa/waypoint]"
	admitted := files(lockoutMesh, cartPodsAllow(inCorp, ""))
	runCommandCases(t, []commandCase{
		{"stated", admitted, lintFile + " --trust-domain corp.example", exitOK, noLockout},
		{"stated as the default", admitted, lintFile + " --trust-domain cluster.local", exitDenied, lockoutFinding},
		{
			"no alias at an older ztunnel", files(lockoutMesh, cartPodsAllow(fromWaypoint, "")), lintFile + " --trust-domain corp.example --istio 1.31.4",
			exitDenied, "admit corp.example/ns/shop/sa/waypoint",
		},
		{
			"alias at a newer ztunnel", files(lockoutMesh, cartPodsAllow(fromWaypoint, "")), lintFile + " --trust-domain corp.example --istio 1.31.5",
			exitOK, noLockout,
		},
		{
			"the hint names the stated domain", files(lockoutMesh, defaultDeny), lintFile + " --trust-domain corp.example",
			exitDenied, "admit corp.example/ns/shop/sa/waypoint",
		},
	})
}

func TestMandatoryWaypointIsNoMistake(t *testing.T) {
	const waypoint = "cluster.local/ns/shop/sa/waypoint"
	shared := gatewayYAML("infra/shared", "istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE, "+
		"allowedRoutes: {namespaces: {from: All}}}]", "") + lockoutCart +
		shopNamespaceYAML(ambientLabel+", istio.io/use-waypoint: shared, istio.io/use-waypoint-namespace: infra")
	var cases []commandCase
	add := func(mesh, rule string, isMistake bool) {
		for _, attachment := range []string{cartSelector + ", action: DENY", "action: DENY"} {
			files := filesFromManifests(mesh, allowRulesYAML("deny", attachment, rule))
			code, want := exitOK, "!Copy the rule"
			if isMistake {
				code, want = exitDenied, "Copy the rule"
			}
			explain := "explain -f m.yaml --for Service/shop/cart --source " + frontPrincipal
			cases = append(cases,
				commandCase{"lint " + rule, files, lintFile, code, want},
				commandCase{"explain " + rule, files, explain, exitOK, want})
		}
	}
	for _, source := range []string{
		"notPrincipals: [" + waypoint + "]",
		"notPrincipals: [" + waypoint + ", cluster.local/ns/monitoring/sa/prometheus]",
		`notPrincipals: ["*/ns/shop/sa/waypoint"]`,
		`principals: ["*"], notPrincipals: [` + waypoint + "]",
		"notServiceAccounts: [waypoint]",
	} {
		add(lockoutMesh, podRuleYAML(source, ""), false)
	}
	add(lockoutMesh, podRuleYAML("notPrincipals: ["+waypoint+"]", `ports: ["8080"]`), false)
	add(lockoutMesh, "{when: [{key: source.principal, notValues: ["+waypoint+"]}]}", false)
	add(lockoutMesh, podRuleYAML("notNamespaces: [monitoring]", `ports: ["9090"]`), false)
	add(shared, podRuleYAML("notNamespaces: [infra]", ""), false)
	add(shared, podRuleYAML(`notPrincipals: ["cluster.local/ns/infra/*"]`, ""), false)

	add(lockoutMesh, podRuleYAML("notNamespaces: [shop]", ""), true)
	add(lockoutMesh, podRuleYAML("namespaces: [dev]", ""), true)
	add(lockoutMesh, podRuleYAML("namespaces: [dev], notPrincipals: ["+waypoint+"]", ""), true)
	add(lockoutMesh, "{from: [{source: {namespaces: [dev]}}], when: [{key: source.principal, notValues: ["+waypoint+"]}]}", true)
	runCommandCases(t, cases)
}

func TestConflictAtZtunnelMayStillDeny(t *testing.T) {
	const (
		action = ", action: DENY"
		lint   = lintFile + " --trust-domain cluster.local"
		caveat = "so it denies nothing, except at ztunnel"
	)
	rule := podRuleYAML("trustDomains: [other.example], principals: ["+frontPrincipal+"]", "")
	atZtunnel := filesFromManifests(lockoutMesh, allowRulesYAML("deny", cartSelector+action, rule))
	atWaypoint := filesFromManifests(lockoutMesh, allowRulesYAML("deny", cartTargetRef+action, rule))
	runCommandCases(t, []commandCase{
		{"ztunnel", atZtunnel, lint, exitDenied, caveat},
		{"waypoint", atWaypoint, lint, exitDenied, "!" + caveat},
	})
}

// TestWaypointHidesTrustDomain also follows the hint, which is to copy the rule.
func TestWaypointHidesTrustDomain(t *testing.T) {
	const (
		exemption = "notPrincipals: [cluster.local/ns/shop/sa/waypoint]"
		flags     = " --istio 1.32.3 --trust-domain cluster.local"
		lint      = lintFile + flags + " --disable trust-domain"
		check     = "check -f m.yaml" + flags + " --for Service/shop/cart --source "
		foreign   = "other.example/ns/web/sa/front"
	)
	mesh := lockoutMesh + allowRulesYAML("partner", cartTargetRef, podRuleYAML("principals: ["+foreign+"]", ""))
	atPods := func(rule string) string { return allowRulesYAML("deny", cartSelector+", action: DENY", rule) }
	ownDomain := filesFromManifests(mesh, atPods(podRuleYAML("trustDomains: [cluster.local], "+exemption, "")))
	cases := []commandCase{{"the mesh's own domain", ownDomain, lint, exitOK, "!Copy the rule"}}
	for _, rule := range []string{
		podRuleYAML("trustDomains: [other.example], "+exemption, ""),
		podRuleYAML("notTrustDomains: [cluster.local], "+exemption, ""),
		"{from: [{source: {" + exemption + "}}], when: [{key: source.trustDomain, values: ['other.*']}]}",
	} {
		before := filesFromManifests(mesh, atPods(rule))
		after := filesFromManifests(mesh, atPods(rule), denyRuleYAML("copy", rule))
		cases = append(cases,
			commandCase{"lint " + rule, before, lint, exitDenied, "Copy the rule"},
			commandCase{"before " + rule, before, check + foreign, exitOK, "ALLOW"},
			commandCase{"after " + rule, after, check + foreign, exitDenied, "shop/copy"},
			commandCase{"local client after " + rule, after, check + frontPrincipal, exitOK, "ALLOW"})
	}
	runCommandCases(t, cases)
}

func TestExplainReportsOnlyRealLockouts(t *testing.T) {
	const explain = "explain -f m.yaml --for Service/shop/cart --source " + frontPrincipal
	denyPort := func(port string) map[string]string {
		rule := podRuleYAML("notNamespaces: [monitoring]", `ports: ["`+port+`"]`)
		return filesFromManifests(lockoutMesh, allowRulesYAML("deny", cartSelector+", action: DENY", rule))
	}
	runCommandCases(t, []commandCase{
		{"the metrics port", denyPort("9090"), explain, exitOK, "!sees the waypoint"},
		{"the application's port", denyPort("8080"), explain, exitDenied, "sees the waypoint as the client, and denies"},
	})
}
