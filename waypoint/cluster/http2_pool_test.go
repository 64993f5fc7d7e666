package cluster

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// openTunnel opens a tunnel to h.
func (f *fakeKubernetesNode) openTunnel(h *Host) message.TransportConn {
	conn, err := h.Connect(context.Background(), nil)
	if err != nil {
		f.t.Error(err)
	}
	return conn
}

// checkHBONEConnCounts verifies how many connections to the node were made in
// total, are still open, and are in the pool.
func (f *fakeKubernetesNode) checkHBONEConnCounts(made, open, pooled int) {
	f.t.Helper()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	n := 0
	for _, c := range f.serverConns {
		select {
		case <-c.Done():
		default:
			n++
		}
	}
	if got := len(f.clientConns); got != made {
		f.t.Errorf("connections made = %d, want %d", got, made)
	}
	if n != open {
		f.t.Errorf("open connections = %d, want %d", n, open)
	}
	if got := f.manager.TunnelConnCount(); got != pooled {
		f.t.Errorf("pooled connections = %d, want %d", got, pooled)
	}
	f.manager.hboneConnPool.mu.Lock()
	if pooled == 0 && len(f.manager.hboneConnPool.groups) > 0 {
		f.t.Error("the pool keeps a group without connections, want it removed")
	}
	f.manager.hboneConnPool.mu.Unlock()
}

// TestTunnelsShareAConnection verifies that up to 100 tunnels to the pods of
// one node share a connection.
func TestTunnelsShareAConnection(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{Endpoints: []*compiled.Endpoint{podEndpoint(1), podEndpoint(2)}},
		func(f *fakeKubernetesNode, _ *Host) {
			for i := range maxStreamsPerConn {
				f.openTunnel(f.cluster.Hosts()[i%2])
			}
			f.checkHBONEConnCounts(1, 1, 1)
			f.openTunnel(f.cluster.Hosts()[0])
			f.checkHBONEConnCounts(2, 2, 2)
			f.manager.Close()
			f.checkHBONEConnCounts(2, 0, 0)
			_, err := f.cluster.manager.dialHops(context.Background(), podEndpoint(1).Hops, dialParams{})
			if err == nil {
				f.t.Error("dialing after Close succeeded, want an error")
			}
			f.checkHBONEConnCounts(2, 0, 0)
		})
}

// TestConnClosesOnTunnelLimitIdleTimeoutOrGoAway verifies that a connection
// closes after its last allowed tunnel, after its idle timeout, and after a
// GOAWAY. The next tunnel then uses a new connection.
func TestConnClosesOnTunnelLimitIdleTimeoutOrGoAway(t *testing.T) {
	limited := podEndpoint(1)
	limited.Hops[1].MaxRequests = 2
	limited.Hops[1].IdleTimeout = 5 * time.Minute
	runWithFakeKubernetesNode(t, compiled.Cluster{Endpoints: []*compiled.Endpoint{limited}},
		func(f *fakeKubernetesNode, h *Host) {
			first, second := f.openTunnel(h), f.openTunnel(h)
			time.Sleep(time.Minute)
			f.checkHBONEConnCounts(1, 1, 0)
			_, _ = first.Close(), second.Close()
			_ = f.openTunnel(h).Close()
			time.Sleep(4 * time.Minute)
			f.checkHBONEConnCounts(2, 1, 1)
			time.Sleep(7 * time.Minute)
			f.checkHBONEConnCounts(2, 0, 0)
		})
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		old := f.openTunnel(h)
		synctest.Wait()
		f.serverConns[0].Drain()
		time.Sleep(time.Minute)
		f.checkHBONEConnCounts(1, 1, 0)
		f.openTunnel(h)
		_ = old.Close()
		time.Sleep(time.Minute)
		f.checkHBONEConnCounts(2, 1, 1)
	})
}

// TestConnectionIsRetiredAfterManyResets verifies that a connection is retired
// when a client keeps resetting tunnels, before the peer would close it and
// fail the other tunnels.
func TestConnectionIsRetiredAfterManyResets(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		lasting := f.openTunnel(h)
		reset := func(n int) {
			for range n {
				f.openTunnel(h).Reset(message.Cancel)
				synctest.Wait()
			}
		}
		reset(maxNetStreamResetsPerConn + 1)
		f.checkHBONEConnCounts(1, 1, 1)
		reset(1)
		time.Sleep(time.Minute)
		f.checkHBONEConnCounts(2, 2, 1)
		_ = lasting.Close()
		time.Sleep(time.Minute)
		f.checkHBONEConnCounts(2, 1, 1)
	})
}

// newSlowDialFunc returns a dial function that connects to the fake node after
// one second. The argument failures is the number of initial calls that fail
// instead. The returned function count reports the number of dials so far.
func (f *fakeKubernetesNode) newSlowDialFunc(
	failures int,
) (dial func(context.Context) (message.TransportConn, error), count func() int) {
	var mu sync.Mutex
	n := 0
	count = func() int {
		mu.Lock()
		defer mu.Unlock()
		return n
	}
	return func(ctx context.Context) (message.TransportConn, error) {
		mu.Lock()
		n++
		fails := n <= failures
		mu.Unlock()
		time.Sleep(time.Second)
		if fails {
			return nil, errors.New("refused")
		}
		return f.manager.dialHops(ctx, podEndpoint(1).Hops[:1], dialParams{})
	}, count
}

// TestCallersShareAPendingDial verifies that concurrent callers wait for an
// HTTP/2 dial in progress instead of dialing again. Dials run concurrently only
// if the callers need more streams than one connection allows. If a dial fails,
// all of its callers get the error.
func TestCallersShareAPendingDial(t *testing.T) {
	for _, c := range []struct {
		callers, failures int
		maxRequests       uint32
		concurrent, total int
	}{
		{maxStreamsPerConn, 0, 0, 1, 1},
		{maxStreamsPerConn + 1, 0, 0, 2, 2},
		{3, 1, 0, 1, 1},
		{3, 0, 1, 3, 3},
		{5, 0, 2, 3, 3},
	} {
		runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, _ *Host) {
			dial, count := f.newSlowDialFunc(c.failures)
			results := make(chan error, c.callers)
			for range c.callers {
				go func() {
					_, _, err := f.manager.hboneConnPool.openStream(context.Background(), "k", dial,
						poolConfig{maxRequests: c.maxRequests}, nil)
					results <- err
				}()
			}
			synctest.Wait()
			concurrent, failed := count(), 0
			for range c.callers {
				if <-results != nil {
					failed++
				}
			}
			if concurrent != c.concurrent {
				f.t.Errorf("%+v: concurrent dials = %d, want %d", c, concurrent, c.concurrent)
			}
			if got := count(); got != c.total {
				f.t.Errorf("%+v: total dials = %d, want %d", c, got, c.total)
			}
			if want := c.failures * c.callers; failed != want {
				f.t.Errorf("%+v: failures = %d, want %d", c, failed, want)
			}
		})
	}
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, _ *Host) {
		dial, _ := f.newSlowDialFunc(1)
		go func() {
			_, _, _ = f.manager.hboneConnPool.openStream(context.Background(), "k", dial, poolConfig{}, nil)
		}()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second/2)
		defer cancel()
		_, _, err := f.manager.hboneConnPool.openStream(ctx, "k", dial, poolConfig{}, nil)
		if ce, ok := errors.AsType[*ConnectError](err); !ok || !ce.TimedOut {
			f.t.Errorf("error for a caller with a short deadline = %v, want a ConnectError with TimedOut", err)
		}
		time.Sleep(time.Second)
		f.checkHBONEConnCounts(0, 0, 0)
	})
}

// A lateContext has a deadline, but has not been canceled for it yet.
type lateContext struct {
	context.Context //nolint:containedctx // it is a context
	deadline        time.Time
}

func (c lateContext) Deadline() (time.Time, bool) { return c.deadline, true }

// TestDialerTimeoutDoesNotFailOtherCallers verifies that a caller with time left dials
// again, even if the first dial's socket timed out before its context did.
func TestDialerTimeoutDoesNotFailOtherCallers(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, _ *Host) {
		dial, count := f.newSlowDialFunc(1)
		first := make(chan error)
		go func() {
			ctx := lateContext{context.Background(), time.Now().Add(time.Second)}
			_, _, err := f.manager.hboneConnPool.openStream(ctx, "k", dial, poolConfig{}, nil)
			first <- err
		}()
		synctest.Wait()
		if _, _, err := f.manager.hboneConnPool.openStream(context.Background(), "k", dial, poolConfig{}, nil); err != nil {
			f.t.Errorf("the second caller got %v, want a stream", err)
		}
		if err := <-first; err == nil || count() != 2 {
			f.t.Errorf("the first caller got %v, with %d dials in total; want an error and 2 dials", err, count())
		}
	})
}

// TestPoolClosesWhileConnecting verifies that a connection whose dial completes
// after the pool was closed is closed too.
func TestPoolClosesWhileConnecting(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, _ *Host) {
		dial, _ := f.newSlowDialFunc(0)
		time.AfterFunc(time.Second/2, f.manager.hboneConnPool.close)
		if _, _, err := f.manager.hboneConnPool.openStream(context.Background(), "k", dial, poolConfig{}, nil); err == nil {
			f.t.Error("openStream() on a closed pool succeeded, want an error")
		}
		f.checkHBONEConnCounts(1, 0, 0)
	})
}

// TestPoolDrainsWhileConnecting verifies that a connection whose dial completes
// during a drain serves its stream, and then closes.
func TestPoolDrainsWhileConnecting(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, _ *Host) {
		pool := f.manager.hboneConnPool
		isDrained := func() bool {
			pool.mu.Lock()
			defer pool.mu.Unlock()
			return pool.groups["k"].pendingDials[0].drained
		}
		dial := func(ctx context.Context) (message.TransportConn, error) {
			// Waiting for drain to return would hide unlocked reads from the race
			// detector.
			go pool.drain()
			for !isDrained() {
				runtime.Gosched()
			}
			return f.manager.dialHops(ctx, podEndpoint(1).Hops[:1], dialParams{})
		}
		s, _, err := pool.openStream(context.Background(), "k", dial, poolConfig{}, nil)
		if err != nil {
			f.t.Fatalf("openStream() failed: %v", err)
		}
		f.checkHBONEConnCounts(1, 1, 0)
		s.Reset(message.Cancel)
		time.Sleep(time.Minute)
		f.checkHBONEConnCounts(1, 0, 0)
	})
}

// TestPingDetectsStalledConnection verifies that a connection that ignores a
// PING gets no new tunnels after one second and is closed after twenty, unless
// it receives data in the meantime.
func TestPingDetectsStalledConnection(t *testing.T) {
	for _, responds := range []bool{true, false} {
		runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
			f.openTunnel(h)
			// Wait until the liveness check stops, because this test runs the
			// ticks itself.
			time.Sleep(time.Minute)
			p, key := f.manager.hboneConnPool, computeConnPoolKey(podEndpoint(1).Hops[:1])
			advanceTicks := func(n int) {
				for range n {
					synctest.Wait()
					p.closeConnsOnPingTimeout()
				}
			}
			synctest.Wait() // ztunnel's own PING is due now
			f.clientConns[0].dropsAll.Store(!responds)
			if p.pingConnGroup("other") {
				f.t.Error(`before the timeout: pingConnGroup("other") = true, want false`)
			}
			if p.isStalled("other") {
				f.t.Error(`before the timeout: isStalled("other") = true, want false`)
			}
			if p.pingConnGroup(key) {
				f.t.Error("before the timeout: pingConnGroup(key) = true, want false")
			}
			if p.pingConnGroup(key) {
				f.t.Error("before the timeout: second pingConnGroup(key) = true, want false")
			}
			if got := len(p.pinged); got != 1 {
				f.t.Errorf("before the timeout: len(p.pinged) = %v, want 1", got)
			}
			advanceTicks(livenessTicksPerSecond - 1)
			if p.isStalled(key) {
				f.t.Error("the group is unresponsive in less than a second, want a full second")
			}
			advanceTicks(1)
			if p.isStalled(key) == responds {
				f.t.Errorf("isStalled() = %v, want %v", responds, !responds)
			}
			if !responds && !p.pingConnGroup(key) {
				f.t.Error("second pingConnGroup() of a silent peer = false, want true")
			}
			advanceTicks(pingTimeoutInTimerTicks - livenessTicksPerSecond)
			f.checkHBONEConnCounts(1, 1, 1)
			advanceTicks(1)
			if responds {
				f.checkHBONEConnCounts(1, 1, 1)
			} else {
				f.checkHBONEConnCounts(1, 0, 0)
			}
			if len(p.pinged) > 0 {
				f.t.Error("a connection still awaits a ping acknowledgment, want none")
			}
		})
	}
}

// TestMaxConnectionsDoesNotLimitStreams verifies that, as in Envoy, a single
// allowed connection carries as many streams as the server and the cluster
// allow.
func TestMaxConnectionsDoesNotLimitStreams(t *testing.T) {
	for configured, want := range map[uint32]int{0: 1000, 150: 150, 10: 10} {
		runWithFakeKubernetesNode(t, compiled.Cluster{
			Protocol:        compiled.UpstreamHTTP2,
			HTTP2:           compiled.HTTP2Settings{MaxConcurrentStreams: configured},
			CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1},
		}, func(f *fakeKubernetesNode, h *Host) {
			sendRequestAndReleaseStream(f.acquireUpstreamStream(h, nil), "/") // receives the server's limit
			synctest.Wait()
			got := 0
			for ; got <= want; got++ {
				l, err := h.AcquireStream(context.Background(), message.HTTP2, nil)
				if err != nil {
					break
				}
				defer l.releaseUnused()
			}
			if got != want {
				f.t.Errorf("max_concurrent_streams %d: opened %d streams, want %d", configured, got, want)
			}
		})
	}
}

// TestStreamOutlivesItsEndpoint verifies that an open stream has no time limit
// after its endpoint is removed, for example by a change in DNS.
func TestStreamOutlivesItsEndpoint(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{Protocol: compiled.UpstreamHTTP2},
		func(f *fakeKubernetesNode, h *Host) {
			l := f.acquireUpstreamStream(h, nil)
			defer l.releaseUnused()
			h.close()
			time.Sleep(24 * time.Hour)
			select {
			case <-l.Stream.(*h2.Stream).Conn().Done():
				f.t.Error("the connection closed while it had a stream, want it to stay open")
			default:
			}
		})
}

// TestHTTP2PoolSharesConnections verifies that 250 concurrent requests use
// about three connections of 100 streams, not one connection each.
func TestHTTP2PoolSharesConnections(t *testing.T) {
	if n := countConnsOpenedUnderLoad(t, noCircuitBreakerLimit); n < 3 || n > 5 {
		t.Errorf("got %d connections for 250 streams, want 3 to 5", n)
	}
}

// TestHTTP2MaxConnections verifies that requests wait for a free stream when
// max_connections allows only one connection.
func TestHTTP2MaxConnections(t *testing.T) {
	if n := countConnsOpenedUnderLoad(t, 1); n != 1 {
		t.Errorf("%d connections, want max_connections 1", n)
	}
}

// countConnsOpenedUnderLoad sends 250 concurrent slow requests to a pod, and
// returns the number of HTTP/2 connections that the pod has accepted.
func countConnsOpenedUnderLoad(t *testing.T, maxConnections uint32) (conns int) {
	t.Helper()
	cfg := compiled.Cluster{Protocol: compiled.UpstreamHTTP2, CircuitBreakers: unlimitedCircuitBreakers}
	cfg.CircuitBreakers.MaxConnections = maxConnections
	runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		f.podMaxStreams = 100
		var wg sync.WaitGroup
		for range 250 {
			wg.Go(func() {
				got := sendRequestAndReleaseStream(f.acquireUpstreamStream(h, nil), "/slow")
				if _, err := strconv.Atoi(got); err != nil {
					f.t.Errorf("the request failed: %s", got)
				}
			})
		}
		synctest.Wait()
		want := 250 - min(250, 100*int64(maxConnections))
		if got := f.cluster.Stats.PendingActive.Load(); got != want {
			f.t.Errorf("%d requests are waiting for a stream, want %d", got, want)
		}
		wg.Wait()
		conns = len(f.tunnels)
	})
	return conns
}

// startHTTP2Backend starts an h2c server that responds with 200, and returns its
// address.
func startHTTP2Backend(t *testing.T) string {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}
