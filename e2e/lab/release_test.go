//go:build lab

package lab

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/e2e/chart"
)

// releaseSteps returns the steps for an Istio release that is installed with a
// revision and outside istio-system; see the package documentation.
func (s *meshTest) releaseSteps() []step {
	return []step{
		{"without a policy everything passes", s.testAllowedWithoutPolicy},
		{"a pod address through the waypoint", s.testPodAddressViaWaypoint},
		{"an HTTPRoute steers requests", s.testHTTPRoute},
		{"a GET-only policy on the service", s.testServicePolicy},
		{"a GET-only policy on the waypoint", s.testGatewayPolicy},
		{"a policy on a service account", s.testPrincipalPolicy},
		{"waypoint conformance finds that it does as it is told", s.testConformanceCommand},
		{"WebSocket messages pass", s.testWebSocket},
		{"gRPC calls pass, and are denied in its own terms", s.testGRPC},
		{"TCP passes, and a policy ends what it forbids", s.testTCP},
		{"Prometheus finds Istio's metrics", s.testIstioMetrics},
		{"nothing of the configuration is without effect", s.testAllConfigIsSupported},
		{"the commands find the installation", s.testCommandsOnRelease},
		{"the commands report what a client sees", s.testStates},
		{"a longer grace period clears the warning", s.testGracePeriod},
		{"the waypoint is replaced while requests flow", s.testRollingRestart},
		{"Envoy is replaced and restored while requests flow", s.testSwitchFromEnvoy},
		{"the chart works with a revision tag", s.testChartWithRevisionTag},
	}
}

func (s *meshTest) testCommandsOnRelease(ctx context.Context, t *testing.T) {
	cli := &waypointCLIRunner{meshTest: s}
	cli.run(ctx, t, "waypoint status -n default", "0", "is healthy")
	cli.run(ctx, t, "waypoint apply -n default --service-account helloworld-v1 --canary 50% --image "+WaypointImage,
		"2", "requires Istio 1.31 or later, but istiod is "+s.release)

	meshWide := strings.Replace(policyYAML("mesh-wide",
		"{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}", allowGETRule),
		"namespace: default", "namespace: "+s.istioNamespace, 1)
	client := s.waypointClient.HTTPClient(s.httpVIP, false)
	s.applyManifestsWithCleanup(ctx, t, meshWide)
	s.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusForbidden)
	cli.run(ctx, t, "waypoint delete waypoint -n default", "2", "would stop enforcing", "mesh-wide")
	s.deleteManifests(ctx, t, meshWide)
	s.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusOK)
}

// testGracePeriod applies the remedy in docs/guides/production.md. It stays in
// place for the later steps.
func (s *meshTest) testGracePeriod(ctx context.Context, t *testing.T) {
	const warning = "a stopping pod is killed after 2s"
	cli := &waypointCLIRunner{meshTest: s}
	cli.run(ctx, t, "waypoint status -n default", "0", warning)
	old := s.waitForReadyPods(ctx, t, waypointPodSelector, 1)[0].Name
	s.applyManifests(ctx, t, `
apiVersion: v1
kind: ConfigMap
metadata: {name: waypoint-options, namespace: default}
data:
  deployment: |
    spec: {template: {spec: {terminationGracePeriodSeconds: 30}}}
`)
	cli.run(ctx, t, `kubectl patch gateway waypoint -n default --type merge -p `+
		`'{"spec":{"infrastructure":{"parametersRef":{"group":"","kind":"ConfigMap","name":"waypoint-options"}}}}'`, "0")
	s.waitForWaypointReplacement(ctx, t, old)
	if out := cli.run(ctx, t, "waypoint status -n default --wait 1m", "0"); strings.Contains(out, warning) {
		t.Errorf("status still warns about the grace period:\n%s", out)
	}
}

func (s *meshTest) testChartWithRevisionTag(ctx context.Context, t *testing.T) {
	// This is what "istioctl tag set" creates, without the webhooks.
	s.applyManifestsWithCleanup(ctx, t, `
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: istio-revision-tag-prod, labels: {istio.io/tag: prod, istio.io/rev: `+s.revision+`}}
`)
	rendered, err := chart.Render(ctx, charts.WaypointChartFS(), "tagged", testNamespace, `
waypoints: [{name: tagged}]
istio: {revision: `+s.revision+`, revisionTag: prod, namespace: `+s.istioNamespace+`}
defaults: {image: {repository: gowaypoint.lab/waypoint, tag: test}}`)
	if err != nil {
		t.Fatal(err)
	}
	s.applyManifests(ctx, t, strings.Join(rendered.Manifests, "\n---\n"))
	cli := &waypointCLIRunner{meshTest: s}
	cli.run(ctx, t, "kubectl label service helloworld -n default istio.io/use-waypoint=tagged", "0")
	cli.run(ctx, t, "waypoint status -n default tagged --wait 1m", "0", "is programmed", "is connected to istiod")
	client, err := s.ClientViaWaypoint(ctx, testNamespace, s.clientPod, "tagged")
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	s.retryRequestUntilStatus(t, client.HTTPClient(s.httpVIP, false), http.MethodGet, http.StatusOK)
}
