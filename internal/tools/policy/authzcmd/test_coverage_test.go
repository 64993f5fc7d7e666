package authzcmd

import "testing"

func TestCoverageCountsPoliciesOfPods(t *testing.T) {
	const command = "test -f m.yaml cases.yaml --min-coverage 100"
	const fromWeb, fromJobs = "{from: [{source: {namespaces: [web]}}]}", "{from: [{source: {namespaces: [jobs]}}]}"
	const office = "{from: [{source: {" + officeOnly + "}}]}"
	for _, c := range []struct{ name, mesh, policy, attachment, rule, request string }{
		{"unknown pods", "", "p", cartSelector + ", ", fromWeb, "from: web/front"},
		{"ztunnel", ambientMesh(), "p", cartSelector + ", ", fromWeb, "for: shop/cart, from: web/front"},
		{"sidecar", sidecarMesh(), "p", cartSelector + ", ", fromWeb, "for: shop/cart, from: web/front"},
		{"whole namespace", sidecarMesh(), "p", "", fromWeb, "for: shop/cart, from: web/front"},
		{"whole mesh", ambientMesh(), "istio-system/p", "", fromWeb, "for: shop/cart, from: web/front"},
		{"gateway by selector", "", "istio-system/p", "selector: {matchLabels: {istio: ingressgateway}}, ", office, "remoteIp: 198.51.100.1"},
		{"gateway by reference", ingressYAML("edge"), "p", "targetRefs: [" + gatewayRef("edge") + "], ", office, "for: Gateway/shop/edge, remoteIp: 198.51.100.1"},
	} {
		files := func(rules string) map[string]string {
			return map[string]string{
				"m.yaml":     c.mesh + policyYAML(c.policy, c.attachment+"rules: ["+rules+"]"),
				"cases.yaml": "cases:\n- {name: allowed, " + c.request + ", to: GET /, expect: allow}\n",
			}
		}
		runCommandCases(t, []commandCase{
			{c.name, files(c.rule), command, exitOK, "coverage: 1 of 1"},
			{c.name + ", with an unmatched rule", files(c.rule + ", " + fromJobs), command, exitDenied, "coverage: 1 of 2"},
		})
	}
}

func TestJUnitReportsLowCoverage(t *testing.T) {
	files := map[string]string{
		"m.yaml":     allowGetPolicy(),
		"cases.yaml": "cases: [{name: a, from: [nobody], to: [POST /], expect: deny}]",
	}
	const test = "test -f m.yaml cases.yaml -o junit"
	runCommandCases(t, []commandCase{
		{"too low", files, test + " --min-coverage 50", exitDenied, `<failure message="coverage of 0% is below`},
		{"no minimum", files, test, exitOK, "!<failure"},
	})
}
