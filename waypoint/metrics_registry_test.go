package waypoint_test

import (
	"strings"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint"
)

// TestMetricLabelsUseNodeAttributes verifies that a Telemetry resource can
// label metrics with attributes of the xDS node.
func TestMetricLabelsUseNodeAttributes(t *testing.T) {
	t.Parallel()
	r := waypoint.NewRegistry(&corev3.Node{Id: "waypoint~1"}, metrics.MeshOptions{}, nil)
	chain, unsupportedFields := r.Mesh.Chain(&stats.PluginConfig{Reporter: stats.Reporter_SERVER_GATEWAY,
		Metrics: []*stats.MetricConfig{
			{Name: "requests_total", Dimensions: map[string]string{"node": "node.id"}},
		}})
	if len(unsupportedFields) > 0 {
		t.Fatalf("unsupported settings = %v, want none", unsupportedFields)
	}
	chain.ObserveHTTP(&telemetry.Record{Start: time.Now(), Protocol: telemetry.HTTP11, ResponseCode: 200})
	var got strings.Builder
	if err := r.WriteProxy(&got); err != nil || !strings.Contains(got.String(), `node="waypoint~1"`) {
		t.Errorf("WriteProxy() = %v, want node=\"waypoint~1\" in:\n%s", err, &got)
	}
}
