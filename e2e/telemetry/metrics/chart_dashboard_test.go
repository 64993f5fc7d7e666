package metrics

import (
	"encoding/json"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/gowaypoint/gowaypoint/charts"
	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// optionalDashboardMetrics lists the metrics that the Helm chart's Grafana
// dashboard uses but that this test does not produce. Each value is the reason.
var optionalDashboardMetrics = map[string]string{
	"waypoint_memory_limit_bytes":  "the test's process has no memory limit",
	"waypoint_socket_memory_bytes": "it requires cgroup v2",
}

// requiredDashboardMetrics lists the metrics that the chart's dashboard must
// show.
var requiredDashboardMetrics = []string{
	"waypoint_heap_bytes", "waypoint_goroutines", "istio_agent_process_resident_memory_bytes",
	"waypoint_config_age_seconds", "waypoint_config_version", "waypoint_config_compile_seconds",
	"waypoint_xds_received_bytes_total", "waypoint_socket_memory_bytes",
	"waypoint_window_budget_bytes", "waypoint_window_grown_bytes", "waypoint_window_queued_bytes",
	"waypoint_upstream_requests_active", "waypoint_upstream_connections_active", "waypoint_endpoints",
	"waypoint_config_fields", "waypoint_config_refusals", "waypoint_authz_decisions_total",
	"waypoint_telemetry_series_overflow_total",
}

// TestChartDashboardQueriesReturnData verifies that every query and variable of
// the chart's dashboard uses only metrics and labels that exist, and returns
// data.
func TestChartDashboardQueriesReturnData(t *testing.T) {
	const script = "testdata/traffic.txt"
	m := fake.RunFixture(t, script)
	p := startPrometheus(t, startAdmin(t, m), istioScrapeJob)
	p.waitForScrapes(1, p.startTime)
	m.ReplayRequests(script)
	p.waitForScrapes(2, time.Now())

	file, err := fs.ReadFile(charts.WaypointChartFS(), "dashboards/waypoint.json")
	testutil.NoError(t, err)
	var d struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr, LegendFormat string }
		}
		Templating struct {
			List []struct{ Name, Type, Definition string }
		}
	}
	testutil.NoError(t, json.Unmarshal(file, &d))
	variables := regexp.MustCompile(`\$(\w+)`)
	known := map[string]string{"$__rate_interval": "1m"}
	for _, v := range d.Templating.List {
		known["$"+v.Name] = ".*"
		if v.Type == "query" {
			metric, label, _ := strings.Cut(strings.TrimSuffix(strings.TrimPrefix(v.Definition, "label_values("), ")"),
				", ")
			got := p.queryLabelSets(variables.ReplaceAllStringFunc(metric,
				func(name string) string { return known[name] }))
			if len(got) == 0 || got[0][label] == "" {
				t.Errorf("variable %s: %s has no label %s", v.Name, metric, label)
			}
		}
	}
	used := map[string]bool{}
	legend := regexp.MustCompile(`\{\{\s*(\w+)\s*\}\}`)
	for _, panel := range d.Panels {
		for _, target := range panel.Targets {
			expr := variables.ReplaceAllStringFunc(target.Expr, func(name string) string {
				if known[name] == "" {
					t.Errorf("panel %s uses the unknown variable %s", panel.Title, name)
				}
				return known[name]
			})
			optional := false
			for _, selector := range vectorSelectors(t, expr) {
				used[selector.Name] = true
				optional = optional || optionalDashboardMetrics[selector.Name] != ""
				if !optional {
					checkMetricSelectorLabels(t, p, panel.Title, selector)
				}
			}
			got := p.queryLabelSets(expr)
			if len(got) == 0 && !optional {
				t.Errorf("panel %s: query returned no data: %s", panel.Title, expr)
			}
			for _, l := range legend.FindAllStringSubmatch(target.LegendFormat, -1) {
				if !optional && !slices.ContainsFunc(got, func(s map[string]string) bool { return s[l[1]] != "" }) {
					t.Errorf("panel %s: legend label %s is missing from the result of %s", panel.Title, l[1], expr)
				}
			}
		}
	}
	for _, name := range requiredDashboardMetrics {
		if !used[name] {
			t.Errorf("the dashboard does not use %s", name)
		}
	}
}

func vectorSelectors(t *testing.T, expr string) (out []*parser.VectorSelector) {
	t.Helper()
	e, err := parser.NewParser(parser.Options{}).ParseExpr(expr)
	if err != nil {
		t.Fatalf("ParseExpr(%q) failed: %v", expr, err)
	}
	parser.Inspect(e, func(n parser.Node, _ []parser.Node) error {
		if v, ok := n.(*parser.VectorSelector); ok {
			out = append(out, v)
		}
		return nil
	})
	return out
}

// checkMetricSelectorLabels verifies that the metric of v has series with each
// label that v matches on. A matcher on a missing label matches either
// everything or nothing, so the panel would look fine although it is wrong.
func checkMetricSelectorLabels(t *testing.T, p *promServer, panel string, v *parser.VectorSelector) {
	t.Helper()
	got := p.queryLabelSets(v.Name)
	if len(got) == 0 {
		t.Errorf("panel %s uses the missing metric %s", panel, v.Name)
		return
	}
	for _, m := range v.LabelMatchers {
		if m.Name != model.MetricNameLabel &&
			!slices.ContainsFunc(got, func(s map[string]string) bool { return s[m.Name] != "" }) {
			t.Errorf("%s: %s has no label %s", panel, v.Name, m.Name)
		}
	}
}
