package cluster

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// ErrOverflow is returned when a circuit breaker rejects a request, which
// results in a 503 with the response flag UO. The overflow has already been
// counted in [Stats].
var ErrOverflow = errors.New("circuit breaker overflow")

// noCircuitBreakerLimit is the value that istiod sends for a circuit breaker
// without a limit.
const noCircuitBreakerLimit = math.MaxUint32

// incrementWithinLimit increments the counter active unless the result would
// exceed limit, and reports whether it did.
func incrementWithinLimit(active *atomic.Int64, limit uint32) bool {
	if active.Add(1) > int64(limit) && limit != noCircuitBreakerLimit {
		active.Add(-1)
		return false
	}
	return true
}

// TryBeginRequest counts a request to the host as in flight, subject to the
// cluster's max_requests circuit breaker. It returns false if that limit is
// reached. If it returns true, the caller must call [Host.EndRequest].
func (h *Host) TryBeginRequest() bool {
	c := h.cluster
	limit := c.Config().CircuitBreakers.MaxRequests
	if limit != noCircuitBreakerLimit {
		// As in Envoy, a queued request counts only against max_pending_requests.
		limit = uint32(min(int64(limit)+c.Stats.PendingActive.Load(), noCircuitBreakerLimit))
	}
	if !incrementWithinLimit(&c.Stats.RequestsActive, limit) {
		c.Stats.RequestOverflows.Add(1)
		return false
	}
	h.inFlightCount.Add(1)
	c.Stats.RequestsTotal.Add(1)
	h.Stats.RequestsTotal.Add(1)
	c.startLivenessCheck()
	return true
}

// TryBeginTCPSession counts a proxied TCP connection to the host as active. It
// returns false if the cluster has reached max_connections. If it returns true,
// the caller must call [Host.EndTCPSession].
func (h *Host) TryBeginTCPSession() bool {
	c := h.cluster
	if !incrementWithinLimit(&c.Stats.ConnectionsActive, c.Config().CircuitBreakers.MaxConnections) {
		c.Stats.TCPSessionOverflows.Add(1)
		return false
	}
	c.Stats.ConnectionsTotal.Add(1)
	h.Stats.ConnectTotal.Add(1)
	h.Stats.ConnectActive.Add(1)
	h.BeginRequest()
	return true
}

// EndTCPSession marks the end of a proxied TCP connection that
// [Host.TryBeginTCPSession] counted as active.
func (h *Host) EndTCPSession() {
	h.EndRequest()
	h.releaseConnection()
}

// TryBeginRetry counts a retry. It returns false if max_retries are in flight
// or the retry budget is exhausted. If it returns true, the caller must call
// [Cluster.EndRetry] when the attempt is over.
//
// A retry budget allows a percentage of the active and pending requests, but at
// least min_retry_concurrency.
func (c *Cluster) TryBeginRetry() bool {
	limits := &c.Config().CircuitBreakers
	limit := limits.MaxRetries
	if b := limits.RetryBudget; b != nil {
		active := max(c.Stats.RequestsActive.Load()+c.Stats.PendingActive.Load(), 0)
		limit = max(uint32(min(float64(active)*b.Percent/100, noCircuitBreakerLimit)), b.MinConcurrency)
	}
	if !incrementWithinLimit(&c.Stats.RetriesActive, limit) {
		c.Stats.RetryOverflows.Add(1)
		return false
	}
	c.Stats.RetriesTotal.Add(1)
	return true
}

// EndRetry ends a retry counted by [Cluster.TryBeginRetry].
func (c *Cluster) EndRetry() { c.Stats.RetriesActive.Add(-1) }

// errMaxConnectionsReached means that the cluster has reached max_connections.
var errMaxConnectionsReached = errors.New("max_connections reached")

// reserveConnection counts a connection to h that is about to be dialed. It
// returns false if the cluster has reached max_connections. As in Envoy, a host
// with no connections may always have one, because connections to other hosts
// cannot serve its requests.
func (h *Host) reserveConnection() bool {
	c := h.cluster
	if !incrementWithinLimit(&c.Stats.ConnectionsActive, c.Config().CircuitBreakers.MaxConnections) {
		if !h.Stats.ConnectActive.CompareAndSwap(0, 1) {
			return false
		}
		c.Stats.ConnectionsActive.Add(1)
		return true
	}
	h.Stats.ConnectActive.Add(1)
	return true
}

// A pendingRequestQueue holds a cluster's requests that are waiting for a
// connection, in arrival order.
type pendingRequestQueue struct {
	mu      sync.Mutex
	waiters []*pendingRequest
}

type pendingRequest struct {
	host   *Host
	wakeup chan struct{}
}

// pendingRequestPollInterval is how often a request that is waiting for an
// upstream connection checks again for free capacity. Polling is needed because
// some capacity becomes free without a notification. For example, an HTTP/2
// stream may end shortly after its request has released it.
const pendingRequestPollInterval = 100 * time.Millisecond

// waitForConnection queues a request for the host h because the cluster has
// reached max_connections. Whenever a connection may have become free, it calls
// the given function to try to acquire a stream. It returns the first result
// other than errMaxConnectionsReached. If max_pending_requests are already
// waiting, it returns [ErrOverflow].
func (c *Cluster) waitForConnection(ctx context.Context, h *Host, try func() (Lease, error)) (Lease, error) {
	if !incrementWithinLimit(&c.Stats.PendingActive, c.Config().CircuitBreakers.MaxPending) {
		c.Stats.RequestOverflows.Add(1)
		return Lease{}, ErrOverflow
	}
	defer c.Stats.PendingActive.Add(-1)
	w := &pendingRequest{host: h, wakeup: make(chan struct{}, 1)}
	q := &c.pendingRequests
	q.mu.Lock()
	q.waiters = append(q.waiters, w)
	q.mu.Unlock()
	defer func() {
		q.mu.Lock()
		if i := slices.Index(q.waiters, w); i >= 0 {
			q.waiters = slices.Delete(q.waiters, i, i+1)
		}
		q.mu.Unlock()
		select {
		case <-w.wakeup: // pass an unused wakeup to another waiter
			q.wakeOldestForHost(h)
		default:
		}
	}()
	poll := time.Tick(pendingRequestPollInterval)
	for {
		// Try before waiting, because capacity may have been freed before the
		// request was queued. Later changes signal w.ready.
		if l, err := try(); !errors.Is(err, errMaxConnectionsReached) {
			return l, err
		}
		select {
		case <-w.wakeup:
		case <-poll:
			if h.shouldSkipDial() {
				return Lease{}, ErrHostUnreachable
			}
		case <-ctx.Done():
			return Lease{}, poolWaitError(ctx)
		}
	}
}

// wakePendingRequest wakes one request that is waiting for an upstream
// connection. It is called when the host h has free capacity again. If no
// request is waiting, the only cost is an atomic load of the counter
// PendingActive. No wakeup is lost, because a request increments the counter
// before its last check for capacity.
func (c *Cluster) wakePendingRequest(h *Host) {
	if c.Stats.PendingActive.Load() > 0 {
		c.pendingRequests.wakeOldestForHost(h)
	}
}

// wakeOldestForHost wakes the oldest queued request that is waiting for a
// connection to the host h. If no request is waiting for h, it wakes the oldest
// request in the queue.
func (q *pendingRequestQueue) wakeOldestForHost(h *Host) {
	q.mu.Lock()
	defer q.mu.Unlock()
	var first *pendingRequest
	for _, w := range q.waiters {
		if len(w.wakeup) > 0 {
			continue // already woken
		}
		if w.host == h {
			first = w
			break
		}
		if first == nil {
			first = w
		}
	}
	if first != nil {
		// The send cannot block, because the channel is empty and only
		// wakeOldestForHost sends, while holding the lock.
		first.wakeup <- struct{}{}
	}
}
