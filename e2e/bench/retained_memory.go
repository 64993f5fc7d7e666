package bench

import (
	"context"
	"errors"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

const (
	// leavingTime is how long memory may take to be given back.
	memoryReleaseTimeout = time.Minute
	// unseen is how much resident memory may differ for other reasons, in MB.
	memoryNoiseMB = 3
)

// MeasureLeaving says how much memory stays after clients with idle tunnels have left, at most a minute later. It belongs to the table of growth.
func (l *Lab) MeasureRetainedMemory(ctx context.Context, s proxyproc.Subject) (Growth, error) {
	g := Growth{
		Description: "idle tunnels: memory retained a minute after they close", Unit: "MB",
		Sizes: [3]int{99, 990, 9900},
	}
	_, err := l.measureOnCPUs(ctx, s, Row{Name: "leaving", run: func(ctx context.Context, s *measurement) error {
		// What the first clients take stays, as it should: the code that serves them, and its pools.
		if err := s.openAndCloseTunnels(ctx, g.Sizes[0]); err != nil {
			return err
		}
		time.Sleep(settleTime)
		start, err := proxyproc.MemoryOf(s.proxy.PID())
		if err != nil {
			return err
		}
		for i, n := range g.Sizes {
			if err := s.openAndCloseTunnels(ctx, n); err != nil {
				return err
			}
			if g.Cost[i], err = s.waitForMemoryRelease(ctx, start); err != nil {
				return err
			}
		}
		return nil
	}}, l.ProxyCPUs, false)
	return g, err
}

// comeAndGo opens so many tunnels, with a request on each, lets them be idle, and closes their connections.
func (s *measurement) openAndCloseTunnels(ctx context.Context, tunnels int) error {
	const each = 99
	if _, err := s.openTunnels(ctx, tunnels/each, each); err != nil {
		return err
	}
	time.Sleep(settleTime)
	load.CloseAll(s.conns)
	s.conns = nil
	return nil
}

// stays waits for memory to be given back, and returns how many MB are not.
func (s *measurement) waitForMemoryRelease(ctx context.Context, start proxyproc.Memory) (float64, error) {
	for end := time.Now().Add(memoryReleaseTimeout); ; time.Sleep(time.Second) {
		m, err := proxyproc.MemoryOf(s.proxy.PID())
		if err := errors.Join(err, context.Cause(ctx)); err != nil {
			return 0, err
		}
		more := float64(m.Resident-start.Resident) / 1e6
		if more <= memoryNoiseMB || time.Now().After(end) {
			return max(more, memoryNoiseMB), nil
		}
	}
}
