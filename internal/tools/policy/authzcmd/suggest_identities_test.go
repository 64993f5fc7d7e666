package authzcmd

import (
	"strings"
	"testing"
)

// TestSuggestExampleReadsDefaultFormat runs the help's example on a log without identities.
func TestSuggestExampleReadsDefaultFormat(t *testing.T) {
	const line = `[2026-10-01T12:00:00.000Z] "GET /items HTTP/1.1" 200 - via_upstream - "-" 0 5 2 1 "-" "curl/8" "id" "cart" ` +
		`"envoy://connect_originate/10.0.0.9:8080" inbound-vip|80|http|cart.shop.svc.cluster.local ` +
		`envoy://internal_client_address/ 10.96.0.5:80 10.0.0.2:4000 - default` + "\n"
	_, example, _ := strings.Cut(suggestCommand().Example, "| waypoint authz ")
	example, _, _ = strings.Cut(example, " - > ")
	cluster := fakeKubectl(t, sharedCluster(ownedPod("front", "kind: ReplicaSet, name: front", "app: front", "10.0.0.2"))...)
	kubectl := strings.TrimPrefix(cluster, " --cluster")
	runCommandCases(t, []commandCase{
		{"example", oneFile("log", line), example + " log" + kubectl, exitOK, "- cluster.local/ns/shop/sa/own"},
	})
}

func TestSuggestNeedsIdentities(t *testing.T) {
	const (
		anonymous = `{"method":"GET","path":"/items","code":200,"cluster":"inbound-vip|80|http|cart.shop.svc.cluster.local",` +
			`"downstream_remote_address":"10.1.2.3:4567"}` + "\n"
		pod = "---\n{apiVersion: v1, kind: Pod, metadata: {name: front, namespace: web}, " +
			"spec: {serviceAccountName: front, containers: [{name: a}]}, status: {podIP: 10.1.2.3}}\n"
		advice = "io.istio.peer_principal"
	)
	mesh := tempFile(t, "m.yaml", meshWithWaypoint(waypointWithImage(""), pod))
	expectAuthzOutput(t, exitOK, "- cluster.local/ns/web/sa/front", "suggest", "-f", mesh, tempFile(t, "log", anonymous))

	for name, log := range map[string]string{
		"no field":       anonymous,
		"an empty field": strings.Replace(anonymous, "{", `{"principal":"-",`, 1),
	} {
		file := tempFile(t, "log", log)
		if out := expectAuthzOutput(t, exitError, advice, "suggest", file); strings.Contains(out, "kind:") {
			t.Errorf("%s: the command wrote a policy:\n%s", name, out)
		}
		policy := tempFile(t, "p.yaml", expectAuthzOutput(t, exitOK, "allow ALL clients", "suggest", "--allow-any-client", file))
		expectAuthzOutput(t, exitOK, "ALLOW", "check", policy, "--source", "any/one", "--path", "/items")
		expectAuthzOutput(t, exitDenied, "DENY", "check", policy, "--source", "any/one", "--path", "/other")
	}

	// One request from a pod that is gone would open its path to everybody too.
	mixed := tempFile(t, "log", anonymous+strings.Replace(anonymous, "10.1.2.3", "10.1.2.4", 1))
	expectAuthzOutput(t, exitError, advice, "suggest", "-f", mesh, mixed)
}
