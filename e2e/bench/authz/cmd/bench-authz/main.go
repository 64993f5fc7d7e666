// Command bench-authz compares the policy library with a real Envoy, cedar-go
// and OPA, and writes the report; see package authzbench. With -check, it fails
// if a target is missed.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
	authzbench "github.com/gowaypoint/gowaypoint/e2e/bench/authz"
	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
)

// commandFlags holds the command-line flags.
type commandFlags struct {
	failIfPerformanceTargetMissed bool
	onlyTokens                    bool
	onlyReplay                    bool
	baseline                      string
	outFile                       string
	benchmarkCount                int
	benchtime                     time.Duration
	envoyRounds                   int
	envoyMeasureDuration          time.Duration
	subcommandRounds              int
	timeout                       time.Duration
}

func main() {
	var o commandFlags
	flag.BoolVar(&o.failIfPerformanceTargetMissed, "check", false, "exit with status 1 if a target is missed")
	flag.BoolVar(&o.onlyTokens, "tokens", false, "measure only the requests with a token, and update that section")
	flag.BoolVar(&o.onlyReplay, "replay", false, "measure only waypoint authz replay, and update that section")
	flag.StringVar(&o.baseline, "baseline", "", "another waypoint binary to measure replay beside; the report has its file name")
	flag.StringVar(&o.outFile, "out", "", "output file (default: BENCHMARKS-authz.md in the repository root)")
	flag.IntVar(&o.benchmarkCount, "count", 6, "number of runs of each benchmark")
	flag.DurationVar(&o.benchtime, "benchtime", 100*time.Millisecond, "duration of each run")
	flag.IntVar(&o.envoyRounds, "rounds", 3, "number of measurements of each Envoy listener")
	flag.DurationVar(&o.envoyMeasureDuration, "window", 2*time.Second, "duration of each Envoy measurement")
	flag.IntVar(&o.subcommandRounds, "folders", 1, "number of runs of each waypoint authz command per policy directory")
	flag.DurationVar(&o.timeout, "timeout", 8*time.Minute,
		"time limit for all benchmarks, which take three minutes on two idle CPUs")
	flag.Parse()
	if err := runWithTimeout(&o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-authz:", err)
		os.Exit(1)
	}
}

// runWithTimeout calls run with a context that is canceled when o.timeout
// expires or the process is interrupted.
func runWithTimeout(o *commandFlags) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithTimeoutCause(ctx, o.timeout,
		fmt.Errorf("the benchmarks took longer than %v; see -timeout", o.timeout))
	defer cancel()
	return run(ctx, o)
}

func run(ctx context.Context, o *commandFlags) error {
	r := &authzbench.Report{
		Machine:                    bench.DescribeCurrentMachine(),
		Command:                    "make bench-authz",
		EnvoyCPUCostsByPolicyCount: map[int][]authzbench.CPUCost{},
	}
	r.Machine.EnvoyVersion = envoy.Version
	own, err := moduleDir(ctx, "github.com/gowaypoint/gowaypoint/e2e/bench/authz")
	if err != nil {
		return err
	}
	library, err := moduleDir(ctx, "github.com/gowaypoint/gowaypoint")
	if err != nil {
		return err
	}
	r.Machine.Commit = bench.DescribeCommit(ctx, library)
	if o.outFile == "" {
		o.outFile = filepath.Join(library, "BENCHMARKS-authz.md")
	}
	if o.onlyReplay {
		if err := measureSubcommands(ctx, o, r, library); err != nil {
			return err
		}
		return writeReport(o, r)
	}

	benchmarks := "Token"
	if !o.onlyTokens {
		benchmarks = "."
		if err := measureSubcommands(ctx, o, r, library); err != nil {
			return err
		}
		if err := measureEnvoy(ctx, o, r); err != nil {
			return err
		}
	}
	args := []string{"test", "-run", "^$", "-count", strconv.Itoa(o.benchmarkCount), "-benchtime", o.benchtime.String()}
	if r.EngineBenchmarkOutput, err = goCommand(ctx, own, append(args, "-bench", benchmarks, ".")...); err != nil {
		return err
	}
	return writeReport(o, r)
}

// formatReport returns the text of the report, and the targets that r has measured.
func formatReport(o *commandFlags, r *authzbench.Report) (string, []authzbench.TargetResult, error) {
	if o.onlyReplay {
		earlier, err := os.ReadFile(o.outFile)
		if err != nil {
			return "", nil, err
		}
		text, err := r.ReplaceReplaySection(string(earlier))
		return text, nil, err
	}
	results, err := r.CheckTokenTargets()
	if err != nil {
		return "", nil, err
	}
	if o.onlyTokens {
		earlier, err := os.ReadFile(o.outFile)
		if err != nil {
			return "", nil, err
		}
		text, err := r.ReplaceTokenSection(string(earlier))
		return text, results, err
	}
	var text strings.Builder
	if err := r.Write(&text); err != nil {
		return "", nil, err
	}
	others, err := r.CheckTargets()
	return text.String(), append(results, others...), err
}

func writeReport(o *commandFlags, r *authzbench.Report) error {
	text, results, err := formatReport(o, r)
	if err != nil {
		return err
	}
	fmt.Print(text)
	if err := os.WriteFile(o.outFile, []byte(text), 0o644); err != nil || !o.failIfPerformanceTargetMissed {
		return err
	}
	var missed []error
	for _, x := range results {
		if !x.TargetMet {
			missed = append(missed, fmt.Errorf("missed: %s, %s: %s, want %s", x.Benchmark, x.Unit,
				strconv.FormatFloat(x.MeasuredValue, 'g', 3, 64), x.FormattedLimit))
		}
	}
	return errors.Join(missed...)
}

// measureSubcommands builds the waypoint binary and measures its authz
// subcommands on long logs and large directories.
func measureSubcommands(ctx context.Context, o *commandFlags, r *authzbench.Report, library string) error {
	dir, err := os.MkdirTemp("", "bench-authz-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	waypoint := filepath.Join(dir, "waypoint")
	if _, err := goCommand(ctx, library, "build", "-o", waypoint, "./cmd/waypoint"); err != nil {
		return err
	}
	binaries := []string{waypoint}
	if o.baseline != "" {
		binaries = append(binaries, o.baseline)
		r.ReplayBaseline = filepath.Base(o.baseline)
	}
	if r.ReplayRuns, err = authzbench.MeasureReplay(ctx, binaries...); err != nil || o.onlyReplay {
		return err
	}

	r.SubcommandRuns = map[int]map[string][]authzbench.CommandResourceUsage{}
	for _, n := range authzbench.CLIBenchmarkPolicyCounts {
		if r.SubcommandRuns[n], err = authzbench.MeasureSubcommands(ctx, waypoint, n, o.subcommandRounds); err != nil {
			return err
		}
	}
	return nil
}

// measureEnvoy verifies Envoy's decisions and then measures its cost. Each
// round visits every listener, so that noise on the machine affects all
// listeners alike.
func measureEnvoy(ctx context.Context, o *commandFlags, r *authzbench.Report) error {
	e, err := authzbench.StartEnvoy(ctx, authzbench.PolicyCounts)
	if err != nil {
		return err
	}
	for _, n := range authzbench.PolicyCounts {
		for request, want := range authzbench.RequestsWithExpectedDecisions(n) {
			if got, err := e.Decide(n, request); err != nil || got != want {
				return errors.Join(fmt.Errorf("envoy with %d policies, %+v: allowed %v, %w; want %v", n, request, got,
					err, want), e.Stop())
			}
		}
	}
	for i := range o.envoyRounds {
		for _, n := range append([]int{authzbench.BaselineWithoutRBACFilter}, authzbench.PolicyCounts...) {
			cost, err := e.Measure(ctx, n, o.envoyMeasureDuration)
			if err != nil {
				return errors.Join(err, e.Stop())
			}
			fmt.Fprintf(os.Stderr, "round %d: Envoy with %d policies: %v per request\n", i+1, n, cost.PerRequest())
			r.EnvoyCPUCostsByPolicyCount[n] = append(r.EnvoyCPUCostsByPolicyCount[n], cost)
		}
	}
	return e.Stop()
}

// moduleDir returns the source directory of the module with the given path.
func moduleDir(ctx context.Context, path string) (string, error) {
	out, err := goCommand(ctx, ".", "list", "-m", "-f", "{{.Dir}}", path)
	return strings.TrimSpace(string(out)), err
}

// goCommand runs the go command in dir and returns its standard output.
// Standard error is passed through, and the output of go test is also copied to
// it.
func goCommand(ctx context.Context, dir string, args ...string) ([]byte, error) {
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	// Kill the whole process group. If only go test is killed, the test binary
	// keeps running and holds the output pipe open.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	cmd.Stdout = &out
	if args[0] == "test" {
		cmd.Stdout = io.MultiWriter(&out, os.Stderr)
	}
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "),
			errors.Join(err, context.Cause(ctx)), out.Bytes())
	}
	return out.Bytes(), nil
}
