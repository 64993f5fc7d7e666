package bench

import (
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

func newSample(row, subject string, cpu, rate float64, resident int64) *Sample {
	s := &Sample{Scenario: row, ProxyName: subject, CPUMicrosPerReq: cpu, RequestsPerSec: rate}
	s.Memory.ResidentBytes = resident
	return s
}

func TestSummaryIsMedianAndRatio(t *testing.T) {
	r := &Report{ReferenceProxy: "envoy", Samples: []*Sample{
		newSample("4x99", "envoy", 90, 10_000, 100), newSample("4x99", "waypoint", 9, 100_000, 40),
		// An outlier round.
		newSample("4x99", "envoy", 100, 11_000, 110), newSample("4x99", "waypoint", 300, 90_000, 50),
		newSample("4x99", "envoy", 110, 10_500, 120), newSample("4x99", "waypoint", 10, 105_000, 44),
	}}
	r.Summarize()
	if len(r.Summary) != 2 || r.Summary[0].ProxyName != "envoy" {
		t.Fatalf("summary %+v", r.Summary)
	}
	e, w := r.Summary[0], r.Summary[1]
	if e.CPURatioToReference != 0 || e.MedianSample.CPUMicrosPerReq != 100 || e.RoundCount != 3 {
		t.Errorf("reference %+v", e)
	}
	if w.CPURatioToReference != 0.1 || w.RequestRateRatio != 10 || w.MemoryRatioToReference != 0.4 {
		t.Errorf("ratios %+v", w)
	}
}

func TestMedianOfTwoIsTheirMean(t *testing.T) {
	m := medianSample([]*Sample{newSample("r", "s", 1, 10, 4), newSample("r", "s", 2, 20, 8)})
	if m.CPUMicrosPerReq != 1.5 || m.RequestsPerSec != 15 || m.Memory.ResidentBytes != 6 {
		t.Errorf("%+v", m)
	}
}

func TestBodyRowsReportPeakMemory(t *testing.T) {
	s := &Sample{GigabitsPerSecond: 1, Memory: proxyproc.MemoryUsage{ResidentBytes: 1, PeakResidentBytes: 2}}
	if got := reportedMemoryBytes(s); got != 2 {
		t.Errorf("%d", got)
	}
}

func TestCheckReportsMissedTargets(t *testing.T) {
	rows := []Scenario{{Name: "4x99"}, {Name: ScenarioNoTraffic}}
	good := func() []*Sample {
		s := []*Sample{
			newSample("4x99", ProxyEnvoy, 100, 1, 1), newSample("4x99", ProxyWaypoint, 9, 1, 1),
			newSample(ScenarioNoTraffic, ProxyEnvoy, 0, 0, 70e6),
			newSample(ScenarioNoTraffic, ProxyWaypoint, 0, 0, 29e6),
		}
		s[1].AllocsPerReq, s[3].Memory.AnonymousBytes = 1.5, 14<<20
		return s
	}
	for name, c := range map[string]struct {
		change func(s []*Sample)
		slack  bool
		want   []string
	}{
		"good": {func([]*Sample) {}, false, nil},
		"a ratio": {
			func(s []*Sample) { s[1].CPUMicrosPerReq = 12 }, false,
			[]string{"CPU per request, 396 concurrent requests: 0.120; asked for is ≤ 0.100"},
		},
		"within the slack": {func(s []*Sample) { s[1].CPUMicrosPerReq = 12 }, true, nil},
		"beyond the slack": {func(s []*Sample) { s[1].CPUMicrosPerReq = 14 }, true, []string{"0.140"}},
		"megabytes": {
			func(s []*Sample) { s[3].Memory.ResidentBytes = 31e6 }, false, []string{"31.0 MB; asked for is ≤ 30.0 MB"},
		},
		"without the reference": {
			func(s []*Sample) { s[0].CPUMicrosPerReq = 0 }, false, []string{"requests: not measured (rows [4x99])"},
		},
		"without allocations": {
			func(s []*Sample) { s[1].AllocsPerReq = 0 }, false,
			[]string{"Allocations per HTTP/1.1 request: not measured"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := &Report{ReferenceProxy: ProxyEnvoy, Samples: good()}
			c.change(r.Samples)
			r.Summarize()
			got := r.CheckTargets(rows, c.slack)
			if len(got) != len(c.want) {
				t.Fatalf("%q, want %q", got, c.want)
			}
			for i, w := range c.want {
				if !strings.Contains(got[i], w) {
					t.Errorf("%q does not say %q", got[i], w)
				}
			}
		})
	}
}

// TestTargetsHaveRows verifies that every benchmark scenario that a performance
// target or goal refers to exists and runs by default.
func TestTargetsHaveRows(t *testing.T) {
	usual, err := SelectScenarios("", ScenarioSetDefault)
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, r := range usual {
		names[r.Name] = true
	}
	for _, target := range slices.Concat(PerformanceTargets(), PerformanceGoals()) {
		for _, row := range target.ScenarioNames {
			if !names[row] {
				t.Errorf("%s: no row %s in the usual set", target.Description, row)
			}
		}
	}
}

func TestWriteMarkdownReport(t *testing.T) {
	r := &Report{
		ReferenceProxy: ProxyEnvoy, Samples: []*Sample{
			newSample("4x99", ProxyEnvoy, 100, 10_000, 1e6), newSample("4x99", ProxyWaypoint, 9, 100_000, 2e6),
		},
	}
	r.Summarize()
	var b strings.Builder
	if err := r.WriteMarkdown(&b, Scenarios(), "make bench"); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"| CPU per request, 396 concurrent requests | ≤ 0.100 of Envoy's | 0.090 |  | met |\n",
		"| CPU per request, 100 concurrent requests | ≤ 0.125 of Envoy's | not measured in this run |  |  |\n",
		"| CPU per request, 396 concurrent requests | ≤ 0.067 of Envoy's | 0.090 |  | missed |\n",
		"| Proxy | CPU per request | requests/s | memory | anonymous memory |\n",
		"| waypoint | 9.0 µs (0.09) | 100000 (10) | 2.0 MB (2) | - MB |\n",
	} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("no %q in:\n%s", want, b.String())
		}
	}
}

func TestSelectRows(t *testing.T) {
	rows, err := SelectScenarios("4x99,policies-1000", "")
	if err != nil || len(rows) != 2 || rows[1].Policy.PolicyCount != 1000 {
		t.Errorf("%+v, error %v", rows, err)
	}
	if _, err := SelectScenarios("4x98", ""); err == nil || !strings.Contains(err.Error(), "4x99") {
		t.Errorf("error %v; want one that lists the rows", err)
	}
	all, err := SelectScenarios("", ScenarioSetDefault)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range all {
		if r.OnlyInFullSuite {
			t.Errorf("%s is extra", r.Name)
		}
	}
}

func TestComparedRowsAreGrouped(t *testing.T) {
	rows, err := SelectScenarios("policies-1,policies-100,telemetry-on-2x50,policies-10000,2x50,telemetry-off-2x50", "")
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, group := range GroupComparedScenarios(rows) {
		var names []string
		for _, row := range group {
			names = append(names, row.Name)
		}
		got = append(got, strings.Join(names, "+"))
	}
	if want := "policies-1+policies-10000 policies-100 telemetry-on-2x50+telemetry-off-2x50 2x50"; strings.Join(got,
		" ") != want {
		t.Errorf("got %v, want %s", got, want)
	}
}
