package metrics

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"istio.io/istio/pilot/pkg/features"
	"istio.io/istio/pkg/test"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestBaggageIdentifiesUnknownClient verifies peer identification through the
// baggage header (AMBIENT_ENABLE_BAGGAGE). If a client is missing from workload
// discovery, its metric labels are read from the baggage that its ztunnel
// sends. Both ztunnels must receive the waypoint's baggage, and no
// configuration may be reported as unsupported.
func TestBaggageIdentifiesUnknownClient(t *testing.T) {
	test.SetForTest(t, &features.EnableAmbientBaggage, true)
	m := fake.Start(t, fake.Options{})
	unknownClient := m.ClientPod("curl")
	unknownClient.Baggage = "k8s.cluster.name=west,k8s.namespace.name=far,k8s.deployment.name=caller,service.name=caller,service.version=v3"
	sendFromUnknownPod(t, m, unknownClient, "echo-v1", "10.96.0.11:80")
	testutil.Eventually(t, "the request to be counted", func() error {
		labels, _ := findSeries(t, parseMetrics(t, scrapeRegistry(t, m)), "istio_requests_total", "echo-v1")
		if labels == nil {
			return fmt.Errorf("the metric has no series yet")
		}
		checkLabels(t, "istio_requests_total", labels, map[string]string{
			"source_workload": "caller", "source_app": "caller", "source_version": "v3",
			"source_canonical_service":  "caller",
			"source_canonical_revision": "v3", "source_cluster": "west",
			"source_workload_namespace": "default", // the certificate overrides the baggage
			"destination_workload":      "echo-v1",
		})
		return nil
	})
	const waypoint = "k8s.pod.name=waypoint,service.name=waypoint,service.version=latest,k8s.namespace.name=default,k8s.cluster.name=Kubernetes,k8s.instance.name=waypoint"
	for _, pod := range []string{"curl", "echo-v1"} {
		if got := m.Pods[pod].PeerBaggage.Load(); got != waypoint {
			t.Errorf("%s received the baggage %q, want %q", pod, got, waypoint)
		}
	}
	for _, e := range m.Waypoint.ConfigReport().UnsupportedFields {
		if e.Class.String() != "inert" && e.Class.String() != "honoured" &&
			(strings.Contains(e.Path, "peer_metadata") || strings.Contains(e.Path, "TunnelingConfig")) {
			t.Errorf("%s has class %v, want it supported: %s", e.Path, e.Class, e.Reason)
		}
	}
}

// TestTLSBaggageFilterDoesNotFailClosed verifies that requests still succeed
// when istiod runs with AMBIENT_ENABLE_TLS_PROXY_HTTP_METRICS. With that
// setting, istiod adds a filter, which the proxy must not treat as unsupported.
//
// The setting affects tunnels that carry TLS. It makes the proxy trust the
// baggage header from the endpoint's ztunnel. Metrics can then identify an
// endpoint that is missing from workload discovery.
func TestTLSBaggageFilterDoesNotFailClosed(t *testing.T) {
	test.SetForTest(t, &features.EnableAmbientBaggage, true)
	test.SetForTest(t, &features.EnableAmbientMultiNetwork, true)
	test.SetForTest(t, &features.EnableAmbientTLSProxyHTTPMetrics, true)
	m := fake.Start(t, fake.Options{Manifests: `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: echo-v1}
spec:
  host: echo-v1.default.svc.cluster.local
  trafficPolicy: {tls: {mode: SIMPLE, sni: app.example, insecureSkipVerify: true}}
`})
	resp, err := m.ClientPod("sleep").HTTPClient("10.96.0.11:80", false).Get("http://echo-v1/")
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
	if resp.StatusCode != http.StatusOK || resp.Header.Get("X-Tls") != "app.example" {
		t.Fatalf(`got status %d, TLS for %q, want 200 and "app.example"`, resp.StatusCode, resp.Header.Get("X-Tls"))
	}
	for _, r := range m.Waypoint.ConfigReport().FailClosedResources {
		t.Errorf("%s unexpectedly fails closed: %s", r.KindAndName, r.Reason)
	}
}
