package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

// tunnels opens tunnels, each with its first request done.
func (s *measurement) openTunnels(ctx context.Context, conns, each int) ([]*load.Tunnel, error) {
	cs, err := s.dial(ctx, conns)
	if err != nil {
		return nil, err
	}
	return load.OpenTunnels(ctx, cs, each, s.request)
}

func (s *measurement) dial(ctx context.Context, n int) ([]*load.Conn, error) {
	cs, err := load.DialAll(ctx, s.target, n)
	s.conns = append(s.conns, cs...)
	return cs, err
}

func closedLoop(conns, each int) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		ts, err := s.openTunnels(ctx, conns, each)
		if err != nil {
			return err
		}
		return s.recordResult(load.RunClosedLoop(ctx, ts, s.request, s.window()))
	}
}

func openLoop(conns, each, rate int) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		ts, err := s.openTunnels(ctx, conns, each)
		if err != nil {
			return err
		}
		return s.recordResult(load.RunOpenLoop(ctx, ts, s.request, rate, s.window()))
	}
}

func tunnelChurn(conns, each int) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		return s.recordResult(load.RunTunnelChurn(ctx, cs, each, s.request, s.window()))
	}
}

func connectionChurn(atATime int) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		return s.recordResult(load.RunConnectionChurn(ctx, s.target, atATime, s.request, s.window()))
	}
}

// settle is how long tunnels are idle before the memory is read: garbage of the set-up is not what idling costs, and both
// allocators give pages back with a delay.
const settleTime = 5 * time.Second

func idleTunnels(conns, each int) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		ts, err := s.openTunnels(ctx, conns, each)
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(settleTime):
		}
		m, err := proxyproc.MemoryOf(s.proxy.PID())
		if err != nil {
			return err
		}
		s.sample.Memory = m
		s.startProfile("heap", 0)
		// They were tunnels and not their remains: each carries one more request.
		return load.SendOnEach(ctx, ts, s.request)
	}
}

func concurrentDownloads(n int, size, rate int64) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		ts, err := s.openTunnels(ctx, n, 1)
		if err != nil {
			return err
		}
		if err := proxyproc.ResetPeakMemory(s.proxy.PID()); err != nil {
			return err
		}
		r := s.target.Get(fmt.Sprintf("/bytes/%d", size), size)
		r.ReadRate = rate
		w := s.window()
		w.Duration = 2 * time.Minute // a limit, not a duration
		if err := s.recordResult(load.RunOnce(ctx, ts, r, w)); err != nil {
			return err
		}
		s.recordThroughput(size)
		return nil
	}
}

func downloadLoop(conns, each int, size int64) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		ts, err := s.openTunnels(ctx, conns, each)
		if err != nil {
			return err
		}
		r := s.target.Get(fmt.Sprintf("/bytes/%d", size), size)
		if err := s.recordResult(load.RunClosedLoop(ctx, ts, r, s.window())); err != nil {
			return err
		}
		if size > 0 {
			s.recordThroughput(size)
		}
		return nil
	}
}

func uploadLoop(conns, each int, size int64) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		r := s.target.Upload(size)
		ts, err := load.OpenTunnels(ctx, cs, each, r)
		if err != nil {
			return err
		}
		if err := s.recordResult(load.RunClosedLoop(ctx, ts, r, s.window())); err != nil {
			return err
		}
		s.recordThroughput(size)
		return nil
	}
}

// bytes adds the figures by volume, for bodies of so many bytes.
func (s *measurement) recordThroughput(size int64) {
	s.sample.GigabitsPerSecond = s.sample.RequestsPerSec * float64(size) * 8 / 1e9
	s.sample.CPUMicrosPerMegabyte = s.sample.CPUMicrosPerReq / (float64(size) / 1e6)
}

// usual is the request of all rows but the downloads.
func defaultRequest(t load.Target) *load.Request { return t.Get("/", backend.BodyLength) }
