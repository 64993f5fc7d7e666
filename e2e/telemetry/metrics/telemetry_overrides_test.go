package metrics

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/machineload"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// telemetryOverridesYAML has typical Telemetry resources for the whole mesh and
// for individual services.
const telemetryOverridesYAML = `
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: mesh-default, namespace: istio-system}
spec:
  metrics:
  - providers: [{name: prometheus}]
    overrides:
    - match: {metric: ALL_METRICS, mode: CLIENT_AND_SERVER}
      tagOverrides:
        mesh: {value: '"blue"'}
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: v1}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  metrics:
  - providers: [{name: prometheus}]
    overrides:
    - match: {metric: REQUEST_COUNT, mode: SERVER}
      tagOverrides:
        method: {value: request.method}
        path: {value: "request.url_path"}
        host: {value: request.host}
        tenant: {value: "request.headers['x-tenant']"}
        has_tenant: {value: "has(request.headers.tenant) ? 'yes' : 'no'"}
        outcome: {value: "response.code >= 500 ? 'bad' : 'good'"}
        caller: {value: filter_state.downstream_peer.workload}
        callee: {value: "filter_state['upstream_peer'].workload"}
        principal: {value: "filter_state['io.istio.peer_principal']"}
        nonsense: {value: "request.no_such.field"}
        source_version: {value: "'overridden'"}
        source_app: {operation: REMOVE}
        source_canonical_revision: {operation: REMOVE}
    - match: {metric: REQUEST_COUNT, mode: CLIENT}
      tagOverrides:
        client_only: {value: "'yes'"}
    - match: {metric: REQUEST_DURATION}
      tagOverrides:
        destination_principal: {operation: REMOVE}
    - match: {metric: REQUEST_SIZE, mode: SERVER}
      disabled: true
    - match: {metric: RESPONSE_SIZE, mode: CLIENT}
      disabled: true
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: v2}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v2}]
  metrics:
  - providers: [{name: prometheus}]
    reportingInterval: 1s
    overrides:
    - match: {metric: TCP_SENT_BYTES, mode: SERVER}
      tagOverrides:
        address: {value: "string(destination.port)"}
        source_workload: {operation: REMOVE}
    - match: {metric: TCP_OPENED_CONNECTIONS, mode: SERVER}
      disabled: true
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: silent}
spec:
  targetRefs: [{kind: Service, group: "", name: silent}]
  metrics:
  - providers: [{name: prometheus}]
    overrides: [{match: {metric: ALL_METRICS, mode: SERVER}, disabled: true}]
`

const metricsDisabledServiceYAML = `
apiVersion: v1
kind: Service
metadata: {name: silent}
spec:
  clusterIP: 10.96.0.35
  selector: {app: echo, version: v1}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
`

// findSeries returns the series of metric for service, with its labels, or nil
// if there is none. It fails the test if there is more than one.
func findSeries(
	t *testing.T, families map[string]*dto.MetricFamily, metric, service string,
) (labels map[string]string, series *dto.Metric) {
	t.Helper()
	for _, m := range families[metric].GetMetric() {
		l := map[string]string{}
		for _, p := range m.GetLabel() {
			l[p.GetName()] = p.GetValue()
		}
		if l["destination_service_name"] != service {
			continue
		}
		if series != nil {
			t.Errorf("%s of %s has several series, want one", metric, service)
		}
		labels = l
		series = m
	}
	return labels, series
}

func checkLabels(t *testing.T, description string, labels, want map[string]string, absent ...string) {
	t.Helper()
	if labels == nil {
		t.Errorf("%s: found no series, want one", description)
		return
	}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if labels[name] != want[name] {
			t.Errorf("%s: %s is %q, want %q", description, name, labels[name], want[name])
		}
	}
	for _, name := range absent {
		if v, present := labels[name]; present {
			t.Errorf("%s: label %s = %q, want it absent", description, name, v)
		}
	}
}

// TestTelemetryResourceOverridesMetrics verifies that a Telemetry resource can
// add labels from CEL expressions, replace and remove labels, and disable
// metrics. Client-side overrides must not affect a waypoint, other services
// must be unaffected, and deleting the resource must undo its effects.
func TestTelemetryResourceOverridesMetrics(t *testing.T) {
	m := fake.Start(t, fake.Options{Manifests: metricsDisabledServiceYAML + telemetryOverridesYAML})
	c := m.ClientPod("sleep")
	request := func(address, url string) {
		t.Helper()
		resp, err := c.HTTPClient(address, false).Get(url)
		testutil.NoError(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
	}
	request("10.96.0.11:80", "http://shop.example/a/b?c=d")
	request("10.96.0.12:80", "http://echo-v2/")
	request("10.96.0.35:80", "http://silent/")

	var families map[string]*dto.MetricFamily
	testutil.Eventually(t, "both requests to be counted", func() error {
		families = parseMetrics(t, scrapeRegistry(t, m))
		if n := len(families["istio_requests_total"].GetMetric()); n != 2 {
			return fmt.Errorf("got %d series, want 2", n)
		}
		return nil
	})
	labels, _ := findSeries(t, families, "istio_requests_total", "echo-v1")
	checkLabels(t, "istio_requests_total of echo-v1", labels, map[string]string{
		"mesh": "blue", "method": "GET", "path": "/a/b", "host": "shop.example", "tenant": "unknown",
		"has_tenant": "no", "outcome": "good",
		"caller": "sleep", "callee": "echo-v1", "principal": "spiffe://cluster.local/ns/default/sa/sleep",
		"nonsense":       "unknown",
		"source_version": "overridden", "source_workload": "sleep", "response_code": "200",
	}, "source_app", "source_canonical_revision", "client_only")
	labels, _ = findSeries(t, families, "istio_requests_total", "echo-v2")
	checkLabels(t, "istio_requests_total of echo-v2", labels,
		map[string]string{"mesh": "blue", "source_app": "sleep", "source_version": "v7"}, "method")
	labels, _ = findSeries(t, families, "istio_request_duration_milliseconds", "echo-v1")
	checkLabels(t, "istio_request_duration_milliseconds of echo-v1", labels,
		map[string]string{"mesh": "blue", "source_app": "sleep"}, "destination_principal", "method")
	if _, s := findSeries(t, families, "istio_request_bytes", "echo-v1"); s != nil {
		t.Error("istio_request_bytes of echo-v1 is present, want it disabled")
	}
	if _, s := findSeries(t, families, "istio_request_bytes", "echo-v2"); s == nil {
		t.Error("istio_request_bytes of echo-v2 is missing, want it present")
	}
	if _, s := findSeries(t, families, "istio_response_bytes", "echo-v1"); s == nil {
		t.Error("istio_response_bytes of echo-v1 is missing, want it disabled only for clients")
	}

	t.Run("TCP", func(t *testing.T) { testTCPOverrides(t, m) })
	for _, e := range m.Waypoint.ConfigReport().UnsupportedFields {
		if strings.Contains(e.Path, "stats.PluginConfig") {
			t.Errorf("%s is unexpectedly reported as unsupported: %s", e.Path, e.Reason)
		}
	}

	m.Istiod.Delete("apiVersion: telemetry.istio.io/v1\nkind: Telemetry\nmetadata: {name: v1}\n")
	testutil.Eventually(t, "the overrides to be removed", func() error {
		request("10.96.0.11:80", "http://shop.example/a/b?c=d")
		for _, s := range parseMetrics(t, scrapeRegistry(t, m))["istio_requests_total"].GetMetric() {
			text := formatLabels(s)
			if strings.Contains(text, `destination_service_name="echo-v1"`) &&
				strings.Contains(text, `source_app="sleep"`) && !strings.Contains(text, "method") {
				return nil
			}
		}
		return fmt.Errorf("every series still has the overrides")
	})
}

// testTCPOverrides verifies the overrides of the TCP metrics, and that the
// bytes of an open session are reported at the configured interval.
func testTCPOverrides(t *testing.T, m *fake.Mesh) {
	machine := machineload.Start(t)
	opened := time.Now() // before the proxy starts its timer
	conn, err := m.ClientPod("sleep").OpenTunnel(t.Context(), "10.96.0.12:90")
	testutil.NoError(t, err)
	defer func() { _ = conn.Close() }()
	_, err = io.WriteString(conn, "0123456789")
	testutil.NoError(t, err)
	_, err = io.ReadFull(conn, make([]byte, len("echo-v2:0123456789")))
	testutil.NoError(t, err)
	var families map[string]*dto.MetricFamily
	testutil.Eventually(t, "bytes of the open session", func() error {
		families = parseMetrics(t, scrapeRegistry(t, m))
		_, s := findSeries(t, families, "istio_tcp_received_bytes_total", "echo-v2")
		if got := s.GetCounter().GetValue(); got != 10 {
			return fmt.Errorf("counted %v bytes, want 10", got)
		}
		return nil
	})
	took := time.Since(opened)
	if took < 800*time.Millisecond || took > 4500*time.Millisecond+machine.MaxDelaySince(opened) {
		t.Errorf("the session was reported after %v, want about 1s", took)
	}
	labels, sent := findSeries(t, families, "istio_tcp_sent_bytes_total", "echo-v2")
	checkLabels(t, "istio_tcp_sent_bytes_total", labels,
		map[string]string{"mesh": "blue", "address": "90", "source_app": "sleep"}, "source_workload")
	if sent.GetCounter().GetValue() != 18 {
		t.Errorf("istio_tcp_sent_bytes_total = %v, want 18", sent.GetCounter().GetValue())
	}
	if _, s := findSeries(t, families, "istio_tcp_connections_opened_total", "echo-v2"); s != nil {
		t.Error("istio_tcp_connections_opened_total is present, want it disabled")
	}
	_, s := findSeries(t, families, "istio_tcp_connections_closed_total", "echo-v2")
	if s == nil || s.GetCounter().GetValue() != 0 {
		t.Errorf("closed connections series = %v, want 0", s)
	}
}
