package exchange

import (
	"errors"
	"io"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// replayLimit is the size up to which a request body is always kept for another
// attempt, and is sent without a goroutine if it has arrived. Larger bodies are
// kept only as reserveForRetry allows.
const replayLimit = 64 << 10

// lateBody is how long a client may take to finish a request that has been answered already, before an HTTP/1.1 connection is
// closed under it; Envoy's delayed_close_timeout.
const delayedCloseTimeout = time.Second

// requestBody carries the request's body from the client to the attempt in progress.
//
// When the whole body is there already it is sent by the request's own goroutine. Otherwise a goroutine of its own, the pump,
// reads from the client and writes to sink, until the client's end; it outlives an attempt, but sends to one only.
type requestBody struct {
	e *exchange

	// What is kept for another attempt is everything read so far, unless it was too much.
	bodyFilterChain
	none           bool // the request ended with its head
	discarded      bool
	pumpStarted    bool        // the pump was started
	hasRetryPolicy bool        // set when the pump starts, because a 1xx response changes the retry policy
	fullyBuffered  atomic.Bool // the pump has kept the whole body, but may still be sending it
	pumpDone       chan struct{}
	outOfMemory    bool // there was no memory for what a filter wanted
	// writeFailed is set if a write to sink failed, as a blocked write does when the
	// request ends. It is guarded by mu.
	writeFailed     bool
	responseStarted atomic.Bool   // the response has begun, so there will be no retry
	mirrors         []*mirrorBody // of requests that are mirrored while the body is still coming

	errorReply atomic.Pointer[filter.Reply] // the answer to a body that breaks the rules, of its protocol or of a filter; nil: it does not, so far

	mu       sync.Mutex     // held during a Write to sink, which may last until sink is reset
	upstream message.Stream // where the pump writes; nil: nowhere
}

func (b *requestBody) release() {
	b.bodyFilterChain.release(b.e.env.Budget)
	if b.pumpStarted {
		b.fullyBuffered.Store(false)
		b.responseStarted.Store(false)
		b.hasRetryPolicy, b.writeFailed = false, false
	}
	b.none, b.discarded, b.pumpStarted, b.pumpDone, b.upstream, b.outOfMemory = false, false, false, nil, nil, false
	if b.errorReply.Load() != nil { // a store costs more than a look
		b.errorReply.Store(nil)
	}
}

// replayable tells whether the request can be sent again.
func (b *requestBody) canReplay() bool {
	return b.none || !b.pumpStarted && !b.complete || !b.isPumping() && b.complete && !b.discarded ||
		b.fullyBuffered.Load()
}

// pumping tells whether the pump is at work.
func (b *requestBody) isPumping() bool {
	if !b.pumpStarted {
		return false
	}
	select {
	case <-b.pumpDone:
		return false
	default:
		return true
	}
}

// send sends what there is of the body to a new attempt.
func (b *requestBody) send(up message.Stream) error {
	e := b.e
	if b.pumpStarted {
		<-b.pumpDone // The previous attempt was reset, which ends the pump's last write.
	}
	if !b.complete && !b.readIfComplete() || len(b.buffered) > replayLimit {
		// The head goes first: from here on the pump is the stream's writer.
		err := up.Flush()
		b.startPump(up)
		return err
	}
	if len(b.buffered) > 0 {
		if _, err := up.Write(b.buffered); err != nil {
			return err
		}
	}
	e.invalidateClock() // a Write may
	e.markRequestComplete(e.elapsed())
	return up.CloseWrite(b.trailer)
}

// collect reads a body that is there completely, without waiting; false if it is not.
func (b *requestBody) readIfComplete() bool {
	if b.none || b.complete {
		return true
	}
	if n, all := b.source().Buffered(); !all || n > replayLimit {
		return false
	}
	return b.readAll() == nil
}

// source is where the body comes from: the client, unless a filter gives it.
func (b *requestBody) source() bodyReader { return b.sourceOr(b.e.downstream) }

// readAll takes a body that is there completely.
func (b *requestBody) readAll() error {
	for {
		if len(b.buffered) == cap(b.buffered) {
			b.buffered = append(b.buffered, 0)[:len(b.buffered)]
		}
		n, err := b.source().Read(b.buffered[len(b.buffered):cap(b.buffered)])
		p, failed := b.processRead(b.buffered[len(b.buffered):len(b.buffered)+n], err)
		if failed != nil {
			b.recordReadError(failed)
			return failed
		}
		b.buffered = append(b.buffered, p...) // mostly onto itself
		if b.complete {
			return nil
		}
	}
}

// took sends what a Read of the client's stream has given through the filters, and returns what the endpoint gets of it. Of the Read's errors
// only io.EOF, the end in order, concerns it.
func (b *requestBody) processRead(p []byte, err error) (_ []byte, failed error) {
	if !b.hasReplacement() { // else they are counted where a filter takes them
		b.e.rec.BytesReceived += uint64(len(p))
	}
	if p, failed = b.filterChunk(p, err == io.EOF, b.source()); failed != nil {
		return nil, failed
	}
	for _, c := range b.mirrors {
		if c.enqueue(p); b.complete {
			c.markComplete(b.trailer)
		}
	}
	if err == io.EOF {
		return p, nil
	}
	return p, err
}

// sendAhead is the pump's first step: what was read ahead goes first. true: that was all of the body. What is too much for another attempt is
// then forgotten.
func (b *requestBody) sendBuffered() (all bool) {
	if len(b.buffered) == 0 && !b.complete {
		return false
	}
	if b.complete {
		b.e.markRequestComplete(time.Since(b.e.rec.Start))
	}
	keep := len(b.buffered) <= b.retryLimit() && b.reserveForRetry(len(b.buffered))
	b.fullyBuffered.Store(keep && b.complete)
	b.write(message.Chunk{Bytes: b.buffered}, b.complete)
	if !keep {
		b.discardBuffer()
	}
	return b.complete
}

func (b *requestBody) startPump(up message.Stream) {
	b.upstream, b.pumpStarted, b.pumpDone = up, true, make(chan struct{})
	b.hasRetryPolicy = b.e.retry.retryOn != 0 && b.e.retry.maxRetries != 0
	go b.pump()
}

func (b *requestBody) pump() {
	defer close(b.pumpDone)
	e := b.e
	defer func() {
		if p := recover(); p != nil { // of a filter that looks at bodies: it must not end the process, nor pass for a whole body
			e.env.Logger.Error("filter panicked while processing a request body", "panic", p, "stack",
				string(debug.Stack()))
			e.downstream.Reset(message.InternalError)
			b.resetUpstream(message.InternalError)
		}
	}()
	if b.errorReply.Load() != nil { // in what was there at once
		b.resetUpstream(message.Cancel)
		return
	}
	if b.sendBuffered() {
		return
	}
	keep := !b.discarded && e.req.Upgrade == "" && b.mayFitRetryBuffer()
	for {
		p, err := b.readChunk()
		out, err := b.processRead(p.Bytes, err)
		if len(p.Bytes) > 0 {
			e.markActive()
		}
		p.Bytes = out
		if n := len(out); n > 0 {
			size := len(b.buffered) + n
			if keep = keep && size <= b.retryLimit() && !b.responseStarted.Load() && b.reserveForRetry(size); keep {
				b.buffered = append(b.buffered, out...)
			} else {
				b.discardBuffer()
			}
		}
		switch {
		case b.complete:
			e.markRequestComplete(time.Since(e.rec.Start))
			b.fullyBuffered.Store(!b.discarded)
			b.write(p, true)
			return
		case err != nil: // the client gave up, or broke the rules in mid-body
			p.Free()
			if r, ok := errors.AsType[*message.ResetError](err); ok && r.ConnLost { // its connection ended within the request: it has gone like one that resets
				e.onDownstreamReset(r)
				e.downstream.Reset(message.Cancel) // nobody answers, and that is no error of ours
			}
			b.recordReadError(err)
			b.resetUpstream(message.Cancel)
			return
		}
		b.write(p, false)
	}
}

// resetSink gives up the attempt in progress, if there is one still.
func (b *requestBody) resetUpstream(code message.ResetCode) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.upstream != nil {
		b.upstream.Reset(code)
		b.upstream = nil
	}
}

// mayFit tells whether the body may be short enough to be kept. One that says that it is not is not collected in vain.
func (b *requestBody) mayFitRetryBuffer() bool {
	n, err := strconv.ParseUint(b.e.req.Fields.Value(header.ContentLength), 10, 63)
	return err != nil || n <= uint64(b.retryLimit()) //nolint:gosec // The limit is positive.
}

// next waits for a piece. A client that takes its time costs a small buffer meanwhile, or none if its side has blocks to give.
func (b *requestBody) readChunk() (message.Chunk, error) {
	if b.hasReplacement() {
		return message.ReadChunk(b.detached.replacement.Read, maxFilterChunk)
	}
	blocks, _ := b.e.downstream.(message.BlockReader)
	if p, ok := message.ReadBlockChunk(blocks, b.maxChunkSize()); ok {
		return p, nil
	}
	available, _ := b.e.downstream.Buffered()
	return message.ReadChunk(b.e.downstream.Read, available)
}

// write sends to the attempt in progress, if there is one still. Its errors show on the attempt's reading side.
func (b *requestBody) write(p message.Chunk, end bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	up := b.upstream
	if up == nil {
		p.Free()
		return
	}
	err := p.Send(up)
	switch {
	case err != nil:
	case end:
		err = up.CloseWrite(b.trailer)
	default:
		if n, _ := b.source().Buffered(); n == 0 {
			err = up.Flush()
		}
	}
	if err != nil {
		b.upstream, b.writeFailed = nil, true
	}
}

// detach ends the pump's use of an attempt's stream, before the stream is given back: a body that is not complete resets it.
func (b *requestBody) detach(up message.Stream) {
	if !b.isPumping() {
		return
	}
	up.Reset(message.Cancel) // ends a Write in progress
	b.mu.Lock()
	b.upstream = nil
	b.mu.Unlock()
}

// noteBroken notes an error of reading from the client, if there is one, before the attempt in progress is reset for it: whoever sees the reset asks why.
func (b *requestBody) recordReadError(err error) {
	if err == nil || errors.Is(err, errMessageEnded) || b.errorReply.Load() != nil {
		return
	}
	if m := message.AsMalformed(err); m != nil {
		b.errorReply.Store(new(b.e.malformedReply(m)))
	} else if r, ok := errors.AsType[*filter.Reply](err); ok {
		b.errorReply.Store(r)
	} else if b.filterFailed {
		b.errorReply.Store(new(filterError.replyWithReason(err.Error())))
	} else if r, ok := errors.AsType[*message.ResetError](err); ok && (r.Remote || r.ConnLost) &&
		b.e.expiredReason() == nil { // a timeout ends the reading itself
		b.e.onDownstreamReset(r) // who reads may learn that the client has gone before the connection has told of it
	}
}

// unfinished tells whether the client is in the middle of a body that has been read in part, and of which nobody wants the rest. Envoy then
// ends an HTTP/1.1 connection with the answer.
func (b *requestBody) isPartiallyRead() bool {
	switch {
	case b.none:
		return false
	case b.detached != nil:
		return !b.detached.isFullyRead()
	case b.filterFailed:
		return true
	case b.pumpStarted:
		return b.isPumping()
	case b.complete || len(b.buffered) == 0: // a body that nobody has looked at is the codec's business
		return false
	}
	_, all := b.e.downstream.Buffered()
	return !all
}

// stop ends the pump when the exchange is over. A response that was complete before the request lets the client finish for a
// moment (HTTP/1.1), or tells it that the rest is not wanted (HTTP/2: RST_STREAM with NO_ERROR, RFC 9113, 8.1).
func (b *requestBody) stopPump() {
	if !b.isPumping() {
		return
	}
	e := b.e
	if b.detached != nil { // its filter waits for the client, or for somebody else
		b.closeDetached()
		<-b.pumpDone
		return
	}
	if c, ok := e.downstream.(http1Stream); ok && e.responseComplete {
		c.HangUp()
	}
	switch {
	case !e.responseComplete && e.hasClientAborted(): // the pump, which has noticed, is about to say so
		e.downstream.Reset(message.Cancel)
	case !e.responseComplete:
		e.downstream.Reset(message.InternalError)
	case e.downstream.Version() == message.HTTP2:
		e.downstream.Reset(message.NoError)
	case e.responseDuration == 0 && b.waitForClientEnd():
		return
	default:
		e.downstream.Reset(message.NoError)
	}
	<-b.pumpDone
}

// endDetour ends what filters do with a body that they have taken, so that nobody else uses the client's stream, or the record.
func (b *requestBody) closeDetached() { b.e.rec.BytesReceived += b.detached.close() }

// late gives the client lateBody to end its side after the answer, and tells whether it did. That time is not the request's.
func (b *requestBody) waitForClientEnd() bool {
	b.e.responseDuration = time.Since(b.e.rec.Start)
	select {
	case <-b.pumpDone:
		return true
	case <-time.After(delayedCloseTimeout):
		return false
	}
}
