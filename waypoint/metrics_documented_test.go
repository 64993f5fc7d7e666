package waypoint

import (
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// TestMetricsReferenceIsComplete verifies that docs/reference/metrics.md lists
// exactly the waypoint_* metrics, each with its type and labels.
func TestMetricsReferenceIsComplete(t *testing.T) {
	t.Parallel()
	page := testutil.ReadFile(t, "../docs/reference/metrics.md")
	documented := map[string]string{}
	row := regexp.MustCompile("(?m)^\\| `(waypoint_\\w+)` \\| (\\w+) \\|([^|]*)\\|")
	for _, m := range row.FindAllStringSubmatch(page, -1) {
		documented[m[1]] = formatMetricTypeAndLabels(m[2], regexp.MustCompile(`\w+`).FindAllString(m[3], -1))
	}
	for name, want := range exportedMetrics(t) {
		if got := documented[name]; got != want {
			t.Errorf("%s is documented as %q, want %q", name, got, want)
		}
		delete(documented, name)
	}
	if len(documented) > 0 {
		t.Errorf("documented metrics that do not exist: %v", slices.Sorted(maps.Keys(documented)))
	}
}

// exportedMetrics returns the type and labels of each waypoint_* metric.
func exportedMetrics(t *testing.T) map[string]string {
	t.Helper()
	s, err := New(Config{
		Node:    &corev3.Node{Id: "waypoint~1"},
		XDS:     xdsclient.Config{Target: "127.0.0.1:1", Plaintext: true}, // The server never runs.
		Secrets: identity.NewStore(identity.StoreOptions{}),
		Listen:  func(netip.AddrPort) (net.Listener, error) { return nil, net.ErrClosed },
		Logger:  slog.New(slog.DiscardHandler),
	})
	testutil.NoError(t, err)
	// The decision counter has no series, and so no labels, without a policy.
	_, release := s.MetricsRegistry().Decisions.Use([]metrics.DecisionLabels{{Policy: "shop/read", Action: "ALLOW"}})
	defer release()
	var scrape strings.Builder
	testutil.NoError(t, s.MetricsRegistry().WriteProxy(&scrape))

	all := map[string]string{}
	family := regexp.MustCompile(`(?m)^# TYPE (waypoint_\w+) (\w+)\n\w+(\{.*\})?`)
	label := regexp.MustCompile(`(\w+)="`)
	for _, m := range family.FindAllStringSubmatch(scrape.String(), -1) {
		var labels []string
		for _, l := range label.FindAllStringSubmatch(m[3], -1) {
			labels = append(labels, l[1])
		}
		all[m[1]] = formatMetricTypeAndLabels(m[2], labels)
	}
	// Some metrics have no series on an idle server, so a scrape omits them.
	for _, f := range s.proxyMetrics() {
		all["waypoint_"+f.Name] = formatMetricTypeAndLabels(strings.ToLower(f.Type.ToDTO().String()), f.Labels)
	}
	descs := make(chan *prometheus.Desc, 10)
	s.telemetry.dryRuns.Describe(descs)
	close(descs)
	for d := range descs {
		m := regexp.MustCompile(`fqName: "(\w+)".*variableLabels: \{(.*)\}\}`).FindStringSubmatch(d.String())
		kind := "gauge"
		if strings.HasSuffix(m[1], "_total") {
			kind = "counter"
		}
		all[m[1]] = formatMetricTypeAndLabels(kind, regexp.MustCompile(`\w+`).FindAllString(m[2], -1))
	}
	return all
}

// formatMetricTypeAndLabels formats a metric's type and labels for comparison.
func formatMetricTypeAndLabels(kind string, labels []string) string {
	return kind + "{" + strings.Join(slices.Sorted(slices.Values(labels)), ",") + "}"
}
