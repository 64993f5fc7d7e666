package metrics

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// customMetricFilter defines a custom metric. An EnvoyFilter is the only
// resource that can do that for a waypoint.
const customMetricFilter = `
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: metrics}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  configPatches:
  - applyTo: HTTP_FILTER
    match:
      context: SIDECAR_INBOUND
      listener: {filterChain: {filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: istio.stats}}}}
    patch:
      operation: MERGE
      value:
        name: istio.stats
        typed_config:
          "@type": type.googleapis.com/stats.PluginConfig
          definitions:
          - {name: errors, type: COUNTER, value: "response.code >= 500 ? 1 : 0"}
          metrics:
          - {name: errors, dimensions: {caller: filter_state.downstream_peer.workload}}
`

func TestCustomMetricDefinitionIsExported(t *testing.T) {
	m := fake.Start(t, fake.Options{Manifests: customMetricFilter})
	resp, err := m.ClientPod("sleep").HTTPClient("10.96.0.11:80", false).Get("http://echo-v1/")
	testutil.NoError(t, err)
	_, err = io.Copy(io.Discard, resp.Body)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())
	testutil.Eventually(t, "the custom metric", func() error {
		text := scrapeRegistry(t, m)
		if !strings.Contains(text, "# TYPE istio_errors counter\nistio_errors{caller=\"sleep\"} 0\n") {
			return fmt.Errorf("the metric is missing from:\n%s", text)
		}
		return nil
	})
	for _, e := range m.Waypoint.ConfigReport().UnsupportedFields {
		if strings.HasPrefix(e.Path, "stats.") { // the stats filter's protobuf messages
			t.Errorf("%s is unexpectedly reported as unsupported: %s", e.Path, e.Reason)
		}
	}
}
