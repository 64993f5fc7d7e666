package bench

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

func newSample(scenario, proxyName string, cpu, rate float64, workingSet int64) *Sample {
	s := &Sample{Scenario: scenario, ProxyName: proxyName, CPUMicrosPerReq: cpu, RequestsPerSec: rate}
	s.Memory.WorkingSetBytes = workingSet
	s.Memory.PeakWorkingSetBytes = workingSet
	return s
}

func TestSummaryIsMedianAndRatio(t *testing.T) {
	r := &Report{
		ReferenceProxy: "envoy",
		Samples: []*Sample{
			newSample("4x99", "envoy", 90, 10_000, 100), newSample("4x99", "waypoint", 9, 100_000, 40),
			// An outlier round.
			newSample("4x99", "envoy", 100, 11_000, 110), newSample("4x99", "waypoint", 300, 90_000, 50),
			newSample("4x99", "envoy", 110, 10_500, 120), newSample("4x99", "waypoint", 10, 105_000, 44),
		},
	}
	r.Summarize()
	if len(r.Summary) != 2 || r.Summary[0].ProxyName != "envoy" {
		t.Fatalf("summary = %+v, want two rows with envoy first", r.Summary)
	}
	e, w := r.Summary[0], r.Summary[1]
	if e.CPURatioToReference != 0 {
		t.Errorf("reference row: CPURatioToReference = %v, want 0", e.CPURatioToReference)
	}
	if e.MedianSample.CPUMicrosPerReq != 100 {
		t.Errorf("reference row: MedianSample.CPUMicrosPerReq = %v, want 100", e.MedianSample.CPUMicrosPerReq)
	}
	if e.RoundCount != 3 {
		t.Errorf("reference row: RoundCount = %v, want 3", e.RoundCount)
	}
	if w.CPURatioToReference != 0.1 {
		t.Errorf("CPURatioToReference = %v, want 0.1", w.CPURatioToReference)
	}
	if want := 100_000.0 / 10_500; w.RequestRateRatio != want {
		t.Errorf("RequestRateRatio = %v, want %v", w.RequestRateRatio, want)
	}
	if math.Abs(w.MemoryRatioToReference-0.4) > 1e-9 {
		t.Errorf("MemoryRatioToReference = %v, want 0.4", w.MemoryRatioToReference)
	}
}

func TestRunOnAnotherCommitReplacesItsScenarios(t *testing.T) {
	run := func(commit string, cpu float64, scenarios ...string) *Report {
		r := &Report{Machine: Machine{Commit: commit}}
		for _, name := range scenarios {
			r.AddSample(newSample(name, "waypoint", cpu, 1000, 40))
		}
		return r
	}
	r := &Report{}
	r.Merge(run("old", 10, "2x50", "4x99"))
	r.Merge(run("old", 20, "2x50", "4x99"))
	r.Merge(run("new", 4, "2x50"))
	r.Merge(run("new", 6, "2x50"))
	r.Merge(&Report{Samples: []*Sample{newSample("4x99", "envoy", 90, 1000, 40)}})
	r.Summarize()
	var got []string
	for _, s := range r.Summary {
		got = append(got, fmt.Sprintf("%s: %g in %d", s.Scenario, s.MedianSample.CPUMicrosPerReq, s.RoundCount))
	}
	if want := []string{"2x50: 5 in 2", "4x99: 15 in 2", "4x99: 90 in 1"}; !slices.Equal(got, want) {
		t.Errorf("summary = %q, want %q", got, want)
	}
	var method strings.Builder
	r.writeMethodologySection(&method)
	for _, want := range []string{"at commit old;", "at commit new: `2x50`."} {
		if !strings.Contains(method.String(), want) {
			t.Errorf("the method lacks %q:\n%s", want, method.String())
		}
	}
}

func TestMedianOfTwoIsTheirMean(t *testing.T) {
	m := medianSample([]*Sample{newSample("r", "s", 1, 10, 4), newSample("r", "s", 2, 20, 8)})
	if m.CPUMicrosPerReq != 1.5 {
		t.Errorf("CPUMicrosPerReq = %v, want 1.5", m.CPUMicrosPerReq)
	}
	if m.RequestsPerSec != 15 {
		t.Errorf("RequestsPerSec = %v, want 15", m.RequestsPerSec)
	}
	if m.Memory.WorkingSetBytes != 6 {
		t.Errorf("Memory.WorkingSetBytes = %v, want 6", m.Memory.WorkingSetBytes)
	}
}

func TestScenariosWithLoadReportPeakMemory(t *testing.T) {
	s := &Sample{RequestsPerSec: 1, Memory: proxyproc.MemoryUsage{WorkingSetBytes: 1e6, PeakWorkingSetBytes: 2e6}}
	if got := memoryMB(s); got != 2 {
		t.Errorf("got %v MB, want the peak of 2 MB", got)
	}
}

func TestCheckReportsMissedTargets(t *testing.T) {
	scenarios := []Scenario{{Name: "4x99"}, {Name: ScenarioNoTraffic}}
	good := func() []*Sample {
		s := []*Sample{
			newSample("4x99", ProxyEnvoy, 100, 1, 1), newSample("4x99", ProxyWaypoint, 7, 1, 1),
			newSample(ScenarioNoTraffic, ProxyEnvoy, 0, 0, 70e6),
			newSample(ScenarioNoTraffic, ProxyWaypoint, 0, 0, 29e6),
		}
		s[1].AllocsPerReq = 1.5
		s[2].Memory.AnonymousBytes = 15e6
		s[3].Memory.AnonymousBytes = 9e6
		return s
	}
	for name, c := range map[string]struct {
		change func(s []*Sample)
		slack  bool
		want   []string
	}{
		"good": {func([]*Sample) {}, false, nil},
		"a ratio": {
			func(s []*Sample) { s[1].CPUMicrosPerReq = 20 }, false,
			[]string{"CPU per request, 396 concurrent requests: got 0.200, want ≤ 0.170"},
		},
		"within the slack": {func(s []*Sample) { s[1].CPUMicrosPerReq = 20 }, true, nil},
		"beyond the slack": {func(s []*Sample) { s[1].CPUMicrosPerReq = 24 }, true, []string{"0.240"}},
		"megabytes": {
			func(s []*Sample) { s[3].Memory.WorkingSetBytes = 31e6 }, false, []string{"got 31.0 MB, want ≤ 30.0 MB"},
		},
		"without the reference": {
			func(s []*Sample) { s[0].CPUMicrosPerReq = 0 }, false, []string{"requests: not measured (needs 4x99)"},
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
			got := r.CheckTargets(scenarios, c.slack)
			if len(got) != len(c.want) {
				t.Fatalf("CheckTargets() = %q, want %q", got, c.want)
			}
			for i, w := range c.want {
				if !strings.Contains(got[i], w) {
					t.Errorf("%q does not contain %q", got[i], w)
				}
			}
		})
	}
}

// TestTargetsHaveScenarios verifies that every benchmark scenario that a
// performance target refers to exists.
func TestTargetsHaveScenarios(t *testing.T) {
	all, err := SelectScenarios("", ScenarioSetFull)
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, r := range all {
		names[r.Name] = true
	}
	for _, target := range PerformanceTargets() {
		for _, scenario := range target.ScenarioNames {
			if !names[scenario] {
				t.Errorf("%s: no scenario %s", target.Description, scenario)
			}
		}
	}
}

func TestRatioUsesAllRoundsWhenEnvoyRanOnlyOnce(t *testing.T) {
	r := &Report{Samples: []*Sample{
		newSample("a", ProxyEnvoy, 100, 0, 0), newSample("a", ProxyWaypoint, 90, 0, 0),
		newSample("a", ProxyWaypoint, 20, 0, 0), newSample("a", ProxyWaypoint, 10, 0, 0),
	}}
	if got := r.metricRatio("a", ProxyWaypoint, ProxyEnvoy, cpuMicros); got != 0.2 {
		t.Errorf("got ratio %v, want the median of all three rounds, 0.2", got)
	}
}

func TestSampleIsSaturatedAtLowThroughputOrHighCPU(t *testing.T) {
	for name, c := range map[string]struct {
		sample Sample
		want   bool
	}{
		"within both limits": {Sample{OfferedRate: 1000, RequestsPerSec: 980, ProxyCPUPercent: 89.9}, false},
		"falls behind":       {Sample{OfferedRate: 1000, RequestsPerSec: 979, ProxyCPUPercent: 50}, true},
		"no spare CPU":       {Sample{OfferedRate: 1000, RequestsPerSec: 1000, ProxyCPUPercent: 90}, true},
		"two CPUs":           {Sample{OfferedRate: 1000, RequestsPerSec: 1000, ProxyCPUPercent: 150, ProxyCPUCount: 2}, false},
		"closed loop":        {Sample{RequestsPerSec: 1000, ProxyCPUPercent: 100}, false},
	} {
		if got := c.sample.IsProxyOverloaded(); got != c.want {
			t.Errorf("%s: IsProxyOverloaded() = %v, want %v", name, got, c.want)
		}
	}
}

func TestSelectScenarios(t *testing.T) {
	scenarios, err := SelectScenarios("4x99,policies-1000", "")
	if err != nil {
		t.Fatal(err)
	}
	if len(scenarios) != 2 {
		t.Fatalf("SelectScenarios() = %+v, want two scenarios", scenarios)
	}
	if scenarios[1].Policy.PolicyCount != 1000 {
		t.Errorf("PolicyCount of the second scenario = %d, want 1000", scenarios[1].Policy.PolicyCount)
	}
	if _, err := SelectScenarios("4x98", ""); err == nil || !strings.Contains(err.Error(), "4x99") {
		t.Errorf("error %v; want one that lists the scenarios", err)
	}
	all, err := SelectScenarios("", ScenarioSetDefault)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range all {
		if r.OnlyInFullSuite {
			t.Errorf("the default set contains the supplementary scenario %s", r.Name)
		}
	}
}

func TestComparedScenariosAreGrouped(t *testing.T) {
	scenarios, err := SelectScenarios(
		"policies-1,policies-1000,telemetry-on-2x50,policies-10000,2x50,telemetry-off-2x50", "")
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, group := range GroupComparedScenarios(scenarios) {
		var names []string
		for _, scenario := range group {
			names = append(names, scenario.Name)
		}
		got = append(got, strings.Join(names, "+"))
	}
	want := "policies-1+policies-10000 policies-1000 telemetry-on-2x50+telemetry-off-2x50 2x50"
	if strings.Join(got, " ") != want {
		t.Errorf("groups = %v, want %s", got, want)
	}
}
