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
func (s *session) tunnels(ctx context.Context, conns, each int) ([]*load.Tunnel, error) {
	cs, err := s.dial(ctx, conns)
	if err != nil {
		return nil, err
	}
	return load.Tunnels(ctx, cs, each, s.get)
}

func (s *session) dial(ctx context.Context, n int) ([]*load.Conn, error) {
	cs, err := load.DialAll(ctx, s.target, n)
	s.conns = append(s.conns, cs...)
	return cs, err
}

func closed(conns, each int) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		ts, err := s.tunnels(ctx, conns, each)
		if err != nil {
			return err
		}
		return s.take(load.Closed(ctx, ts, s.get, s.window()))
	}
}

func open(conns, each, rate int) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		ts, err := s.tunnels(ctx, conns, each)
		if err != nil {
			return err
		}
		return s.take(load.Open(ctx, ts, s.get, rate, s.window()))
	}
}

func churn(conns, each int) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		return s.take(load.Churn(ctx, cs, each, s.get, s.window()))
	}
}

func fresh(atATime int) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		return s.take(load.Fresh(ctx, s.target, atATime, s.get, s.window()))
	}
}

// settle is how long tunnels are idle before the memory is read: garbage of the set-up is not what idling costs, and both
// allocators give pages back with a delay.
const settle = 5 * time.Second

func idle(conns, each int) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		ts, err := s.tunnels(ctx, conns, each)
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(settle):
		}
		m, err := proxyproc.MemoryOf(s.proxy.PID())
		if err != nil {
			return err
		}
		s.sample.Memory = m
		s.profile("heap", 0)
		// They were tunnels and not their remains: each carries one more request.
		return load.Each(ctx, ts, s.get)
	}
}

func downloads(n int, size, rate int64) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		ts, err := s.tunnels(ctx, n, 1)
		if err != nil {
			return err
		}
		if err := proxyproc.ResetPeak(s.proxy.PID()); err != nil {
			return err
		}
		r := s.target.Get(fmt.Sprintf("/bytes/%d", size), size)
		r.Rate = rate
		w := s.window()
		w.Measure = 2 * time.Minute // a limit, not a duration
		if err := s.take(load.Once(ctx, ts, r, w)); err != nil {
			return err
		}
		s.bytes(size)
		return nil
	}
}

func bodies(conns, each int, size int64) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		ts, err := s.tunnels(ctx, conns, each)
		if err != nil {
			return err
		}
		r := s.target.Get(fmt.Sprintf("/bytes/%d", size), size)
		if err := s.take(load.Closed(ctx, ts, r, s.window())); err != nil {
			return err
		}
		if size > 0 {
			s.bytes(size)
		}
		return nil
	}
}

func uploads(conns, each int, size int64) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		r := s.target.Upload(size)
		ts, err := load.Tunnels(ctx, cs, each, r)
		if err != nil {
			return err
		}
		if err := s.take(load.Closed(ctx, ts, r, s.window())); err != nil {
			return err
		}
		s.bytes(size)
		return nil
	}
}

// bytes adds the figures by volume, for bodies of so many bytes.
func (s *session) bytes(size int64) {
	s.sample.GigabitsPerSecond = s.sample.RequestsPerSec * float64(size) * 8 / 1e9
	s.sample.CPUMicrosPerMegabyte = s.sample.CPUMicrosPerReq / (float64(size) / 1e6)
}

// usual is the request of all rows but the downloads.
func usual(t load.Target) *load.Request { return t.Get("/", backend.BodyLength) }
