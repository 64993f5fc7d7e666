package load

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// A MeasurementWindow defines the warm-up period and the measurement period of
// a run.
type MeasurementWindow struct {
	Warmup   time.Duration // load time before the measurement
	Duration time.Duration
	// OnStart and OnEnd, if non-nil, are called at the start and the end of the
	// measurement period, while the load is still running.
	OnStart, OnEnd func()

	// testHookCounting, if non-nil, is called once requests are being counted,
	// which is only after OnStart has returned.
	testHookCounting func()
}

// A Result holds the request count and the latencies that the load generator
// recorded during the measurement period of a run.
type Result struct {
	RequestCount uint64
	Elapsed      time.Duration
	Latency      Distribution
	// ScheduleDelay records, for open loops only, how late each request was
	// handed to its tunnel. This is the part of Latency that the load generator
	// causes.
	ScheduleDelay *Histogram
}

// A Distribution reports the quantiles of a set of durations; see
// [Histogram.Quantile].
type Distribution interface {
	Quantile(q float64) time.Duration
}

// RequestsPerSecond returns the number of requests per second.
func (r *Result) RequestsPerSecond() float64 { return float64(r.RequestCount) / r.Elapsed.Seconds() }

const (
	phaseWarmup = iota
	phaseMeasuring
	phaseStopped
)

// loadRun is the state that the goroutines of one run share.
type loadRun struct {
	phase                  atomic.Int32
	latency                Histogram
	delayPastScheduledSend Histogram
	firstErr               chan error // buffers only the first error
	workers                sync.WaitGroup
}

func newLoadRun() *loadRun { return &loadRun{firstErr: make(chan error, 1)} }

func (r *loadRun) fail(err error) {
	select {
	case r.firstErr <- err:
	default:
	}
}

func (r *loadRun) isRunning() bool { return r.phase.Load() != phaseStopped }

func (r *loadRun) recordIfMeasuring(h *Histogram, d time.Duration) {
	if r.phase.Load() == phaseMeasuring {
		h.Add(d)
	}
}

// startWorker starts a goroutine that calls step repeatedly until the run stops
// or step fails.
func (r *loadRun) startWorker(step func() error) {
	r.workers.Go(func() {
		for r.isRunning() {
			if err := step(); err != nil {
				if r.isRunning() || !errors.Is(err, errRunStopped) {
					r.fail(err)
				}
				return
			}
		}
	})
}

var errRunStopped = errors.New("the run has stopped")

// runWarmupAndMeasurement takes the run through its warm-up and measurement
// periods, waits for the requests still in flight, and returns the result.
func (r *loadRun) runWarmupAndMeasurement(ctx context.Context, w MeasurementWindow) (*Result, error) {
	err := r.wait(ctx, w.Warmup)
	if w.OnStart != nil {
		w.OnStart()
	}
	r.phase.CompareAndSwap(phaseWarmup, phaseMeasuring)
	if w.testHookCounting != nil {
		w.testHookCounting()
	}
	began := time.Now()
	if err == nil {
		err = r.wait(ctx, w.Duration)
	}
	r.phase.Store(phaseStopped)
	elapsed := time.Since(began)
	if w.OnEnd != nil {
		w.OnEnd()
	}
	return &Result{
			RequestCount:  r.latency.Count(),
			Elapsed:       elapsed,
			Latency:       &r.latency,
			ScheduleDelay: &r.delayPastScheduledSend,
		},
		errors.Join(err, r.waitForWorkers())
}

func (r *loadRun) wait(ctx context.Context, d time.Duration) error {
	select {
	case err := <-r.firstErr:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

// waitForWorkers waits up to RequestTimeout for the workers to exit. It returns
// an error if they do not or if a worker has failed.
func (r *loadRun) waitForWorkers() error {
	ended := make(chan struct{})
	go func() {
		r.workers.Wait()
		close(ended)
	}()
	select {
	case <-ended:
	case <-time.After(RequestTimeout):
		return fmt.Errorf("some requests got no response within %v", RequestTimeout)
	}
	select {
	case err := <-r.firstErr:
		return err
	default:
		return nil
	}
}

// RunClosedLoop runs a closed loop in which every tunnel sends r again as soon
// as it has received the response.
func RunClosedLoop(ctx context.Context, tunnels []*Tunnel, r *Request, w MeasurementWindow) (*Result, error) {
	return closedLoop(ctx, tunnels, w, func(t *Tunnel) error { return t.Do(r) })
}

// RunEchoLoop runs a closed loop in which every tunnel sends message again as
// soon as it has been echoed.
func RunEchoLoop(ctx context.Context, tunnels []*Tunnel, message []byte, w MeasurementWindow) (*Result, error) {
	return closedLoop(ctx, tunnels, w, func(t *Tunnel) error { return t.Echo(message) })
}

// closedLoop calls do repeatedly for each of clients, in one goroutine per
// client, and records the latency of each call.
func closedLoop[C any](ctx context.Context, clients []C, w MeasurementWindow, do func(C) error) (*Result, error) {
	run := newLoadRun()
	for _, c := range clients {
		run.startWorker(func() error {
			began := time.Now()
			if err := do(c); err != nil {
				return err
			}
			run.recordIfMeasuring(&run.latency, time.Since(began))
			return nil
		})
	}
	return run.runWarmupAndMeasurement(ctx, w)
}

// RunTunnelChurn runs a closed loop in which every request uses a new tunnel:
// it sends CONNECT, sends r, and closes both directions. It keeps
// tunnelsPerConn tunnels open on each connection.
func RunTunnelChurn(
	ctx context.Context, conns []*HBONEConn, tunnelsPerConn int, r *Request, w MeasurementWindow,
) (*Result, error) {
	run := newLoadRun()
	for _, c := range conns {
		for range tunnelsPerConn {
			run.startWorker(func() error {
				began := time.Now()
				t, err := c.OpenTunnel()
				if err != nil {
					return err
				}
				if err := errors.Join(t.Do(r), t.Close()); err != nil {
					return err
				}
				run.recordIfMeasuring(&run.latency, time.Since(began))
				return nil
			})
		}
	}
	return run.runWarmupAndMeasurement(ctx, w)
}

// RunConnectionChurn runs a closed loop in which every request uses a new TLS
// connection: it performs the handshake, sends CONNECT, sends r, and closes the
// tunnel and the connection. It keeps concurrency requests in flight.
func RunConnectionChurn(
	ctx context.Context, target Target, concurrency int, r *Request, w MeasurementWindow,
) (*Result, error) {
	return closedLoop(ctx, make([]struct{}, concurrency), w, func(struct{}) error {
		c, err := Dial(ctx, target)
		if err != nil {
			return err
		}
		defer c.Close()
		t, err := c.OpenTunnel()
		if err != nil {
			return err
		}
		return errors.Join(t.Do(r), t.Close())
	})
}

// RunOncePerTunnel sends r once on every tunnel, concurrently, and reads the
// responses. There is no warm-up, and w.Duration is used as a timeout.
func RunOncePerTunnel(ctx context.Context, tunnels []*Tunnel, r *Request, w MeasurementWindow) (*Result, error) {
	run := newLoadRun()
	run.phase.Store(phaseMeasuring)
	if w.OnStart != nil {
		w.OnStart()
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, w.Duration)
	defer cancel()
	for _, t := range tunnels {
		run.workers.Go(func() {
			stop := context.AfterFunc(ctx, t.Reset)
			defer stop()
			began := time.Now()
			if err := t.Do(r); err != nil {
				run.fail(err)
				return
			}
			run.recordIfMeasuring(&run.latency, time.Since(began))
		})
	}
	run.workers.Wait()
	elapsed := time.Since(began)
	if w.OnEnd != nil {
		w.OnEnd()
	}
	return &Result{RequestCount: run.latency.Count(), Elapsed: elapsed, Latency: &run.latency}, run.waitForWorkers()
}

// DialAll opens n connections to t sequentially.
func DialAll(ctx context.Context, t Target, n int) ([]*HBONEConn, error) {
	conns := make([]*HBONEConn, 0, n)
	for range n {
		c, err := Dial(ctx, t)
		if err != nil {
			CloseAll(conns)
			return nil, err
		}
		conns = append(conns, c)
	}
	return conns, nil
}

// CloseAll closes all of conns.
func CloseAll(conns []*HBONEConn) {
	for _, c := range conns {
		c.Close()
	}
}

// tunnelSetupConcurrency is the number of requests in flight while tunnels are
// being opened or checked. It is low because, during a burst of new tunnels,
// Envoy opens a new upstream connection for each tunnel until one connection
// has spare capacity. Envoy never closes those extra connections.
const tunnelSetupConcurrency = 4

// OpenTunnels opens tunnelsPerConn tunnels on each connection in conns, a few
// at a time, and sends r once on every tunnel.
func OpenTunnels(ctx context.Context, conns []*HBONEConn, tunnelsPerConn int, r *Request) ([]*Tunnel, error) {
	return openClients(ctx, conns, tunnelsPerConn, func(t *Tunnel) (*Tunnel, error) { return t, t.Do(r) })
}

// OpenEchoTunnels is like [OpenTunnels], but sends message to the TCP echo
// service.
func OpenEchoTunnels(ctx context.Context, conns []*HBONEConn, tunnelsPerConn int, message []byte) ([]*Tunnel, error) {
	return openClients(ctx, conns, tunnelsPerConn, func(t *Tunnel) (*Tunnel, error) { return t, t.Echo(message) })
}

// openClients opens tunnelsPerConn tunnels on each connection in conns, a few
// at a time. It calls newClient for every tunnel and returns the resulting
// clients.
func openClients[C any](
	ctx context.Context, conns []*HBONEConn, tunnelsPerConn int, newClient func(*Tunnel) (C, error),
) ([]C, error) {
	var mu sync.Mutex
	all := make([]C, 0, len(conns)*tunnelsPerConn)
	err := forEachConcurrently(ctx, conns, func(ctx context.Context, conn *HBONEConn) error {
		for range tunnelsPerConn {
			t, err := conn.OpenTunnel()
			if err != nil {
				return err
			}
			c, err := newClient(t)
			if err != nil {
				return err
			}
			mu.Lock()
			all = append(all, c)
			mu.Unlock()
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
		}
		return nil
	})
	return all, err
}

// SendOnEachTunnel sends r once on every tunnel, a few at a time.
func SendOnEachTunnel(ctx context.Context, tunnels []*Tunnel, r *Request) error {
	return forEachConcurrently(ctx, tunnels, func(_ context.Context, t *Tunnel) error { return t.Do(r) })
}

// forEachConcurrently calls f for each item, with at most
// tunnelSetupConcurrency concurrent calls. It stops at the first error.
func forEachConcurrently[T any](ctx context.Context, items []T, f func(context.Context, T) error) error {
	g, inner := errgroup.WithContext(ctx)
	g.SetLimit(tunnelSetupConcurrency)
	for _, item := range items {
		if inner.Err() != nil {
			break
		}
		g.Go(func() error { return f(inner, item) })
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return context.Cause(ctx)
}
