package authzcmd

import (
	"strings"
	"testing"
)

func TestDiffPortProtocol(t *testing.T) {
	const diff = "diff a.yaml b.yaml"
	for proxy, http := range map[string]string{
		"waypoint": waypointMesh() + policyYAML("get", cartTargetRef+onlyGet),
		"sidecar":  sidecarMesh() + policyYAML("get", cartSelector+onlyGet),
	} {
		for _, port := range []string{"name: tcp,", "name: http, appProtocol: tcp,"} {
			tcp := strings.Replace(http, "name: http,", port, 1)
			runCommandCases(t, []commandCase{
				{proxy + " to " + port, diffSides(http, tcp), diff, exitDenied, "ALLOWED -> DENIED"},
				{proxy + " from " + port, diffSides(tcp, http), diff, exitDenied, "DENIED -> ALLOWED"},
				{proxy + " also " + port, diffSides(http, http+tcp), diff, exitError, "conflicting definitions"},
			})
		}
	}
}

func TestCheckProtocolWithoutProxy(t *testing.T) {
	files := filesFromManifests(shopNamespaceYAML("istio.io/dataplane-mode: none, istio-injection: disabled"),
		serviceYAML("cart", ""), cartDeploymentYAML(""), policyYAML("get", cartSelector+onlyGet))
	runCommandCases(t, []commandCase{
		{"TCP", files, "check . --for Service/shop/cart --tcp", 0, "(TCP)"},
		{"HTTP", files, "check . --for Service/shop/cart", 0, "(HTTP)"},
	})
}

func diffSides(before, after string) map[string]string {
	return map[string]string{"a.yaml": before, "b.yaml": after}
}
