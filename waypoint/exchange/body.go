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
const lateBody = time.Second

// requestBody carries the request's body from the client to the attempt in progress.
//
// When the whole body is there already it is sent by the request's own goroutine. Otherwise a goroutine of its own, the pump,
// reads from the client and writes to sink, until the client's end; it outlives an attempt, but sends to one only.
type requestBody struct {
	e *exchange

	// What is kept for another attempt is everything read so far, unless it was too much.
	passage
	none     bool // the request ended with its head
	tooLong  bool
	pumped   bool        // the pump was started
	mayRetry bool        // set when the pump starts, because a 1xx response changes the retry policy
	whole    atomic.Bool // the pump has kept the whole body, but may still be sending it
	done     chan struct{}
	refused  bool // there was no memory for what a filter wanted
	// writeFailed is set if a write to sink failed, as a blocked write does when the
	// request ends. It is guarded by mu.
	writeFailed bool
	answered    atomic.Bool // the response has begun, so there will be no retry
	copies      []*bodyCopy // of requests that are mirrored while the body is still coming

	broken atomic.Pointer[filter.Reply] // the answer to a body that breaks the rules, of its protocol or of a filter; nil: it does not, so far

	mu   sync.Mutex     // held during a Write to sink, which may last until sink is reset
	sink message.Stream // where the pump writes; nil: nowhere
}

func (b *requestBody) release() {
	b.passage.release(b.e.env.Budget)
	if b.pumped {
		b.whole.Store(false)
		b.answered.Store(false)
		b.mayRetry, b.writeFailed = false, false
	}
	b.none, b.tooLong, b.pumped, b.done, b.sink, b.refused = false, false, false, nil, nil, false
	if b.broken.Load() != nil { // a store costs more than a look
		b.broken.Store(nil)
	}
}

// replayable tells whether the request can be sent again.
func (b *requestBody) replayable() bool {
	return b.none || !b.pumped && !b.complete || !b.pumping() && b.complete && !b.tooLong || b.whole.Load()
}

// pumping tells whether the pump is at work.
func (b *requestBody) pumping() bool {
	if !b.pumped {
		return false
	}
	select {
	case <-b.done:
		return false
	default:
		return true
	}
}

// send sends what there is of the body to a new attempt.
func (b *requestBody) send(up message.Stream) error {
	e := b.e
	if b.pumped {
		<-b.done // The previous attempt was reset, which ends the pump's last write.
	}
	if !b.complete && !b.collect() || len(b.kept) > replayLimit {
		// The head goes first: from here on the pump is the stream's writer.
		err := up.Flush()
		b.start(up)
		return err
	}
	if len(b.kept) > 0 {
		if _, err := up.Write(b.kept); err != nil {
			return err
		}
	}
	e.waited() // a Write may
	e.complete(e.elapsed())
	return up.CloseWrite(b.trailer)
}

// collect reads a body that is there completely, without waiting; false if it is not.
func (b *requestBody) collect() bool {
	if b.none || b.complete {
		return true
	}
	if n, all := b.source().Buffered(); !all || n > replayLimit {
		return false
	}
	return b.readAll() == nil
}

// source is where the body comes from: the client, unless a filter gives it.
func (b *requestBody) source() source { return b.from(b.e.down) }

// readAll takes a body that is there completely.
func (b *requestBody) readAll() error {
	for {
		if len(b.kept) == cap(b.kept) {
			b.kept = append(b.kept, 0)[:len(b.kept)]
		}
		n, err := b.source().Read(b.kept[len(b.kept):cap(b.kept)])
		p, failed := b.took(b.kept[len(b.kept):len(b.kept)+n], err)
		if failed != nil {
			b.noteBroken(failed)
			return failed
		}
		b.kept = append(b.kept, p...) // mostly onto itself
		if b.complete {
			return nil
		}
	}
}

// took sends what a Read of the client's stream has given through the filters, and returns what the endpoint gets of it. Of the Read's errors
// only io.EOF, the end in order, concerns it.
func (b *requestBody) took(p []byte, err error) (_ []byte, failed error) {
	if !b.comes() { // else they are counted where a filter takes them
		b.e.rec.BytesReceived += uint64(len(p))
	}
	if p, failed = b.through(p, err == io.EOF, b.source()); failed != nil {
		return nil, failed
	}
	for _, c := range b.copies {
		if c.put(p); b.complete {
			c.end(b.trailer)
		}
	}
	if err == io.EOF {
		return p, nil
	}
	return p, err
}

// sendAhead is the pump's first step: what was read ahead goes first. true: that was all of the body. What is too much for another attempt is
// then forgotten.
func (b *requestBody) sendAhead() (all bool) {
	if len(b.kept) == 0 && !b.complete {
		return false
	}
	if b.complete {
		b.e.complete(time.Since(b.e.rec.Start))
	}
	keep := len(b.kept) <= b.retryLimit() && b.reserveForRetry(len(b.kept))
	b.whole.Store(keep && b.complete)
	b.write(message.Piece{Bytes: b.kept}, b.complete)
	if !keep {
		b.discard()
	}
	return b.complete
}

func (b *requestBody) start(up message.Stream) {
	b.sink, b.pumped, b.done = up, true, make(chan struct{})
	b.mayRetry = b.e.retry.on != 0 && b.e.retry.max != 0
	go b.pump()
}

func (b *requestBody) pump() {
	defer close(b.done)
	e := b.e
	defer func() {
		if p := recover(); p != nil { // of a filter that looks at bodies: it must not end the process, nor pass for a whole body
			e.env.Logger.Error("filter panicked while processing a request body", "panic", p, "stack", string(debug.Stack()))
			e.down.Reset(message.InternalError)
			b.resetSink(message.InternalError)
		}
	}()
	if b.broken.Load() != nil { // in what was there at once
		b.resetSink(message.Cancel)
		return
	}
	if b.sendAhead() {
		return
	}
	keep := !b.tooLong && e.req.Upgrade == "" && b.mayFit()
	for {
		p, err := b.next()
		out, err := b.took(p.Bytes, err)
		if len(p.Bytes) > 0 {
			e.touch()
		}
		p.Bytes = out
		if n := len(out); n > 0 {
			size := len(b.kept) + n
			if keep = keep && size <= b.retryLimit() && !b.answered.Load() && b.reserveForRetry(size); keep {
				b.kept = append(b.kept, out...)
			} else {
				b.discard()
			}
		}
		switch {
		case b.complete:
			e.complete(time.Since(e.rec.Start))
			b.whole.Store(!b.tooLong)
			b.write(p, true)
			return
		case err != nil: // the client gave up, or broke the rules in mid-body
			p.Free()
			if r, ok := errors.AsType[*message.ResetError](err); ok && r.Lost { // its connection ended within the request: it has gone like one that resets
				e.leave(r)
				e.down.Reset(message.Cancel) // nobody answers, and that is no error of ours
			}
			b.noteBroken(err)
			b.resetSink(message.Cancel)
			return
		}
		b.write(p, false)
	}
}

// resetSink gives up the attempt in progress, if there is one still.
func (b *requestBody) resetSink(code message.ResetCode) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sink != nil {
		b.sink.Reset(code)
		b.sink = nil
	}
}

// mayFit tells whether the body may be short enough to be kept. One that says that it is not is not collected in vain.
func (b *requestBody) mayFit() bool {
	n, err := strconv.ParseUint(b.e.req.Fields.Value(header.ContentLength), 10, 63)
	return err != nil || n <= uint64(b.retryLimit()) //nolint:gosec // The limit is positive.
}

// next waits for a piece. A client that takes its time costs a small buffer meanwhile, or none if its side has blocks to give.
func (b *requestBody) next() (message.Piece, error) {
	if b.comes() {
		return message.ReadPiece(b.detour.given.Read, copySize)
	}
	blocks, _ := b.e.down.(message.BlockReader)
	if p, ok := message.TakeBlock(blocks, b.longest()); ok {
		return p, nil
	}
	there, _ := b.e.down.Buffered()
	return message.ReadPiece(b.e.down.Read, there)
}

// write sends to the attempt in progress, if there is one still. Its errors show on the attempt's reading side.
func (b *requestBody) write(p message.Piece, end bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	up := b.sink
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
		b.sink, b.writeFailed = nil, true
	}
}

// detach ends the pump's use of an attempt's stream, before the stream is given back: a body that is not complete resets it.
func (b *requestBody) detach(up message.Stream) {
	if !b.pumping() {
		return
	}
	up.Reset(message.Cancel) // ends a Write in progress
	b.mu.Lock()
	b.sink = nil
	b.mu.Unlock()
}

// noteBroken notes an error of reading from the client, if there is one, before the attempt in progress is reset for it: whoever sees the reset asks why.
func (b *requestBody) noteBroken(err error) {
	if err == nil || errors.Is(err, errOver) || b.broken.Load() != nil {
		return
	}
	if m := message.AsMalformed(err); m != nil {
		b.broken.Store(new(b.e.malformed(m)))
	} else if r, ok := errors.AsType[*filter.Reply](err); ok {
		b.broken.Store(r)
	} else if b.cut {
		b.broken.Store(new(brokenFilter.because(err.Error())))
	} else if r, ok := errors.AsType[*message.ResetError](err); ok && (r.Remote || r.Lost) && b.e.timedOut() == nil { // a timeout ends the reading itself
		b.e.leave(r) // who reads may learn that the client has gone before the connection has told of it
	}
}

// unfinished tells whether the client is in the middle of a body that has been read in part, and of which nobody wants the rest. Envoy then
// ends an HTTP/1.1 connection with the answer.
func (b *requestBody) unfinished() bool {
	switch {
	case b.none:
		return false
	case b.detour != nil:
		return !b.detour.came()
	case b.cut:
		return true
	case b.pumped:
		return b.pumping()
	case b.complete || len(b.kept) == 0: // a body that nobody has looked at is the codec's business
		return false
	}
	_, all := b.e.down.Buffered()
	return !all
}

// stop ends the pump when the exchange is over. A response that was complete before the request lets the client finish for a
// moment (HTTP/1.1), or tells it that the rest is not wanted (HTTP/2: RST_STREAM with NO_ERROR, RFC 9113, 8.1).
func (b *requestBody) stop() {
	if !b.pumping() {
		return
	}
	e := b.e
	if b.detour != nil { // its filter waits for the client, or for somebody else
		b.endDetour()
		<-b.done
		return
	}
	if c, ok := e.down.(lastOne); ok && e.ended {
		c.HangUp()
	}
	switch {
	case !e.ended && e.clientGone(): // the pump, which has noticed, is about to say so
		e.down.Reset(message.Cancel)
	case !e.ended:
		e.down.Reset(message.InternalError)
	case e.down.Version() == message.HTTP2:
		e.down.Reset(message.NoError)
	case e.answered == 0 && b.late():
		return
	default:
		e.down.Reset(message.NoError)
	}
	<-b.done
}

// endDetour ends what filters do with a body that they have taken, so that nobody else uses the client's stream, or the record.
func (b *requestBody) endDetour() { b.e.rec.BytesReceived += b.detour.end() }

// late gives the client lateBody to end its side after the answer, and tells whether it did. That time is not the request's.
func (b *requestBody) late() bool {
	b.e.answered = time.Since(b.e.rec.Start)
	select {
	case <-b.done:
		return true
	case <-time.After(lateBody):
		return false
	}
}
