package cluster

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestMaxConnectionsLimitsSessions(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints:       makeEndpoints(1),
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1},
	})
	h := c.Hosts()[0]
	if !h.TryBeginTCPSession() {
		t.Error("limit of one: TryBeginTCPSession() = false, want true")
	}
	if h.TryBeginTCPSession() {
		t.Error("limit of one: second TryBeginTCPSession() = true, want false")
	}
	if got := c.Stats.TCPSessionOverflows.Load(); got != 1 {
		t.Errorf("limit of one: Stats.TCPSessionOverflows = %v, want 1", got)
	}
	h.EndTCPSession()
	if got := h.InFlightCount(); got != 0 {
		t.Errorf("after the session: InFlightCount() = %v, want 0", got)
	}
	if got := c.Stats.ConnectionsActive.Load(); got != 0 {
		t.Errorf("after the session: Stats.ConnectionsActive = %v, want 0", got)
	}
	if got := h.Stats.ConnectActive.Load(); got != 0 {
		t.Errorf("after the session: Stats.ConnectActive = %v, want 0", got)
	}
	if !h.TryBeginTCPSession() {
		t.Error("after the session: TryBeginTCPSession() = false, want true")
	}
}

func TestMaxRetries(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints:       makeEndpoints(1),
		CircuitBreakers: compiled.CircuitBreakers{MaxRetries: 1, MaxRequests: noCircuitBreakerLimit},
	})
	if !c.TryBeginRetry() {
		t.Error("limit of one: TryBeginRetry() = false, want true")
	}
	if c.TryBeginRetry() {
		t.Error("limit of one: second TryBeginRetry() = true, want false")
	}
	if got := c.Stats.RetriesTotal.Load(); got != 1 {
		t.Errorf("limit of one: Stats.RetriesTotal = %v, want 1", got)
	}
	if got := c.Stats.RetryOverflows.Load(); got != 1 {
		t.Errorf("limit of one: Stats.RetryOverflows = %v, want 1", got)
	}
	c.EndRetry()
	if !c.TryBeginRetry() {
		t.Error("TryBeginRetry() after a retry ended = false, want true")
	}
}

func TestRetryBudget(t *testing.T) {
	_, c := newSingleCluster(t,
		&compiled.Cluster{
			Endpoints: makeEndpoints(1),
			CircuitBreakers: compiled.CircuitBreakers{
				MaxRequests: noCircuitBreakerLimit,
				MaxRetries:  1,
				RetryBudget: &compiled.RetryBudget{Percent: 20, MinConcurrency: 3},
			},
		})
	retries := func() (n int) {
		for c.TryBeginRetry() {
			n++
		}
		for range n {
			c.EndRetry()
		}
		return n
	}
	if n := retries(); n != 3 {
		t.Errorf("nothing in flight: %d retries, want min_retry_concurrency 3", n)
	}
	c.Stats.StreamsActive.Add(50)
	if n := retries(); n != 10 {
		t.Errorf("50 requests in flight: %d retries, want 20 percent", n)
	}
}

// startHTTP1Backend starts a server that responds to each request after a short
// delay. It returns the address and a counter of the peak number of open
// connections.
func startHTTP1Backend(t *testing.T) (addr string, peakConns *atomic.Int64) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	peakConns = &atomic.Int64{}
	var open atomic.Int64
	var wg sync.WaitGroup
	t.Cleanup(func() {
		_ = l.Close()
		wg.Wait()
	})
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			if n := open.Add(1); n > peakConns.Load() {
				peakConns.Store(n)
			}
			wg.Add(1)
			go func() {
				defer wg.Done()
				defer open.Add(-1)
				defer func() { _ = c.Close() }()
				for r := bufio.NewReader(c); ; {
					if _, err := http.ReadRequest(r); err != nil {
						return
					}
					time.Sleep(5 * time.Millisecond)
					if _, err := c.Write([]byte("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")); err != nil {
						return
					}
				}
			}()
		}
	}()
	return l.Addr().String(), peakConns
}

func sendGet(h *Host) error { return sendGETWithPoolKey(h, nil) }

func sendGETWithPoolKey(h *Host, k *PoolKey) error {
	l, ok := h.TryAcquireStream(message.HTTP11, k)
	if !ok {
		var err error
		if l, err = h.AcquireStream(context.Background(), message.HTTP11, k); err != nil {
			return err
		}
	}
	defer l.Release()
	err := l.Stream.WriteHead(&message.Head{Method: "GET", Scheme: "http", Authority: "a", Path: "/"}, true)
	if err != nil {
		return err
	}
	if err := l.Stream.Flush(); err != nil {
		return err
	}
	var resp message.Head
	end, err := l.Stream.ReadHead(&resp)
	if err == nil && !end {
		_, err = l.Stream.Read(make([]byte, 1))
		if err != nil && err.Error() == "EOF" {
			err = nil
		}
	}
	return err
}

// TestMaxConnections verifies that forty requests share two connections, and
// wait when both are busy.
func TestMaxConnections(t *testing.T) {
	addr, peakConns := startHTTP1Backend(t)
	_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: []*compiled.Endpoint{newTestEndpoint(addr, 1, 0, 0)},
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: 2,
			MaxPending:     100,
			MaxRequests:    noCircuitBreakerLimit,
		}})
	var wg sync.WaitGroup
	for range 40 {
		wg.Add(1)
		go func() {
			defer wg.Done()
			if err := sendGet(c.Hosts()[0]); err != nil {
				t.Error(err)
			}
		}()
	}
	wg.Wait()
	if peakConns.Load() != 2 || c.Stats.ConnectionsTotal.Load() != 2 {
		t.Errorf("%d connections at the same time, %d in all, want 2", peakConns.Load(),
			c.Stats.ConnectionsTotal.Load())
	}
	if c.Stats.PendingActive.Load() != 0 || c.Stats.RequestOverflows.Load() != 0 {
		t.Errorf("got %d pending requests and %d overflows, want none",
			c.Stats.PendingActive.Load(), c.Stats.RequestOverflows.Load())
	}
}

func TestMaxPendingRequests(t *testing.T) {
	addr, _ := startHTTP1Backend(t)
	_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: []*compiled.Endpoint{newTestEndpoint(addr, 1, 0, 0)},
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: 1,
			MaxPending:     1,
			MaxRequests:    noCircuitBreakerLimit,
		}})
	h := c.Hosts()[0]
	l, err := h.AcquireStream(context.Background(), message.HTTP11, nil)
	testutil.NoError(t, err)
	ctx, cancel := context.WithCancelCause(context.Background())
	waiting := make(chan error)
	go func() {
		_, err := h.AcquireStream(ctx, message.HTTP11, nil)
		waiting <- err
	}()
	testutil.WaitFor(t, "a pending request", func() bool { return c.Stats.PendingActive.Load() > 0 })
	_, err = h.AcquireStream(context.Background(), message.HTTP11, nil)
	if !errors.Is(err, ErrOverflow) || c.Stats.RequestOverflows.Load() != 1 {
		t.Errorf("second pending AcquireStream() = %v, want a counted ErrOverflow", err)
	}
	gone := errors.New("the client has gone")
	cancel(gone)
	if err := <-waiting; !errors.Is(err, gone) {
		t.Errorf("pending AcquireStream() = %v, want %v", err, gone)
	}
	l.Release()
	if n := c.Stats.ConnectionsActive.Load(); n != 1 { // the unused connection is pooled
		t.Errorf("ConnectionsActive = %d, want 1", n)
	}
}

// TestConnectionLimitAllowsOnePerHost verifies that connections to one host do
// not prevent another host from getting its first connection.
func TestConnectionLimitAllowsOnePerHost(t *testing.T) {
	a, _ := startHTTP1Backend(t)
	b, _ := startHTTP1Backend(t)
	_, c := newSingleCluster(t,
		&compiled.Cluster{Endpoints: []*compiled.Endpoint{newTestEndpoint(a, 1, 0, 0), newTestEndpoint(b, 1, 0, 0)},
			CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1, MaxPending: 1, MaxRequests: 1}})
	for _, h := range c.Hosts() {
		if err := sendGet(h); err != nil {
			t.Errorf("GET to %s failed: %v", h.EndpointKey, err)
		}
	}
}

// TestMaxRequestsPerConnection verifies that a connection closes after its last
// allowed request and makes room for a new one. Istio's circuit breaking
// documentation starts with limits like these.
func TestMaxRequestsPerConnection(t *testing.T) {
	for name, protocol := range map[string]compiled.Protocol{
		"HTTP/1.1": compiled.UpstreamHTTP1, "HTTP/2": compiled.UpstreamHTTP2,
	} {
		t.Run(name, func(t *testing.T) {
			addr := startHTTP2Backend(t)
			if protocol == compiled.UpstreamHTTP1 {
				addr, _ = startHTTP1Backend(t)
			}
			_, c := newSingleCluster(t, &compiled.Cluster{
				Protocol:    protocol,
				Endpoints:   []*compiled.Endpoint{newTestEndpoint(addr, 1, 0, 0)},
				MaxRequests: 2,
				CircuitBreakers: compiled.CircuitBreakers{
					MaxConnections: 1,
					MaxPending:     1,
					MaxRequests:    noCircuitBreakerLimit,
				},
			})
			const requests = 10
			done := make(chan error, 1)
			go func() {
				for range requests {
					if err := sendGet(c.Hosts()[0]); err != nil {
						done <- err
						return
					}
				}
				done <- nil
			}()
			select {
			case err := <-done:
				if err != nil {
					t.Error(err)
				}
			case <-time.After(testutil.WaitLimit):
				t.Fatal("timed out waiting for a request, want it sent on a new connection")
			}
			if n := c.Stats.ConnectionsTotal.Load(); n != requests/2 {
				t.Errorf("got %d connections for %d requests, want %v", n, requests, requests/2)
			}
		})
	}
}
