//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// ordersNamespaceYAML defines a Service, a client, and two policies that
// together allow only GET requests.
const ordersNamespaceYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: orders, labels: {istio.io/dataplane-mode: ambient}}
---
apiVersion: v1
kind: Service
metadata: {name: orders, namespace: orders}
spec:
  selector: {app: orders}
  ports: [{name: http, port: 80, targetPort: 5000}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: orders, namespace: orders}
spec:
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders}}
    spec: {containers: [{name: main, image: IMAGE, readinessProbe: {httpGet: {path: /hello, port: 5000}, periodSeconds: 1}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client, namespace: orders}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec: {containers: [{name: main, image: IMAGE, args: [pause]}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: orders}
spec:
  targetRefs: [{kind: Service, group: "", name: orders}]
  rules: [{to: [{operation: {methods: [GET, POST]}}]}]
---
# It names the waypoint, and has to hold wherever the Service goes.
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-post, namespace: orders}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  action: DENY
  rules: [{to: [{operation: {methods: [POST]}}]}]
`

// testNoCommandOrderBypassesPolicy verifies that no sequence of rollout
// commands lets a request bypass an authorization policy. It runs the commands
// that move a Service between waypoints in deliberately wrong orders.
// Meanwhile, a client keeps sending requests that the policy denies. The
// commands may fail, but no request may be allowed.
func (mt *meshTest) testNoCommandOrderBypassesPolicy(ctx context.Context, t *testing.T) {
	mt.applyManifestsWithCleanup(ctx, t, strings.ReplaceAll(ordersNamespaceYAML, "IMAGE", HelloV1Image))
	mt.disown(ctx, t, "orders", "no-post")
	if _, err := mt.WaitForReadyPods(ctx, "orders", "app=orders", 1, 90*time.Second); err != nil {
		t.Fatal(err)
	}
	clients, err := mt.WaitForReadyPods(ctx, "orders", "app=client", 1, 90*time.Second)
	testutil.NoError(t, err)
	if out, err := mt.Istioctl(ctx, "waypoint", "apply", "-n", "orders", "--enroll-namespace"); err != nil {
		t.Fatalf("istioctl waypoint apply failed: %v\n%v", err, out)
	}
	if out, err := mt.RunShellCommand(ctx,
		"kubectl annotate gateway waypoint -n orders sidecar.istio.io/proxyImage="+WaypointImage); err != nil {
		t.Fatalf("kubectl annotate failed: %v\n%v", err, out)
	}
	meshClient, err := mt.MeshRoutedClient(ctx, "orders", clients[0].Name)
	testutil.NoError(t, err)
	defer meshClient.Close()
	vip, err := mt.VIP(ctx, "orders", "orders", 80)
	testutil.NoError(t, err)
	for _, method := range []string{http.MethodPost, http.MethodDelete} {
		mt.retryRequestUntilStatus(t, meshClient.HTTPClient(vip, false), method, http.StatusForbidden)
	}

	prober := &deniedRequestSender{client: meshClient, vip: vip, resultCounts: map[string]int{}}
	end := prober.start()
	defer end()
	const commonFlags = " --service-account default -n orders --yes --verify 0"
	for _, c := range []struct {
		command   string
		wantError bool
	}{
		{"canary 100%" + commonFlags, true}, // the waypoint does not exist yet
		{"delete waypoint -n orders --yes", true},
		{"delete nobody -n orders --yes", true},
		{"apply --canary 0% --image " + WaypointImage + commonFlags, false},
		{"canary 10%" + commonFlags, false},
		{"delete waypoint -n orders --yes", true}, // it still gets the rest of the traffic
		{"canary 100%" + commonFlags, false},
		{"canary 100%" + commonFlags, false},
		// It would no longer accept Services.
		{"apply --for workload --image " + WaypointImage + commonFlags, true},
		{"canary 50%" + commonFlags, false},
		{"canary 0%" + commonFlags, false},
		{"canary 0%" + commonFlags, false},
		{"apply --canary 100% --image " + WaypointImage + commonFlags, false},
		{"apply --name second --canary 30% --image " + WaypointImage + commonFlags, false},
		// This is the Service's primary waypoint, while the second waypoint
		// gets a percentage of the traffic.
		{"delete default-waypoint -n orders --yes", false},
		{"canary 0% --name second" + commonFlags, false},
		{"delete second -n orders --yes", false},
		{"delete default-waypoint -n orders --yes", true},
	} {
		prober.setCurrentCommand(c.command)
		began := time.Now()
		out, err := mt.RunShellCommand(ctx, "waypoint "+c.command)
		t.Logf("%.1fs waypoint %s\n%s", time.Since(began).Seconds(), c.command, lastBytes(out, 600))
		if (err != nil) != c.wantError {
			t.Errorf("waypoint %s: error = %v, want an error = %v\n%s", c.command, err, c.wantError, out)
		}
	}
	out, err := mt.RunShellCommand(ctx,
		"kubectl get service orders -n orders -o jsonpath='{.metadata.labels}{.metadata.annotations}'")
	// The record of what the manifest names stays until the next sync.
	rest := strings.Replace(out, `"gowaypoint.io/waypoints-in-manifest":""`, "", 1)
	if err != nil || strings.Contains(rest, "waypoint") {
		t.Errorf("Service labels and annotations = %s, %v, want no mention of a waypoint", out, err)
	}
	end()
	for _, violation := range prober.policyViolations {
		t.Errorf("policy violation: %v", violation)
	}
	if prober.resultCounts["403"] < 100 {
		t.Errorf("probe results = %v, want at least 100 denials", prober.resultCounts)
	}
	t.Logf("results of the forbidden requests: %v", prober.resultCounts)
}

// A deniedRequestSender continuously sends requests that must be denied, each
// on a new connection.
type deniedRequestSender struct {
	client PodMeshDialer
	vip    string

	mu                sync.Mutex
	runningCLICommand string // the command that is currently running
	resultCounts      map[string]int
	policyViolations  []string
}

func (d *deniedRequestSender) setCurrentCommand(command string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.runningCLICommand = command
}

// start starts sending requests that must be denied, and returns a function
// that stops sending. That function may be called more than once.
func (d *deniedRequestSender) start() (end func()) {
	ctx, stop := context.WithCancel(context.Background())
	var workers sync.WaitGroup
	// One method for each policy.
	for _, method := range []string{http.MethodPost, http.MethodDelete} {
		workers.Go(func() {
			client := d.client.HTTPClient(d.vip, false)
			client.Timeout = 2 * time.Second
			for ctx.Err() == nil {
				r := sendHello(client, method)
				d.recordResponse(method, r)
				if r.err != nil {
					time.Sleep(10 * time.Millisecond) // avoid spinning while connections fail
				}
			}
		})
	}
	return func() {
		stop()
		workers.Wait()
	}
}

func (d *deniedRequestSender) recordResponse(method string, r helloResponse) {
	d.mu.Lock()
	defer d.mu.Unlock()
	kind := "no response"
	if r.err == nil {
		kind = fmt.Sprint(r.status)
	}
	d.resultCounts[kind]++
	if r.err == nil && r.status < 400 && len(d.policyViolations) < 10 {
		d.policyViolations = append(d.policyViolations,
			fmt.Sprintf("%s was allowed while waypoint %s ran, want it denied: %s", method, d.runningCLICommand, r))
	}
}
