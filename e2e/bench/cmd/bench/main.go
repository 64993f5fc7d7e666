// Command bench compares gowaypoint with Envoy and with an HAProxy relay; see
// package bench. The flag -rows selects scenarios, and -subjects selects
// proxies.
//
//	go run ./bench/cmd/bench                        # the default scenarios, three rounds
//	go run ./bench/cmd/bench -set full              # all scenarios
//	go run ./bench/cmd/bench -rows 4x99 -seconds 5  # one scenario
//	go run ./bench/cmd/bench -rows growth           # how costs grow with mesh size
//	go run ./bench/cmd/bench -check                 # fail if a target is missed
//	go run ./bench/cmd/bench -subjects envoy,nethttp,waypoint
//	go run ./bench/cmd/bench -rows mesh -subjects baseline,waypoint -baseline OLD
//
// To regenerate the report from saved results without measuring again:
//
//	go run ./bench/cmd/bench -from results.json -rounds 0 -report ../BENCHMARKS.md
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
)

type commandFlags struct {
	scenarioNames, proxyNames, jsonFile, waypointBinary      string
	proxyCPUs, loadGeneratorCPUs, profileDir                 string
	baselineBinary                                           string
	longSeconds, longWarmupSeconds                           float64
	measureSeconds, warmupSeconds, idleSeconds               float64
	rounds, tailRequests                                     int
	checkTargets, allowTargetTolerance, listScenarios, debug bool
	scenarioSet, reportFile, savedResultFiles                string
}

// scalabilityScenarioName is the value of the -rows flag that runs only the
// benchmarks of how costs grow with input size. Every set of scenarios also
// includes those benchmarks.
const scalabilityScenarioName = "growth"

// With these proxies, nethttp runs only [bench.ScenarioNetHTTP].
const defaultProxyNames = "envoy,waypoint,haproxy,nethttp"

func main() {
	var o commandFlags
	flag.StringVar(&o.scenarioNames, "rows", "", "comma-separated scenarios to run (default: those of -set)")
	flag.StringVar(&o.scenarioSet, "set", bench.ScenarioSetDefault, "set of scenarios to run: short, default or full")
	flag.StringVar(&o.proxyNames, "subjects", defaultProxyNames,
		"comma-separated proxies: envoy, waypoint, baseline, haproxy or nethttp; printed ratios are to the first")
	// The defaults for time keep a run of the default set to about an hour.
	flag.Float64Var(&o.longSeconds, "long-seconds", 10, "like -seconds, for fixed-rate scenarios and the mesh workload")
	flag.Float64Var(&o.longWarmupSeconds, "long-warm", 3, "like -warm, for fixed-rate scenarios and the mesh workload")
	flag.Float64Var(&o.measureSeconds, "seconds", 2, "duration of each measurement, in seconds")
	flag.Float64Var(&o.warmupSeconds, "warm", 0.5, "duration of the warm-up before each measurement, in seconds")
	// Without any collection, scrapes would fill the heap's headroom in four minutes.
	flag.Float64Var(&o.idleSeconds, "idle-seconds", 360, "duration of the scenarios idle and idle-pod, in seconds")
	flag.IntVar(&o.tailRequests, "tail-requests", 25_000,
		"minimum number of requests per measurement in the scenarios that measure tail latency")
	flag.IntVar(&o.rounds, "rounds", 3, "number of rounds; 0 only reads the -from files")
	flag.StringVar(&o.proxyCPUs, "proxy-cpus", "1", "comma-separated CPUs for the proxy; empty means all")
	flag.StringVar(&o.loadGeneratorCPUs, "load-cpus", "0",
		"comma-separated CPUs for the load generator and the backend; empty means all")
	flag.StringVar(&o.waypointBinary, "waypoint", "", "waypoint binary to measure (default: build this checkout)")
	flag.StringVar(&o.baselineBinary, "baseline", "", "waypoint binary to run as the proxy named baseline")
	flag.StringVar(&o.jsonFile, "json", "", "file for the raw results (default: .cache/bench/<time>.json)")
	flag.StringVar(&o.profileDir, "profiles", "",
		"directory for CPU and heap profiles of the waypoint; profiling distorts the results")
	flag.StringVar(&o.reportFile, "report", "",
		"file for the Markdown report; the chart is written to "+bench.ChartPath+" in the same directory")
	flag.StringVar(&o.savedResultFiles, "from", "",
		"comma-separated files with the raw results of earlier runs on this machine, to include as further rounds; "+
			"a later run on another commit replaces the scenarios that it measured")
	flag.BoolVar(&o.checkTargets, "check", false,
		"exit with status 1 if a target is still missed after measuring its scenarios in additional rounds")
	flag.BoolVar(&o.allowTargetTolerance, "slack", false, "with -check, allow results to miss a target by a third")
	flag.BoolVar(&o.listScenarios, "list", false, "list the scenarios and exit")
	flag.BoolVar(&o.debug, "debug", false, "enable debug logs of the load generator and the backend")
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
		printScenarios()
		return nil
	}
	if o.rounds < 0 || (o.rounds == 0 && o.savedResultFiles == "") {
		return fmt.Errorf("invalid -rounds %d: must be at least 1, or 0 together with -from", o.rounds)
	}
	var scenarios []bench.Scenario
	var err error
	if o.scenarioNames != scalabilityScenarioName {
		if scenarios, err = bench.SelectScenarios(o.scenarioNames, o.scenarioSet); err != nil {
			return err
		}
	}
	report, err := loadSavedResults(o.savedResultFiles)
	if err != nil {
		return err
	}
	if o.rounds > 0 {
		measured := &bench.Report{Command: report.Command}
		err = measure(ctx, o, scenarios, measured)
		if !measured.IsEmpty() || report.IsEmpty() {
			report.Merge(measured)
		}
	}
	report.Summarize()
	// A failed run saves its partial results, but does not replace the report.
	if o.rounds > 0 || o.jsonFile != "" {
		err = errors.Join(err, saveResults(ctx, report, o.jsonFile))
	}
	if err == nil && o.reportFile != "" {
		err = writeMarkdownAndChart(report, o.reportFile)
	}
	if err := errors.Join(err, report.WriteTextTable(os.Stdout)); err != nil || !o.checkTargets {
		return err
	}
	if failures := report.CheckTargets(scenarios, o.allowTargetTolerance); len(failures) > 0 {
		return errors.New("missed targets:\n" + strings.Join(failures, "\n"))
	}
	fmt.Println("the selected scenarios meet all of their targets")
	return nil
}

func printScenarios() {
	for _, scenario := range bench.Scenarios() {
		note := ""
		if scenario.OnlyInFullSuite {
			note = " (only in the full set)"
		}
		fmt.Printf("%-22s %s%s\n", scenario.Name, scenario.Description, note)
	}
}
