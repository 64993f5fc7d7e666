package authzbench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
	"github.com/gowaypoint/gowaypoint/internal/testutil/meshgen"
)

// CLIBenchmarkPolicyCounts lists the policy counts of the manifest directories
// that "waypoint authz" is run on. The second is ten times the first, so that
// quadratic growth would be visible.
var CLIBenchmarkPolicyCounts = []int{2_000, 20_000}

// A CLIBenchmarkCase is a subcommand of "waypoint authz" with its arguments and
// time limits.
type CLIBenchmarkCase struct {
	Name string
	// Args are the arguments after the subcommand name. They may contain
	// placeholders: DIR is the manifest directory, NEW is a copy with one
	// policy changed, CASES is a file of test cases, and LOG is an access log.
	Args []string
	// TimeLimitsForSmallAndLargeInput holds the maximum run time for each of
	// CLIBenchmarkPolicyCounts.
	TimeLimitsForSmallAndLargeInput [2]time.Duration
	// WantExitCode is the expected exit status. It confirms that the subcommand
	// produced the expected findings.
	WantExitCode int
}

// lintMemoryLimitBytes is the maximum memory that lint may use on the largest
// directory, in bytes. It is the policy commands' soft limit of 700 MiB, with room
// for the program itself.
const lintMemoryLimitBytes = 800e6

// CLISubcommandsToBenchmark lists the subcommands that read large directories.
var CLISubcommandsToBenchmark = []CLIBenchmarkCase{
	{
		"check", []string{"DIR", "--for", sampleService, "--source", sampleClientPrincipal, "--path", "/cart"},
		[2]time.Duration{time.Second, 6 * time.Second}, 0,
	},
	{
		"explain", []string{"DIR", "--for", sampleService, "--source", sampleClientPrincipal, "--path", "/cart"},
		[2]time.Duration{time.Second, 6 * time.Second}, 0,
	},
	{"test", []string{"-f", "DIR", "CASES"}, [2]time.Duration{time.Second, 6 * time.Second}, 0},
	{"lint", []string{"DIR"}, [2]time.Duration{3 * time.Second, 30 * time.Second}, 1},
	{"diff", []string{"DIR", "NEW"}, [2]time.Duration{2 * time.Second, 8 * time.Second}, 1},
	{"suggest", []string{"LOG"}, [2]time.Duration{time.Second, 6 * time.Second}, 0},
}

const (
	sampleService         = "Service/team-0000/cart"
	sampleClientPrincipal = "cluster.local/ns/team-0000/sa/users"
	sampleTestCasesYAML   = `defaults: {for: ` + sampleService + `}
cases:
- {name: users read the cart, from: ` + sampleClientPrincipal + `, to: GET /cart, expect: allow, by: team-0000/cart-0}
- {name: nobody else does, from: nobody, to: GET /cart, expect: deny}
`
)

// CommandResourceUsage is the time and memory used by one run of a subcommand.
type CommandResourceUsage struct {
	WallTime, CPUTime time.Duration // CPU is summed over all cores
	PeakResidentBytes int64
}

// MeasureSubcommands generates a directory with n policies and measures each of
// [CLISubcommandsToBenchmark] on it, using the waypoint binary at binaryPath.
// rounds is the number of runs per subcommand. It returns the time and memory
// of each run, keyed by subcommand name.
func MeasureSubcommands(
	ctx context.Context, binaryPath string, n, rounds int,
) (runs map[string][]CommandResourceUsage, err error) {
	dir, err := os.MkdirTemp("", "bench-authz-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	placeholders := strings.NewReplacer("DIR", filepath.Join(dir, "old"), "NEW", filepath.Join(dir, "new"), "CASES",
		filepath.Join(dir, "cases.yaml"), "LOG", filepath.Join(dir, "access.log"))
	if err := errors.Join(
		meshgen.WriteManifests(filepath.Join(dir, "old"), meshgen.Options{PolicyCount: n, GenerateRealisticMesh: true}),
		meshgen.WriteManifests(filepath.Join(dir, "new"),
			meshgen.Options{PolicyCount: n, GenerateRealisticMesh: true, ModifyOnePolicyRule: true}),
		os.WriteFile(filepath.Join(dir, "old", "large.yaml"), []byte(largeManifests(n)), 0o600),
		os.WriteFile(filepath.Join(dir, "new", "large.yaml"), []byte(largeManifests(n)), 0o600),
		os.WriteFile(filepath.Join(dir, "cases.yaml"), []byte(sampleTestCasesYAML), 0o600),
		os.WriteFile(filepath.Join(dir, "access.log"), []byte(generateAccessLog(5*n)), 0o600),
	); err != nil {
		return nil, err
	}
	runs = map[string][]CommandResourceUsage{}
	for range rounds {
		for _, c := range CLISubcommandsToBenchmark {
			args := []string{"authz", c.Name}
			for _, a := range c.Args {
				args = append(args, placeholders.Replace(a))
			}
			run, err := c.run(ctx, binaryPath, args)
			if err != nil {
				return nil, err
			}
			fmt.Fprintf(os.Stderr, "waypoint authz %s, %d policies: %v, %v of processor time, %d MB\n", c.Name, n,
				run.WallTime, run.CPUTime, run.PeakResidentBytes/1e6)
			runs[c.Name] = append(runs[c.Name], run)
		}
	}
	return runs, nil
}

// largeManifests returns manifests whose size grows with the policy count n: an
// object with many keys, a policy with a long path list, and a Service with
// many rules.
func largeManifests(n int) string {
	var b strings.Builder
	b.WriteString("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: settings, namespace: large}\ndata:\n")
	for i := range 5 * n {
		fmt.Fprintf(&b, "  key-%d: value\n", i)
	}
	const policy = "---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: %s, " +
		"namespace: large}\nspec:\n  targetRefs: [{kind: Service, group: \"\", name: %[1]s}]\n  rules:\n"
	fmt.Fprintf(&b, policy+"  - to:\n    - operation:\n        paths:\n", "paths")
	for i := range n {
		fmt.Fprintf(&b, "        - /items/%d/*\n", i)
	}
	fmt.Fprintf(&b, policy, "rules")
	for i := range n / 10 {
		fmt.Fprintf(&b,
			"  - from: [{source: {namespaces: [web]}}]\n    to: [{operation: {methods: [GET], paths: "+
				"[/v1/items/%d]}}]\n", i)
	}
	return b.String()
}

// generateAccessLog returns an access log with the given number of lines. Half
// of the requests have a unique path, and the other half share one path.
func generateAccessLog(lines int) string {
	var b strings.Builder
	for i := range lines {
		path := "/cart"
		if i%2 == 0 {
			path = fmt.Sprintf("/scan/%x/page-%d", i*7919, i)
		}
		fmt.Fprintf(&b,
			`{"method":"GET","path":%q,"response_code":200,"upstream_cluster":"inbound-vip|80|http|`+
				`web.shop.svc.cluster.local","downstream_peer_uri_san":"spiffe://cluster.local/ns/edge/sa/gateway"}`+"\n", path)
	}
	return b.String()
}

func (c *CLIBenchmarkCase) run(ctx context.Context, binaryPath string, args []string) (CommandResourceUsage, error) {
	cmd := exec.CommandContext(ctx, binaryPath, args...)
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	start := time.Now()
	err := cmd.Run()
	wall := time.Since(start)
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		return CommandResourceUsage{}, err
	}
	if code := cmd.ProcessState.ExitCode(); code != c.WantExitCode {
		return CommandResourceUsage{},
			fmt.Errorf("%s: exit code %d, want %d\n%s", strings.Join(args, " "), code, c.WantExitCode,
				out.Bytes()[:min(out.Len(), 2000)])
	}
	usage, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage)
	if !ok {
		return CommandResourceUsage{}, errors.New("process resource usage is not available")
	}
	return CommandResourceUsage{wall, cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime(), usage.Maxrss * 1024},
		nil
}

// subcommandSeconds returns the median run time of a subcommand with n
// policies, in seconds. For each run, it uses the lower of wall-clock time and
// CPU time, to exclude delays caused by other processes.
func (r *Report) subcommandSeconds(n int, subcommand string) (float64, error) {
	var times []time.Duration
	for _, run := range r.SubcommandRuns[n][subcommand] {
		times = append(times, min(run.WallTime, run.CPUTime))
	}
	if len(times) == 0 {
		return 0, fmt.Errorf("waypoint authz %s was not measured with %d policies", subcommand, n)
	}
	return median(times).Seconds(), nil
}

// checkSubcommands compares the measurements with the time limits in
// Subcommands and with lintMemoryLimitBytes.
func (r *Report) checkSubcommands() ([]TargetResult, error) {
	var out []TargetResult
	for _, c := range CLISubcommandsToBenchmark {
		for i, n := range CLIBenchmarkPolicyCounts {
			got, err := r.subcommandSeconds(n, c.Name)
			if err != nil {
				return nil, err
			}
			t := PerformanceTarget{
				Description:    fmt.Sprintf("`waypoint authz %s` with %s", c.Name, formatPolicyCount(n)),
				Benchmark:      "authz " + c.Name,
				Unit:           "sec/op",
				Limit:          c.TimeLimitsForSmallAndLargeInput[i].Seconds(),
				FormattedLimit: "< " + c.TimeLimitsForSmallAndLargeInput[i].String(),
			}
			out = append(out, TargetResult{t, got, got <= t.Limit})
		}
	}
	most := 0.0
	for _, run := range r.SubcommandRuns[CLIBenchmarkPolicyCounts[1]]["lint"] {
		most = max(most, float64(run.PeakResidentBytes))
	}
	t := PerformanceTarget{
		Description:    "Memory of `waypoint authz lint` with 20,000 policies",
		Benchmark:      "authz lint",
		Unit:           "heap-bytes",
		Limit:          lintMemoryLimitBytes,
		FormattedLimit: "< 800 MB",
	}
	return append(out, TargetResult{t, most, most <= t.Limit}), nil
}

// subcommandTable returns a Markdown table of each subcommand's run time at
// both directory sizes and its memory usage at the larger size.
func (r *Report) subcommandTable() (string, error) {
	var b strings.Builder
	fmt.Fprintf(&b, "| `waypoint authz` | %s | %s | Time ratio | Memory |\n|---|---|---|---|---|\n",
		formatPolicyCount(CLIBenchmarkPolicyCounts[0]), formatPolicyCount(CLIBenchmarkPolicyCounts[1]))
	for _, c := range CLISubcommandsToBenchmark {
		var took [2]float64
		for i, n := range CLIBenchmarkPolicyCounts {
			var err error
			if took[i], err = r.subcommandSeconds(n, c.Name); err != nil {
				return "", err
			}
		}
		last := r.SubcommandRuns[CLIBenchmarkPolicyCounts[1]][c.Name]
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s |\n", c.Name, formatSeconds(took[0]), formatSeconds(took[1]),
			bench.FormatTwoDigits(took[1]/took[0]), formatValue(float64(last[len(last)-1].PeakResidentBytes), "B/op"))
	}
	return b.String(), nil
}
