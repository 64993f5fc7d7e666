package authzcmd

import (
	"strings"
	"testing"
)

// Without the Namespace, neither the mode of the pods nor that of their client is known.
func TestDiffNamesOnlyConditionsThatMatter(t *testing.T) {
	cart := serviceYAML("cart", "") + cartDeploymentYAML("version: v1")
	client := objectYAML("v1", "Pod", "front", "", "serviceAccountName: front")
	second := strings.Replace(cartDeploymentYAML("version: v2"), "name: cart", "name: cart-v2", 1)
	onlyGet := allowRulesYAML("p", cartSelector, podRuleYAML("", "methods: [GET]"))
	needsToken := allowRulesYAML("p", cartSelector, podRuleYAML(`requestPrincipals: ["a/*"]`, ""))
	tokens := requestAuthnYAML(cartSelector)
	closeSecond := policyYAML("p", "selector: {matchLabels: {version: v2}}")
	openFirst := allowRulesYAML("first", "selector: {matchLabels: {version: v1}}", "{}")
	mayUseWaypoint := cart + gatewayYAML("waypoint", "istio-waypoint", "") + policyYAML("closed", cartTargetRef)
	runCommandCases(t, []commandCase{
		{
			"a mode in which no policy applies", diffInputFiles(cart+tokens, needsToken), diffFiles, exitDenied,
			"before: DENY if the pods have sidecars; ALLOW if the pods are in ambient mode\n",
		},
		{"the client's mode", diffInputFiles(cart+client, onlyGet), diffFiles, exitDenied, "!the client"},
		{
			"the mode of the pods", diffInputFiles(cart+second+openFirst, closeSecond), diffFiles, exitDenied,
			"after:  ALLOW if the request goes to Workload shop/cart; DENY if the request goes to Workload shop/cart-v2\n",
		},
		{
			"a mode that matters", diffInputFiles(cart+client, onlyGet), diffFiles, exitDenied,
			"after:  ALLOW if the pods have sidecars; DENY if the pods are in ambient mode\n",
		},
		{
			"a policy without effect in either mode", diffInputFiles(mayUseWaypoint, allowRulesYAML("p", cartSelector, "{}")),
			diffFiles, exitOK, "no decision changes found (proved)",
		},
		{"more pods of the same kind", diffInputFiles(cart+tokens+needsToken, second), diffFiles + " --for shop/cart", exitOK, "!DEPENDS"},
		{
			"check", filesFromManifests(cart, tokens), `check m.yaml --for shop/cart --jwt {"iss":"b"}`, exitError,
			"if the pods are in ambient mode: ALLOW",
		},
	})
}
