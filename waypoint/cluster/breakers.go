package cluster

import (
	"context"
	"errors"
	"fmt"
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

// ErrMaxRequests is the [ErrOverflow] of the max_requests circuit breaker.
var ErrMaxRequests = fmt.Errorf("%w: max_requests reached", ErrOverflow)

// noCircuitBreakerLimit is the value that istiod sends for a circuit breaker
// without a limit.
const noCircuitBreakerLimit = math.MaxUint32

// incrementWithinLimit increments the counter active unless the result would
// exceed limit, and reports whether it did.
func incrementWithinLimit(active *atomic.Int64, limit uint32) bool {
	if limit == noCircuitBreakerLimit {
		active.Add(1)
		return true
	}
	// Adding first and undoing it could reject another request in between.
	for n := active.Load(); n < int64(limit); n = active.Load() {
		if active.CompareAndSwap(n, n+1) {
			return true
		}
	}
	return false
}

// An admission counts one request against its cluster's circuit breakers until
// it has a stream. As in Envoy, the request counts against max_pending_requests
// while it has no connection, and against max_requests from then on.
//
// A nil admission counts nothing. Only end may be called concurrently.
type admission struct {
	host  *Host
	state atomic.Int32
}

// The states of an admission.
const (
	admissionNew      int32 = iota
	admissionPending        // counted in Stats.PendingActive
	admissionActive         // counted in Stats.StreamsActive
	admissionAttached       // the stream has taken over the count
	admissionEnded
)

// errAbandoned means that the request no longer waits for a stream.
var errAbandoned = errors.New("request was abandoned")

// moveTo counts the request as pending or active, and frees its previous count.
func (a *admission) moveTo(next int32) error {
	prev := a.state.Load()
	c := a.host.cluster
	limits := &c.Config().CircuitBreakers
	counter, limit, overflow := &c.Stats.StreamsActive, limits.MaxRequests, ErrMaxRequests
	if next == admissionPending {
		counter = &c.Stats.PendingActive
		limit = limits.MaxPending
		overflow = ErrOverflow
	}
	switch {
	case prev == next:
		return nil
	case prev == admissionEnded:
		return errAbandoned
	case !incrementWithinLimit(counter, limit):
		return overflow
	case !a.state.CompareAndSwap(prev, next):
		counter.Add(-1)
		return errAbandoned
	}
	a.uncount(prev)
	if prev == admissionNew {
		a.host.countRequest()
	}
	return nil
}

func (a *admission) uncount(state int32) {
	switch stats := &a.host.cluster.Stats; state {
	case admissionPending:
		stats.PendingActive.Add(-1)
	case admissionActive:
		stats.StreamsActive.Add(-1)
	}
}

// awaitConn counts a request whose connection is being dialed. In Envoy, a
// tunnel is connected at once, and buffers the request until it is open. Such a
// request is therefore not pending, unless a TLS handshake follows.
func (a *admission) awaitConn() error {
	if a == nil {
		return nil
	}
	if hops := a.host.Endpoint().Hops; isTunneled(hops) && hops[len(hops)-1].TLS == nil {
		return a.moveTo(admissionActive)
	}
	return a.moveTo(admissionPending)
}

// attach counts a request that is about to get a stream. If it succeeds, the
// stream's end must call [Host.endStream].
func (a *admission) attach() error {
	if a == nil {
		return nil
	}
	err := a.moveTo(admissionActive)
	if err == nil && !a.state.CompareAndSwap(admissionActive, admissionAttached) {
		return errAbandoned
	}
	return err
}

// end frees the count of a request that did not get a stream.
func (a *admission) end() { a.uncount(a.state.Swap(admissionEnded)) }

// endStream frees the count that [admission.attach] took.
func (h *Host) endStream() { h.cluster.Stats.StreamsActive.Add(-1) }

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
	h.countRequest()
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
// [Cluster.EndRetry] when the attempt has failed or has response headers.
//
// A retry budget allows a percentage of the active and pending requests, but at
// least min_retry_concurrency.
func (c *Cluster) TryBeginRetry() bool {
	limits := &c.Config().CircuitBreakers
	limit := limits.MaxRetries
	if b := limits.RetryBudget; b != nil {
		active := max(c.Stats.StreamsActive.Load()+c.Stats.PendingActive.Load(), 0)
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
// returns false if the cluster has reached max_connections. As in Envoy, the
// first connection of a pool is always allowed, because connections to other
// hosts or with another protocol cannot serve its requests.
func (h *Host) reserveConnection(first bool) bool {
	limit := int64(h.cluster.Config().CircuitBreakers.MaxConnections) + max(h.cluster.retiredConns.Load(), 0)
	if first || limit > noCircuitBreakerLimit {
		limit = noCircuitBreakerLimit
	}
	if !incrementWithinLimit(&h.cluster.Stats.ConnectionsActive, uint32(limit)) {
		return false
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
	host    *Host
	poolKey *PoolKey
	wakeup  chan struct{}
	failed  chan error // receives the error of another request's dial
}

// pendingRequestPollInterval is how often a request that is waiting for an
// upstream connection checks again for free capacity. Polling is needed because
// some capacity becomes free without a notification. For example, an HTTP/2
// stream may end shortly after its request has released it.
const pendingRequestPollInterval = 100 * time.Millisecond

// waitForConnection queues the request a because the cluster has reached
// max_connections. Whenever a connection may have become free, it calls try to
// acquire a stream. It returns the first result other than
// errMaxConnectionsReached, or the error of a dial with the same host and pool
// key. If max_pending_requests are already waiting, it returns [ErrOverflow].
func (c *Cluster) waitForConnection(
	ctx context.Context, a *admission, k *PoolKey, try func() (Lease, error),
) (Lease, error) {
	if err := a.moveTo(admissionPending); err != nil {
		return Lease{}, err
	}
	h := a.host
	w := &pendingRequest{host: h, poolKey: k, wakeup: make(chan struct{}, 1), failed: make(chan error, 1)}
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
		// This request may have used up a wakeup, or dialed a connection with
		// room for others.
		q.wakeOldestForHost(h)
	}()
	poll := time.Tick(pendingRequestPollInterval)
	for {
		if len(w.failed) > 0 {
			return Lease{}, <-w.failed
		}
		// Try before waiting, because capacity may have been freed before the
		// request was queued. Later changes signal w.wakeup.
		if l, err := try(); !errors.Is(err, errMaxConnectionsReached) {
			return l, err
		}
		// The request may have waited for a connection that had no room for it.
		if err := a.moveTo(admissionPending); err != nil {
			return Lease{}, err
		}
		select {
		case err := <-w.failed:
			return Lease{}, err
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

// failAll gives the error of a dial to the requests that wait for a connection
// to h with the key k, as Envoy does. Otherwise they would dial in turn, and the
// tenth request to a silent endpoint would wait for ten connect timeouts.
func (q *pendingRequestQueue) failAll(h *Host, k *PoolKey, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, w := range q.waiters {
		if w.host == h && equalPoolKeys(w.poolKey, k) && len(w.failed) == 0 {
			w.failed <- err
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
