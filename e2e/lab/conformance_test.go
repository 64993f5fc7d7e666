//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// conformanceUserYAML returns the Roles of the guide, bound to the user "auditor".
func conformanceUserYAML(t *testing.T, istioNamespace string) string {
	block := docManifestPattern.FindStringSubmatch(testutil.ReadFile(t, "../../docs/guides/verify-policy-enforcement.md"))
	if block == nil {
		t.Fatal("the guide has no Roles")
	}
	text := strings.ReplaceAll(block[1], "namespace: shop", "namespace: "+testNamespace)
	text = strings.ReplaceAll(text, "namespace: istio-system", "namespace: "+istioNamespace)
	for _, namespace := range []string{testNamespace, istioNamespace} {
		text += fmt.Sprintf(`---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: waypoint-conformance, namespace: %s}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: waypoint-conformance}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: auditor}]
`, namespace)
	}
	return text
}

// strayPolicyYAML is a policy for a Service whose waypoint label is misspelled.
const strayPolicyYAML = `
apiVersion: v1
kind: Service
metadata: {name: stray, namespace: default, labels: {istio.io/use-waypoint: waypiont}}
spec: {ports: [{name: http, port: 80}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: stray, namespace: default}
spec: {targetRefs: [{group: "", kind: Service, name: stray}]}
`

// reportPolicyYAML is a policy that selects no pod, but those of reportCronJobYAML.
const reportPolicyYAML = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: report, namespace: default}
spec: {selector: {matchLabels: {app: report}}}
`

const reportCronJobYAML = `
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: default}
spec:
  schedule: "@yearly"
  suspend: true
  jobTemplate:
    spec:
      template:
        metadata: {labels: {app: report}}
        spec: {restartPolicy: Never, containers: [{name: app, image: report}]}
`

// testConformanceCommand runs "waypoint conformance" as a user would against a
// cluster: with the guide's Roles, kubectl, port forwarding, and service account
// certificates that istiod signs.
func (mt *meshTest) testConformanceCommand(ctx context.Context, t *testing.T) {
	mt.applyManifestsWithCleanup(ctx, t, conformanceUserYAML(t, mt.istioNamespace))
	mt.applyManifestsWithCleanup(ctx, t, getOnlyPolicy)
	mt.retryRequestUntilStatus(t, mt.waypointClient.HTTPClient(mt.httpVIP, true), http.MethodPost, http.StatusForbidden)
	const command = "waypoint conformance -n " + testNamespace + " --kubectl kubectl,--as,auditor"
	out, err := mt.RunShellCommand(ctx, command)
	if err != nil || !strings.Contains(out, "0 different, 0 not checked\nNo requests were sent") {
		t.Errorf("conformance without requests = %v, want a proof:\n%s", err, out)
	}
	// istiod does not run as a real pod here.
	out, err = mt.RunShellCommand(ctx, command+" --send-all --istiod 10.244.0.1:15012")
	if err != nil || !strings.Contains(out, "0 decided differently, 0 failed") {
		t.Errorf("waypoint conformance failed: %v\n%s", err, out)
	}
	t.Log(out)
	mt.applyManifestsWithCleanup(ctx, t, reportPolicyYAML)
	out, err = mt.RunShellCommand(ctx, command)
	if err == nil || !strings.Contains(out, "The selector matches no pods") {
		t.Errorf("conformance with a selector without pods = %v, want a policy that is not enforced:\n%s", err, out)
	}
	mt.applyManifestsWithCleanup(ctx, t, reportCronJobYAML)
	out, err = mt.RunShellCommand(ctx, command)
	if err != nil || !strings.Contains(out, "default/report: it is enforced by ztunnel") {
		t.Errorf("conformance with an idle CronJob = %v, want its policy to pass:\n%s", err, out)
	}
	mt.applyManifestsWithCleanup(ctx, t, strayPolicyYAML)
	out, err = mt.RunShellCommand(ctx, command)
	if err == nil || !strings.Contains(out, "Result: partial; 1 policy is not enforced") {
		t.Errorf("conformance with a misspelled label = %v, want a policy that is not enforced:\n%s", err, out)
	}
	mt.deleteManifests(ctx, t, getOnlyPolicy)
	// The policy must not affect the next step.
	mt.retryRequestUntilStatus(t, mt.waypointClient.HTTPClient(mt.httpVIP, false), http.MethodPost, http.StatusOK)
}
