package bench

import (
	"context"
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

const (
	// memoryReleaseTimeout is how long the proxy may take to release memory.
	memoryReleaseTimeout = time.Minute
	// memoryToleranceMB is the variation in resident memory, in MB, that is
	// attributed to unrelated causes.
	memoryToleranceMB = 3
)

// MeasureRetainedMemory measures how much memory the proxy retains after
// clients with idle tunnels disconnect. It waits up to a minute for the memory
// to be released. The result shows how the retained memory grows with the
// number of tunnels. It is the median of several rounds, each with a new proxy.
func (l *Lab) MeasureRetainedMemory(ctx context.Context, kind proxyproc.ProxyKind) (ScalabilityResult, error) {
	r := ScalabilityResult{
		Description: "idle tunnels: memory retained a minute after they close",
		CostUnit:    "MB",
		InputSizes:  [3]int{99, 990, 9900},
	}
	var retainedMB [len(r.InputSizes)][]float64
	scenario := Scenario{
		Name: "retained-memory",
		runLoad: func(ctx context.Context, s *scenarioRun) error {
			// Take the baseline after a first group of clients. The code and
			// the pools that serve them stay resident by design.
			if err := s.openUseAndCloseTunnels(ctx, r.InputSizes[0]); err != nil {
				return err
			}
			time.Sleep(memorySettleTime)
			baseline, err := proxyproc.MemoryOf(s.proxy.PID())
			if err != nil {
				return err
			}
			for i, n := range r.InputSizes {
				if err := s.openUseAndCloseTunnels(ctx, n); err != nil {
					return err
				}
				mb, err := s.waitForMemoryRelease(ctx, baseline)
				if err != nil {
					return err
				}
				retainedMB[i] = append(retainedMB[i], mb)
			}
			return nil
		},
	}
	for range growthRounds {
		if _, err := l.measureOnCPUs(ctx, kind, scenario, l.ProxyCPUs, false); err != nil {
			return r, err
		}
	}
	for i, rounds := range retainedMB {
		r.CostPerInputSize[i] = sortedMedian(rounds)
	}
	return r, nil
}

// openUseAndCloseTunnels opens the given number of tunnels, sends one request
// on each, leaves them idle for a while, and then closes their connections.
func (s *scenarioRun) openUseAndCloseTunnels(ctx context.Context, tunnels int) error {
	const tunnelsPerConn = 99
	if _, err := s.openTunnels(ctx, tunnels/tunnelsPerConn, tunnelsPerConn); err != nil {
		return err
	}
	time.Sleep(memorySettleTime)
	load.CloseAll(s.conns)
	s.conns = nil
	return nil
}

// waitForMemoryRelease waits up to memoryReleaseTimeout for the proxy's
// resident memory to return to the given baseline. It returns the remaining
// excess in MB, but never less than memoryToleranceMB.
func (s *scenarioRun) waitForMemoryRelease(ctx context.Context, baseline proxyproc.MemoryUsage) (float64, error) {
	for end := time.Now().Add(memoryReleaseTimeout); ; time.Sleep(time.Second) {
		m, err := proxyproc.MemoryOf(s.proxy.PID())
		if err := errors.Join(err, context.Cause(ctx)); err != nil {
			return 0, err
		}
		excessMB := float64(m.ResidentBytes-baseline.ResidentBytes) / 1e6
		if excessMB <= memoryToleranceMB || time.Now().After(end) {
			return max(excessMB, memoryToleranceMB), nil
		}
	}
}
