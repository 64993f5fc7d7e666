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
	if _, err := findHelm(); err != nil {
		fmt.Fprintln(os.Stderr, "lab: installing Helm:", err)
		os.Exit(1)
	}
	os.Exit(Main(m, EnvoyPrograms()...))
}

// isLongRun reports whether to include the cases that take too long for CI.
func isLongRun() bool { return os.Getenv("GOWAYPOINT_LAB_ALL_STATES") != "" }

type step struct {
	name string
	run  func(context.Context, *testing.T)
}

// TestWaypoint runs the end-to-end waypoint tests in sequence on one test
// cluster. The group "setup" builds the mesh, and the test stops if one of its
// steps fails. Each later step undoes its changes to the mesh, so any group can
// run without the others.
func TestWaypoint(t *testing.T) {
	timeout := 45 * time.Minute
	if isLongRun() {
		timeout = 110 * time.Minute
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	l, err := Start(ctx, t.Logf)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Stop()
	mt := &meshTest{Lab: l}
	defer func() {
		if t.Failed() {
			mt.logDiagnostics(t)
		}
	}()

	isSetUp := t.Run("setup", func(t *testing.T) {
		for _, step := range mt.setupSteps() {
			if !t.Run(step.name, func(t *testing.T) { step.run(ctx, t) }) {
				return
			}
		}
	})
	if !isSetUp {
		return
	}
	defer mt.waypointClient.Close()
	runGroup := func(name string, steps []step) {
		t.Run(name, func(t *testing.T) {
			for _, step := range steps {
				t.Run(step.name, func(t *testing.T) { step.run(ctx, t) })
			}
		})
	}
	if mt.release != "" {
		runGroup("release", mt.releaseSteps())
		return
	}
	// .ci/long divides these groups among its parts, by name.
	runGroup("proxy", mt.proxySteps())
	if isLongRun() {
		runGroup("moves", mt.moveSteps())
		runGroup("commands", mt.commandSteps())
	}
	runGroup("deployment", mt.deploymentSteps())
}

// setupSteps returns the steps that build the mesh.
func (mt *meshTest) setupSteps() []step {
	return []step{
		{"an ambient namespace with helloworld v1 and v2", mt.deployHelloworld},
		{"mesh pods respond over HBONE", mt.testDirectHBONE},
		{"exec and logs work through the API server", mt.testKubeletAPI},
		{"istioctl waypoint apply creates a waypoint", mt.applyWaypoint},
		{"the proxyImage annotation swaps the proxy", mt.switchGatewayToGowaypointImage},
	}
}

// proxySteps returns the steps that test the proxy.
func (mt *meshTest) proxySteps() []step {
	return []step{
		{"istioctl sees the proxy in sync", mt.testProxyStatus},
		{"istioctl shows the proxy's configuration", mt.testProxyConfigCommands},
		{"istioctl shows the proxy's policies", mt.testAuthzCheckCommand},
		{"pilot-agent request works in the pod", mt.testPilotAgentRequest},
		{"requests are allowed without a policy", mt.testAllowedWithoutPolicy},
		{"a pod address through the waypoint", mt.testPodAddressViaWaypoint},
		{"an HTTPRoute routes requests", mt.testHTTPRoute},
		{"a GET-only policy on the service", mt.testServicePolicy},
		{"a GET-only policy on the waypoint", mt.testGatewayPolicy},
		{"a policy on a service account", mt.testPrincipalPolicy},
		{"Istio's WebAssembly plugin task works", mt.testWasmPlugins},
		{"waypoint conformance passes", mt.testConformanceCommand},
		{"WebSocket messages are proxied", mt.testWebSocket},
		{"gRPC calls are proxied or denied with a gRPC status", mt.testGRPC},
		{"TCP is proxied and a policy closes denied connections", mt.testTCP},
		{"the waypoint exports Istio's metrics", mt.testIstioMetrics},
		{"all configuration is supported", mt.testAllConfigIsSupported},
		{"policies and endpoints change while requests flow", mt.testConfigChangesUnderLoad},
		{"traffic survives an istiod outage", mt.testIstiodOutage},
		{"the waypoint crashes and is restarted", mt.testWaypointCrash},
		{"the waypoint is replaced while requests flow", mt.testRollingRestart},
		{"certificates rotate while requests flow", mt.testCertificateRotation},
		{"the access logs contain no errors", mt.testAccessLogsHaveNoErrors},
		{"Envoy is replaced and restored while requests flow", mt.testSwitchFromEnvoy},
	}
}

// moveSteps returns the steps that change a Service's proxy or waypoint. They take
// too long for CI.
func (mt *meshTest) moveSteps() []step {
	return []step{
		{"waypoint switch verifies or restores", mt.testSwitchCommand},
		{"waypoint switch judges each client", mt.testSwitchTraffic},
		{"Helm and kubectl apply keep their objects", mt.testOwnership},
		{"a service account gets a waypoint of its own", mt.testRolloutToDedicatedWaypoint},
		{"no order of commands lets a forbidden request through", mt.testNoCommandOrderBypassesPolicy},
		{"an account's waypoint survives later changes", mt.testAccounts},
	}
}

// commandSteps returns the steps that test the other cluster commands and their
// guides. They take too long for CI.
func (mt *meshTest) commandSteps() []step {
	return []step{
		{"the commands operate a waypoint whose pods start slowly or fail", mt.testOperatorCommands},
		{"the commands report what a client sees", mt.testStates},
		{"the policy tools predict what a client gets", mt.testPolicyToolsOnCluster},
		{"the printed kubectl commands work", mt.testPrintedCommands},
		{"the hints repair a walkthrough for an older Istio", mt.testOldWalkthrough},
		{"no command leaves a Service open or broken by default", mt.testDefaults},
		{"the guide to an account's waypoint keeps strangers out", mt.testAccountGuide},
		{"the least-privilege guide closes a namespace", mt.testLeastPrivilegeGuide},
		{"the upgrade guide replaces the image", mt.testUpgradeGuide},
		{"the guides to gateways and escaped slashes lose no request", mt.testSettingsGuides},
	}
}

// deploymentSteps returns the steps that deploy with Helm or kubectl, as users do.
func (mt *meshTest) deploymentSteps() []step {
	return []step{
		{"a move stays safe when it is committed and reverted", mt.testCommits},
		{"the API server accepts the chart's manifests", mt.testChartIsAccepted},
		{"the production example takes effect", mt.testProductionExample},
		{"a ConfigMap sets the default image", mt.testDefaultImage},
		{"the XFCC example keeps other annotations", mt.testXFCCExample},
		{"the Kubernetes tutorial works", mt.testGettingStartedGuide},
	}
}
