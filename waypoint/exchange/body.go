package exchange

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// maxSmallBodyBytes is the size limit for a small request body. If such a
// body has fully arrived, the request's own goroutine sends it upstream, and it
// is always kept for retries. Other bodies are kept only while the retry budget
// allows it.
const maxSmallBodyBytes = 64 << 10

// delayedCloseTimeout is how long an HTTP/1.1 client may take to finish sending
// a request after the response is complete, before its connection is closed. It
// corresponds to Envoy's delayed_close_timeout.
const delayedCloseTimeout = time.Second

// A requestBody forwards the request body from the client to the upstream.
//
// If a small body has already arrived, the request's goroutine sends it.
// Otherwise a background goroutine, the pump, runs [requestBody.pump] until the
// body ends. The pump then owns the filter chain, and reaches the current
// attempt through a [relay].
type requestBody struct {
	e    *exchange
	none bool // the request has no body

	bodyFilterChain
	relay    *relay // nil unless the pump was started
	pumpDone chan struct{}
	// mirrors are the mirrored requests that started before the whole body
	// arrived.
	mirrors []*mirrorBody

	// errorReply is the local reply for a body that violates its protocol or
	// that a filter rejected. It is nil while the body is valid.
	errorReply atomic.Pointer[filter.Reply]
}

func (b *requestBody) release() {
	b.bodyFilterChain.release()
	if b.relay != nil {
		b.relay.discard()
		b.relay = nil
		b.pumpDone = nil
	}
	b.none = false
	if b.errorReply.Load() != nil { // a load is cheaper than a store
		b.errorReply.Store(nil)
	}
}

// holdForRetry reports whether the body can be sent again in another attempt.
// If so, that remains true until the next call to send or discard.
func (b *requestBody) holdForRetry() bool { return b.relay == nil || b.relay.pause() }

// discard frees the bytes that were kept for retries. It is called when no
// attempt can follow, so that a long response does not keep them in memory.
func (b *requestBody) discard() {
	if b.relay != nil {
		b.relay.discard()
	} else {
		b.freeBuffer()
	}
}

// isCopyingInBackground reports whether the goroutine that copies the request
// body to the upstream is running.
func (b *requestBody) isCopyingInBackground() bool {
	if b.relay == nil {
		return false
	}
	select {
	case <-b.pumpDone:
		return false
	default:
		return true
	}
}

// send sends the available part of the request body to a new upstream stream.
// If the body is incomplete or larger than maxSmallBodyBytes, it starts a
// goroutine that copies the body.
func (b *requestBody) send(upstream message.Stream) error {
	e := b.e
	if b.relay != nil || !b.bufferComplete() || len(b.buffered) > maxSmallBodyBytes {
		// Flush the headers first, because another goroutine is the stream's
		// only writer from now on.
		err := upstream.Flush()
		b.startBackgroundCopy(upstream)
		return err
	}
	if len(b.buffered) > 0 {
		if _, err := upstream.Write(b.buffered); err != nil {
			return err
		}
	}
	e.fwd.deadlines.markClockStale() // Write may have blocked
	e.fwd.deadlines.markRequestComplete(e.fwd.deadlines.elapsed())
	return upstream.CloseWrite(b.trailer)
}

// bufferComplete reads the body into the buffer if all of it has arrived and it
// fits maxSmallBodyBytes. It never blocks, and reports whether the body has
// been read completely.
func (b *requestBody) bufferComplete() bool {
	if b.none || b.complete {
		return true
	}
	n, all := b.source().Buffered()
	if !all || n > maxSmallBodyBytes {
		return false
	}
	b.buffered = slices.Grow(b.buffered, n+1) // the read that returns io.EOF needs room too
	return b.readAll() == nil
}

// source returns the reader of the body: the downstream stream, or the
// replacement that a filter has supplied.
func (b *requestBody) source() bodyReader { return b.currentBody(b.e.downstream) }

// readAll reads a body that has fully arrived into the buffer.
func (b *requestBody) readAll() error {
	for {
		if len(b.buffered) == cap(b.buffered) {
			b.buffered = append(b.buffered, 0)[:len(b.buffered)]
		}
		n, err := b.source().Read(b.buffered[len(b.buffered):cap(b.buffered)])
		p, failed := b.processChunk(b.buffered[len(b.buffered):len(b.buffered)+n], err)
		if failed != nil {
			b.recordReadError(failed)
			return failed
		}
		b.buffered = append(b.buffered, p...) // usually copies p onto itself
		if b.complete {
			return nil
		}
	}
}

// processChunk processes the result (p, err) of one Read of the client's
// request body. It runs p through the body filters, queues the output for any
// mirrored requests, and returns the output for sending upstream. If err is
// io.EOF, it marks the body as complete and returns a nil error. Any other err
// is returned unchanged.
func (b *requestBody) processChunk(p []byte, err error) (_ []byte, failed error) {
	// Otherwise the bytes are counted when the filter that took the body reads
	// them.
	if !b.hasReplacementBody() {
		b.e.fwd.rec.BytesReceived += uint64(len(p))
	}
	if p, failed = b.filterChunk(p, err == io.EOF, b.source()); failed != nil {
		return nil, failed
	}
	for _, c := range b.mirrors {
		c.enqueue(p)
		if b.complete {
			c.markComplete(b.trailer)
		}
	}
	if err == io.EOF {
		return p, nil
	}
	return p, err
}

// startBackgroundCopy starts to copy the body to upstream, beginning with the
// bytes that have already been read.
func (b *requestBody) startBackgroundCopy(upstream message.Stream) {
	if b.relay != nil {
		b.relay.attach(upstream)
		go b.relay.replay()
		return
	}
	if b.complete {
		b.e.fwd.deadlines.markRequestComplete(time.Since(b.e.fwd.rec.Start))
	}
	b.relay = newRelay(&b.bodyFilterChain, b.e.budget(), b.retryBufferLimit(), b.retriedCluster())
	if b.errorReply.Load() != nil { // the part read earlier was invalid
		b.relay.fail(message.Cancel)
	}
	b.relay.attach(upstream)
	b.pumpDone = make(chan struct{})
	go b.pump()
}

// envoyStreamWindow is Envoy's default for initial_stream_window_size, which it
// also uses as the buffer limit of an HTTP/2 request.
const envoyStreamWindow = 16 << 20

// retryBufferLimit returns how many bytes of the body are kept so that they can
// be resent. With a retry policy, that is the request's buffer limit, as in
// Envoy. Without one, the limit is small, because the request is then resent
// only if a reused connection turns out to be closed.
func (b *requestBody) retryBufferLimit() int {
	e := b.e
	switch {
	case e.fwd.req.Upgrade != "": // the response has already started
		return 0
	case !e.fwd.retry.enabled():
		return maxSmallBodyBytes
	case e.downstream.Version() == message.HTTP2:
		return max(e.x.BodyLimit(), int(cmp.Or(e.hcm.HTTP2.InitialStreamWindow, envoyStreamWindow)))
	}
	return b.e.x.BodyLimit()
}

// retriedCluster returns the request's cluster if a retry policy needs the body,
// and nil otherwise.
func (b *requestBody) retriedCluster() *cluster.Cluster {
	if f := &b.e.fwd; f.req.Upgrade == "" && f.retry.enabled() {
		return f.cluster
	}
	return nil
}

// pump copies the body from the client until it ends or fails.
func (b *requestBody) pump() {
	defer close(b.pumpDone)
	e := b.e
	defer func() {
		// A panic in a body filter must not crash the process or make the body
		// look complete.
		if p := recover(); p != nil {
			e.fwd.proxy.Logger.Error("filter panicked while processing a request body",
				"panic", e.x.Seen.Redact(fmt.Sprint(p), e.ReceivedHeaders()), "stack", string(debug.Stack()))
			e.downstream.Reset(message.InternalError)
			b.relay.fail(message.InternalError)
		}
	}()
	defer e.fwd.deadlines.markRequestSent()
	b.relay.replay()
	for !b.complete && b.errorReply.Load() == nil {
		c, err := b.readChunk()
		out, err := b.processChunk(c.Bytes, err)
		if len(c.Bytes) > 0 {
			e.fwd.deadlines.markActivity()
		}
		c.Bytes = out
		switch {
		case b.complete:
			e.fwd.deadlines.markRequestComplete(time.Since(e.fwd.rec.Start))
		case err != nil:
			// The client disconnected or violated the protocol in the middle of
			// the body.
			c.Free()
			// A connection that closes in the middle of a request is treated
			// like a client reset.
			if r, ok := errors.AsType[*message.ResetError](err); ok && r.ConnLost {
				e.fwd.deadlines.onDownstreamReset(r)
				// No response is sent, and this is not an internal error.
				e.downstream.Reset(message.Cancel)
			}
			b.recordReadError(err)
			b.relay.fail(message.Cancel)
			return
		}
		b.relay.send(c, &b.bodyFilterChain, b.source())
	}
}

// readChunk blocks until more of the request body arrives from the client, and
// returns the new bytes. To save memory with slow clients, it uses only a small
// buffer while it waits. It needs no buffer at all if the client's stream
// supports zero-copy reads.
func (b *requestBody) readChunk() (message.Chunk, error) {
	if b.hasReplacementBody() {
		return message.ReadChunk(b.detached.replacementBody.Read, maxFilterChunkBytes)
	}
	blocks, _ := b.e.downstream.(message.ZeroCopyReader)
	if c, ok := message.ReadChunkZeroCopy(blocks, b.maxChunkSize()); ok {
		return c, nil
	}
	available, _ := b.e.downstream.Buffered()
	return message.ReadChunk(b.e.downstream.Read, available)
}

// recordReadError records an error from reading the request body, if err is not
// nil. It must be called before the upstream stream is reset, because the
// goroutine that sees the reset looks up its cause.
func (b *requestBody) recordReadError(err error) {
	if err == nil || errors.Is(err, errReadAfterEnd) || b.errorReply.Load() != nil {
		return
	}
	reset, isReset := errors.AsType[*message.ResetError](err)
	m := message.AsMalformed(err)
	if m != nil && !isReset {
		b.errorReply.Store(new(b.e.malformedReply(m)))
	} else if r, ok := errors.AsType[*filter.Reply](err); ok {
		b.errorReply.Store(r)
	} else if errors.Is(err, errNoMemory) {
		b.errorReply.Store(new(endReasonOverloaded.localReply()))
	} else if b.filterFailed {
		b.errorReply.Store(new(endReasonFilterError.explainedReply(err.Error())))
	} else if isReset && (reset.ResetByPeer || reset.ConnLost || m != nil || errors.Is(reset, message.ErrEvicted)) &&
		// A timeout also interrupts the read, but is not a client reset.
		b.e.fwd.deadlines.expiredTimeout() == nil {
		// The reader may see the reset before the connection's OnReset callback
		// runs.
		b.e.fwd.deadlines.onDownstreamReset(reset)
	}
}

// isPartiallyRead reports whether the proxy has read only part of the request
// body and does not need the rest, which the client is still sending. In that
// case Envoy closes an HTTP/1.1 connection after the response.
func (b *requestBody) isPartiallyRead() bool {
	switch {
	case b.none:
		return false
	case b.detached != nil:
		return !b.detached.hasSourceReachedEOF()
	case b.isCopyingInBackground(), b.filterFailed:
		return true
	case b.relay != nil:
		return false
	case b.complete || (len(b.buffered) == 0 && !b.truncated): // the codec handles an unread body
		return false
	}
	_, all := b.e.downstream.Buffered()
	return !all
}

// stopBackgroundCopy stops the goroutine that copies the request body, when the
// exchange has ended. If the response completed before the request, an HTTP/1.1
// client gets a short time to finish sending. An HTTP/2 client gets RST_STREAM
// with NO_ERROR (RFC 9113, 8.1).
func (b *requestBody) stopBackgroundCopy() {
	b.discard()
	if !b.isCopyingInBackground() {
		return
	}
	e := b.e
	// The filter that took the body may be blocked on the client or on a
	// service.
	if b.detached != nil {
		b.closeDetached()
		<-b.pumpDone
		return
	}
	if c, ok := e.downstream.(http1Stream); ok && e.phase == phaseComplete {
		c.HalfCloseAfterResponse()
	}
	switch {
	case e.phase != phaseComplete && e.fwd.deadlines.clientAborted():
		// The pump has seen the disconnect and is about to send the same reset.
		e.downstream.Reset(message.Cancel)
	case e.phase != phaseComplete:
		e.downstream.Reset(message.InternalError)
	case e.downstream.Version() == message.HTTP2:
		e.downstream.Reset(message.NoError)
	default:
		if e.responseDuration == 0 && b.waitForUploadEnd() {
			return
		}
		e.downstream.Reset(message.NoError)
	}
	<-b.pumpDone
}

// closeDetached closes the request body readers that filters obtained from
// TakeBody. Afterward, goroutines started by those filters can no longer access
// the client's stream or the request's telemetry record.
func (b *requestBody) closeDetached() {
	b.e.fwd.rec.BytesReceived += b.detached.closeAllReaders()
}

// waitForUploadEnd waits up to delayedCloseTimeout for the client to finish
// sending after the response, and reports whether it did. The wait does not
// count toward the request's duration.
func (b *requestBody) waitForUploadEnd() bool {
	b.e.responseDuration = time.Since(b.e.fwd.rec.Start)
	select {
	case <-b.pumpDone:
		return true
	case <-time.After(delayedCloseTimeout):
		return false
	}
}
