//go:build lab

package lab

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"
)

// walkthroughYAML names a revision that does not exist.
const walkthroughYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: walk, labels: {istio.io/dataplane-mode: ambient, istio.io/rev: default-ambient}}
---
apiVersion: v1
kind: Service
metadata: {name: hello, namespace: walk}
spec: {selector: {app: hello}, ports: [{name: http, port: 5000}]}
`

// untargetedPolicyYAML goes to ztunnel, which cannot see methods.
const untargetedPolicyYAML = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow-get, namespace: walk}
spec: {action: ALLOW, rules: [{to: [{operation: {methods: [GET]}}]}]}
`

// testOldWalkthrough sets up helloworld as a published walkthrough does, and follows
// the hints until its GET-only policy works.
func (mt *meshTest) testOldWalkthrough(ctx context.Context, t *testing.T) {
	r := &waypointCLIRunner{meshTest: mt}
	pods := deploymentYAML("hello", "hello", "v1", HelloV1Image) + deploymentYAML("web", "web", "v1", HelloV1Image, "pause")
	mt.applyManifests(ctx, t, walkthroughYAML+strings.ReplaceAll(pods, "namespace: default", "namespace: walk"))
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace walk --wait=false") })
	r.run(ctx, t, "kubectl rollout status -n walk deployment/hello deployment/web", "0")

	const apply = "waypoint apply -n walk --service-account hello --yes --image " + WaypointImage
	const revisionHint = "istio.io/rev label of the Gateway or, if it has none, of the Namespace"
	r.run(ctx, t, apply+" --timeout 10s", "255", revisionHint)
	r.run(ctx, t, "waypoint status -n walk", "1", revisionHint)
	r.run(ctx, t, "kubectl label namespace walk istio.io/rev- && "+apply, "0")

	mt.applyManifests(ctx, t, untargetedPolicyYAML)
	for _, command := range []string{"status", "authz lint --cluster"} {
		out := r.run(ctx, t, "waypoint "+command+" -n walk", "1", "Add targetRefs to the Service")
		if strings.Contains(out, "the selector") {
			t.Errorf("%s mentions a selector, but the policy has none", command)
		}
	}
	r.run(ctx, t, `kubectl patch authorizationpolicy allow-get -n walk --type merge `+
		`-p '{"spec": {"targetRefs": [{"group": "", "kind": "Service", "name": "hello"}]}}'`, "0")
	r.run(ctx, t, "waypoint status -n walk --wait 1m", "0")
	// The waypoint is named hello-waypoint.
	r.run(ctx, t, "waypoint conformance -n walk --probe hello.walk.svc.cluster.local:5000", "0")

	clients, err := mt.WaitForReadyPods(ctx, "walk", "app=web", 1, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	dialer, err := mt.MeshRoutedClient(ctx, "walk", clients[0].Name)
	if err != nil {
		t.Fatal(err)
	}
	defer dialer.Close()
	vip, err := mt.VIP(ctx, "walk", "hello", 5000)
	if err != nil {
		t.Fatal(err)
	}
	client := dialer.HTTPClient(vip, false)
	mt.retryRequestUntilStatus(t, client, http.MethodGet, http.StatusOK)
	mt.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusForbidden)
}
