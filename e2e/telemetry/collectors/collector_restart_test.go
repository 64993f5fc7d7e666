package collectors

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"go.opentelemetry.io/collector/receiver/otlpreceiver"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// otlpHTTPLogsYAML is an EnvoyFilter that sends the access logs of echo-v2 to
// the collector's OTLP/HTTP port. No extension provider can configure that.
const otlpHTTPLogsYAML = `
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: logs-over-http}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: NETWORK_FILTER
    match:
      context: SIDECAR_INBOUND
      listener: {filterChain: {name: "inbound-vip|80|http|echo-v2.default.svc.cluster.local", filter: {name: envoy.filters.network.http_connection_manager}}}
    patch:
      operation: MERGE
      value:
        name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          access_log:
          - name: envoy.access_loggers.open_telemetry
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.access_loggers.open_telemetry.v3.OpenTelemetryAccessLogConfig
              http_service: {http_uri: {uri: "otel.obs.svc.cluster.local/v1/logs", cluster: "outbound|4318||otel.obs.svc.cluster.local", timeout: 3s}}
              body: {string_value: "%REQ(:METHOD)% %REQ(:PATH)% %RESPONSE_CODE% %RESPONSE_FLAGS%"}
`

// otlpGRPCLogsYAML is a Telemetry resource that sends the access logs of
// echo-v1 to the collector over gRPC, which is the usual setup.
const otlpGRPCLogsYAML = `
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: echo-v1-logs}
spec:
  targetRefs: [{kind: Service, group: "", name: echo-v1}]
  accessLogging:
  - providers: [{name: otel-logs}]
`

// TestCollectorRestartLosesNothing stops a collector while requests are
// flowing, and restarts it at the same address after longer than a pod restart
// takes. It verifies that the collector receives the log entry and the span of
// every request, over both gRPC and HTTP, and that the metrics report no loss.
func TestCollectorRestartLosesNothing(t *testing.T) {
	t.Parallel()
	byGRPC, byHTTP := portalloc.ClaimLoopbackAddress(t), portalloc.ClaimLoopbackAddress(t)
	m, _, _ := startMesh(t, otlpGRPCLogsYAML+otlpHTTPLogsYAML+tracingTelemetry("echo-v1", "otel-grpc")+
		tracingTelemetry("echo-v2", "otel-http"), map[string]fake.Image{
		"otlp-grpc": tcpForwarderPodImage(byGRPC), "otlp-http": tcpForwarderPodImage(byHTTP),
	})
	c := &collector{}
	start := func() (stop func()) {
		config := receiverConfig{
			"protocols": receiverConfig{
				"grpc": receiverConfig{"endpoint": byGRPC}, "http": receiverConfig{"endpoint": byHTTP},
			},
		}
		parts, err := startReceiver(otlpreceiver.NewFactory(), config, &c.spans, &c.logs)
		testutil.NoError(t, err)
		return func() {
			for _, p := range parts {
				testutil.NoError(t, p.Shutdown(context.Background()))
			}
		}
	}

	stop := start()
	ctx, stopClients := context.WithCancel(t.Context())
	var requests [2]int
	var clients sync.WaitGroup
	for i := range requests {
		clients.Go(func() { requests[i] = sendRequestsUntilDone(ctx, t, m, i+1) })
	}
	awaitNewEntries := func() {
		before := len(c.logRecords())
		testutil.WaitFor(t, "log entries", func() bool { return len(c.logRecords()) > before })
	}
	awaitNewEntries()
	stop()
	time.Sleep(8 * time.Second) // the length of the outage
	stop = start()
	defer func() { stop() }()
	awaitNewEntries()
	stopClients()
	clients.Wait()

	for i, n := range requests {
		testutil.Eventually(t, fmt.Sprintf("an entry and a span of each of %d requests to echo-v%d", n, i+1), func() error {
			entries, spans := map[string]bool{}, map[string]bool{}
			for _, l := range c.logRecords() {
				if body := l.Body().AsString(); strings.HasPrefix(body, fmt.Sprintf("GET /v%d/", i+1)) {
					entries[body] = true
				}
			}
			for _, s := range c.allSpans() {
				if url := s.attribute("http.url"); strings.Contains(url, fmt.Sprintf("/v%d/", i+1)) {
					spans[url] = true
				}
			}
			return checkEqual([2]int{len(entries), len(spans)}, [2]int{n, n})
		})
	}
	var metrics strings.Builder
	testutil.NoError(t, m.Waypoint.MetricsRegistry().WriteProxy(&metrics))
	for _, name := range []string{
		"access_log_entries_failed", "access_log_entries_dropped", "spans_failed", "spans_dropped",
	} {
		if !strings.Contains(metrics.String(), "waypoint_"+name+"_total 0\n") {
			t.Errorf("want waypoint_%s_total to be 0, got:\n%s", name, metrics.String())
		}
	}
}

// sendRequestsUntilDone sends a request with a unique path to the given version
// of the echo service every 20 ms until ctx is done. It returns the number of
// requests sent.
func sendRequestsUntilDone(ctx context.Context, t *testing.T, m *fake.Mesh, version int) (n int) {
	client := m.ClientPod("sleep").HTTPClient(fmt.Sprintf("10.96.0.1%d:80", version), false)
	for ; ctx.Err() == nil; n++ {
		resp, err := client.Get(fmt.Sprintf("http://echo/v%d/%d", version, n))
		if err != nil {
			t.Error(err)
			return n
		}
		_, err = io.Copy(io.Discard, resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Errorf("response: status %d, %v, want a complete 200", resp.StatusCode, err)
		}
		_ = resp.Body.Close() // the body has been read
		time.Sleep(20 * time.Millisecond)
	}
	return n
}
