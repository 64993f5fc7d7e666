package authzcmd

import (
	"strings"
	"testing"
)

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
