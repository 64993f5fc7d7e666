package authzcmd

import (
	"strings"
	"testing"
)

// TestReplayAsksForNamespace covers objects without a namespace, as in a chart's output.
func TestReplayAsksForNamespace(t *testing.T) {
	const (
		asks    = "use -n shop"
		assumes = "policies without a namespace are assumed to be in default"
	)
	bare := func(objects string) string { return strings.ReplaceAll(objects, "namespace: shop, ", "") }
	service := serviceYAML("cart", "") + cartDeploymentYAML("")
	deniesCart := policyYAML("d", cartTargetRef+denyAllSpec)
	deniesPods := policyYAML("d", cartSelector+denyAllSpec)
	admitsFront := policyYAML("front", cartTargetRef+onlyFront)
	deniesOther := policyYAML("other", "targetRefs: [{kind: Service, group: '', name: other}]"+denyAllSpec)
	toShop := waypointLogLine("cart")
	toDefault := strings.Replace(toShop, "cart.shop", "cart.default", 1)
	before := "--before " + tempFile(t, "before.yaml", bare(deniesCart))

	runMissingWaypointCases(t, "replay", []missingWaypointCase{
		{"chart", bare(service + deniesCart), toShop, "", exitError, asks},
		{"only policies", bare(deniesCart), toShop, "", exitError, asks},
		{"selector", service + bare(deniesPods), toShop, "", exitError, asks},
		{"beside a policy that has a namespace", admitsFront + bare(deniesCart), toShop, "", exitError, asks},
		{"selector beside such a policy", service + admitsFront + bare(deniesPods), toShop, "", exitError, asks},
		{"old version", admitsFront, toShop, before, exitError, asks},

		{"with -n", bare(service + deniesCart), toShop, "-n shop", exitDenied, "1 denied"},
		{"default is right", bare(admitsFront), toDefault + toShop, "-o json", exitOK, assumes},
		{"policy for another Service", admitsFront + bare(deniesOther), toShop, "-o json", exitOK, assumes},
	})
}
