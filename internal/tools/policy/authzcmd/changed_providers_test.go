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
	const (
		replay  = "replay -f new.yaml log"
		asksSSO = "ALLOWED -> UNKNOWN  GET /admin to Service/shop/cart\n        the decision depends on the extension provider \"sso\""
	)
	cases := []commandCase{
		{"no comparison", editAndLog("/admin", "", withSSO), replay, exitOK, `if extension provider "sso" allows it`},
		{"added", editAndLog("/admin", onEnvoy, withSSO), compareWithOld, exitDenied, asksSSO},
		{"added counts as undecided", editAndLog("/admin", onEnvoy, withSSO), compareWithOld, exitDenied, "0 allowed, 0 denied, 1 undecided\n"},
		{"removed", editAndLog("/admin", withSSO, onEnvoy), compareWithOld, exitDenied, `the previous decision depended on the extension provider "sso"`},
		{"replaced", editAndLog("/admin", onEnvoy+policyYAML("login", custom("old")), withSSO), compareWithOld, exitDenied, `"sso"; before, it depended on the extension provider "old"`},
		{"narrowed by a header that the log lacks", editAndLog("/admin", withSSO, byHeader), compareWithOld, exitDenied, rulesChanged},
		{"kept with such a header", editAndLog("/admin", byHeader, byHeader), compareWithOld, exitOK, noDecisionsChanged},
		{"removed in front of a sidecar's provider", editAndLog("/admin", withSidecar(withSSO), withSidecar(onEnvoy)), compareWithOld, exitDenied, `"sso" and the`},
		{"kept", editAndLog("/admin", withSSO, withSSO), compareWithOld, exitOK, noDecisionsChanged},
		{"added for another path", editAndLog("/cart", onEnvoy, withSSO), compareWithOld, exitOK, noDecisionsChanged},
		{"only gowaypoint asks", editAndLog("/Admin/", "", withSSO), replay, exitOK, "would change:\n\n     1  ALLOWED -> UNKNOWN  GET /Admin/"},
		{"both proxies ask", editAndLog("/admin", "", withSSO), replay, exitOK, "!gowaypoint"},
		{"diff for pods that may have a sidecar", editAndLog("", inUnknownMode("old"), inUnknownMode("opa")), "diff old.yaml new.yaml", exitDenied, "delegated to provider opa"},
		{"diff", editAndLog("", onEnvoy+policyYAML("login", custom("old")), withSSO), "diff old.yaml new.yaml", exitDenied, "delegated to provider sso"},
	}
	runCommandCases(t, cases)

	// Before Istio 1.30, the name of a rule lacks the provider, and a dry run of a CUSTOM
	// policy denies nothing.
	cases = append(cases, commandCase{"dry run", editAndLog("/admin", "", onEnvoy+dryRunPolicy("login", custom("sso"))), replay, exitOK, asksSSO})
	for i := range cases {
		cases[i].name += " on Istio 1.27"
		cases[i].command += " --istio 1.27"
	}
	runCommandCases(t, cases)
}
