//go:build lab

package lab

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/e2e/chart"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// releaseSteps returns the steps for an Istio release that is installed with a
// revision and outside istio-system; see the package documentation.
func (mt *meshTest) releaseSteps() []step {
	return []step{
		{"requests are allowed without a policy", mt.testAllowedWithoutPolicy},
		{"a pod address through the waypoint", mt.testPodAddressViaWaypoint},
		{"an HTTPRoute routes requests", mt.testHTTPRoute},
		{"a GET-only policy on the service", mt.testServicePolicy},
		{"a GET-only policy on the waypoint", mt.testGatewayPolicy},
		{"a policy on a service account", mt.testPrincipalPolicy},
		{"the commands find the installation", mt.testCommandsOnRelease},
		// This sends invalid requests, which status reports for a minute.
		{"waypoint conformance passes", mt.testConformanceCommand},
		{"WebSocket messages are proxied", mt.testWebSocket},
		{"gRPC calls are proxied or denied with a gRPC status", mt.testGRPC},
		{"TCP is proxied and a policy closes denied connections", mt.testTCP},
		{"the waypoint exports Istio's metrics", mt.testIstioMetrics},
		{"all configuration is supported", mt.testAllConfigIsSupported},
		{"the commands report what a client sees", mt.testStates},
		{"the waypoint is replaced while requests flow", mt.testRollingRestart},
		{"Envoy is replaced and restored while requests flow", mt.testSwitchFromEnvoy},
		{"the chart works with a revision tag", mt.testChartWithRevisionTag},
	}
}

func (mt *meshTest) testCommandsOnRelease(ctx context.Context, t *testing.T) {
	cli := &waypointCLIRunner{meshTest: mt}
	cli.run(ctx, t, "waypoint status -n default", "0", "is healthy")

	meshWide := strings.Replace(policyYAML("mesh-wide",
		"{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}", allowGETRule),
		"namespace: default", "namespace: "+mt.istioNamespace, 1)
	client := mt.waypointClient.HTTPClient(mt.httpVIP, false)
	mt.applyManifestsWithCleanup(ctx, t, meshWide)
	mt.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusForbidden)
	cli.run(ctx, t, "waypoint delete waypoint -n default", "2", "would stop enforcing", "mesh-wide")
	mt.deleteManifests(ctx, t, meshWide)
	mt.retryRequestUntilStatus(t, client, http.MethodPost, http.StatusOK)
}

func (mt *meshTest) testChartWithRevisionTag(ctx context.Context, t *testing.T) {
	// This is what "istioctl tag set" creates, without the webhooks.
	mt.applyManifestsWithCleanup(ctx, t, `
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: istio-revision-tag-prod, labels: {istio.io/tag: prod, istio.io/rev: `+mt.revision+`}}
`)
	rendered, err := chart.Render(ctx, charts.WaypointChartFS(), "tagged", testNamespace, `
waypoints: [{name: tagged}]
istio: {revision: `+mt.revision+`, revisionTag: prod, namespace: `+mt.istioNamespace+`}
defaults: {image: {repository: gowaypoint.lab/waypoint, tag: test}}`)
	testutil.NoError(t, err)
	mt.applyManifests(ctx, t, strings.Join(rendered.Manifests, "\n---\n"))
	cli := &waypointCLIRunner{meshTest: mt}
	cli.run(ctx, t, "kubectl label service helloworld -n default istio.io/use-waypoint=tagged", "0")
	cli.run(ctx, t, "waypoint status -n default tagged --wait 1m", "0", "is programmed", "is connected to istiod")
	client, err := mt.ClientViaWaypoint(ctx, testNamespace, mt.clientPod, "tagged")
	testutil.NoError(t, err)
	defer client.Close()
	mt.retryRequestUntilStatus(t, client.HTTPClient(mt.httpVIP, false), http.MethodGet, http.StatusOK)
}
