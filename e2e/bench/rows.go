package bench

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// Row is one kind of load.
type Row struct {
	Name        string
	Description string // for people
	Policy      testmesh.Policy
	Port        testmesh.Port
	// AccessLog and Tracing: the proxy says of each request what happened, on its standard output and to a Zipkin collector.
	AccessLog, Tracing bool
	// Sampled is the percentage of requests that have a span; 0: all of them. Silent takes away the metrics, which are on by default.
	SamplePercent  float64
	DisableMetrics bool
	// Tokens: the service has a RequestAuthentication, and requests have a token.
	UseJWT bool
	// filter is one more filter before the router; nil: there is none.
	addFilter func(context.Context, *filterSetup) error
	// Extra rows are in no target: they are run in full only, or by name.
	FullSetOnly bool
	// Short rows are run in CI too: their figures are ratios that hold on a noisy machine.
	InShortSet bool

	// warm sends requests one after the other in a tunnel, and one that policy must refuse; nil: those of HTTP/1.1.
	warmUp func(*measurement, *load.Tunnel) error
	run    func(context.Context, *measurement) error
	// measure takes the whole measurement instead of run, for rows that need another mesh, or more than one proxy.
	measure func(context.Context, *Lab, proxyproc.Subject, Row) (*Sample, error)
}

// Names of the rows that limits are set for.
const (
	RowBusy         = "4x99"
	RowIdleTunnels  = "idle-9900"
	RowNoTraffic    = "idle"
	RowScaling      = "one-connection-2cores"
	RowServices     = "services-10000"
	RowTelemetryOff = "telemetry-off-2x50"
	RowTelemetryOn  = "telemetry-on-2x50"
)

// Rows returns all rows.
func Rows() []Row {
	rows := []Row{
		{Name: "1x1", Description: "closed loop, 1 connection × 1 tunnel", run: closedLoop(1, 1)},
		{
			Name: "2x50", Description: "closed loop, 2 connections × 50 tunnels", InShortSet: true,
			run: closedLoop(2, 50),
		},
		{
			Name: RowBusy, Description: "closed loop, 4 connections × 99 tunnels", InShortSet: true,
			run: closedLoop(4, 99),
		},
		{
			Name: "50x8", Description: "closed loop, 50 connections × 8 tunnels", FullSetOnly: true,
			run: closedLoop(50, 8),
		},
		{
			Name: "open-5000", Description: "open loop, 5,000 requests/s over 8 connections × 50 tunnels",
			InShortSet: true, run: openLoop(8, 50, 5000),
		},
		{
			Name: "churn", Description: "a new tunnel for each request, 2 connections × 25 concurrent tunnels",
			InShortSet: true, run: tunnelChurn(2, 25),
		},
		{
			Name: "tls-new", Description: "a new TLS connection for each request, 8 at a time", FullSetOnly: true,
			run: connectionChurn(8),
		},
		{Name: RowNoTraffic, Description: "one service and no traffic", InShortSet: true, run: idleTunnels(0, 0)},
		{
			Name: RowIdleTunnels, Description: "100 connections × 99 tunnels, one request on each, then idle",
			InShortSet: true, run: idleTunnels(100, 99),
		},
		{
			Name: "bodies-1MiB", Description: "closed loop, bodies of 1 MiB, 2 connections × 8 tunnels",
			InShortSet: true, run: downloadLoop(2, 8, 1<<20),
		},
		{
			Name: "bodies-0", Description: "closed loop, responses without a body, 2 connections × 50 tunnels",
			FullSetOnly: true, run: downloadLoop(2, 50, 0),
		},
		{
			Name: "bodies-16KiB", Description: "closed loop, bodies of 16 KiB, 2 connections × 50 tunnels",
			FullSetOnly: true, run: downloadLoop(2, 50, 16<<10),
		},
		{
			Name: "uploads-1MiB", Description: "closed loop, requests with bodies of 1 MiB, 2 connections × 8 tunnels",
			FullSetOnly: true,
			Policy:      testmesh.Policy{Method: "POST"}, warmUp: warmUpload, run: uploadLoop(2, 8, 1<<20),
		},
		{
			Name: "downloads", Description: "eight concurrent 150 MB downloads",
			run: concurrentDownloads(8, 150_000_000, 0),
		},
		{
			Name: "downloads-slow", Description: "eight concurrent 150 MB downloads, each read at 25 MB/s",
			run: concurrentDownloads(8, 150_000_000, 25_000_000),
		},
	}
	// As many at a time as in 2x50: the fewer they are, the more of the CPU is wake-ups, whose number depends on chance, and what
	// is wanted is a difference of one microsecond. Envoy takes milliseconds for a request at 10,000, so a hundred of them more or
	// less fall into a window; its figure is as good as that.
	for _, n := range []int{1, 100, 1000, 10_000} {
		rows = append(rows, Row{
			Name: "policies-" + strconv.Itoa(n), Description: fmt.Sprintf(
				"closed loop, 2 × 50, %d policies on method, path and client; the last one matches", n),
			Policy: testmesh.Policy{Count: n, MatchPrincipal: true}, FullSetOnly: n != 1 && n != 10_000,
			run: closedLoop(2, 50),
		})
	}
	return slices.Concat(rows, http2Rows(), fairnessRows(), tcpRows(), telemetryRows(), wrkRows(), scalingRows(),
		serviceRows(), jwtRows(), filterRows(), highLatencyRows())
}

// Sets of rows.
const (
	SetShort = "short" // what CI runs: a few minutes
	SetUsual = "usual" // what the targets are about
	SetFull  = "full"  // everything
)

// SelectRows returns the rows with these names (separated by commas), or for "" those of the set.
func SelectRows(names, set string) ([]Row, error) {
	var out []Row
	if names == "" {
		if set != SetShort && set != SetUsual && set != SetFull {
			return nil, fmt.Errorf("no set %q of rows; there are %s, %s and %s", set, SetShort, SetUsual, SetFull)
		}
		for _, r := range Rows() {
			if set == SetFull || !r.FullSetOnly && set == SetUsual || r.InShortSet && set == SetShort {
				out = append(out, r)
			}
		}
		return out, nil
	}
	known := map[string]Row{}
	var all []string
	for _, r := range Rows() {
		known[r.Name] = r
		all = append(all, r.Name)
	}
	for name := range strings.SplitSeq(names, ",") {
		r, ok := known[name]
		if !ok {
			return nil, fmt.Errorf("no row %q; there are %s", name, strings.Join(all, ", "))
		}
		out = append(out, r)
	}
	return out, nil
}

// Groups puts rows together that a target compares with each other, each at the place of the first. They are to be measured one right
// after the other for one proxy, before the next has its turn: a shared machine is another one half a minute later.
func GroupComparedRows(rows []Row) [][]Row {
	var out [][]Row
	groupIndex := map[string]int{} // of a row, or of one that it is compared with
	for _, row := range rows {
		i, ok := groupIndex[row.Name]
		if !ok {
			i, out = len(out), append(out, nil)
			for _, t := range slices.Concat(Targets(), Goals()) {
				if slices.Contains(t.Rows, row.Name) {
					for _, name := range t.Rows {
						groupIndex[name] = i
					}
				}
			}
		}
		out[i] = append(out[i], row)
	}
	return out
}
