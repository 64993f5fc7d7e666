package authzbench

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"
)

// fakeBenchmarkOutput returns plausible benchmark output. decide is the CPU
// time of one decision on the exact-match set, in nanoseconds.
func fakeBenchmarkOutput(decide string) []byte {
	var b strings.Builder
	line := func(name, cpu, rest string) {
		fmt.Fprintf(&b, "Benchmark%s-2 \t 1000 \t 999999999 ns/op \t %s cpu-ns/op \t %s 0 B/op \t 0 allocs/op\n",
			name, cpu, rest)
	}
	for range 3 {
		for i, engine := range []string{"gowaypoint", "cedar-go", "OPA"} {
			for j, n := range PolicyCounts {
				line(engineBenchmarkName(engine, n), fmt.Sprint(100+900*i+j), "")
			}
		}
		for _, row := range tokenRows {
			line("Token/via="+row.name, cmp.Or(map[string]string{"cedar": "5000"}[row.name], "2000"), "")
		}
		line("Target/decide/set=get-only", "40", "")
		line("Target/decide/set=exact-10000x10", decide, "")
		line("Target/compile/set=exact-10000x10", "500000000", "100000000 heap-bytes \t")
	}
	return []byte(b.String())
}

// fakeSubcommandRuns returns plausible measurements of "waypoint authz", in
// which lint takes the given time.
func fakeSubcommandRuns(lint time.Duration) map[int]map[string][]CommandResourceUsage {
	out := map[int]map[string][]CommandResourceUsage{}
	for i, n := range CLIBenchmarkPolicyCounts {
		out[n] = map[string][]CommandResourceUsage{}
		for _, c := range CLISubcommandsToBenchmark {
			took := c.TimeLimitsForSmallAndLargeInput[i] / 2
			out[n][c.Name] = []CommandResourceUsage{{took, 2 * took, 300e6}}
		}
		out[n]["lint"] = []CommandResourceUsage{{lint, 2 * lint, 500e6}}
	}
	return out
}

func TestReport(t *testing.T) {
	r := &Report{
		SubcommandRuns:        fakeSubcommandRuns(2 * time.Second),
		EngineBenchmarkOutput: fakeBenchmarkOutput("900"),
		Command:               "make bench-authz",
		EnvoyCPUCostsByPolicyCount: map[int][]CPUCost{
			BaselineWithoutRBACFilter: {{1000, 50 * time.Millisecond}}, 1: {{1000, 49 * time.Millisecond}},
			1_000:  {{1000, 150 * time.Millisecond}, {1000, 151 * time.Millisecond}, {1000, 999 * time.Millisecond}},
			10_000: {{10, 40 * time.Millisecond}},
		},
	}
	results, err := r.CheckTargets()
	if err != nil {
		t.Fatal(err)
	}
	for _, x := range results {
		if !x.TargetMet {
			t.Errorf("%s: measured %v, want the target met", x.Description, x.MeasuredValue)
		}
	}
	var text strings.Builder
	if err := r.Write(&text); err != nil {
		t.Fatal(err)
	}
	for _, line := range []string{
		"| Envoy, without RBAC | 50 µs | 50 µs | 50 µs |\n",
		"| Envoy | 49 µs | 151 µs | 4.00 ms |\n", // the median of the rounds
		"| Envoy, RBAC only | not measurable | 101 µs (1,000 ×) | 3.95 ms (39,000 ×) |\n",
		"| cedar-go | 1 µs (10 ×) | 1 µs (9.9 ×) | 1 µs (9.8 ×) |\n",
		"| gowaypoint | 100 ns (1.0 ×) | 101 ns (1.0 ×) | 102 ns (1.0 ×) |\n",
		"| Time to compile 10,000 policies | < 1 s | 500.00 ms | met |\n",
		"| Memory retained by 10,000 policies | < 200 MB | 100 MB | met |\n",
		"| check | 500.00 ms | 3.00 s | 6.0 | 300 MB |\n",
		"| `waypoint authz diff` with 20,000 policies | < 8s | 4.00 s | met |\n",
	} {
		if !strings.Contains(text.String(), line) {
			t.Errorf("the report does not contain %q:\n%s", line, text.String())
		}
	}
}

func TestCheckReportsMissedTargets(t *testing.T) {
	r := &Report{
		EngineBenchmarkOutput: fakeBenchmarkOutput("1001"),
		SubcommandRuns:        fakeSubcommandRuns(4 * time.Second),
	}
	results, err := r.CheckTargets()
	if err != nil {
		t.Fatal(err)
	}
	missed := 0
	for _, x := range results {
		if !x.TargetMet {
			missed++
			if x.Benchmark != "Target/decide/set=exact-10000x10" &&
				x.Description != "`waypoint authz lint` with 2,000 policies" {
				t.Errorf("missed target = %+v, want only the decide and lint targets to be missed", x)
			}
		}
	}
	if missed != 2 {
		t.Errorf("missed %d targets, want 2", missed)
	}
	// A report without benchmark results must not pass.
	if _, err := (&Report{EngineBenchmarkOutput: []byte("PASS\n")}).CheckTargets(); err == nil {
		t.Error("CheckTargets() without benchmarks succeeded, want an error")
	}
}

func TestOnlyTokenSectionIsReplaced(t *testing.T) {
	r := &Report{EngineBenchmarkOutput: fakeBenchmarkOutput("900")}
	const before, after = "# Title\n\n", tokenNextHeading + "rest\n"
	got, err := r.ReplaceTokenSection(before + tokenHeading + "stale figures\n\n" + after)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{before + tokenHeading, "| `Decide` | 2 µs | 0.40 | 0 |\n", "| 2 µs | met |\n\n" + after} {
		if !strings.Contains(got, want) || strings.Contains(got, "stale") {
			t.Errorf("the report is:\n%s\nwant %q, and no stale figures", got, want)
		}
	}
}
