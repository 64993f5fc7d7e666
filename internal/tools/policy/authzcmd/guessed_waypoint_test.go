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

func TestCaseDoesNotPassByGuessedWaypoint(t *testing.T) {
	const test = "test -f m.yaml cases.yaml"
	onlyGET := allowRulesYAML("read", cartTargetRef, podRuleYAML("", "methods: [GET]"))
	anyHost := allowRulesYAML("read", cartTargetRef, podRuleYAML("", "hosts: ['*']"))
	open := func(namespace string) string { return allowRulesYAML(namespace+"/open", waypointTargetRef, "{}") }
	files := func(method string, manifests ...string) map[string]string {
		cases := "cases: [{name: c, for: Service/shop/cart, from: web/front, to: " + method + " /, expect: allow}]"
		return mergeFiles(filesFromManifests(manifests...), map[string]string{"cases.yaml": cases})
	}
	runCommandCases(t, []commandCase{
		{"another team's waypoint", files("POST", onlyGET, open("blog")), test, exitDenied, "depends on which waypoint the Service uses"},
		{"the flag names it", files("POST", onlyGET, open("shop")), test + " --waypoint waypoint", exitOK, "1 passed"},
		{"a label names it", files("POST", onlyGET, open("shop"), lockoutNamespace, lockoutGateway), test, exitOK, "1 passed"},
		{"the request needs no guess", files("GET", onlyGET, open("blog")), test, exitOK, "1 passed"},
		{"only the Gateway has a policy", files("POST", open("shop")), test, exitOK, "1 passed"},
		{"any host will do", files("POST", anyHost, open("shop")), test, exitOK, "1 passed"},
		{"any host will do for check", files("POST", anyHost, open("shop")), "check -f m.yaml --for Service/shop/cart", exitOK, "ALLOW"},
	})
}
