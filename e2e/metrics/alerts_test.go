package metrics

import (
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// onlyInTrouble are metrics of the alerts that a healthy waypoint has no series of.
var absentWhenHealthy = map[string]string{
	"waypoint_config_behind_seconds": "one for each part that is behind",
	"waypoint_memory_limit_bytes":    "the test's process has no memory limit",
}

// firesHere are alerts about what the traffic of this test does.
var expectedFiringAlerts = map[string]bool{"WaypointEndpointsFail": true} // a pod that refuses connections

// Prometheus takes the rules of charts/waypoint/alerts.yaml. Each metric and label in them is there, none of them fires while all is well, and the page for
// operators has a line about each.
func TestAlertRulesMatchMetrics(t *testing.T) {
	const script = "testdata/traffic.txt"
	m := fake.RunFixture(t, script)
	p := startPrometheus(t, startAdmin(t, m), istioJob)
	p.waitForScrapes(1, p.started)
	m.ReplayRequests(script)
	p.waitForScrapes(2, time.Now())

	page, err := os.ReadFile("../../docs/guides/alerts.md")
	testutil.NoError(t, err)
	groups, errs := rulefmt.ParseFile("../../charts/waypoint/alerts.yaml", false, model.LegacyValidation,
		parser.NewParser(parser.Options{}), slog.Default())
	for _, err := range errs {
		t.Fatal(err)
	}
	for _, rule := range groups.Groups[0].Rules {
		for _, selector := range vectorSelectors(t, rule.Expr) {
			if absentWhenHealthy[selector.Name] == "" {
				checkSelector(t, p, rule.Alert, selector)
			}
		}
		if got := p.labelSets(rule.Expr); len(got) > 0 != expectedFiringAlerts[rule.Alert] {
			t.Errorf("%s: %v", rule.Alert, got)
		}
		if !strings.Contains(string(page), "`"+rule.Alert+"`") {
			t.Errorf("docs/guides/alerts.md has nothing about %s", rule.Alert)
		}
	}
}
