//go:build alone

package memory

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestAlertFiresOnOverload gives Prometheus the metrics of a brief overload that
// falls between two scrapes.
func TestAlertFiresOnOverload(t *testing.T) {
	m := startMesh(t, proxyproc.ProxySetup{Env: []string{"GOMEMLIMIT=57MiB"}}, testmesh.HTTP, true)
	before := m.scrape(t)
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{count: 2000, size: 1 << 30, rates: []int{0}, window: smallWindow, perPod: 50}
	const pressure = "waypoint_memory_pressure_ratio"
	peakPercent := watchPeak(20*time.Millisecond, func() int64 { return int64(100 * m.scrape(t)[pressure]) })
	l.start(ctx, t, m)
	peak := float64(peakPercent()) / 100
	cancel()
	l.finish()
	after := m.scrape(t)

	var test strings.Builder
	fmt.Fprintf(&test, "rule_files: [%q]\ntests:\n", testutil.Must(filepath.Abs("../../charts/waypoint/alerts.yaml")))
	// The metrics change in the eleventh minute.
	add := func(values func(series string) (old, now float64), firing map[string]bool) {
		test.WriteString("- interval: 1m\n  input_series:\n")
		for series := range after {
			old, now := values(series)
			fmt.Fprintf(&test, "  - {series: %q, values: %fx10 %fx20}\n", series, old, now)
		}
		test.WriteString("  promql_expr_test:\n")
		for at, fires := range firing {
			want := "[]"
			if fires {
				want = `[{labels: "{}", value: 1}]`
			}
			fmt.Fprintf(&test, "  - {expr: %q, eval_time: %s, exp_samples: %s}\n",
				`count(ALERTS{alertname="WaypointNearMemoryLimit",alertstate="firing"})`, at, want)
		}
	}
	add(func(series string) (float64, float64) {
		if series == pressure {
			return before[series], before[series]
		}
		return before[series], after[series]
	}, map[string]bool{"10m": false, "12m": true, "20m": false})
	// A waypoint that stays nearly full need not reject anything.
	add(func(series string) (float64, float64) {
		if series == pressure {
			return before[series], peak
		}
		return before[series], before[series]
	}, map[string]bool{"12m": false, "20m": true})

	file := filepath.Join(t.TempDir(), "test.yaml")
	testutil.NoError(t, os.WriteFile(file, []byte(test.String()), 0o600))
	if out, err := exec.Command("promtool", "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("promtool, with a pressure of %.2f: %v\n%s", peak, err, out)
	}
}
