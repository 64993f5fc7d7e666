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

// A Row is a benchmark scenario: a proxy configuration and the load to run
// against it.
type Row struct {
	Name        string
	Description string // shown in the report
	Policy      testmesh.Policy
	Port        testmesh.Port
	// AccessLog makes the proxy log each request to its standard output.
	// Tracing makes it send spans to a Zipkin collector.
	AccessLog, Tracing bool
	// SamplePercent is the percentage of requests that are traced; zero means
	// all. DisableMetrics turns off the metrics, which are enabled by default.
	SamplePercent  float64
	DisableMetrics bool
	// UseJWT gives the service a RequestAuthentication and adds a token to each
	// request.
	UseJWT bool
	// addFilter, if non-nil, adds an HTTP filter before the router.
	addFilter func(context.Context, *filterSetup) error
	// FullSetOnly marks a row that no target depends on. Such a row runs only
	// in the full set or when it is selected by name.
	FullSetOnly bool
	// InShortSet marks a row that also runs in CI, because its results are
	// ratios that remain valid on a noisy machine.
	InShortSet bool

	// warmUp sends sequential requests in a tunnel, plus a request that the
	// policy must deny. If it is nil, warmHTTP1 is used.
	warmUp func(*measurement, *load.Tunnel) error
	run    func(context.Context, *measurement) error
	// measure, if non-nil, takes over the whole measurement. It is for rows
	// that need a different mesh or more than one proxy process.
	measure func(context.Context, *Lab, proxyproc.Subject, Row) (*Sample, error)
}

// Names of rows that targets refer to.
const (
	RowBusy         = "4x99"
	RowIdleTunnels  = "idle-9900"
	RowNoTraffic    = "idle"
	RowScaling      = "one-connection-2cores"
	RowServices     = "services-10000"
	RowTelemetryOff = "telemetry-off-2x50"
	RowTelemetryOn  = "telemetry-on-2x50"
)

// Rows returns all benchmark scenarios.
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
	// The policy rows use the concurrency of row 2x50. With fewer concurrent
	// requests, more of the CPU time goes to wake-ups, whose number is random,
	// and these rows must resolve a difference of one microsecond. With 10,000
	// policies, Envoy takes milliseconds per request, so its request count for
	// a window varies by about a hundred. That limits the precision of Envoy's
	// result.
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

// Names of the sets of rows that [SelectRows] accepts.
const (
	SetShort = "short" // run in CI; takes a few minutes
	SetUsual = "usual" // the rows that targets depend on
	SetFull  = "full"  // all rows
)

// SelectRows returns the rows in the comma-separated list names. If names is
// empty, it returns the rows of the named set.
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

// GroupComparedRows groups the rows that a target or goal compares with each
// other. Each group takes the position of its first row. The caller should
// measure a whole group with one proxy before it switches to the next proxy,
// because the speed of a shared machine can change within half a minute.
func GroupComparedRows(rows []Row) [][]Row {
	var out [][]Row
	groupIndex := map[string]int{} // row name to index in out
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
