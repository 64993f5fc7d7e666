package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
)

// openTunnels dials the given number of HBONE connections, opens tunnelsPerConn
// tunnels on each connection, and completes one request on every tunnel.
func (s *scenarioRun) openTunnels(ctx context.Context, conns, tunnelsPerConn int) ([]*load.Tunnel, error) {
	cs, err := s.dial(ctx, conns)
	if err != nil {
		return nil, err
	}
	return load.OpenTunnels(ctx, cs, tunnelsPerConn, s.request)
}

func (s *scenarioRun) dial(ctx context.Context, n int) ([]*load.HBONEConn, error) {
	cs, err := load.DialAll(ctx, s.target, n)
	s.conns = append(s.conns, cs...)
	return cs, err
}

func closedLoopLoad(conns, tunnelsPerConn int) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		ts, err := s.openTunnels(ctx, conns, tunnelsPerConn)
		if err != nil {
			return err
		}
		return s.recordResult(load.RunClosedLoop(ctx, ts, s.request, s.measurementWindow()))
	}
}

func tunnelChurnLoad(conns, tunnelsPerConn int) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		return s.recordResult(load.RunTunnelChurn(ctx, cs, tunnelsPerConn, s.request, s.measurementWindow()))
	}
}

func newConnectionChurnWorkload(concurrency int) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		return s.recordResult(load.RunConnectionChurn(ctx, s.target, concurrency, s.request, s.measurementWindow()))
	}
}

// memorySettleTime is how long tunnels stay idle before memory usage is read.
// Garbage from the setup is not part of the idle cost, and the allocators of
// both proxies release pages with a delay.
const memorySettleTime = 5 * time.Second

func newIdleTunnelWorkload(conns, tunnelsPerConn int) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		ts, err := s.openTunnels(ctx, conns, tunnelsPerConn)
		if err != nil {
			return err
		}
		if err := sleep(ctx, memorySettleTime); err != nil {
			return err
		}
		m, err := s.memory.read()
		if err != nil {
			return err
		}
		s.sample.Memory = m
		s.startProfile("heap", 0)
		// Send one more request on each tunnel to prove that the tunnels were
		// still open.
		return load.SendOnEachTunnel(ctx, ts, s.request)
	}
}

func concurrentDownloads(n int, size, rate int64) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		ts, err := s.openTunnels(ctx, n, 1)
		if err != nil {
			return err
		}
		if err := proxyproc.ResetPeakMemory(s.proxy.PID()); err != nil {
			return err
		}
		r := s.target.NewGetRequest(fmt.Sprintf("/bytes/%d", size), size)
		r.ReadBytesPerSecond = rate
		w := s.measurementWindow()
		w.Duration = 2 * time.Minute // used as a timeout
		if err := s.recordResult(load.RunOncePerTunnel(ctx, ts, r, w)); err != nil {
			return err
		}
		s.recordThroughput(size)
		return nil
	}
}

func downloadLoop(conns, tunnelsPerConn int, size int64) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		ts, err := s.openTunnels(ctx, conns, tunnelsPerConn)
		if err != nil {
			return err
		}
		r := s.target.NewGetRequest(fmt.Sprintf("/bytes/%d", size), size)
		if err := s.recordResult(load.RunClosedLoop(ctx, ts, r, s.measurementWindow())); err != nil {
			return err
		}
		if size > 0 {
			s.recordThroughput(size)
		}
		return nil
	}
}

func uploadLoop(conns, tunnelsPerConn int, size int64) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		r := s.target.NewUploadRequest(size)
		ts, err := load.OpenTunnels(ctx, cs, tunnelsPerConn, r)
		if err != nil {
			return err
		}
		if err := s.recordResult(load.RunClosedLoop(ctx, ts, r, s.measurementWindow())); err != nil {
			return err
		}
		s.recordThroughput(size)
		return nil
	}
}

// recordThroughput adds the throughput and the CPU time per megabyte to the
// sample, for bodies of size bytes.
func (s *scenarioRun) recordThroughput(size int64) {
	s.sample.GigabitsPerSecond = s.sample.RequestsPerSec * float64(size) * 8 / 1e9
	s.sample.CPUMicrosPerMegabyte = s.sample.CPUMicrosPerReq / (float64(size) / 1e6)
}

// defaultRequest returns the GET request that benchmark scenarios send unless
// they need a special one, such as a download.
func defaultRequest(t load.Target) *load.Request {
	return t.NewGetRequest("/", backend.DefaultBodyLength)
}
