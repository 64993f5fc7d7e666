// Command bench compares gowaypoint with a real Envoy; see package bench.
//
//	go run ./bench/cmd/bench                        # the rows with targets, three rounds
//	go run ./bench/cmd/bench -set full              # all rows
//	go run ./bench/cmd/bench -rows 4x99 -seconds 5  # one row
//	go run ./bench/cmd/bench -rows growth           # how costs grow with mesh size
//	go run ./bench/cmd/bench -check                 # fail if a target is missed
//	go run ./bench/cmd/bench -subjects envoy,nethttp,waypoint
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

type commandFlags struct {
	scenarioNames, proxyNames, jsonFile, waypointBinary      string
	proxyCPUs, loadGeneratorCPUs, profileDir                 string
	measureSeconds, warmupSeconds                            float64
	rounds                                                   int
	checkTargets, allowTargetTolerance, listScenarios, debug bool
	scenarioSet, reportFile, earlierReportFiles              string
}

func main() {
	var o commandFlags
	flag.StringVar(&o.scenarioNames, "rows", "", "rows to measure, separated by commas; empty: those of -set")
	flag.StringVar(&o.scenarioSet, "set", bench.ScenarioSetDefault, "rows to measure: short, usual or full")
	flag.StringVar(&o.proxyNames, "subjects", "envoy,waypoint,haproxy",
		"what to measure, in this order: envoy, waypoint, haproxy, nethttp; ratios are to the first")
	flag.Float64Var(&o.measureSeconds, "seconds", 5, "length of a measurement, in seconds")
	flag.Float64Var(&o.warmupSeconds, "warm", 1, "load before a measurement, in seconds")
	flag.IntVar(&o.rounds, "rounds", 3, "rounds; medians are taken over them")
	flag.StringVar(&o.proxyCPUs, "proxy-cpus", "1", "processors of the proxy; empty: all")
	flag.StringVar(&o.loadGeneratorCPUs, "load-cpus", "0", "processors of load and backend; empty: all")
	flag.StringVar(&o.waypointBinary, "waypoint", "", "waypoint binary to measure; empty: build it from this checkout")
	flag.StringVar(&o.jsonFile, "json", "", "file for the raw data; empty: .cache/bench/<time>.json in the project")
	flag.StringVar(&o.profileDir, "profiles", "",
		"directory for CPU and heap profiles of the waypoint; empty: none, as for figures to keep")
	flag.StringVar(&o.reportFile, "report", "", "file for the report in Markdown; empty: none")
	flag.StringVar(&o.earlierReportFiles, "from", "",
		"raw data of earlier runs on this machine, separated by commas, whose rounds count too")
	flag.BoolVar(&o.checkTargets, "check", false,
		"exit with 1 if a target of the rows is missed; rows of such a target are measured in more rounds first")
	flag.BoolVar(&o.allowTargetTolerance, "slack", false,
		"with -check: figures may be worse than their targets by a third")
	flag.BoolVar(&o.listScenarios, "list", false, "list the rows and end")
	flag.BoolVar(&o.debug, "debug", false, "log what the connections of load and backend have to say")
	flag.Parse()
	if o.debug {
		slog.SetLogLoggerLevel(slog.LevelDebug)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o commandFlags) error {
	if o.listScenarios {
		for _, r := range bench.Scenarios() {
			extra := ""
			if r.OnlyInFullSuite {
				extra = " (extra)"
			}
			fmt.Printf("%-22s %s%s\n", r.Name, r.Description, extra)
		}
		return nil
	}
	var rows []bench.Scenario
	var err error
	if o.scenarioNames != costGrowthScenario {
		if rows, err = bench.SelectScenarios(o.scenarioNames, o.scenarioSet); err != nil {
			return err
		}
	}
	lab, report, err := newLabAndReport(o)
	if err != nil {
		return err
	}
	tmp, err := os.MkdirTemp("", "bench-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(tmp) }() // best-effort cleanup
	root, err := proxyproc.ModuleRoot(ctx)
	if err != nil {
		return err
	}
	subjects, err := makeProxiesUnderTest(ctx, o, root, tmp, &report.Machine)
	if err != nil {
		return err
	}
	for _, s := range subjects {
		report.ProxyNames = append(report.ProxyNames, s.Name)
	}
	report.ReferenceProxy = report.ProxyNames[0]

	if err := loadEarlierRuns(report, o.earlierReportFiles); err != nil {
		return err
	}
	if report.CostScaling, err = measureCostGrowth(ctx, o.scenarioNames, root); err != nil {
		return err
	}
	measured := measureRounds(ctx, lab, rows, subjects, o.rounds, report)
	if i := slices.IndexFunc(subjects, func(s proxyproc.ProxyKind) bool {
		return s.Name == bench.ProxyWaypoint
	}); i >= 0 && measured == nil && len(report.CostScaling) > 0 && o.scenarioSet != bench.ScenarioSetShort {
		var left bench.CostScaling
		left, measured = lab.MeasureRetainedMemory(ctx, subjects[i])
		report.CostScaling = append(report.CostScaling, left)
	}
	report.Summarize()
	// Other processes on the machine may have caused a miss. Run more rounds of
	// the affected rows, so that their medians are more reliable.
	for more := 0; o.checkTargets && measured == nil && more < maxRetriesAfterMissedTarget &&
		len(report.CheckTargets(rows, o.allowTargetTolerance)) > 0; more++ {
		measured = measureRounds(ctx, lab, report.ScenariosFailingTargets(rows, o.allowTargetTolerance),
			subjects, 1, report)
		report.Summarize()
	}
	kept := errors.Join(saveReportJSON(report, o.jsonFile, root), writeMarkdown(report, rows, o))
	if err := errors.Join(measured, kept, report.WriteTextTable(os.Stdout)); err != nil || !o.checkTargets {
		return err
	}
	if bad := report.CheckTargets(rows, o.allowTargetTolerance); len(bad) > 0 {
		return errors.New("not reached:\n" + strings.Join(bad, "\n"))
	}
	fmt.Println("every target of these rows is reached")
	return nil
}

// costGrowthScenario is the value of the -rows flag that runs only the
// benchmarks of how costs grow with input size. Every predefined set of
// scenarios also includes those benchmarks.
const costGrowthScenario = "growth"

// measureCostGrowth runs the Go benchmarks that show how costs grow with input
// size. They need no proxy. It returns nil if rows, the value of the -rows
// flag, selects specific scenarios. The benchmarks can use all CPUs, because
// this process is pinned only afterward.
func measureCostGrowth(ctx context.Context, rows, root string) ([]bench.CostScaling, error) {
	if rows != "" && rows != costGrowthScenario {
		return nil, nil
	}
	return bench.MeasureCostScaling(ctx, root)
}

// newLabAndReport returns a lab configured from o and a report without samples.
func newLabAndReport(o commandFlags) (*bench.Lab, *bench.Report, error) {
	lab, err := bench.NewLab()
	if err != nil {
		return nil, nil, err
	}
	lab.MeasureDuration = time.Duration(o.measureSeconds * float64(time.Second))
	lab.WarmupDuration = time.Duration(o.warmupSeconds * float64(time.Second))
	if lab.ProfileDir = o.profileDir; lab.ProfileDir != "" {
		if err := os.MkdirAll(lab.ProfileDir, 0o755); err != nil { // not sensitive
			return nil, nil, err
		}
	}
	report := &bench.Report{Machine: bench.DescribeCurrentMachine()}
	report.Machine.EnvoyVersion = envoy.Version
	if lab.ProxyCPUs, err = parseCPUList(o.proxyCPUs); err != nil {
		return nil, nil, fmt.Errorf("-proxy-cpus: %w", err)
	}
	own, err := parseCPUList(o.loadGeneratorCPUs)
	if err != nil {
		return nil, nil, fmt.Errorf("-load-cpus: %w", err)
	}
	report.Machine.ProxyCPUs, report.Machine.LoadGeneratorCPUs = lab.ProxyCPUs, own
	debug.SetGCPercent(400) // trade memory for load generator CPU
	return lab, report, nil
}

func parseCPUList(list string) ([]int, error) {
	if list == "" {
		return nil, nil
	}
	var out []int
	for s := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(s)
		if err != nil || n < 0 {
			return nil, fmt.Errorf("%q: want numbers of processors, separated by commas", list)
		}
		out = append(out, n)
	}
	return out, nil
}

func makeProxiesUnderTest(
	ctx context.Context, o commandFlags, root, tmp string, machine *bench.Machine,
) ([]proxyproc.ProxyKind, error) {
	var out []proxyproc.ProxyKind
	for name := range strings.SplitSeq(o.proxyNames, ",") {
		switch name {
		case "envoy":
			binary, err := envoy.Binary(ctx)
			if err != nil {
				return nil, err
			}
			out = append(out, proxyproc.Envoy(binary))
		case "waypoint":
			binary := o.waypointBinary
			if binary == "" {
				binary = filepath.Join(tmp, "waypoint")
				if err := proxyproc.Build(ctx, root, "./cmd/waypoint", binary); err != nil {
					return nil, err
				}
			}
			out = append(out, proxyproc.Waypoint(binary))
		case "haproxy":
			binary, version, err := proxyproc.FindHAProxy(ctx)
			if err != nil {
				return nil, fmt.Errorf("%w, or use -subjects envoy,waypoint", err)
			}
			machine.HAProxyVersion = version
			out = append(out, proxyproc.HAProxyRelay(binary))
		case "nethttp":
			binary := filepath.Join(tmp, "nethttp")
			if err := proxyproc.Build(ctx, filepath.Join(root, "e2e"), "./bench/cmd/nethttp", binary); err != nil {
				return nil, err
			}
			out = append(out, proxyproc.NetHTTPBaseline(binary))
		default:
			return nil, fmt.Errorf("-subjects: %q is none of envoy, waypoint, haproxy, nethttp", name)
		}
	}
	return out, nil
}

// measureRounds measures each of the given benchmark scenarios with each of the
// given proxies, and adds the samples to report. Proxies and scenarios
// alternate within each round, so that changing conditions on the machine
// affect all of them. Scenarios that are compared with each other are measured
// consecutively.
func measureRounds(
	ctx context.Context, lab *bench.Lab, rows []bench.Scenario, subjects []proxyproc.ProxyKind, rounds int,
	report *bench.Report,
) error {
	if own := report.Machine.LoadGeneratorCPUs; len(own) > 0 {
		if err := proxyproc.PinToCPUs(own); err != nil {
			return err
		}
	}
	for range rounds {
		for _, group := range bench.GroupComparedScenarios(rows) {
			for _, s := range subjects {
				for _, row := range group {
					if err := measureScenario(ctx, lab, row, s, report); err != nil {
						return err
					}
				}
			}
		}
	}
	return nil
}

func measureScenario(
	ctx context.Context, lab *bench.Lab, row bench.Scenario, s proxyproc.ProxyKind, report *bench.Report,
) error {
	if !row.AppliesTo(s) {
		return nil
	}
	round := report.RoundCount(row.Name, s.Name) + 1
	sample, err := lab.Measure(ctx, s, row)
	var left *bench.SkipError
	if errors.As(err, &left) {
		report.RecordSkip(left)
		fmt.Fprintln(os.Stderr, left)
		return nil
	}
	if err != nil {
		return fmt.Errorf("row %s, %s, round %d: %w", row.Name, s.Name, round, err)
	}
	sample.Round = round
	report.Samples = append(report.Samples, sample)
	fmt.Fprintf(os.Stderr, "%s %s, round %d: %.2f µs/request, %.0f requests/s, p99 %.3f ms, %.1f MB\n",
		row.Name, s.Name, round,
		sample.CPUMicrosPerReq, sample.RequestsPerSec, sample.P99Micros/1000, float64(sample.Memory.ResidentBytes)/1e6)
	if sample.TimeToReadySeconds > 0 {
		fmt.Fprintf(os.Stderr,
			"   ready in %.3f s (CPU %.2f s), an endpoint %.2f ms, a service %.1f ms, %.1f MB anonymous\n",
			sample.TimeToReadySeconds, sample.StartupCPUSeconds,
			sample.EndpointUpdateLatencyMillis, sample.NewServiceLatencyMillis,
			float64(sample.Memory.AnonymousBytes)/1e6)
	}
	return nil
}

// maxRetriesAfterMissedTarget is the maximum number of additional times that a
// benchmark scenario is measured after it has missed a performance target.
const maxRetriesAfterMissedTarget = 4

// writeMarkdown writes the Markdown report to o.reportFile, if that is set.
func writeMarkdown(report *bench.Report, rows []bench.Scenario, o commandFlags) error {
	if o.reportFile == "" {
		return nil
	}
	command := "make bench"
	if o.scenarioSet == bench.ScenarioSetFull {
		command = "make bench-full"
	}
	f, err := os.Create(o.reportFile)
	if err != nil {
		return err
	}
	return errors.Join(report.WriteMarkdown(f, rows, command), f.Close())
}

// loadEarlierRuns adds the samples from files, a comma-separated list of saved
// reports, to report. They count as rounds that precede those of the current
// run.
func loadEarlierRuns(report *bench.Report, files string) error {
	if files == "" {
		return nil
	}
	for file := range strings.SplitSeq(files, ",") {
		text, err := os.ReadFile(file) // path supplied by the user
		if err != nil {
			return fmt.Errorf("-from: %w", err)
		}
		var kept bench.Report
		if err := json.Unmarshal(text, &kept); err != nil {
			return fmt.Errorf("-from %s: %w", file, err)
		}
		for _, s := range kept.Samples {
			s.Round = report.RoundCount(s.Scenario, s.ProxyName) + 1
			report.Samples = append(report.Samples, s)
		}
	}
	return nil
}

// saveReportJSON writes report as JSON to path, or to .cache/bench under root
// if path is empty. It also saves the partial results of a failed run.
func saveReportJSON(report *bench.Report, path, root string) error {
	if len(report.Samples) == 0 {
		return nil
	}
	if path == "" {
		path = filepath.Join(root, ".cache", "bench", report.Machine.StartTime.Format("20060102T150405Z")+".json")
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { // not sensitive
			return err
		}
	}
	text, err := json.MarshalIndent(report, "", "  ")
	if err != nil {
		return err
	}
	if err := os.WriteFile(path, append(text, '\n'), 0o644); err != nil { // not sensitive
		return err
	}
	fmt.Fprintln(os.Stderr, "raw data:", path)
	return nil
}
