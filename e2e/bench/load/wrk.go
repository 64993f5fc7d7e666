package load

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"
)

// ErrNoWrk is returned by [FindWrk] if wrk is not in the PATH.
var ErrNoWrk = errors.New("wrk is not installed; run make install-deps")

// FindWrk returns the path of the wrk binary, or [ErrNoWrk].
func FindWrk() (string, error) {
	path, err := exec.LookPath("wrk")
	if err != nil {
		return "", ErrNoWrk
	}
	return path, nil
}

// Wrk holds the parameters for running the wrk load generator.
type Wrk struct {
	Path           string
	Threads, Conns int
	URL, Host      string
	// MinBodyLength is the minimum length of each response body, in bytes.
	MinBodyLength int64
	// RunInNamespace, if non-nil, calls f in the network namespace where wrk
	// should run.
	RunInNamespace func(f func() error) error
}

// wrkReportScript is a Lua script that makes wrk print its results as plain
// numbers.
const wrkReportScript = `done = function(summary, latency, requests)
  local e = summary.errors
  io.write(string.format("figures %d %d %d %d %d %d %d %d\n", summary.requests, summary.duration, summary.bytes,
    e.connect + e.read + e.write + e.timeout, e.status, latency:percentile(50), latency:percentile(99), latency:percentile(99.9)))
end
`

// Run runs wrk once for the warm-up and again for the measurement, because wrk
// cannot exclude a warm-up period from its results.
func (wrk Wrk) Run(ctx context.Context, w MeasurementWindow) (*Result, error) {
	dir, err := os.MkdirTemp("", "wrk-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	script := filepath.Join(dir, "report.lua")
	if err := os.WriteFile(script, []byte(wrkReportScript), 0o600); err != nil {
		return nil, err
	}
	if w.Warmup > 0 {
		if _, err := wrk.runFor(ctx, script, w.Warmup); err != nil {
			return nil, err
		}
	}
	if w.OnStart != nil {
		w.OnStart()
	}
	r, err := wrk.runFor(ctx, script, w.Duration)
	if w.OnEnd != nil {
		w.OnEnd()
	}
	return r, err
}

func (wrk Wrk) runFor(ctx context.Context, script string, length time.Duration) (*Result, error) {
	seconds := max(int((length+time.Second-1)/time.Second), 1) // wrk accepts only whole seconds
	ctx, cancel := context.WithTimeout(ctx, time.Duration(seconds)*time.Second+RequestTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, wrk.Path, "-t"+strconv.Itoa(wrk.Threads), "-c"+strconv.Itoa(wrk.Conns),
		"-d"+strconv.Itoa(seconds)+"s",
		// With wrk's default timeout of two seconds, requests queued in a
		// saturated proxy would count as failures.
		"--timeout", strconv.Itoa(int(RequestTimeout.Seconds()))+"s",
		"-s", script, "-H", "Host: "+wrk.Host, wrk.URL)
	inside := wrk.RunInNamespace
	if inside == nil {
		inside = func(f func() error) error { return f() }
	}
	var out []byte
	err := inside(func() (err error) {
		out, err = cmd.CombinedOutput()
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", wrk.Path, err, out)
	}
	return wrk.parseOutput(string(out))
}

// parseOutput parses the line that wrkReportScript prints. It returns an error
// if any request failed or the responses were too short.
func (wrk Wrk) parseOutput(out string) (*Result, error) {
	var requests, micros, bytes, lost, bad, p50, p99, p999 int64
	at := 0
	for i := range out {
		if i == 0 || out[i-1] == '\n' {
			n, _ := fmt.Sscanf(out[i:], "figures %d %d %d %d %d %d %d %d", &requests, &micros, &bytes, &lost, &bad,
				&p50, &p99, &p999)
			if n == 8 {
				at++
			}
		}
	}
	switch {
	case at != 1:
		return nil, fmt.Errorf("cannot parse the output of wrk: %q", out)
	case lost > 0 || bad > 0:
		return nil, fmt.Errorf("wrk: %d connections failed, %d responses were errors", lost, bad)
	case bytes < requests*wrk.MinBodyLength:
		return nil, fmt.Errorf("wrk: %d bytes in %d responses, want %d in each", bytes, requests, wrk.MinBodyLength)
	}
	micro := func(n int64) time.Duration { return time.Duration(n) * time.Microsecond }
	return &Result{
		RequestCount: uint64(requests),
		Elapsed:      micro(micros),
		// Never negative.
		Latency: fixedQuantiles{0.5: micro(p50), 0.99: micro(p99), 0.999: micro(p999)},
	}, nil
}

// fixedQuantiles is a [Distribution] whose quantiles were computed by an
// external tool.
type fixedQuantiles map[float64]time.Duration

func (q fixedQuantiles) Quantile(of float64) time.Duration { return q[of] }
