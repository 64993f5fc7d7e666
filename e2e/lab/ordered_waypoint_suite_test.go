//go:build lab

package lab

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
)

func TestMain(m *testing.M) {
	if _, err := envoy.Binary(context.Background()); err != nil { // the lab has no network
		fmt.Fprintln(os.Stderr, "lab:", err)
		os.Exit(1)
	}
	os.Exit(Main(m, EnvoyPrograms()...))
}

type step struct {
	name string
	run  func(context.Context, *testing.T)
}

// TestWaypoint runs the end-to-end waypoint tests in sequence on one test
// cluster. The first steps build the mesh, and the test stops if one of them
// fails. Each later step undoes its changes to the mesh.
func TestWaypoint(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), 25*time.Minute)
	defer cancel()
	l, err := Start(ctx, t.Logf)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Stop()
	s := &meshTest{Lab: l}
	defer func() {
		if t.Failed() {
			s.logDiagnostics(t)
		}
	}()

	for _, step := range []step{
		{"an ambient namespace with helloworld v1 and v2", s.deployHelloworld},
		{"pods of the mesh answer over HBONE", s.testDirectHBONE},
		{"tools look into pods through the API server", s.testKubeletAPI},
		{"istioctl waypoint apply makes a waypoint", s.applyWaypoint},
		{"the proxyImage annotation swaps the proxy", s.switchGatewayToGowaypointImage},
	} {
		if !t.Run(step.name, func(t *testing.T) { step.run(ctx, t) }) {
			return
		}
	}
	defer s.waypointClient.Close()
	steps := []step{
		{"istioctl sees the proxy in sync", s.testProxyStatus},
		{"istioctl shows its configuration", s.testProxyConfigCommands},
		{"istioctl shows its policies", s.testAuthzCheckCommand},
		{"pilot-agent request works in the pod", s.testPilotAgentRequest},
		{"without a policy everything passes", s.testAllowedWithoutPolicy},
		{"a pod address through the waypoint", s.testPodAddressViaWaypoint},
		{"an HTTPRoute steers requests", s.testHTTPRoute},
		{"a GET-only policy on the service", s.testServicePolicy},
		{"a GET-only policy on the waypoint", s.testGatewayPolicy},
		{"a policy on a service account", s.testPrincipalPolicy},
		{"Istio's task about WebAssembly plugins", s.testWasmPlugins},
		{"waypoint conformance finds that it does as it is told", s.testConformanceCommand},
		{"WebSocket messages pass", s.testWebSocket},
		{"gRPC calls pass, and are denied in its own terms", s.testGRPC},
		{"TCP passes, and a policy ends what it forbids", s.testTCP},
		{"Prometheus finds Istio's metrics", s.testIstioMetrics},
		{"nothing of the configuration is without effect", s.testAllConfigIsSupported},
		{"policies and endpoints change while requests flow", s.testConfigChangesUnderLoad},
		{"istiod dies and comes back", s.testIstiodOutage},
		{"the waypoint crashes and is restarted", s.testWaypointCrash},
		{"the waypoint is replaced while requests flow", s.testRollingRestart},
		{"certificates rotate while requests flow", s.testCertificateRotation},
		{"the access logs tell of no error", s.testAccessLogsHaveNoErrors},
		{"Envoy is replaced and restored while requests flow", s.testSwitchFromEnvoy},
		{"a service account gets a waypoint of its own", s.testRolloutToDedicatedWaypoint},
		{"no order of commands lets a forbidden request through", s.testNoCommandOrderBypassesPolicy},
		{"the commands operate a waypoint whose pods start slowly or fail", s.testOperatorCommands},
		{"the commands report what a client sees", s.testStates},
		{"the API server takes what the chart makes", s.testChartIsAccepted},
		{"docs/getting-started/kubernetes.md does what it says", s.testGettingStartedGuide},
		{"a service spans two networks", s.testMultiNetworkService},
	}
	if s.release != "" {
		steps = s.releaseSteps()
	}
	for _, step := range steps {
		t.Run(step.name, func(t *testing.T) { step.run(ctx, t) })
	}
}
