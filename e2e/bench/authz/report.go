package authzbench

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"golang.org/x/perf/benchfmt"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
)

// A Report holds the measurements of one run.
type Report struct {
	Machine bench.Machine
	Command string
	// EngineBenchmarkOutput is the output of go test -bench for this module.
	EngineBenchmarkOutput []byte
	// EnvoyCPUCostsByPolicyCount holds the result of each round by policy
	// count, including BaselineWithoutRBACFilter.
	EnvoyCPUCostsByPolicyCount map[int][]CPUCost
	// SubcommandRuns holds the runs of "waypoint authz" by policy count and
	// subcommand name.
	SubcommandRuns map[int]map[string][]CommandResourceUsage
	// ReplayRuns holds the result of [MeasureReplay]. ReplayBaseline names its second
	// binary, if there is one.
	ReplayRuns     []ReplayRun
	ReplayBaseline string
}

// The custom unit in which the benchmarks report CPU time, and the form to
// which benchfmt normalizes it.
const (
	CPUUnit        = "cpu-ns/op" // CPU time of the process
	cpuSecondsUnit = "cpu-sec/op"
)

// A PerformanceTarget is an upper limit for one benchmark result.
type PerformanceTarget struct {
	Description     string
	Benchmark, Unit string
	Limit           float64 // expressed in Unit
	FormattedLimit  string  // Limit as shown in the report
}

// PerformanceTargets lists the benchmarks of the authz library with the limits
// that they must meet.
//
// In the last entry, the benchmark name has the form "A-B", and the limit
// applies to the difference between the benchmarks A and B.
//
// Compilation runs on several CPUs, so compile time is measured as the lower of
// wall-clock time and total CPU time. CPU time is not inflated by other
// processes on the machine.
var PerformanceTargets = []PerformanceTarget{
	{"Decision with one GET-only policy", "Target/decide/set=get-only", cpuSecondsUnit, 50e-9, "< 50 ns"},
	{"Allocations per decision with one policy", "Target/decide/set=get-only", "allocs/op", 0, "0"},
	{
		"Decision with 10,000 policies of 10 exact-match rules", "Target/decide/set=exact-10000x10",
		cpuSecondsUnit, 1e-6, "< 1 µs",
	},
	{"Allocations per decision with 10,000 policies", "Target/decide/set=exact-10000x10", "allocs/op", 0, "0"},
	{"Time to compile 10,000 policies", "Target/compile/set=exact-10000x10", "sec/op", 1, "< 1 s"},
	{"Memory allocated to compile 10,000 policies", "Target/compile/set=exact-10000x10", "B/op", 200e6, "< 200 MB"},
	{"Memory retained by 10,000 policies", "Target/compile/set=exact-10000x10", "heap-bytes", 200e6, "< 200 MB"},
	{"Extra time per decision with 10,000 policies instead of 1",
		"Engines/engine=gowaypoint/policies=10000-Engines/engine=gowaypoint/policies=1", cpuSecondsUnit, 1e-6,
		"at most 1 µs more"},
}

// A TargetResult is a [PerformanceTarget] together with its measured value.
type TargetResult struct {
	PerformanceTarget
	MeasuredValue float64
	TargetMet     bool
}

// MedianBenchmarkResults returns the median over all runs in
// r.EngineBenchmarkOutput, by benchmark name and unit.
func (r *Report) MedianBenchmarkResults() (map[string]map[string]float64, error) {
	all := map[string]map[string][]float64{}
	reader := benchfmt.NewReader(bytes.NewReader(r.EngineBenchmarkOutput), "own")
	for reader.Scan() {
		switch record := reader.Result().(type) {
		case *benchfmt.SyntaxError:
			return nil, record
		case *benchfmt.Result:
			name := string(record.Name)
			if i := strings.LastIndexByte(name, '-'); i > 0 { // strip the GOMAXPROCS suffix
				name = name[:i]
			}
			if all[name] == nil {
				all[name] = map[string][]float64{}
			}
			for _, v := range record.Values {
				all[name][v.Unit] = append(all[name][v.Unit], v.Value)
			}
		}
	}
	medians := map[string]map[string]float64{}
	for name, units := range all {
		medians[name] = map[string]float64{}
		for unit, values := range units {
			medians[name][unit] = median(values)
		}
	}
	return medians, reader.Err()
}

func median[T float64 | time.Duration](values []T) T {
	sorted := slices.Sorted(slices.Values(values))
	n := len(sorted)
	return (sorted[(n-1)/2] + sorted[n/2]) / 2
}

// CheckTargets compares the measurements with the targets. It returns an error
// if a benchmark is missing, because its target could not be checked.
func (r *Report) CheckTargets() ([]TargetResult, error) {
	medians, err := r.MedianBenchmarkResults()
	if err != nil {
		return nil, err
	}
	value := func(name, unit string) (float64, error) {
		v, ok := medians[name][unit]
		if !ok {
			return 0, fmt.Errorf("no benchmark %s has measured %s", name, unit)
		}
		return v, nil
	}
	var results []TargetResult
	for _, t := range PerformanceTargets {
		name, less, difference := strings.Cut(t.Benchmark, "-Engines/")
		got, err := value(name, t.Unit)
		if err != nil {
			return nil, err
		}
		if difference {
			base, err := value("Engines/"+less, t.Unit)
			if err != nil {
				return nil, err
			}
			got -= base
		}
		if t.Unit == "sec/op" {
			alone, err := value(name, cpuSecondsUnit)
			if err != nil {
				return nil, err
			}
			got = min(got, alone)
		}
		results = append(results, TargetResult{t, got, got <= t.Limit})
	}
	folders, err := r.checkSubcommands()
	return append(results, folders...), err
}

// Write writes the report to w as Markdown.
func (r *Report) Write(w io.Writer) error {
	medians, err := r.MedianBenchmarkResults()
	if err != nil {
		return err
	}
	results, err := r.CheckTargets()
	if err != nil {
		return err
	}
	var b strings.Builder
	fmt.Fprintf(&b, `# Policy benchmarks

Generated by %s at commit %s; do not edit. %s, %d CPUs, Linux %s, %s, Envoy %s; %s, initial load average %s.

## Time per decision

Each policy matches on method, path prefix and principal, in the form that istiod sends. Only the last policy matches.
For the libraries, the table shows the CPU time of one decision. For Envoy, it shows the CPU time of a whole HTTP
request with and without RBAC, and the difference. A number in parentheses is the ratio to gowaypoint.

`, r.Command, cmp.Or(r.Machine.Commit, "(unknown)"),
		r.Machine.CPUModel, r.Machine.CPUs, r.Machine.Kernel, r.Machine.GoVersion, r.Machine.EnvoyVersion,
		r.Machine.StartTime.Format(time.DateOnly), r.Machine.LoadAverage)
	fmt.Fprint(&b, "| Engine |")
	for _, n := range PolicyCounts {
		fmt.Fprintf(&b, " %s |", formatPolicyCount(n))
	}
	fmt.Fprint(&b, "\n|---|"+strings.Repeat("---|", len(PolicyCounts))+"\n")
	fmt.Fprintf(&b, "| Envoy, without RBAC |%s\n",
		strings.Repeat(" "+formatSeconds(r.envoyCPUSecondsPerRequest(BaselineWithoutRBACFilter))+" |", len(PolicyCounts)))
	ours := func(n int) float64 { return medians[engineBenchmarkName("gowaypoint", n)][cpuSecondsUnit] }
	row := func(name string, of func(n int) float64) {
		fmt.Fprintf(&b, "| %s |", name)
		for _, n := range PolicyCounts {
			if of(n) <= 0 { // the difference is below the noise
				fmt.Fprint(&b, " not measurable |")
				continue
			}
			fmt.Fprintf(&b, " %s (%s ×) |", formatSeconds(of(n)), bench.FormatTwoDigits(of(n)/ours(n)))
		}
		b.WriteByte('\n')
	}
	fmt.Fprint(&b, "| Envoy |")
	for _, n := range PolicyCounts {
		fmt.Fprintf(&b, " %s |", formatSeconds(r.envoyCPUSecondsPerRequest(n)))
	}
	b.WriteByte('\n')
	row("Envoy, RBAC only", func(n int) float64 {
		return r.envoyCPUSecondsPerRequest(n) - r.envoyCPUSecondsPerRequest(BaselineWithoutRBACFilter)
	})
	for _, name := range []string{"cedar-go", "OPA", "gowaypoint"} {
		row(name, func(n int) float64 { return medians[engineBenchmarkName(name, n)][cpuSecondsUnit] })
	}
	folders, err := r.subcommandTable()
	if err != nil {
		return err
	}
	tokens, err := r.tokenSection()
	if err != nil {
		return err
	}
	b.WriteString("\n" + tokens + tokenNextHeading)
	fmt.Fprintf(&b, `
Each command runs on generated manifests: many namespaces with Services, Deployments, waypoints and policies of one to
four rules. The manifests also include a long path list, a Service with many rules and an object with many keys, all
of which grow with the number of policies. For diff, one policy is changed. For suggest, the log has five lines per
policy, half of them with a unique path. A time ratio of 10 means that the command scales linearly.

%s`, folders)
	b.WriteString("\n" + r.replaySection() + replayNextHeading)
	b.WriteString("\nDecisions are measured in CPU time. Compilation and commands use the lower of " +
		"wall-clock time and CPU time, to exclude other load on the machine.\n\n" + targetTable(results))
	_, err = io.WriteString(w, b.String())
	return err
}

func targetTable(results []TargetResult) string {
	var b strings.Builder
	b.WriteString("| Measurement | Target | Measured | Result |\n|---|---|---|---|\n")
	for _, x := range results {
		met := "met"
		if !x.TargetMet {
			met = "**missed**"
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", x.Description, x.FormattedLimit,
			formatValue(x.MeasuredValue, x.Unit), met)
	}
	return b.String()
}

func engineBenchmarkName(engine string, n int) string {
	return fmt.Sprintf("Engines/engine=%s/policies=%d", engine, n)
}

// envoyCPUSecondsPerRequest returns Envoy's median CPU time per request with n
// policies, in seconds.
func (r *Report) envoyCPUSecondsPerRequest(n int) float64 {
	var rounds []time.Duration
	for _, c := range r.EnvoyCPUCostsByPolicyCount[n] {
		rounds = append(rounds, c.PerRequest())
	}
	if len(rounds) == 0 {
		return 0
	}
	return median(rounds).Seconds()
}

func formatPolicyCount(n int) string {
	switch {
	case n == 1:
		return "1 policy"
	case n >= 1000:
		return fmt.Sprintf("%d,%03d policies", n/1000, n%1000)
	}
	return fmt.Sprintf("%d policies", n)
}

func formatValue(v float64, unit string) string {
	switch unit {
	case cpuSecondsUnit, "sec/op":
		return formatSeconds(v)
	case "heap-bytes", "B/op":
		return fmt.Sprintf("%.0f MB", v/1e6)
	}
	return fmt.Sprintf("%.3g", v)
}

func formatSeconds(s float64) string {
	d := time.Duration(s * float64(time.Second))
	switch {
	case d.Abs() >= time.Second:
		return fmt.Sprintf("%.2f s", s)
	case d.Abs() >= time.Millisecond:
		return fmt.Sprintf("%.2f ms", s*1e3)
	case d.Abs() >= time.Microsecond:
		return fmt.Sprintf("%.3g µs", s*1e6)
	}
	return fmt.Sprintf("%.3g ns", s*1e9)
}
