package metrics

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// metricsAbsentWhenHealthy lists the metrics that alert rules use but that a
// healthy waypoint does not export. Each value is the reason why the metric is
// absent.
var metricsAbsentWhenHealthy = map[string]string{
	"waypoint_config_behind_seconds": "one for each part that is behind",
	"waypoint_memory_pressure_ratio": "the test's process has no memory limit",
}

// expectedFiringAlerts lists the Prometheus alerts that the test's traffic
// triggers. WaypointEndpointsFail fires because requests to one pod fail with
// "connection refused".
var expectedFiringAlerts = map[string]bool{"WaypointEndpointsFail": true}

// TestAlertRulesMatchMetrics verifies that Prometheus accepts the rules in
// charts/waypoint/alerts.yaml, that every metric and label that they use
// exists, that no unexpected alert fires, and that docs/guides/alerts.md
// mentions each alert.
func TestAlertRulesMatchMetrics(t *testing.T) {
	const script = "testdata/traffic.txt"
	m := fake.RunFixture(t, script)
	p := startPrometheus(t, startAdmin(t, m), istioScrapeJob)
	p.waitForScrapes(1, p.startTime)
	m.ReplayRequests(script)
	p.waitForScrapes(2, time.Now())

	page := testutil.ReadFile(t, "../../../docs/guides/alerts.md")
	groups, errs := rulefmt.ParseFile("../../../charts/waypoint/alerts.yaml", false, model.LegacyValidation,
		parser.NewParser(parser.Options{}), slog.Default())
	for _, err := range errs {
		t.Fatal(err)
	}
	for _, rule := range groups.Groups[0].Rules {
		for _, selector := range vectorSelectors(t, rule.Expr) {
			if metricsAbsentWhenHealthy[selector.Name] == "" {
				checkMetricSelectorLabels(t, p, rule.Alert, selector)
			}
		}
		if got := p.queryLabelSets(rule.Expr); len(got) > 0 != expectedFiringAlerts[rule.Alert] {
			t.Errorf("query of alert %s = %v, want firing = %v", rule.Alert, got, expectedFiringAlerts[rule.Alert])
		}
		if !strings.Contains(page, "`"+rule.Alert+"`") {
			t.Errorf("docs/guides/alerts.md does not mention %s", rule.Alert)
		}
	}
}
