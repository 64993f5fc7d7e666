package bench

import (
	"encoding/xml"
	"io"
	"strings"
	"testing"
)

// newExampleReport returns a report in which Envoy is saturated at 5,000
// requests/s, and gowaypoint has one more round of 4x99 than the other proxies.
func newExampleReport() *Report {
	r := &Report{ReferenceProxy: ProxyEnvoy, Machine: Machine{CPUs: 2, EnvoyVersion: "1.40.2", LoadAverage: "0.15"}}
	openLoop := func(scenario, proxyName string, rate int, cpu, p99 float64) *Sample {
		s := newSample(scenario, proxyName, cpu, float64(rate), 1e6)
		s.OfferedRate = rate
		s.P99Micros = p99
		s.ProxyCPUPercent = cpu * float64(rate) / 1e4
		return s
	}
	for _, s := range []*Sample{
		newSample("4x99", ProxyEnvoy, 100, 10_000, 1e6), newSample("4x99", ProxyHAProxy, 3, 150_000, 3e6),
		newSample("4x99", ProxyWaypoint, 9, 100_000, 2e6), newSample("4x99", ProxyWaypoint, 9, 100_000, 2e6),
		openLoop("open-2000", ProxyEnvoy, 2000, 300, 2000), openLoop("open-2000", ProxyWaypoint, 2000, 120, 1000),
		openLoop("open-2000", ProxyHAProxy, 2000, 100, 500),
		openLoop("open-5000", ProxyEnvoy, 5000, 199, 777_000), openLoop("open-5000", ProxyWaypoint, 5000, 50, 3000),
		openLoop("open-5000", ProxyHAProxy, 5000, 40, 1500),
		// The ratio of the unrounded medians is 0.53.
		newSample(ScenarioMesh, ProxyEnvoy, 1.96, 1, 0), newSample(ScenarioMesh, ProxyWaypoint, 1.04, 1, 0),
		newSample(ScenarioMesh, ProxyWaypoint, 0.9, 1, 0), newSample(ScenarioMesh, ProxyWaypoint, 1.2, 1, 0),
		{Scenario: ScenarioIdleCPU, ProxyName: ProxyWaypoint, IdleCPUMicrosPerSec: 1200, IdleWakeupsPerSec: 4},
	} {
		r.AddSample(s)
	}
	r.Summarize()
	return r
}

func render(t *testing.T, write func(io.Writer) error) string {
	t.Helper()
	var b strings.Builder
	if err := write(&b); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

func TestWriteMarkdown(t *testing.T) {
	text := render(t, newExampleReport().WriteMarkdown)
	for _, want := range []string{
		"](" + ChartPath + ")\n",
		"| Scenario | Measurement | gowaypoint | Envoy 1.40 | Ratio | gowaypoint range | Envoy range | Name |",
		"| Mesh, saturated | CPU per request | 1.0 µs | 2.0 µs | 0.50 | 0.9–1.2 | - | `mesh` |",
		"| Mesh, saturated | Peak working set | not measured | not measured | - | - | - | `mesh` |",
		"| Worst for gowaypoint | Working set | 2.0 MB | 1.0 MB | 2.0 | 2.0–2.0 | - | `4x99` |",
		"\n## The mesh workload\n",
		"Its one-minute load average at the start was 0.15.",
		"Most scenarios ran for 1 round;",
		"| `4x99` | 9.0 / 100 / 3.0 | 0.090 | 3.0 | 9.0–9.0 | 100,000 / 10,000 / 150,000 | - | 2.0 / 1.0 / 3.0 |",
		"| 1.00 / 2.00 / 0.50 | - | 0.50 | - |",
		"| 3.00 / saturated / 1.50 | - / saturated | saturated | - |",
		"| `idle-cpu` | 1,200 | - | - | 4.0 |",
		"| gowaypoint 2, Envoy 1, HAProxy 1 |\n",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the report lacks %q", want)
		}
	}
	if n := strings.Count(text, "| Worst for gowaypoint |"); n != 1 {
		t.Errorf("the report has %d rows with gowaypoint's worst results, want only its one loss", n)
	}
	if strings.Contains(text, "777") {
		t.Error("the report shows the latency of a saturated proxy")
	}
	if t.Failed() {
		t.Log(text)
	}
}

func TestSummaryHasNoRatioIfRangesOverlap(t *testing.T) {
	for _, tt := range []struct {
		name      string
		envoy     []float64
		wantRatio string
		wantWorst bool
	}{
		{"win", []float64{13.1, 20, 21}, "0.60", false},
		{"overlap above", []float64{12.9, 20, 21}, "overlap", false},
		{"equal as printed", []float64{13.04, 20, 21}, "overlap", false},
		{"overlap below", []float64{5, 6, 11.5}, "overlap", true},
		{"loss", []float64{5, 6, 10.9}, "2.0", true},
	} {
		r := &Report{}
		for i, cpu := range []float64{11, 12, 13} {
			r.AddSample(newSample(ScenarioEastWest, ProxyWaypoint, cpu, 1, 0))
			r.AddSample(newSample(ScenarioEastWest, ProxyEnvoy, tt.envoy[i], 1, 0))
		}
		summary, _, _ := strings.Cut(render(t, r.WriteMarkdown), "\n## ")
		if want := " µs | " + tt.wantRatio + " | 11.0–13.0 |"; !strings.Contains(summary, want) {
			t.Errorf("%s: the summary lacks %q:\n%s", tt.name, want, summary)
		}
		if got := strings.Contains(summary, "| Worst for gowaypoint |"); got != tt.wantWorst {
			t.Errorf("%s: the summary lists a loss: %t, want %t:\n%s", tt.name, got, tt.wantWorst, summary)
		}
	}
}

func TestLatencyRatioIsOmittedIfProxyIsOverloaded(t *testing.T) {
	for _, proxyName := range []string{ProxyEnvoy, ProxyWaypoint} {
		r := newExampleReport()
		r.samplesOf("open-2000", proxyName)[0].RequestsPerSec = 1900
		r.Summarize()
		got := r.CheckTargets([]Scenario{{Name: "open-2000"}}, false)
		if len(got) != 1 || !strings.Contains(got[0], "saturated") {
			t.Errorf("%s is saturated: CheckTargets = %q, want one message about saturation", proxyName, got)
		}
		for _, s := range r.Summary {
			if s.ProxyName == ProxyWaypoint && s.P99LatencyRatio != 0 {
				t.Errorf("%s is saturated: %s has the P99 ratio %v", proxyName, s.Scenario, s.P99LatencyRatio)
			}
		}
	}
}

func TestWriteChart(t *testing.T) {
	text := render(t, newExampleReport().WriteChart)
	var chart struct {
		Groups []struct {
			Series []struct {
				Class  string `xml:"class,attr"`
				Points []struct {
					Y float64 `xml:"cy,attr"`
				} `xml:"circle"`
			} `xml:"g"`
		} `xml:"g"`
	}
	if err := xml.Unmarshal([]byte(text), &chart); err != nil {
		t.Fatal(err)
	}
	panels := chart.Groups[len(chart.Groups)-2:] // the legend comes first
	for i, wantCounts := range []map[string]int{
		{ProxyWaypoint: 2, ProxyEnvoy: 2, ProxyHAProxy: 2},
		{ProxyWaypoint: 2, ProxyEnvoy: 1, ProxyHAProxy: 2}, // no latency for the saturated Envoy
	} {
		if len(panels[i].Series) != len(wantCounts) {
			t.Fatalf("panel %d has %d series, want %d", i, len(panels[i].Series), len(wantCounts))
		}
		for _, s := range panels[i].Series {
			if len(s.Points) != wantCounts[s.Class] {
				t.Errorf("panel %d has %d points for %s, want %d", i, len(s.Points), s.Class, wantCounts[s.Class])
			}
			for _, p := range s.Points {
				if p.Y <= 0 || p.Y >= plotHeight {
					t.Errorf("panel %d has a point for %s outside the plot, at y=%v", i, s.Class, p.Y)
				}
			}
		}
	}
	if want := "Envoy is saturated at 5,000"; !strings.Contains(text, want) {
		t.Errorf("the chart lacks the note %q", want)
	}
}

func TestSummaryTableRowsUseDefaultScenarios(t *testing.T) {
	for _, h := range summaryTableRows() {
		if scenarios, err := SelectScenarios(h.scenarioName, ""); err != nil || scenarios[0].OnlyInFullSuite {
			t.Errorf("%s is not in the default set (error %v)", h.scenarioName, err)
		}
	}
}

func TestFormatNumber(t *testing.T) {
	for v, want := range map[float64]string{
		0.04: "0.0", 999.96: "1,000.0", 1234567.8: "1,234,567.8", -123: "-123.0", -1234: "-1,234.0",
	} {
		if got := formatNumber(v, 1); got != want {
			t.Errorf("formatNumber(%v, 1) = %q, want %q", v, got, want)
		}
	}
}

func TestFormatTwoDigits(t *testing.T) {
	for v, want := range map[float64]string{
		0.00159: "0.0016", 0.166: "0.17", 0.5: "0.50", 0.996: "1.0", 3.66: "3.7", 9.96: "10", 1234: "1,200",
	} {
		if got := FormatTwoDigits(v); got != want {
			t.Errorf("FormatTwoDigits(%v) = %q, want %q", v, got, want)
		}
	}
}

func TestReportRoundsNetHTTPRow(t *testing.T) {
	r := &Report{}
	r.AddSample(newSample(ScenarioNetHTTP, ProxyWaypoint, 99.96, 1, 0))
	r.AddSample(newSample(ScenarioNetHTTP, ProxyNetHTTP, 1234.5, 1, 0))
	text := render(t, r.WriteMarkdown)
	for _, want := range []string{"uses 12 times", "| gowaypoint | 100 | - |", "| net/http | 1,230 | - |"} {
		if !strings.Contains(text, want) {
			t.Errorf("the report lacks %q:\n%s", want, text)
		}
	}
}
