package authzcmd

import (
	"strings"
	"testing"
)

// TestNoCommandMakesUpPodAddress covers inputs without the address that destination.ip
// tests at the pods.
func TestNoCommandMakesUpPodAddress(t *testing.T) {
	const (
		inBlock    = "when: [{key: destination.ip, values: [10.1.0.0/16]}]"
		notInBlock = "when: [{key: destination.ip, notValues: [10.1.0.0/16]}]"
		put        = "to: [{operation: {methods: [PUT]}}], "
		fromShop   = "from: [{source: {namespaces: [shop]}}], "

		replay    = "replay -f m.yaml access.log"
		suggest   = "suggest -f m.yaml access.log"
		migrate   = "migrate m.yaml -n shop --trust-domain cluster.local"
		undecided = "depends on the pod's address"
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
		{"replay ALLOW of all addresses", files(waypoint, "ALLOW", strings.Replace(inBlock, "10.1.0.0/16", "0.0.0.0/0", 1)), replay, exitOK, "1 allowed"},
		{"suggest keeps notValues", files(sidecars, "ALLOW", notInBlock), suggest, exitOK, "notValues"},
		{"suggest keeps values", files(sidecars, "ALLOW", inBlock), suggest, exitOK, "10.1.0.0/16"},
		{"migrate", files(sidecars, "ALLOW", fromShop+inBlock), migrate, exitDenied, "at the pod 10.1.0.0"},
	})
}

func TestHarmlessRuleOnPodAddress(t *testing.T) {
	const (
		dualStack = "podIP: 10.1.0.7, podIPs: [{ip: 10.1.0.7}, {ip: 'fd00::7'}]"
		check     = "check m.yaml --for shop/cart --source shop/web"
		test      = "test -f m.yaml cases.yaml"
		replay    = "replay -f m.yaml access.log"
	)
	files := func(serviceSpec, podStatus, action, block string) map[string]string {
		mesh := strings.Replace(waypointMesh(), "spec: {selector: {app: cart}", "spec: {"+serviceSpec+"selector: {app: cart}", 1)
		pod := "---\n{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}}, spec: {}, status: {" + podStatus + "}}\n"
		mesh = strings.Replace(mesh, cartDeploymentYAML(""), pod, 1)
		return map[string]string{
			"m.yaml":     mesh + policyYAML("p", cartSelector+", action: "+action+", rules: [{when: [{key: destination.ip, values: ["+block+"]}]}]"),
			"cases.yaml": "cases: [{name: c, for: Service/shop/cart, from: shop/web, to: GET /, expect: allow}]",
			"access.log": `{"method":"GET","path":"/","response_code":200,"upstream_cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local"}`,
		}
	}
	var all []commandCase
	for name, input := range map[string]map[string]string{
		"pod in the block":        files("", "podIP: 10.1.0.7", "ALLOW", "10.1.0.0/16"),
		"pod outside the block":   files("", "podIP: 10.2.0.7", "DENY", "10.1.0.0/16"),
		"address of no pod":       files("", "", "DENY", "169.254.169.254"),
		"default Service":         files("", dualStack, "ALLOW", "10.1.0.0/16"),
		"Service with an address": files("clusterIP: 10.96.0.1, ", dualStack, "ALLOW", "10.1.0.0/16"),
		"IPv6 Service":            files("ipFamilies: [IPv6], ", dualStack, "DENY", "10.1.0.0/16"),
	} {
		for _, command := range []string{check, test, replay} {
			all = append(all, commandCase{name + " in " + command, input, command, exitOK, "!depends"})
		}
	}
	bothFamilies := files("ipFamilyPolicy: RequireDualStack, ", dualStack, "ALLOW", "10.1.0.0/16")
	runCommandCases(t, append(all,
		commandCase{"dual-stack Service", bothFamilies, check, exitError, "depends on the pod's address"},
		commandCase{"dialed family", bothFamilies, check + " --destination-ip 10.96.0.1", exitOK, "ALLOW"},
		commandCase{"replay of a denial", files("", "podIP: 10.1.0.7", "DENY", "10.1.0.0/16"), replay, exitDenied, "1 denied"},
	))
}

func TestDiffVariesPodAddress(t *testing.T) {
	atBlock := func(block string) string {
		return allowRulesYAML("monitoring", cartSelector, "{from: [{source: {namespaces: [monitoring]}}], when: [{key: destination.ip, values: ["+block+"]}]}")
	}
	mesh := waypointMesh() + podsAdmitYAML("shop/waypoint")
	repeats := editedFiles(mesh+atBlock("10.9.0.0/16"), allowRulesYAML("p", cartTargetRef, frontRule), allowRulesYAML("p", cartTargetRef, frontRule, frontRule))
	runCommandCases(t, []commandCase{
		{"unrelated edit", repeats, diffOldAndNew, exitOK, plainProof},
		{"block is split", editedFiles(mesh, atBlock("10.8.0.0/15"), atBlock("10.8.0.0/16, 10.9.0.0/16")), diffOldAndNew, exitOK, plainProof},
		{"block grows", editedFiles(mesh, atBlock("10.9.0.0/16"), atBlock("10.8.0.0/15")), diffOldAndNew, exitDenied, "at the pod 10.8.0.0"},
	})
}
