package authzcmd

import (
	"strings"
	"testing"
)

func dryRunPolicy(name, spec string) string {
	return strings.Replace(policyYAML(name, spec), "labels: {}", `annotations: {istio.io/dry-run: "true"}`, 1)
}

func TestDryRunIsEvaluatedAsIfEnforced(t *testing.T) {
	allowPut := dryRunPolicy("put", cartTargetRef+", rules: [{to: [{operation: {methods: [PUT]}}]}]")
	both := filesFromManifests(allowGetPolicy(), allowPut)
	atZtunnel := filesFromManifests(shopNamespaceYAML(ambientLabel), serviceYAML("cart", ""),
		dryRunPolicy("none", cartSelector))
	log := map[string]string{"access.log": cartAccessLog}
	const replay = "replay -f m.yaml access.log"
	runCommandCases(t, []commandCase{
		{"on its own", filesFromManifests(allowPut), "check .", exitOK, "dry run: would be DENY"},
		{"next to an enforced ALLOW", both, "check .", exitOK, "!would be DENY"},
		{"in JSON", both, "check . -o json", exitOK, `!"DENY"`},
		{"in explain", both, "explain .", exitOK, "!would be denied"},
		{"allows more", both, "check . --method PUT", exitDenied, "dry run: would be ALLOW by ALLOW policy shop/put"},
		{
			"replay", mergeFiles(filesFromManifests(allowPut), log), replay, exitOK,
			"were enforced: 0 allowed, 1 denied\n\n     1  ALLOWED -> DENIED  GET /",
		},
		{
			"replay in JSON", mergeFiles(filesFromManifests(allowPut), log), replay + " -o json", exitOK,
			`"verdict": "DENIED"`,
		},
		{"replay next to an enforced ALLOW", mergeFiles(both, log), replay, exitOK, "would change no decision"},
		{"replay at ztunnel", mergeFiles(atZtunnel, log), replay, exitOK, "0 allowed, 1 denied"},
		{
			"a DENY wins", filesFromManifests(allowPut, dryRunPolicy("d", cartTargetRef+denyAllSpec)),
			"check . --method PUT",
			exitOK, "!would be ALLOW",
		},
		{"enforced by ztunnel before 1.25.2", atZtunnel, "check . --istio 1.25.1", exitDenied, "DENY"},
		{"not sent to ztunnel since 1.25.2", atZtunnel, "check . --istio 1.25.2", exitOK, "ALLOW"},
	})
}
