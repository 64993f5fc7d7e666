package authzcmd

import "testing"

func TestCheckDoesNotAllowByGuessedWaypoint(t *testing.T) {
	const post = "check -f m.yaml --for Service/shop/cart --path / --method POST"
	onlyGET := allowRulesYAML("read", cartTargetRef, podRuleYAML("", "methods: [GET]"))
	open := func(namespace string) string { return allowRulesYAML(namespace+"/open", waypointTargetRef, "{}") }
	files := filesFromManifests
	runCommandCases(t, []commandCase{
		{"another team's waypoint", files(onlyGET, open("blog")), post, exitError, "if the Service uses another waypoint: DENY"},
		{"a Service without its Namespace", files(onlyGET, open("shop"), serviceYAML("cart", ""), lockoutGateway), post, exitError, "DEPENDS"},
		{"the flag names it", files(onlyGET, open("shop")), post + " --waypoint waypoint", exitOK, "ALLOW"},
		{"a label names it", files(onlyGET, open("shop"), lockoutNamespace, lockoutGateway), post, exitOK, "ALLOW"},
		{"the request needs no guess", files(onlyGET, open("blog")), "check -f m.yaml --for Service/shop/cart --path /", exitOK, "ALLOW"},
		{"only the Gateway has a policy", files(open("shop")), post, exitOK, "ALLOW"},
	})
}
