package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// sendBurst sends n concurrent requests that each hold their stream for a
// second, and returns their errors.
func (f *fakeKubernetesNode) sendBurst(n int) []error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() {
			l, err := f.cluster.AcquireUpstreamStream(context.Background(), &PickContext{}, message.HTTP11, nil)
			if errs[i] = err; err == nil {
				time.Sleep(time.Second)
				sendRequestAndReleaseStream(&l, "/")
				l.Host.EndRequest()
			}
		})
	}
	wg.Wait()
	return errs
}

func countErrors(errs []error, target error) (n int) {
	for _, err := range errs {
		if errors.Is(err, target) {
			n++
		}
	}
	return n
}

// TestBurstsAroundCircuitBreakerLimits verifies that a request counts against
// max_requests only if there is a connection for it, and against
// max_pending_requests otherwise. Each burst meets both an empty and a warm
// pool.
func TestBurstsAroundCircuitBreakerLimits(t *testing.T) {
	const conns = 2
	for _, streams := range []int{1, 3} {
		capacity := conns * streams
		for _, perConn := range []uint32{0, 1, 7} {
			if streams > 1 && perConn == 1 {
				continue // the same as one stream
			}
			for _, c := range []struct{ burst, requests, pending, wantOverflows int }{
				{burst: 40, requests: capacity, pending: 40},
				{burst: 40, requests: capacity + 4, pending: 40},
				{burst: capacity, requests: capacity, pending: 0},
				{burst: capacity, requests: capacity - 1, pending: 40, wantOverflows: 1},
				{burst: capacity + 4, requests: capacity, pending: 5},
				{burst: capacity + 5, requests: capacity, pending: 5},
				{burst: capacity + 6, requests: capacity, pending: 5, wantOverflows: 1},
			} {
				cfg := compiled.Cluster{
					HTTP2:       compiled.HTTP2Settings{MaxConcurrentStreams: uint32(streams)},
					MaxRequests: perConn,
					CircuitBreakers: compiled.CircuitBreakers{
						MaxConnections: conns,
						MaxRequests:    uint32(c.requests),
						MaxPending:     uint32(c.pending),
					},
				}
				if streams > 1 {
					cfg.Protocol = compiled.UpstreamHTTP2
				}
				t.Run(fmt.Sprintf("%d streams, %d per connection, %+v", streams, perConn, c), func(t *testing.T) {
					runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, _ *Host) {
						f.setTunnelBehavior(10*time.Millisecond, false)
						checkBurst(f, c.burst, c.wantOverflows)
						if perConn != 7 { // a used connection would have fewer streams left
							checkBurst(f, c.burst, c.wantOverflows)
						}
					})
				})
			}
		}
	}
}

func checkBurst(f *fakeKubernetesNode, size, wantOverflows int) {
	f.t.Helper()
	stats := &f.cluster.Stats
	overflows, total := stats.RequestOverflows.Load(), stats.RequestsTotal.Load()
	errs := f.sendBurst(size)
	synctest.Wait()
	if got := countErrors(errs, nil); got != size-wantOverflows || countErrors(errs, ErrOverflow) != wantOverflows {
		f.t.Errorf("%d of %d requests succeeded, want %d overflows: %v", got, size, wantOverflows, errors.Join(errs...))
	}
	if got := int(stats.RequestOverflows.Load() - overflows); got != wantOverflows {
		f.t.Errorf("counted %d overflows, want %d", got, wantOverflows)
	}
	if got := int(stats.RequestsTotal.Load() - total); got != size-wantOverflows {
		f.t.Errorf("counted %d requests, want %d", got, size-wantOverflows)
	}
	if got := stats.StreamsActive.Load(); got != 0 {
		f.t.Errorf("StreamsActive after the burst = %d, want 0", got)
	}
}

// TestDirectDialCountsAsPending verifies that a request is pending while it
// dials an endpoint outside the mesh.
func TestDirectDialCountsAsPending(t *testing.T) {
	cfg := compiled.Cluster{CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 9, MaxPending: 2, MaxRequests: 9}}
	withLivenessFixture(t, cfg, func(f *livenessFixture) {
		f.setDialResult(100*time.Millisecond, nil)
		errs := make([]error, 3)
		var wg sync.WaitGroup
		for i := range errs {
			wg.Go(func() {
				var l Lease
				l, errs[i] = f.hostUnderTest.AcquireStream(context.Background(), message.HTTP11, nil)
				if errs[i] == nil {
					l.releaseUnused()
				}
			})
		}
		wg.Wait()
		if countErrors(errs, nil) != 2 || countErrors(errs, ErrOverflow) != 1 {
			t.Errorf("errors = %v, want one overflow", errs)
		}
	})
}

// TestOverflowDoesNotEjectEndpoint verifies that a full queue does not count as
// a failure of the endpoint.
func TestOverflowDoesNotEjectEndpoint(t *testing.T) {
	cfg := compiled.Cluster{
		Outlier: &compiled.OutlierDetection{
			Consecutive5xx:        1,
			EnforceConsecutive5xx: 100,
			MaxEjectionPercent:    100,
			Interval:              time.Minute,
			BaseEjectionTime:      time.Minute,
			MaxEjectionTime:       time.Minute,
		},
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1},
	}
	runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
		checkBurst(f, 3, 2)
		if h.Ejected() {
			f.t.Error("Ejected() = true, want false")
		}
	})
}

// TestIdleConnectionDoesNotBlockOtherProtocol verifies that max_connections
// allows one connection for each protocol.
func TestIdleConnectionDoesNotBlockOtherProtocol(t *testing.T) {
	cfg := compiled.Cluster{
		Protocol:        compiled.UseDownstream,
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1},
	}
	for _, order := range [][]message.Version{{message.HTTP11, message.HTTP2}, {message.HTTP2, message.HTTP11}} {
		runWithFakeKubernetesNode(t, cfg, func(f *fakeKubernetesNode, h *Host) {
			for _, v := range order {
				l, err := h.AcquireStream(context.Background(), v, nil)
				if err != nil {
					f.t.Fatalf("%v: AcquireStream(%v) failed: %v", order, v, err)
				}
				sendRequestAndReleaseStream(&l, "/")
			}
		})
	}
}

// TestRequestsShareOneConnectTimeout verifies that all requests to a silent
// endpoint fail at the first connect timeout, whether they wait for a shared
// dial or for max_connections, and that nothing dials afterward.
func TestRequestsShareOneConnectTimeout(t *testing.T) {
	for _, conns := range []uint32{1, 2, noCircuitBreakerLimit} {
		for _, streams := range []uint32{0, 3} {
			cfg := compiled.Cluster{
				ConnectTimeout:  10 * time.Second,
				HTTP2:           compiled.HTTP2Settings{MaxConcurrentStreams: streams},
				CircuitBreakers: compiled.CircuitBreakers{MaxConnections: conns, MaxPending: 100},
			}
			withBothHTTPVersions(t, cfg, func(f *fakeKubernetesNode, h *Host) {
				f.setTunnelBehavior(time.Minute, false)
				for range 50 {
					f.abandonDial(h)
				}
				start := time.Now()
				for _, err := range f.sendBurst(10) {
					if ce, ok := errors.AsType[*ConnectError](err); !ok || !ce.TimedOut {
						f.t.Errorf("%d connections, %d streams: error = %v, want a connect timeout", conns, streams, err)
					}
				}
				if took := time.Since(start); took > h.ConnectTimeout() {
					f.t.Errorf("%d connections, %d streams: the requests took %v, want at most 10s", conns, streams, took)
				}
				time.Sleep(100 * time.Millisecond) // the abandoned dials started one after another
				if n := f.cluster.activeDials.Load() + h.abandonedDials.Load(); n != 0 {
					f.t.Errorf("%d connections, %d streams: %d dials continue, want 0", conns, streams, n)
				}
				if n := f.cluster.Stats.StreamsActive.Load(); n != 0 {
					f.t.Errorf("%d connections, %d streams: StreamsActive = %d, want 0", conns, streams, n)
				}
			})
		}
	}
}

// TestTunnelSurvivesDeadPooledConnection verifies that a tunnel moves to a new
// connection if the pooled one is lost before the response to CONNECT.
func TestTunnelSurvivesDeadPooledConnection(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		_ = f.openTunnel(h).Close()
		synctest.Wait()
		dead := f.clientConns[0]
		dead.dropsAll.Store(true)
		time.AfterFunc(time.Millisecond, func() { _ = dead.Close() })
		f.openTunnel(h)
		f.checkHBONEConnCounts(2, 1, 1)
	})
}
