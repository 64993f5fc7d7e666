//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"
)

// hintedCommand returns the kubectl command that starts with verb in the output of
// a command. It ends with its line, or at a closing quote.
func hintedCommand(t *testing.T, out, verb string) string {
	t.Helper()
	m := regexp.MustCompile(`"(kubectl ` + verb + ` [^"]*)"|(kubectl ` + verb + ` .*)`).FindStringSubmatch(out)
	if m == nil {
		t.Fatalf("the output has no kubectl %s command:\n%s", verb, out)
	}
	return m[1] + m[2]
}

// testPrintedCommands runs the kubectl commands in the plans of apply and canary
// and in some hints, and checks their effects. testSwitchCommand,
// testSwitchFromEnvoy and testStates run others.
func (mt *meshTest) testPrintedCommands(ctx context.Context, t *testing.T) {
	mt.applyManifests(ctx, t, strings.NewReplacer("IMAGE", HelloV1Image, "orders", "hints", "swap", "hints").Replace(
		ordersNamespaceYAML+fmt.Sprintf(switchGatewayYAML, "")))
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace hints --wait=false") })
	r := &waypointCLIRunner{meshTest: mt}
	const status = "waypoint status -n hints waypoint"
	r.run(ctx, t, "kubectl label namespace hints istio.io/use-waypoint=waypoint", "0")

	// The lab has no default image, so the pod cannot start.
	r.run(ctx, t, "until kubectl get pods -n hints | grep ImagePullBackOff; do sleep 0.2; done", "0")
	out := r.run(ctx, t, status, "1")
	r.run(ctx, t, hintedCommand(t, out, "describe deployment"), "0", "1 unavailable")
	r.run(ctx, t, "kubectl annotate gateway waypoint -n hints sidecar.istio.io/proxyImage="+WaypointImage, "0")
	r.run(ctx, t, hintedCommand(t, out, "rollout status"), "0", "successfully rolled out")

	clients, err := mt.WaitForReadyPods(ctx, "hints", "app=client", 1, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	if r.meshClient, err = mt.MeshRoutedClient(ctx, "hints", clients[0].Name); err != nil {
		t.Fatal(err)
	}
	defer r.meshClient.Close()
	if r.vip, err = mt.VIP(ctx, "hints", "hints", 80); err != nil {
		t.Fatal(err)
	}
	client := r.meshClient.HTTPClient(r.vip, false)
	expectWaypoint := func(name string) {
		t.Helper()
		r.run(ctx, t, "waypoint status -n hints --wait 1m "+name, "0", "Service hints uses the waypoint")
		mt.retryRequestUntilStatus(t, client, http.MethodGet, http.StatusOK)
		mt.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusForbidden)
	}
	expectWaypoint("waypoint")

	const account = " -n hints --service-account default | bash -e"
	r.run(ctx, t, "waypoint apply --canary 10% --image "+WaypointImage+account, "0")
	r.run(ctx, t, "waypoint status -n hints default-waypoint", "0", "sends 10% of its connections")
	r.run(ctx, t, "waypoint canary 100%"+account, "0")
	expectWaypoint("default-waypoint")
	r.run(ctx, t, "waypoint canary 0%"+account, "0")
	expectWaypoint("waypoint")

	r.run(ctx, t, "kubectl label namespace hints istio.io/use-waypoint-canary=default-waypoint", "0")
	out = r.run(ctx, t, "waypoint canary 0% -n hints --service-account default", "2")
	r.run(ctx, t, hintedCommand(t, out, "label")+" && waypoint canary 0% -n hints --service-account default", "0")

	r.run(ctx, t, "waypoint apply --for all --image "+WaypointImage+account, "0")
	r.run(ctx, t, "kubectl rollout status -n hints deployment/hints && kubectl get pods -n hints -l app=hints --show-labels",
		"0", "use-waypoint=default-waypoint")
}
