package authzcmd

import "testing"

func denyRuleFiles(rule string) map[string]string {
	return filesFromManifests(policyYAML("d", cartTargetRef+", action: DENY, rules: [{"+rule+"}]"))
}

func TestNamesOfOtherCommands(t *testing.T) {
	batch := denyRuleFiles("from: [{source: {namespaces: [batch]}}]")
	port := denyRuleFiles(`to: [{operation: {ports: ["81"]}}]`)
	runCommandCases(t, []commandCase{
		{"namespace as a client", batch, "check . --source ns/batch", exitError, ""},
		{"namespace named ns", denyRuleFiles("from: [{source: {namespaces: [ns, batch]}}]"), "check . --source ns/batch", exitDenied, "shop/d"},
		{"unknown workload", batch, "check . --source deploy/web -o json", exitOK, "in the namespace deploy"},
		{"account with its kind", batch, "check . --source sa/batch/job", exitDenied, "shop/d"},
		{"end of an identity", batch, "check . --source ns/batch/sa/job", exitDenied, "shop/d"},
		{"Service without its kind", batch, "check . --source batch/job --for shop/cart", exitDenied, "shop/d"},
		{"host with the denied port", port, "check . --for cart.shop:81", exitDenied, "shop/d"},
		{"host with another port", port, "check . --for cart.shop.svc.cluster.local:80", exitOK, "ALLOW"},
		{"two ports", port, "check . --for cart.shop:80 --port 81", exitError, ""},
	})
}

func TestRemoteAddressFromForwardedHeader(t *testing.T) {
	files := denyRuleFiles("from: [{source: {remoteIpBlocks: [203.0.113.9]}}]")
	files["cases.yaml"] = "cases: [{name: a, from: [web/front], to: [GET /], sourceIp: 10.0.0.4, headers: {X-Forwarded-For: 203.0.113.9}, expect: deny}]"
	const check = "check m.yaml --source-ip 10.0.0.4 --header x-forwarded-for:"
	runCommandCases(t, []commandCase{
		{"last entry", files, check + "10.1.1.1,203.0.113.9", exitDenied, "shop/d"},
		{"first entry", files, check + "203.0.113.9,10.1.1.1", exitOK, "ALLOW"},
		{"entry with a port", files, check + "203.0.113.9:80", exitOK, "ALLOW"},
		{"flag wins", files, check + "203.0.113.9 --remote-ip 10.1.1.1", exitOK, "ALLOW"},
		{"no source address", files, "check m.yaml --header x-forwarded-for:203.0.113.9", exitDenied, "shop/d"},
		{"test", files, "test -f m.yaml cases.yaml", exitOK, ""},
	})
}
