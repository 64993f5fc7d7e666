package authzcmd

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

func denyRuleYAML(name, rule string) string {
	return policyYAML(name, cartTargetRef+", action: DENY, rules: ["+rule+"]")
}

func operationRule(fields string) string { return "{to: [{operation: {" + fields + "}}]}" }

func TestDiffReportsReturnToEnvoy(t *testing.T) {
	const returns = "move from gowaypoint to Envoy at waypoint shop/waypoint, and Envoy allows"
	byPath := denyRuleYAML("admin", operationRule("paths: ['/admin*']"))
	images := func(before, after, policy string) map[string]string {
		return diffSides(
			meshWithWaypoint(waypointWithImage(before), policy),
			meshWithWaypoint(waypointWithImage(after), policy))
	}
	toEnvoy := func(policy string) map[string]string { return images(gowaypointImage, "", policy) }
	withOther := meshWithWaypoint(waypointWithImage(gowaypointImage), gatewayYAML("other", "istio-waypoint", ""), byPath)
	relabeled := diffSides(withOther, strings.Replace(withOther, "istio.io/use-waypoint: waypoint", "istio.io/use-waypoint: other", 1))
	forWeb := serviceYAML("web", "") + strings.Replace(byPath, "name: cart", "name: web", 1)

	runCommandCases(t, []commandCase{
		{"paths", toEnvoy(byPath), diffFiles, exitError, returns},
		{"hosts", toEnvoy(denyRuleYAML("p", operationRule("hosts: [admin.example]"))), diffFiles, exitError, returns},
		{"forwarded addresses", toEnvoy(denyRuleYAML("p", "{from: [{source: {notRemoteIpBlocks: [192.0.2.0/24]}}]}")), diffFiles, exitError, returns},
		{"Istio's image by name", images(gowaypointImage, "docker.io/istio/proxyv2:1.32.3", byPath), diffFiles, exitError, returns},
		{"an image that shows no proxy", images("mirror.example/proxy:1", "", byPath), diffFiles, exitError, "to Envoy at waypoint"},
		{"by label", relabeled, diffFiles, exitError, "from gowaypoint to Envoy at waypoint shop/other"},
		{"only methods", toEnvoy(denyRuleYAML("p", operationRule("methods: [DELETE]"))), diffFiles, exitOK, "from gowaypoint to Envoy"},
		{"only a dry run", toEnvoy(dryRunPolicy("p", cartTargetRef+", action: DENY, rules: ["+operationRule("paths: [/a]")+"]")), diffFiles, exitOK, "!" + returns},
		{"another target", toEnvoy(forWeb), diffFiles + " --for shop/cart", exitOK, "!" + returns},
		{"to gowaypoint", images("", gowaypointImage, byPath), diffFiles, exitOK, "from Envoy to gowaypoint"},
		{"a new tag", images(gowaypointImage, gowaypointImage+"1", byPath), diffFiles, exitOK, "no changes: the policies are identical"},
		{"a new tag of an unknown image", images("mirror.example/proxy:1", "mirror.example/proxy:2", byPath), diffFiles, exitOK, "no changes"},
	})
}

func TestDiffReportsSettingsOfGowaypoint(t *testing.T) {
	const depends = "Service/shop/cart depend on a setting that changed"
	byPath := allowRulesYAML("p", cartTargetRef, operationRule("paths: ['/users/{*}']"))
	byAddress := allowRulesYAML("p", cartTargetRef, "{from: [{source: {remoteIpBlocks: [192.0.2.0/24]}}]}")
	edit := func(image, setting, before, after, policy string) map[string]string {
		return diffSides(
			meshWithWaypoint(waypointWithSetting(image, setting, before), policy),
			meshWithWaypoint(waypointWithSetting(image, setting, after), policy))
	}
	const gateways, slashes = proxysetting.TrustedGateways, proxysetting.KeepEscapedSlashes
	const edge, inner = "cluster.local/ns/a/sa/edge", "cluster.local/ns/a/sa/inner"
	byHeader := allowRulesYAML("p", cartTargetRef, "{when: [{key: 'request.headers[X-Envoy-External-Address]', values: [192.0.2.1]}]}")
	toEnvoy := func(list string) map[string]string {
		return diffSides(
			meshWithWaypoint(waypointWithSetting(gowaypointImage, gateways, list), byHeader),
			meshWithWaypoint(waypointWithSetting("", gateways, list), byHeader))
	}

	runCommandCases(t, []commandCase{
		{"more gateways", edit(gowaypointImage, gateways, edge, "*", byAddress), diffFiles, exitError, depends},
		{"a gateway's header", edit(gowaypointImage, gateways, edge, "*", byHeader), diffFiles, exitError, depends},
		{"a gateway's header on Envoy", toEnvoy(edge), diffFiles, exitError, "from gowaypoint to Envoy"},
		{"a header that any pod could set before", toEnvoy(""), diffFiles, exitOK, "from gowaypoint to Envoy"},
		{"the default gateways", edit(gowaypointImage, gateways, "none", "", byAddress), diffFiles, exitError, depends},
		{"reordered gateways", edit(gowaypointImage, gateways, edge+","+inner, inner+" "+edge, byAddress), diffFiles, exitOK, "!" + depends},
		{"gateways without addresses", edit(gowaypointImage, gateways, edge, "*", byPath), diffFiles, exitOK, "!" + depends},
		{"gateways on Envoy", edit("", gateways, edge, "*", byAddress), diffFiles, exitOK, "!" + depends},
		{"kept slashes", edit(gowaypointImage, slashes, "", "shop/cart", byPath), diffFiles, exitError, depends},
		{"slashes of another Service", edit(gowaypointImage, slashes, "shop/cart", "shop/cart,shop/web", byPath), diffFiles, exitOK, "!" + depends},
	})
}

func TestDiffWithholdsProofForLiftedRestrictions(t *testing.T) {
	const lifted, proved = "restricts fewer paths or hosts", "(proved)"
	css := allowRulesYAML("css", cartTargetRef, operationRule("paths: ['*.css']"))
	edit := func(image, before, after string) map[string]string {
		return diffSides(
			meshWithWaypoint(waypointWithImage(image), before),
			meshWithWaypoint(waypointWithImage(image), after))
	}
	deny := func(fields string) string { return css + denyRuleYAML("php", operationRule(fields)) }
	onOurs := func(before, after string) map[string]string { return edit(gowaypointImage, before, after) }
	except := func(paths string) string {
		return allowRulesYAML("css", cartTargetRef, operationRule("paths: ['*.css'], notPaths: ["+paths+"]"))
	}
	allBut := func(paths string) string {
		return allowRulesYAML("most", cartTargetRef, operationRule("notPaths: ["+paths+"]"))
	}
	public := allowRulesYAML("public", cartTargetRef, operationRule("paths: ['/public/*']"))
	php := deny("paths: ['*.php']")
	custom := css + policyYAML("php", cartTargetRef+", action: CUSTOM, provider: {name: opa}, rules: ["+operationRule("paths: ['*.php']")+"]")
	onlyWeb := allowRulesYAML("web", cartTargetRef, "{from: [{source: {namespaces: [web]}}]}")
	forJobs := denyRuleYAML("jobs", "{from: [{source: {namespaces: [jobs]}}], to: [{operation: {paths: ['*.php']}}]}")

	runCommandCases(t, []commandCase{
		{"a removed policy", onOurs(php, css), diffFiles, exitError, lifted},
		{"a removed value", onOurs(deny("paths: ['*.php', '*.jsp']"), php), diffFiles, exitError, lifted},
		{"a further condition", onOurs(php, deny("paths: ['*.php'], methods: [POST]")), diffFiles, exitError, lifted},
		{"a removed CUSTOM policy", onOurs(custom, css), diffFiles, exitError, lifted},
		{"a removed exception", onOurs(except("'*.php'"), css), diffFiles, exitError, lifted},
		{"one of two exceptions", onOurs(except("'*.php', '*.jsp'"), except("'*.php'")), diffFiles, exitError, lifted},
		{"a suffix beside an exception", onOurs(allBut("'*.php'"), allBut("'*.php'")+css), diffFiles, exitError, lifted},
		{"a suffix beside an excluded page", onOurs(allBut("/admin"), allBut("/admin")+css), diffFiles, exitError, lifted},
		{"beside a visible change", onOurs(deny("paths: ['*.php', /a.css]"), css), diffFiles, exitDenied, lifted},

		{"on Envoy", edit("", php, css), diffFiles, exitOK, proved},
		{"a visible change", onOurs(deny("paths: [/a.css]"), css), diffFiles, exitDenied, proved},
		{"a prefix beside an exception", onOurs(allBut("/admin"), allBut("/admin")+public), diffFiles, exitOK, proved},
		{"a suffix with the same exception", onOurs(allBut("'*.php'"), allBut("'*.php'")+except("'*.php'")), diffFiles, exitOK, proved},
		{"a further value", onOurs(php, deny("paths: ['*.php', '/a/b.php']")), diffFiles, exitOK, proved},
		{"a redundant value", onOurs(deny("paths: ['*.php', /a.php]"), php), diffFiles, exitOK, proved},
		{"limited to the Service's port", onOurs(php, deny("paths: ['*.php'], ports: ['80']")), diffFiles, exitOK, "!" + lifted},
		{"a client that is denied anyway", onOurs(onlyWeb+forJobs, onlyWeb), diffFiles, exitOK, "!" + lifted},
	})
}

func TestDiffOfDirectoryWithItself(t *testing.T) {
	files := map[string]string{
		"mesh/m.yaml":      meshWithWaypoint(waypointWithImage(""), denyRuleYAML("p", "{}")),
		"mesh/values.yaml": "meshConfig: {extensionProviders: [{name: opa, envoyExtAuthzGrpc: {service: opa.example, port: 9000, timeout: 500ms}}]}",
	}
	runCommandCases(t, []commandCase{{"timeout", files, "diff mesh mesh", exitOK, "no changes: the policies are identical"}})
}
