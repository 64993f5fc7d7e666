package bench

import (
	"strings"
	"testing"
)

const benchmarkOutput = `
goos: linux
BenchmarkPickByWeight/turns/100-2   	 1000	  10.0 ns/op
BenchmarkPickByWeight/random/100-2  	 1000	  40.0 ns/op
BenchmarkPickByWeight/random/1000-2 	 1000	  90.5 ns/op	  16 B/op	  1 allocs/op
BenchmarkPickByWeight/random/1000-2 	 1000	  50.5 ns/op	  16 B/op	  1 allocs/op
BenchmarkPickByWeight/random/10000  	    1	  5050 ns/op
PASS
`

// TestBenchmarkCostsAreParsedAndQuadraticGrowthFails verifies that the lowest
// cost for each size is parsed from Go benchmark output, and that quadratic
// growth fails the check.
func TestBenchmarkCostsAreParsedAndQuadraticGrowthFails(t *testing.T) {
	l := scalabilityBenchmark{"endpoints: a pick", "./waypoint/cluster", "BenchmarkPickByWeight/random", "ns/op"}
	g, err := l.parseGoBenchOutput([]byte(benchmarkOutput))
	if err != nil {
		t.Fatal(err)
	}
	if want := [3]int{100, 1000, 10000}; g.InputSizes != want {
		t.Errorf("InputSizes = %v, want %v", g.InputSizes, want)
	}
	if want := [3]float64{40, 50.5, 5050}; g.CostPerInputSize != want {
		t.Errorf("CostPerInputSize = %v, want %v", g.CostPerInputSize, want)
	}
	if got := g.GrowthRelativeToLinear(); got != 10 {
		t.Errorf("GrowthRelativeToLinear() = %v, want 10", got)
	}
	r := &Report{
		ScalabilityResults: []ScalabilityResult{g, {Description: "flat", InputSizes: g.InputSizes, CostPerInputSize: [3]float64{1, 1, 1}}},
	}
	bad := r.CheckTargets(nil, true)
	if len(bad) != 1 || !strings.Contains(bad[0],
		"10000 endpoints: a pick: 5.05 µs, compared with 50 ns at a tenth of the size; that is 10.0 times linear growth") {
		t.Errorf("CheckTargets() = %q, want one report that a pick at 10000 endpoints grows 10.0 times faster than "+
			"linear", bad)
	}
	var b strings.Builder
	if err := r.WriteMarkdown(&b); err != nil {
		t.Fatal(err)
	}
	if want := "| 10,000 endpoints: a pick | 40 ns | 50 ns | 5.05 µs | 10 |\n"; !strings.Contains(b.String(), want) {
		t.Errorf("output does not contain %q:\n%s", want, b.String())
	}
	if strings.Contains(b.String(), "%!") {
		t.Errorf("the report contains a formatting error:\n%s", b.String())
	}
	if _, err := (scalabilityBenchmark{benchmarkName: "BenchmarkNone",
		unit: "ns/op"}).parseGoBenchOutput([]byte(benchmarkOutput)); err == nil {
		t.Error("parsing the results of a missing benchmark succeeded; want an error")
	}
}
