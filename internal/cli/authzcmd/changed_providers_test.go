package authzcmd

import (
	"strings"
	"testing"
)

func TestComparisonsShowChangedProvider(t *testing.T) {
	custom := func(provider string) string {
		return cartTargetRef + ", action: CUSTOM, provider: {name: " + provider + "}, rules: [{to: [{operation: {paths: [/admin]}}]}]"
	}
	onEnvoy := meshWithWaypoint(waypointWithImage(""), allowGetPolicy())
	withSSO := onEnvoy + policyYAML("login", custom("sso"))
	byHeader := strings.Replace(withSSO, "[/admin]}}]", "[/admin]}}], when: [{key: 'request.headers[x-a]', values: [b]}]", 1)
	withSidecar := func(mesh string) string {
		mesh = strings.Replace(mesh, ambientLabel, "istio-injection: enabled", 1)
		return mesh + policyYAML("opa", cartSelector+", action: CUSTOM, provider: {name: opa}, rules: [{}]")
	}
	inUnknownMode := func(provider string) string {
		return serviceYAML("cart", "") + cartDeploymentYAML("") +
			policyYAML("ask", cartSelector+", action: CUSTOM, provider: {name: "+provider+"}, rules: [{}]")
	}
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
	cases := []commandCase{
		{"no comparison", files("/admin", "", withSSO), replay, exitOK, `if extension provider "sso" allows it`},
		{"added", files("/admin", onEnvoy, withSSO), compare, exitDenied, asksSSO},
		{"added counts as undecided", files("/admin", onEnvoy, withSSO), compare, exitDenied, "0 allowed, 0 denied, 1 undecided\n"},
		{"removed", files("/admin", withSSO, onEnvoy), compare, exitDenied, `the previous decision depended on the extension provider "sso"`},
		{"replaced", files("/admin", onEnvoy+policyYAML("login", custom("old")), withSSO), compare, exitDenied, `"sso"; before, it depended on the extension provider "old"`},
		{"narrowed by a header that the log lacks", files("/admin", withSSO, byHeader), compare, exitDenied, "that the log lacks matches"},
		{"kept with such a header", files("/admin", byHeader, byHeader), compare, exitOK, unchanged},
		{"removed in front of a sidecar's provider", files("/admin", withSidecar(withSSO), withSidecar(onEnvoy)), compare, exitDenied, `"sso" and the`},
		{"kept", files("/admin", withSSO, withSSO), compare, exitOK, unchanged},
		{"added for another path", files("/cart", onEnvoy, withSSO), compare, exitOK, unchanged},
		{"only gowaypoint asks", files("/Admin/", "", withSSO), replay, exitOK, "would change:\n\n     1  ALLOWED -> UNKNOWN  GET /Admin/"},
		{"both proxies ask", files("/admin", "", withSSO), replay, exitOK, "!gowaypoint"},
		{"diff for pods that may have a sidecar", files("", inUnknownMode("old"), inUnknownMode("opa")), "diff old.yaml new.yaml", exitDenied, "delegated to provider opa"},
		{"diff", files("", onEnvoy+policyYAML("login", custom("old")), withSSO), "diff old.yaml new.yaml", exitDenied, "delegated to provider sso"},
	}
	runCommandCases(t, cases)

	// Before Istio 1.30, the name of a rule lacks the provider, and a dry run of a CUSTOM
	// policy denies nothing.
	cases = append(cases, commandCase{"dry run", files("/admin", "", onEnvoy+dryRunPolicy("login", custom("sso"))), replay, exitOK, asksSSO})
	for i := range cases {
		cases[i].name += " on Istio 1.27"
		cases[i].command += " --istio 1.27"
	}
	runCommandCases(t, cases)
}
