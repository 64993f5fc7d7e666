package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestRegenerateReport verifies that -from with -rounds 0 reproduces the report
// and the chart of a saved run without starting a proxy.
func TestRegenerateReport(t *testing.T) {
	saved := &bench.Report{
		Machine:        bench.Machine{CPUModel: "saved model", LoadAverage: "0.10"},
		Command:        "make bench-full",
		MeasureSeconds: 7,
		ReferenceProxy: bench.ProxyEnvoy,
		ScalabilityResults: []bench.ScalabilityResult{
			{Description: "routes", InputSizes: [3]int{1, 10, 100}, CostPerInputSize: [3]float64{1, 2, 3}},
		},
		SkippedScenarios: []*bench.SkipError{{Scenario: "wrk", ProxyName: bench.ProxyEnvoy, Reason: "no wrk"}},
	}
	saved.AddSample(&bench.Sample{
		Scenario:        "open-100",
		ProxyName:       bench.ProxyWaypoint,
		OfferedRate:     100,
		RequestsPerSec:  100,
		CPUMicrosPerReq: 90,
	})
	saved.Summarize()
	original, regenerated := t.TempDir(), t.TempDir()
	results := filepath.Join(original, "results.json")
	testutil.NoError(t, saveResults(t.Context(), saved, results))
	testutil.NoError(t, writeMarkdownAndChart(saved, filepath.Join(original, "report.md")))

	testutil.NoError(t, run(t.Context(), commandFlags{
		scenarioSet:      bench.ScenarioSetDefault,
		savedResultFiles: results,
		reportFile:       filepath.Join(regenerated, "report.md"),
	}))
	for _, name := range []string{"report.md", bench.ChartPath} {
		want, err := os.ReadFile(filepath.Join(original, name))
		testutil.NoError(t, err)
		got, err := os.ReadFile(filepath.Join(regenerated, name))
		testutil.NoError(t, err)
		if string(got) != string(want) {
			t.Errorf("regenerated %s:\n%s\nwant:\n%s", name, got, want)
		}
	}
}

func TestZeroRoundsRequireSavedResults(t *testing.T) {
	empty := filepath.Join(t.TempDir(), "empty.json")
	testutil.NoError(t, os.WriteFile(empty, []byte("{}"), 0o600))
	for from, want := range map[string]string{"": "0 together with -from", empty: "contains no benchmark results"} {
		err := run(t.Context(), commandFlags{scenarioSet: bench.ScenarioSetDefault, savedResultFiles: from})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("-from %q: got error %v, want one that contains %q", from, err, want)
		}
	}
}
