package exchange

import (
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A relay passes a request body from the pump to the current upstream attempt,
// and keeps what has passed so that a retry can replay it.
//
// The pump reads from the client for as long as the body lasts, across all
// attempts. It pauses from the decision to retry until the next attempt has
// caught up, so the kept bytes cannot outgrow their limit in that time.
type relay struct {
	// mu guards the other fields. It is not held during a write, so the
	// request's goroutine can decide on a retry while a write is blocked.
	mu      sync.Mutex
	changed sync.Cond // a write, a replay or a pause has ended

	upstream    message.Stream // nil between attempts and after a failed write
	writing     bool           // the pump is writing to upstream
	replaying   bool           // the kept bytes are being written to upstream
	paused      bool           // a retry is about to need the kept bytes
	writeFailed bool           // as a blocked write does when the request ends
	readFailed  bool           // the body will never be complete

	// The kept bytes are prefix, which filters read before the first attempt,
	// followed by chunks.
	prefix    []byte
	chunks    message.ChunkList
	held      reservation // for prefix
	reserved  int         // bytes of the retry budget, for chunks
	budget    clientBudget
	retried   *cluster.Cluster // nil if no retry policy applies
	limit     int              // most bytes to keep
	discarded bool             // no replay is possible any more
	complete  bool             // the end of the body has passed
	trailer   *header.Fields
}

// newRelay returns a relay that takes over the buffered bytes of c, and keeps
// up to limit bytes of the body for retries. If it cannot keep the body, it
// counts an abandoned retry for the cluster retried, unless that is nil.
func newRelay(c *bodyFilterChain, budget clientBudget, limit int, retried *cluster.Cluster) *relay {
	r := &relay{
		prefix:    c.buffered,
		held:      c.held,
		budget:    budget,
		retried:   retried,
		limit:     limit,
		discarded: len(c.buffered) > limit,
		complete:  c.complete,
		trailer:   c.trailer,
	}
	r.changed.L = &r.mu
	c.buffered = nil
	c.held = reservation{}
	if r.discarded {
		r.countAbandoned(&budget.proxy.Stats.BodiesTooLarge)
	}
	return r
}

// attach makes upstream the destination of the body. The caller must then call
// replay, which may block, on any goroutine.
func (r *relay) attach(upstream message.Stream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.upstream = upstream
	r.writeFailed = false
	r.replaying = true
	r.paused = false
	if r.readFailed {
		r.resetUpstreamLocked(message.Cancel)
	}
}

// replay writes the kept bytes to the attached stream.
func (r *relay) replay() {
	r.mu.Lock()
	upstream := r.upstream
	r.mu.Unlock()

	// The kept bytes do not change while replaying is set.
	var err error
	if upstream != nil {
		err = r.writeKept(upstream)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.replaying = false
	r.finishWriteLocked(err)
	if r.discarded {
		r.discardLocked()
	}
}

func (r *relay) writeKept(upstream message.Stream) error {
	if len(r.prefix) > 0 {
		if _, err := upstream.Write(r.prefix); err != nil {
			return err
		}
	}
	if err := r.chunks.CopyTo(upstream); err != nil {
		return err
	}
	switch {
	case r.complete:
		return upstream.CloseWrite(r.trailer)
	case len(r.prefix)+r.chunks.Len() > 0:
		return upstream.Flush()
	}
	return nil
}

// send keeps c, writes it to the current attempt if there is one, and frees it.
// from is the filter chain that c has passed, and source is its reader.
//
// Write errors are not returned, because the same failure surfaces when the
// proxy reads the upstream's response.
func (r *relay) send(c message.Chunk, from *bodyFilterChain, source bodyReader) {
	r.mu.Lock()
	for r.paused || r.replaying {
		r.changed.Wait()
	}
	r.complete = from.complete
	r.trailer = from.trailer
	r.keepLocked(c)
	upstream := r.upstream
	r.writing = upstream != nil
	r.mu.Unlock()
	if upstream == nil {
		c.Free()
		return
	}

	var err error
	defer func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.writing = false
		r.finishWriteLocked(err)
	}()
	if err = c.Send(upstream); err != nil {
		return
	}
	if from.complete {
		err = upstream.CloseWrite(from.trailer)
	} else if n, _ := source.Buffered(); n == 0 {
		err = upstream.Flush()
	}
}

func (r *relay) finishWriteLocked(err error) {
	if err != nil {
		r.upstream = nil
		r.writeFailed = true
	}
	r.changed.Broadcast()
}

// keepLocked adds c to the kept bytes, or discards them all if c does not fit.
func (r *relay) keepLocked(c message.Chunk) {
	if r.discarded || len(c.Bytes) == 0 {
		return
	}
	size := len(r.prefix) + r.chunks.Len() + len(c.Bytes)
	proxy := r.budget.proxy
	if size > r.limit {
		r.countAbandoned(&proxy.Stats.BodiesTooLarge)
		r.discardLocked()
		return
	}
	r.chunks.Keep(c)
	// The start of an unfinished body is not exempt, because thousands of
	// stalled uploads would keep that much each.
	if r.complete && size <= maxSmallBodyBytes {
		return
	}
	if !proxy.RetryBudget.TryReserve(r.budget.client, int64(r.chunks.Cap()-r.reserved)) {
		r.countAbandoned(&proxy.Stats.BodiesWithoutMemory)
		r.discardLocked()
		return
	}
	if r.reserved == 0 {
		proxy.RetryBudget.Track(r)
	}
	r.reserved = r.chunks.Cap()
}

// Abandon frees the kept bytes because memory is short.
func (r *relay) Abandon() {
	r.mu.Lock()
	defer r.mu.Unlock()
	small := r.complete && len(r.prefix)+r.chunks.Len() <= maxSmallBodyBytes
	if !small && !r.paused && !r.discarded {
		r.countAbandoned(&r.budget.proxy.Stats.BodiesWithoutMemory)
		r.discardLocked()
	}
}

// countAbandoned counts that the request has lost its retries, for the given
// reason. As in Envoy, it does not matter whether a retry would have followed.
func (r *relay) countAbandoned(reason *atomic.Uint64) {
	if r.retried != nil {
		reason.Add(1)
		r.retried.Stats.RetriesAbandoned.Add(1)
	}
}

// pause stops the pump until the next call to attach or discard. It returns
// false and does nothing if the body cannot be replayed.
func (r *relay) pause() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.paused = !r.discarded && !r.readFailed
	return r.paused
}

// discard frees the kept bytes, which rules out a retry.
func (r *relay) discard() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.discardLocked()
	r.paused = false
	r.changed.Broadcast()
}

func (r *relay) discardLocked() {
	r.discarded = true
	if r.replaying { // replay frees them
		return
	}
	r.prefix = nil
	r.chunks.Free()
	r.held.release()
	r.budget.proxy.RetryBudget.Release(r.budget.client, int64(r.reserved))
	if r.reserved > 0 {
		r.budget.proxy.RetryBudget.Untrack(r)
	}
	r.reserved = 0
}

// fail records that the rest of the body cannot be read, and resets the current
// attempt so that the endpoint does not take the body for complete.
func (r *relay) fail(code message.ResetCode) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readFailed = true
	r.resetUpstreamLocked(code)
}

func (r *relay) resetUpstreamLocked(code message.ResetCode) {
	if r.upstream != nil {
		r.upstream.Reset(code)
		r.upstream = nil
	}
}

// detach ensures that no more of the body is written to the current attempt, so
// that its stream can be released. It resets the stream unless the whole body
// has been written.
func (r *relay) detach(upstream message.Stream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.upstream = nil
	if r.writing || r.replaying || (!r.complete && !r.readFailed) {
		upstream.Reset(message.Cancel) // interrupts a blocked write
	}
	for r.writing || r.replaying {
		r.changed.Wait()
	}
}

// hasWriteFailed reports whether the last attempt failed to accept the body.
func (r *relay) hasWriteFailed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.writeFailed
}
