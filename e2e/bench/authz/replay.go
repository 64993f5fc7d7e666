package authzbench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench"
)

// replayedLines is the length of the log, which is about a day's for a small Service.
const replayedLines = 200_000

// A replayCase is one Service with its rules.
type replayCase struct {
	description string
	// rules is the number of rules on clients and paths, and blocks the length of a list of
	// remoteIpBlocks. Only one of them is set.
	rules, blocks int
	// logsIdentity selects a JSON log with the client's identity instead of Istio's default.
	logsIdentity bool
}

var replayCases = []replayCase{
	{description: "10 rules", rules: 10},
	{description: "10 rules, JSON with identities", rules: 10, logsIdentity: true},
	{description: "2,000 rules", rules: 2000},
	{description: "2,000 rules, JSON with identities", rules: 2000, logsIdentity: true},
	{description: "50 address blocks", blocks: 50},
	{description: "5,000 address blocks", blocks: 5000},
}

// A ReplayRun holds the CPU times of one case, for each of the measured binaries.
type ReplayRun struct {
	Description   string
	Plain, Before []time.Duration // without and with --before
}

// MeasureReplay measures "waypoint authz replay". The binaries run at the same time, so
// that other load affects them alike.
func MeasureReplay(ctx context.Context, binaries ...string) (runs []ReplayRun, err error) {
	dir, err := os.MkdirTemp("", "bench-replay-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	before, after, log := filepath.Join(dir, "old.yaml"), filepath.Join(dir, "new.yaml"), filepath.Join(dir, "access.log")

	for _, c := range replayCases {
		if err := errors.Join(
			os.WriteFile(before, []byte(c.manifests("old")), 0o600),
			os.WriteFile(after, []byte(c.manifests("new")), 0o600),
			os.WriteFile(log, []byte(c.accessLog()), 0o600),
		); err != nil {
			return nil, err
		}
		run := ReplayRun{Description: c.description}
		if run.Plain, err = runSideBySide(ctx, binaries, "-f", after, log); err != nil {
			return nil, err
		}
		if run.Before, err = runSideBySide(ctx, binaries, "-f", after, "--before", before, log); err != nil {
			return nil, err
		}
		fmt.Fprintf(os.Stderr, "waypoint authz replay, %s: %v, and %v with --before\n", c.description, run.Plain, run.Before)
		runs = append(runs, run)
	}
	return runs, nil
}

func runSideBySide(ctx context.Context, binaries []string, args ...string) ([]time.Duration, error) {
	// Each log has requests that are denied, and that the edit allows.
	replay := CLIBenchmarkCase{WantExitCode: 1}
	times := make([]time.Duration, len(binaries))
	errs := make([]error, len(binaries))
	var wg sync.WaitGroup
	for i, binary := range binaries {
		wg.Go(func() {
			var usage CommandResourceUsage
			usage, errs[i] = replay.run(ctx, binary, append([]string{"authz", "replay"}, args...))
			times[i] = usage.CPUTime
		})
	}
	wg.Wait()
	return times, errors.Join(errs...)
}

func addressBlock(i int) string { return fmt.Sprintf("100.%d.%d", 64+i/100, i%100*2) }

// manifests returns a mesh whose waypoint runs Envoy. Its last rule allows the path /extra.
func (c replayCase) manifests(extra string) string {
	var b strings.Builder
	b.WriteString(`{apiVersion: v1, kind: Namespace,
  metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint, namespace: shop},
  spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop},
  spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
`)
	policies := 0
	addPolicy := func(rules ...string) {
		policies++
		fmt.Fprintf(&b, `---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p%d, namespace: shop},
  spec: {targetRefs: [{kind: Service, group: "", name: cart}], rules: [%s]}}
`, policies, strings.Join(rules, ", "))
	}

	const rulesPerPolicy = 10
	var rules, blocks []string
	for i := range c.rules {
		rules = append(rules, fmt.Sprintf(`{from: [{source: {namespaces: [team-%d]}}], to: [{operation: {paths: ["/api-%d/*"]}}]}`, i, i))
		if len(rules) == rulesPerPolicy {
			addPolicy(rules...)
			rules = nil
		}
	}
	for i := range c.blocks {
		blocks = append(blocks, addressBlock(i)+".0/24")
	}
	if blocks != nil {
		addPolicy("{from: [{source: {remoteIpBlocks: [" + strings.Join(blocks, ", ") + "]}}]}")
	}
	addPolicy("{to: [{operation: {paths: [/" + extra + "]}}]}")
	return b.String()
}

// accessLog returns requests with unique paths, which use all rules and blocks in turn.
func (c replayCase) accessLog() string {
	const cluster = "inbound-vip|80|http|cart.shop.svc.cluster.local"
	var b strings.Builder
	for i := range replayedLines {
		rule := i % max(c.rules, 1)
		path := fmt.Sprintf("/api-%d/%d", rule, i)
		forwardedFor, remote := "-", "10.244.0.7:40000"
		switch {
		case i%100 == 0:
			path = "/old"
		case c.blocks > 0:
			forwardedFor = addressBlock(i%c.blocks) + ".7"
			remote = forwardedFor + ":0"
		}

		if c.logsIdentity {
			fmt.Fprintf(&b, `{"method":"GET","path":%q,"authority":"cart","response_code":200,"upstream_cluster":%q,`+
				`"downstream_peer_uri_san":"spiffe://cluster.local/ns/team-%d/sa/app"}`+"\n", path, cluster, rule)
			continue
		}
		fmt.Fprintf(&b, `[2027-01-04T10:00:00.000Z] "GET %s HTTP/1.1" 200 - via_upstream - "-" 0 12 3 2 %q "shop/1.2" "-" "cart" `+
			`"10.244.0.10:80" %s - 10.96.0.1:80 %s - default`+"\n", path, forwardedFor, cluster, remote)
	}
	return b.String()
}

const (
	replayHeading     = "## Replaying a log\n"
	replayNextHeading = "## Targets\n"
)

// replaySection returns the section on "waypoint authz replay".
func (r *Report) replaySection() string {
	var b strings.Builder
	fmt.Fprintf(&b, `%s
The table shows the CPU time for 200,000 lines in Istio's default format, unless a row names another. The waypoint runs
Envoy, so the command also predicts gowaypoint. Each rule names a client and a path prefix. The address blocks are one
list of remoteIpBlocks, and the lines for them have X-Forwarded-For. With --before, the path of one rule is changed.
A forwarded request is evaluated for several callers, because the log does not show whether gowaypoint would trust it.
`, replayHeading)
	if r.ReplayBaseline != "" {
		fmt.Fprintf(&b, "A number in parentheses is the ratio to %s, which ran at the same time.\n", r.ReplayBaseline)
	}
	fmt.Fprintf(&b, `
Measured at commit %s on %s; %s, initial load average %s.
To measure only this section, run %s. To compare another build, add %s.

| Policies | replay | replay --before |
|---|---|---|
`, cmp.Or(r.Machine.Commit, "(unknown)"), r.Machine.CPUModel, r.Machine.StartTime.Format(time.DateOnly),
		r.Machine.LoadAverage, "`make bench-authz ARGS=-replay`", "`-baseline BINARY`")

	format := func(times []time.Duration) string {
		text := formatSeconds(times[0].Seconds())
		if len(times) > 1 {
			text += " (" + bench.FormatTwoDigits(times[0].Seconds()/times[1].Seconds()) + " ×)"
		}
		return text
	}
	for _, run := range r.ReplayRuns {
		fmt.Fprintf(&b, "| %s | %s | %s |\n", run.Description, format(run.Plain), format(run.Before))
	}
	return b.String() + "\n"
}

// ReplaceReplaySection returns the text of an earlier report with the section on replay of r.
func (r *Report) ReplaceReplaySection(earlier string) (string, error) {
	before, after, ok := strings.Cut(earlier, replayNextHeading)
	if !ok {
		return "", errors.New("the report is incomplete: generate all of it")
	}
	before, _, _ = strings.Cut(before, replayHeading)
	return before + r.replaySection() + replayNextHeading + after, nil
}
