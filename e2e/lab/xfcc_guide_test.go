//go:build lab

package lab

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// testXFCCExample runs the command in docs/guides/security.md that passes the
// client's identity to applications. The pods must keep their other annotations.
func (mt *meshTest) testXFCCExample(ctx context.Context, t *testing.T) {
	commands := extractDocCommands(testutil.ReadFile(t, "../../docs/guides/security.md"))
	at := slices.IndexFunc(commands, func(command string) bool { return strings.Contains(command, "xfcc") })
	if at < 0 {
		t.Fatal("the page has no command for XFCC")
	}
	const proxyConfig = `{"proxyMetadata":{"GOWAYPOINT_TRUSTED_GATEWAYS":"none"}}`
	t.Cleanup(func() { _, _ = mt.RunShellCommand(ctx, "kubectl delete namespace xfcc --wait=false") })
	mt.applyManifests(ctx, t, fmt.Sprintf(`
apiVersion: v1
kind: Namespace
metadata: {name: xfcc, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: waypoint
  namespace: xfcc
  annotations: {sidecar.istio.io/proxyImage: %q, proxy.istio.io/config: %q}
spec:
  gatewayClassName: istio-waypoint
  listeners: [{name: mesh, port: 15008, protocol: HBONE}]
---
apiVersion: v1
kind: Service
metadata: {name: helloworld, namespace: xfcc}
spec: {selector: {app: helloworld}, ports: [{name: http, port: 5000}]}
`, WaypointImage, proxyConfig)+strings.ReplaceAll(
		deploymentYAML("helloworld", "helloworld", "v1", HelloV1Image), "namespace: default", "namespace: xfcc"))

	r := &waypointCLIRunner{meshTest: mt}
	r.run(ctx, t, strings.Replace(commands[at], "-n shop", "-n xfcc", 1), "0")
	testutil.Within(t, 2*time.Minute, func() error {
		pods, err := mt.WaitForReadyPods(ctx, "xfcc", waypointPodSelector, 1, 0)
		if err != nil {
			return err
		}
		if a := pods[0].Annotations; a["ambient.istio.io/xfcc-include-client-identity"] != "true" ||
			a["proxy.istio.io/config"] != proxyConfig {
			return fmt.Errorf("the pod's annotations are %v, want those for XFCC and ProxyConfig", a)
		}
		return nil
	})
	r.run(ctx, t, "waypoint status xfcc/waypoint --wait 2m", "0", "Waypoint xfcc/waypoint")
	r.run(ctx, t, "waypoint top deploy/waypoint -n xfcc --once --interval 100ms", "0", "1 of 1 replicas")
	r.run(ctx, t, "waypoint top deploy/helloworld -n xfcc --once", "255", "not an application", "pods: waypoint")

	pods, err := mt.WaitForReadyPods(ctx, "xfcc", "app=helloworld", 1, time.Minute)
	testutil.NoError(t, err)
	tunnels, err := mt.ClientViaWaypoint(ctx, "xfcc", pods[0].Name, waypointName)
	testutil.NoError(t, err)
	defer tunnels.Close()
	address, err := mt.VIP(ctx, "xfcc", "helloworld", 5000)
	testutil.NoError(t, err)
	client := tunnels.HTTPClient(address, false)
	mt.retryRequestUntilStatus(t, client, http.MethodGet, http.StatusOK)
	response := sendHello(client, http.MethodGet, "x-forwarded-client-cert", "URI=forged")
	want := "X-Forwarded-Client-Cert: By=" + FormatSPIFFEID("xfcc", "waypoint") + ";URI=" + FormatSPIFFEID("xfcc", "helloworld")
	if !strings.Contains(response.body, want) || strings.Contains(response.body, "forged") {
		t.Errorf("the application received %s, want only %q", response, want)
	}
}
