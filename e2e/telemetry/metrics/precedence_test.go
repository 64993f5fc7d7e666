package metrics

import (
	"fmt"
	"io"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// layeredTelemetryYAML has Telemetry resources for the mesh, the namespace and
// the gateway, in increasing order of precedence. istiod merges them.
const layeredTelemetryYAML = `
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: mesh-default, namespace: istio-system}
spec:
  metrics:
  - providers: [{name: prometheus}]
    reportingInterval: 3s
    overrides:
    - match: {metric: ALL_METRICS}
      tagOverrides:
        level: {value: "'mesh'"}
        only_mesh: {value: "'yes'"}
        taken_back: {value: "'yes'"}
        source_cluster: {operation: REMOVE}
        destination_cluster: {operation: REMOVE}
    - match: {metric: REQUEST_SIZE}
      disabled: true
    - match: {metric: RESPONSE_SIZE}
      disabled: true
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: of-namespace, namespace: default}
spec:
  metrics:
  - overrides:
    - match: {metric: REQUEST_COUNT}
      tagOverrides:
        level: {value: "'namespace'"}
        taken_back: {operation: REMOVE}
        source_cluster: {value: "'back'"}
    - match: {metric: REQUEST_SIZE, mode: CLIENT_AND_SERVER}
      disabled: false
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: of-gateway, namespace: default}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  metrics:
  - overrides:
    - match: {metric: REQUEST_COUNT, mode: SERVER}
      tagOverrides:
        x-tenant: {value: "request.headers['x-tenant']"}
        a-constant: {value: '"c"'}
        destination_port: {value: "string(destination.port)"}
        request_host: {value: request.host}
        operation: {value: "filter_state['wasm.istio_operationId']"}
        not_a_bool: {value: "request.headers['x-custom'] || 'none'"}
        sum: {value: "1 + 1"}
        floating: {value: "0.5"}
        served: {value: "response.code == 200"}
        agent: {value: "request.useragent.startsWith('Go-http') ? 'go' : 'other'"}
        chain: {value: xds.filter_chain_name}
        label: {value: "filter_state.downstream_peer.labels['app']"}
        missing: {value: "filter_state.upstream_peer.labels['custom-label']"}
        port: {value: destination.port}
        took: {value: "request.duration < duration('1h') ? 'soon' : 'late'"}
        tls: {value: "connection.mtls"}
        nowhere: {value: "has(request.headers.nowhere)"}
        old_syntax: {value: "request.host | 'unknown'"}
`

// TestMergedTelemetryResourcesSetLabels verifies the labels of a request to
// which several Telemetry resources apply. It covers each form of expression
// shown in Istio's documentation and in users' articles, and verifies that
// invalid Prometheus label names are sanitized.
func TestMergedTelemetryResourcesSetLabels(t *testing.T) {
	m := fake.Start(t, fake.Options{Manifests: layeredTelemetryYAML})
	resp, err := m.ClientPod("sleep").HTTPClient("10.96.0.12:80", false).Get("http://echo-v2/")
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, resp.Body)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
	testutil.Eventually(t, "the request to be counted", func() error {
		if len(parseMetrics(t, scrapeRegistry(t, m))["istio_requests_total"].GetMetric()) == 0 {
			return fmt.Errorf("the metric has no series yet")
		}
		return nil
	})
	families := parseMetrics(t, scrapeRegistry(t, m))
	labels, _ := findSeries(t, families, "istio_requests_total", "echo-v2")
	checkLabels(t, "istio_requests_total", labels, map[string]string{
		"level": "namespace", "only_mesh": "yes", "source_cluster": "back",
		"x_tenant": "unknown", "a_constant": "c", "destination_port": "80", "request_host": "echo-v2",
		"operation": "unknown", "not_a_bool": "unknown",
		"sum": "2", "floating": "0.5", "served": "true", "agent": "go",
		"chain": "inbound-vip|80|http|echo-v2.default.svc.cluster.local",
		"label": "sleep", "missing": "unknown", "port": "80", "took": "soon", "tls": "true", "nowhere": "false",
		"old_syntax": "unknown",
	}, "taken_back", "destination_cluster", "x-tenant")
	labels, _ = findSeries(t, families, "istio_request_duration_milliseconds", "echo-v2")
	checkLabels(t, "istio_request_duration_milliseconds", labels,
		map[string]string{"level": "mesh", "taken_back": "yes"}, "source_cluster", "sum")
	if _, s := findSeries(t, families, "istio_request_bytes", "echo-v2"); s == nil {
		t.Error("istio_request_bytes is missing, want it enabled again")
	}
	if _, s := findSeries(t, families, "istio_response_bytes", "echo-v2"); s != nil {
		t.Error("istio_response_bytes is present, want it disabled")
	}
}
