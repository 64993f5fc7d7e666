package authzcmd

import "testing"

// TestNoCommandMakesUpPodAddress covers the commands that do not vary the address that
// destination.ip tests at the pods.
func TestNoCommandMakesUpPodAddress(t *testing.T) {
	const (
		inBlock    = "when: [{key: destination.ip, values: [10.1.0.0/16]}]"
		notInBlock = "when: [{key: destination.ip, notValues: [10.1.0.0/16]}]"
		put        = "to: [{operation: {methods: [PUT]}}], "
		fromShop   = "from: [{source: {namespaces: [shop]}}], "

		replay    = "replay -f m.yaml access.log"
		suggest   = "suggest -f m.yaml access.log"
		migrate   = "migrate m.yaml -n shop --trust-domain cluster.local"
		undecided = "depends on the destination address"
	)
	files := func(mesh, action, rule string) map[string]string {
		return map[string]string{
			"m.yaml": mesh + policyYAML("p", cartSelector+", action: "+action+", rules: [{"+rule+"}]"),
			"access.log": `{"method":"POST","path":"/x","response_code":200,` +
				`"downstream_peer_uri_san":"spiffe://cluster.local/ns/shop/sa/web",` +
				`"upstream_cluster":"outbound|80||cart.shop.svc.cluster.local"}`,
		}
	}
	sidecars, waypoint := sidecarMesh(), waypointMesh()
	runCommandCases(t, []commandCase{
		{"replay DENY at a sidecar", files(sidecars, "DENY", inBlock), replay, exitDenied, undecided},
		{"replay DENY at ztunnel", files(waypoint, "DENY", inBlock), replay, exitDenied, undecided},
		{"replay DENY of a client", files(waypoint, "DENY", fromShop+inBlock), replay, exitDenied, undecided},
		{"replay ALLOW with notValues", files(sidecars, "ALLOW", notInBlock), replay, exitDenied, undecided},
		{"replay DENY of another method", files(sidecars, "DENY", put+inBlock), replay, exitOK, "1 allowed"},
		{"suggest keeps notValues", files(sidecars, "ALLOW", notInBlock), suggest, exitOK, "notValues"},
		{"suggest keeps values", files(sidecars, "ALLOW", inBlock), suggest, exitOK, "10.1.0.0/16"},
		{"migrate", files(sidecars, "ALLOW", fromShop+inBlock), migrate, exitDenied, "tests destination.ip"},
	})
}
