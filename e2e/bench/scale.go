package bench

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// ScalabilityResult records the cost of an operation at 1%, 10% and 100% of a
// size that is ten times that of a typical cluster. The costs are measured by
// Go benchmarks in the affected packages, as CPU time if the benchmark reports
// it and as wall-clock time otherwise. The lowest result of several runs is
// used.
type ScalabilityResult struct {
	Description      string     `json:"what"`
	CostUnit         string     `json:"unit"` // unit of CostPerInputSize, as in Go benchmarks
	InputSizes       [3]int     `json:"sizes"`
	CostPerInputSize [3]float64 `json:"cost"`
}

// A scalabilityBenchmark identifies a Go benchmark that shows how the cost of
// one operation grows with its input size. The names of its sub-benchmarks end
// in the input size.
type scalabilityBenchmark struct {
	description, pkg, benchmarkName, unit string
}

func costScalingBenchmarks() []scalabilityBenchmark {
	const config, cluster, route = "./waypoint/config", "./waypoint/cluster", "./waypoint/route"
	return []scalabilityBenchmark{
		{"services, resent in every update: off-heap memory", "./xdsclient", "BenchmarkFramePoolPushes", "MB-outside"},
		{"services: memory allocated by `/config_dump`", "./waypoint/admin", "BenchmarkDumpLargeListener", "B/op"},
		{"regex routes on one 50 KB value: time per request", route, "BenchmarkRoutesByRegex", "ns/op"},
		{"routes with an exact header match: time per request", route, "BenchmarkRoutesByHeader", "ns/op"},
		{
			"endpoints failing one by one, with a request after each: total time", cluster,
			"BenchmarkSequentialEjections", "ns/op",
		},
		{"endpoints with unequal weights: time to pick one", cluster, "BenchmarkPickByWeight/random", "ns/op"},
		{
			"endpoints: time to validate and compile a change to one", config,
			"BenchmarkLargeAssignmentUpdate", "cpu-ms/op",
		},
		{"endpoints: time to activate a change to one", cluster, "BenchmarkOneEndpointChanges", "ns/op"},
		{
			"client-service pairs: time to record a request's metrics", "./telemetry/metrics",
			"BenchmarkObserveManyPeerPairs", "ns/op",
		},
		{
			"per-connection rate limits, of which one applies: memory for a connection's first request",
			"./waypoint/filters/localratelimit", "BenchmarkNewConnection", "B/op",
		},
	}
}

// growthRounds is how often each row of the growth table is measured. It is the
// minimum for any published figure.
const growthRounds = 3

// maxGrowthFactor is the highest acceptable value of
// [ScalabilityResult.GrowthRelativeToLinear]. Data that no longer fits in the
// CPU caches costs two to three times as much for that reason alone, whereas
// quadratic growth has a factor of 10.
const maxGrowthFactor = 3

// GrowthRelativeToLinear returns the increase in cost between the two largest
// sizes, divided by the increase in size. A factor of 1 is linear growth, and
// 0.1 is constant cost.
func (r *ScalabilityResult) GrowthRelativeToLinear() float64 {
	return ratio(r.CostPerInputSize[2], r.CostPerInputSize[1]) / (float64(r.InputSizes[2]) / float64(r.InputSizes[1]))
}

// MeasureCostScaling runs the growth benchmarks of the module in the directory
// root and returns their results.
func MeasureCostScaling(ctx context.Context, root string) ([]ScalabilityResult, error) {
	var out []ScalabilityResult
	var packages, names []string
	for _, b := range costScalingBenchmarks() {
		packages = append(packages, b.pkg)
		name, _, _ := strings.Cut(b.benchmarkName, "/")
		names = append(names, name)
	}
	slices.Sort(packages)
	args := append([]string{
		"test", "-run=^$", "-benchtime=50ms", "-p=1",
		"-count=" + strconv.Itoa(growthRounds),
		"-bench=^(" + strings.Join(names, "|") + ")$",
	}, slices.Compact(packages)...)
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = root
	text, err := cmd.CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "), err, text)
	}
	for _, l := range costScalingBenchmarks() {
		r, err := l.parseGoBenchOutput(text)
		if err != nil {
			return nil, err
		}
		out = append(out, r)
	}
	return out, nil
}

var benchmarkLineRegexp = regexp.MustCompile(
	`(?m)^(Benchmark\S+)/(\d+)(?:-\d+)?\s+\d+\s+(.*)$`) //nolint:gochecknoglobals // constant

// parseGoBenchOutput extracts the results of b from the output of go test
// -bench. It uses the lowest cost reported for each size.
func (b scalabilityBenchmark) parseGoBenchOutput(text []byte) (ScalabilityResult, error) {
	r := ScalabilityResult{Description: b.description, CostUnit: b.unit}
	cost := map[int]float64{}
	for _, m := range benchmarkLineRegexp.FindAllSubmatch(text, -1) {
		if string(m[1]) != b.benchmarkName {
			continue
		}
		size, err := strconv.Atoi(string(m[2]))
		if err != nil {
			return r, err
		}
		columns := bytes.Fields(m[3])
		for i := 1; i < len(columns); i += 2 {
			v, err := strconv.ParseFloat(string(columns[i-1]), 64)
			if err == nil && string(columns[i]) == b.unit && (cost[size] == 0 || v < cost[size]) {
				cost[size] = v
			}
		}
	}
	if len(cost) != len(r.InputSizes) {
		return r, fmt.Errorf("%s reported %s for %d sizes, want %d:\n%s", b.benchmarkName, b.unit, len(cost),
			len(r.InputSizes), text)
	}
	i := 0
	for size := range cost {
		r.InputSizes[i] = size
		i++
	}
	slices.Sort(r.InputSizes[:])
	for i, size := range r.InputSizes {
		r.CostPerInputSize[i] = cost[size]
	}
	return r, nil
}

// checkCostScaling returns a failure message for each measured operation whose
// cost grows too fast with its input size, that is, whose
// GrowthRelativeToLinear exceeds maxGrowthFactor.
func (r *Report) checkCostScaling() []string {
	var failures []string
	for _, g := range r.ScalabilityResults {
		if f := g.GrowthRelativeToLinear(); f > maxGrowthFactor {
			failures = append(failures,
				fmt.Sprintf("%d %s: %s, compared with %s at a tenth of the size; that is %.1f times linear growth",
					g.InputSizes[2], g.Description, g.formatCost(2), g.formatCost(1), f))
		}
	}
	return failures
}

// formatCost formats the cost at the i-th input size in a suitable unit.
func (r *ScalabilityResult) formatCost(i int) string {
	v := r.CostPerInputSize[i]
	switch r.CostUnit {
	case "B/op":
		v /= 1e6
		if v < 0.1 {
			return fmt.Sprintf("%.1f KB", v*1e3)
		}
		return fmt.Sprintf("%.3g MB", v)
	case "MB-outside", "MB":
		return fmt.Sprintf("%.3g MB", v)
	case "cpu-ms/op":
		v *= 1e6
	}
	switch {
	case v < 1e3:
		return fmt.Sprintf("%.0f ns", v)
	case v < 1e6:
		return fmt.Sprintf("%.3g µs", v/1e3)
	}
	return fmt.Sprintf("%.3g ms", v/1e6)
}

// writeCostScalingTable writes a Markdown table of how each operation's cost
// grows with its input size.
func (r *Report) writeCostScalingTable(b *strings.Builder) {
	if len(r.ScalabilityResults) == 0 {
		return
	}
	fmt.Fprintf(b, `
### Growth

These microbenchmarks show how cost scales with the size of a mesh. The full size is ten times a typical one.
Growth is the increase in cost over the last step, divided by the increase in size: 0.1 is constant, 1 is linear and
10 is quadratic. A value above %d fails the check; CPU cache misses can cause values up to that.
Each row is measured %d times. Retained memory is the median, and is shown as at least %d MB because resident memory
varies by that much. The other rows show the lowest result.

| Input and measurement | 1%% of the size | 10%% of the size | Full size | Growth |
|---|--:|--:|--:|--:|
`, maxGrowthFactor, growthRounds, memoryToleranceMB)
	for _, g := range r.ScalabilityResults {
		writeTableRow(b, formatThousands(g.InputSizes[2])+" "+g.Description, g.formatCost(0), g.formatCost(1),
			g.formatCost(2), FormatTwoDigits(g.GrowthRelativeToLinear()))
	}
}
