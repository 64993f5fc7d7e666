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

// Window is when a run measures.
type Window struct {
	Warmup   time.Duration // of load before
	Duration time.Duration
	// Begin and End are called at the borders, while the load goes on; nil: not.
	OnStart, OnEnd func()
}

// Result is what was measured inside the window.
type Result struct {
	Requests uint64
	Elapsed  time.Duration
	Latency  Distribution
	// Late (open loop only) is how long after it was due each request was handed to its tunnel: the part of Latency that is the
	// generator's.
	ScheduleDelay *Histogram
}

// Distribution of durations; see [Histogram.Quantile].
type Distribution interface {
	Quantile(q float64) time.Duration
}

// Rate is the number of requests per second.
func (r *Result) Rate() float64 { return float64(r.Requests) / r.Elapsed.Seconds() }

const (
	phaseWarmup = iota
	phaseMeasuring
	phaseStopped
)

// run is what the goroutines of one run share.
type runState struct {
	phase         atomic.Int32
	latency       Histogram
	scheduleDelay Histogram
	firstErr      chan error // holds the first
	workers       sync.WaitGroup
}

func newRun() *runState { return &runState{firstErr: make(chan error, 1)} }

func (r *runState) fail(err error) {
	select {
	case r.firstErr <- err:
	default:
	}
}

func (r *runState) isRunning() bool { return r.phase.Load() != phaseStopped }

func (r *runState) record(h *Histogram, d time.Duration) {
	if r.phase.Load() == phaseMeasuring {
		h.Add(d)
	}
}

// worker runs step until the run stops or step fails.
func (r *runState) startWorker(step func() error) {
	r.workers.Go(func() {
		for r.isRunning() {
			if err := step(); err != nil {
				if r.isRunning() || !errors.Is(err, errStopped) {
					r.fail(err)
				}
				return
			}
		}
	})
}

var errStopped = errors.New("the run has stopped")

// drive takes a run through its phases, and waits for what is still under way.
func (r *runState) runPhases(ctx context.Context, w Window) (*Result, error) {
	err := r.wait(ctx, w.Warmup)
	if w.OnStart != nil {
		w.OnStart()
	}
	r.phase.CompareAndSwap(phaseWarmup, phaseMeasuring)
	began := time.Now()
	if err == nil {
		err = r.wait(ctx, w.Duration)
	}
	r.phase.Store(phaseStopped)
	elapsed := time.Since(began)
	if w.OnEnd != nil {
		w.OnEnd()
	}
	return &Result{Requests: r.latency.Count(), Elapsed: elapsed, Latency: &r.latency, ScheduleDelay: &r.scheduleDelay},
		errors.Join(err, r.waitForWorkers())
}

func (r *runState) wait(ctx context.Context, d time.Duration) error {
	select {
	case err := <-r.firstErr:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

// finish waits until the workers have ended, but not for ever.
func (r *runState) waitForWorkers() error {
	ended := make(chan struct{})
	go func() {
		r.workers.Wait()
		close(ended)
	}()
	select {
	case <-ended:
	case <-time.After(RequestTimeout):
		return fmt.Errorf("requests without an answer after %v", RequestTimeout)
	}
	select {
	case err := <-r.firstErr:
		return err
	default:
		return nil
	}
}

// Closed runs a closed loop: every tunnel sends r again as soon as it has its answer.
func RunClosedLoop(ctx context.Context, tunnels []*Tunnel, r *Request, w Window) (*Result, error) {
	return closedLoop(ctx, tunnels, w, func(t *Tunnel) error { return t.Do(r) })
}

// Echoes runs a closed loop of messages that are to come back.
func RunEchoLoop(ctx context.Context, tunnels []*Tunnel, message []byte, w Window) (*Result, error) {
	return closedLoop(ctx, tunnels, w, func(t *Tunnel) error { return t.Echo(message) })
}

// loop runs a closed loop with one goroutine for each of the clients.
func closedLoop[C any](ctx context.Context, clients []C, w Window, do func(C) error) (*Result, error) {
	run := newRun()
	for _, c := range clients {
		run.startWorker(func() error {
			began := time.Now()
			if err := do(c); err != nil {
				return err
			}
			run.record(&run.latency, time.Since(began))
			return nil
		})
	}
	return run.runPhases(ctx, w)
}

// Churn runs a closed loop in which every request has a tunnel of its own: CONNECT, one request, end of both sides. Each
// connection has so many at a time.
func RunTunnelChurn(ctx context.Context, conns []*Conn, each int, r *Request, w Window) (*Result, error) {
	run := newRun()
	for _, c := range conns {
		for range each {
			run.startWorker(func() error {
				began := time.Now()
				t, err := c.OpenTunnel()
				if err != nil {
					return err
				}
				if err := errors.Join(t.Do(r), t.Close()); err != nil {
					return err
				}
				run.record(&run.latency, time.Since(began))
				return nil
			})
		}
	}
	return run.runPhases(ctx, w)
}

// Fresh runs a closed loop in which every request has a TLS connection of its own, so many at a time: handshake, CONNECT, one
// request, end of the tunnel and of the connection.
func RunConnectionChurn(ctx context.Context, target Target, concurrency int, r *Request, w Window) (*Result, error) {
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

// Once sends r once on every tunnel, all at the same time, and takes the answers. It has no warm-up; Window.Measure is how long
// it may take.
func RunOnce(ctx context.Context, tunnels []*Tunnel, r *Request, w Window) (*Result, error) {
	run := newRun()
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
			run.record(&run.latency, time.Since(began))
		})
	}
	run.workers.Wait()
	elapsed := time.Since(began)
	if w.OnEnd != nil {
		w.OnEnd()
	}
	return &Result{Requests: run.latency.Count(), Elapsed: elapsed, Latency: &run.latency}, run.waitForWorkers()
}

// DialAll opens n connections, one after the other.
func DialAll(ctx context.Context, t Target, n int) ([]*Conn, error) {
	conns := make([]*Conn, 0, n)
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

// CloseAll ends connections.
func CloseAll(conns []*Conn) {
	for _, c := range conns {
		c.Close()
	}
}

// atATime is how many requests are under way while tunnels are opened, or asked one by one. Envoy opens an upstream connection
// for each new tunnel of a burst as long as it has none with room, and never gives them back.
const setupConcurrency = 4

// Tunnels opens so many tunnels on each connection and sends r once on each, few at a time.
func OpenTunnels(ctx context.Context, conns []*Conn, each int, r *Request) ([]*Tunnel, error) {
	return openClients(ctx, conns, each, func(t *Tunnel) (*Tunnel, error) { return t, t.Do(r) })
}

// EchoTunnels opens so many tunnels on each connection and sends a message on each, few at a time.
func OpenEchoTunnels(ctx context.Context, conns []*Conn, each int, message []byte) ([]*Tunnel, error) {
	return openClients(ctx, conns, each, func(t *Tunnel) (*Tunnel, error) { return t, t.Echo(message) })
}

// perTunnel opens so many tunnels on each connection, few at a time, and makes a client of each.
func openClients[C any](ctx context.Context, conns []*Conn, each int, client func(*Tunnel) (C, error)) ([]C, error) {
	var mu sync.Mutex
	all := make([]C, 0, len(conns)*each)
	err := forEachLimited(ctx, conns, func(ctx context.Context, conn *Conn) error {
		for range each {
			t, err := conn.OpenTunnel()
			if err != nil {
				return err
			}
			c, err := client(t)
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

// Each sends r once on every tunnel, few at a time.
func SendOnEach(ctx context.Context, tunnels []*Tunnel, r *Request) error {
	return forEachLimited(ctx, tunnels, func(_ context.Context, t *Tunnel) error { return t.Do(r) })
}

// fewAtATime calls f for all items, and stops at the first error.
func forEachLimited[T any](ctx context.Context, items []T, f func(context.Context, T) error) error {
	g, inner := errgroup.WithContext(ctx)
	g.SetLimit(setupConcurrency)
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
