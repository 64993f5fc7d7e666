package authzcmd

import "testing"

func TestReplayListsRequestsWhoseProviderChanges(t *testing.T) {
	custom := func(provider string) string {
		return cartTargetRef + ", action: CUSTOM, provider: {name: " + provider + "}, rules: [{to: [{operation: {paths: [/admin]}}]}]"
	}
	onEnvoy := meshWithWaypoint(waypointWithImage(""), allowGetPolicy())
	withSSO := onEnvoy + policyYAML("login", custom("sso"))
	files := func(path, before, after string) map[string]string {
		return map[string]string{
			"old.yaml": before,
			"new.yaml": after,
			"log":      `{"method":"GET","path":"` + path + `","code":200,"cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"}`,
		}
	}
	const (
		replay    = "replay -f new.yaml log"
		compare   = replay + " --before old.yaml"
		asksSSO   = "ALLOWED -> UNKNOWN  GET /admin to Service/shop/cart\n        the decision depends on the extension provider \"sso\""
		unchanged = "no decisions changed"
	)
	runCommandCases(t, []commandCase{
		{"no comparison", files("/admin", "", withSSO), replay, exitOK, `if extension provider "sso" allows it`},
		{"added", files("/admin", onEnvoy, withSSO), compare, exitDenied, asksSSO},
		{"added counts as undecided", files("/admin", onEnvoy, withSSO), compare, exitDenied, "0 allowed, 0 denied, 1 undecided\n"},
		{"removed", files("/admin", withSSO, onEnvoy), compare, exitDenied, `the previous decision depended on the extension provider "sso"`},
		{"replaced", files("/admin", onEnvoy+policyYAML("login", custom("old")), withSSO), compare, exitDenied, "UNKNOWN -> UNKNOWN"},
		{"kept", files("/admin", withSSO, withSSO), compare, exitOK, unchanged},
		{"added for another path", files("/cart", onEnvoy, withSSO), compare, exitOK, unchanged},
		{"dry run", files("/admin", "", onEnvoy+dryRunPolicy("login", custom("sso"))), replay + " --istio 1.27", exitOK, asksSSO},
		{"only gowaypoint asks", files("/Admin/", "", withSSO), replay, exitOK, "would change:\n\n     1  ALLOWED -> UNKNOWN  GET /Admin/"},
		{"both proxies ask", files("/admin", "", withSSO), replay, exitOK, "!gowaypoint"},
	})
}
