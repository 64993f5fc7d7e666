package exchange

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// A filterOwnedBody tracks a body that filters have detached from its message
// with [filter.Callbacks.TakeBody]. If several filters take the body, each
// reads the output of the previous one.
type filterOwnedBody struct {
	readers []*filterBodyReader
	// replacementBody is the body to send instead. It is nil until a filter
	// calls SetBodySource.
	replacementBody filter.BodySource
}

// A filterBodyReader is the [filter.BodySource] that TakeBody returns to a
// filter. Reading it yields the message body as processed by the body filters
// that were added earlier. The filter may read it on any goroutine. Once Close
// has returned, it no longer accesses the request's state.
type filterBodyReader struct {
	unbufferedSource filter.BodySource // nil if the whole body is buffered
	afterEachRead    func()            // called after each read from src
	closed           atomic.Bool
	sourceReadFailed atomic.Bool // src failed before Close was called

	mu sync.Mutex // held during Read
	bodyFilterChain
	bytesReadFromSource uint64 // bytes read from src
}

// errReadAfterEnd is returned when a filter tries to read a body after the
// proxy has finished with the request or response that the body belongs to.
var errReadAfterEnd = errors.New("message has already ended")

// takeBody hands the body over to a filter, and returns the reader for that
// filter to use. The reader takes over the buffered bytes and the body filters
// of p. It reads the rest of the body from src, the client's or upstream's
// stream.
func (p *bodyFilterChain) takeBody(src filter.BodySource, onRead func()) *filterBodyReader {
	t := &filterBodyReader{unbufferedSource: src, afterEachRead: onRead}
	p.readErr = p.applyNewFilters()
	t.bodyFilterChain = *p
	t.detached = nil
	if p.trailer != nil { // the trailers may point into p
		t.trailer = new(p.trailer.Clone())
	}
	*p = bodyFilterChain{detached: p.detached}
	if p.detached == nil {
		p.detached = &filterOwnedBody{}
	} else if p.detached.replacementBody != nil {
		t.unbufferedSource, t.afterEachRead = p.detached.replacementBody, func() {}
	}
	p.detached.readers = append(p.detached.readers, t)
	return t
}

// Read implements [filter.BodySource].
func (t *filterBodyReader) Read(p []byte) (_ int, readErr error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() {
		// Earlier filters run here, on a goroutine of the filter that took the
		// body.
		if v := recover(); v != nil {
			t.readErr = fmt.Errorf("filter panicked while processing the body: %v", v)
			readErr = t.readErr
		}
	}()
	p = p[:min(len(p), maxFilterChunkBytes)]
	for {
		switch {
		case t.closed.Load():
			return 0, errReadAfterEnd
		case t.readErr != nil:
			return 0, t.readErr
		case len(t.buffered) > 0:
			n := copy(p, t.buffered)
			t.buffered = t.buffered[n:]
			if len(t.buffered) == 0 {
				t.buffered = nil
				t.held.release()
			}
			return n, nil
		case t.complete:
			return 0, io.EOF
		}
		n, err := t.unbufferedSource.Read(p)
		t.bytesReadFromSource += uint64(n) // n is never negative
		t.afterEachRead()
		if err != nil && err != io.EOF {
			t.readErr = err
			t.sourceReadFailed.Store(!t.closed.Load())
			continue
		}
		var out []byte
		out, t.readErr = t.filterChunk(p[:n], err == io.EOF, t.unbufferedSource)
		if n = copy(p, out); n < len(out) { // the rest is in a filter's buffer
			t.buffered = append([]byte(nil), out[n:]...)
		}
		if n > 0 {
			return n, nil
		}
	}
}

// Buffered implements [filter.BodySource].
func (t *filterBodyReader) Buffered() (n int, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.buffered) > 0 || t.complete || len(t.filters) > 0 {
		return len(t.buffered), t.complete
	}
	return t.unbufferedSource.Buffered()
}

// Trailer implements [filter.BodySource].
func (t *filterBodyReader) Trailer() *header.Fields {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.trailer
}

// Close implements [filter.BodySource]. It waits for a concurrent Read to
// return, and abandons the part of the body that has not arrived.
func (t *filterBodyReader) Close() {
	if t.closed.Swap(true) {
		return
	}
	if !t.mu.TryLock() {
		t.unbufferedSource.Close()
		t.mu.Lock()
	} else if !t.complete && t.readErr == nil && t.unbufferedSource != nil {
		t.unbufferedSource.Close()
	}
	defer t.mu.Unlock()
	t.held.release()
}

// closeAllReaders closes all body readers that filters obtained from TakeBody.
// It returns the number of body bytes read from the client or upstream. Filters
// may still be reading on other goroutines, so closeAllReaders must be called
// before the request's state is reused. d may be nil.
func (d *filterOwnedBody) closeAllReaders() (read uint64) {
	if d == nil {
		return 0
	}
	for _, t := range d.readers {
		t.Close()
	}
	if d.replacementBody != nil {
		d.replacementBody.Close()
	}
	if len(d.readers) > 0 {
		read = d.readers[0].bytesReadFromSource
	}
	d.readers = nil
	return read
}

// hasSourceReachedEOF reports whether the filter that took over the body has
// read all of it from the client or upstream. It returns true if no filter has
// taken the body.
func (d *filterOwnedBody) hasSourceReachedEOF() bool {
	if len(d.readers) == 0 {
		return true
	}
	t := d.readers[0]
	if !t.mu.TryLock() { // a Read is waiting for more
		return false
	}
	defer t.mu.Unlock()
	return t.complete
}

// hasReplacementBody reports whether a filter supplies the body through
// SetBodySource.
func (p *bodyFilterChain) hasReplacementBody() bool {
	return p.detached != nil && p.detached.replacementBody != nil
}

// currentBody returns the reader for the body to forward. If a filter has
// replaced the body, the result is the replacement. Otherwise it is the
// argument peer, the client's or upstream's stream with the original body.
func (p *bodyFilterChain) currentBody(peer message.Stream) bodyReader {
	if p.hasReplacementBody() {
		return p.detached.replacementBody
	}
	return peer
}

// isLocalError reports whether the body read error err was caused by a filter
// or a lack of memory, rather than by the client or upstream that sends the
// body. p may be nil.
func (p *bodyFilterChain) isLocalError(err error) bool {
	if p == nil {
		return false
	}
	d := p.detached
	return p.filterFailed || errors.Is(err, errNoMemory) ||
		d != nil && len(d.readers) > 0 && !d.readers[0].sourceReadFailed.Load()
}

// A streamBodySource adapts a [message.Stream] to [filter.BodySource].
type streamBodySource struct {
	message.Stream
	onClose func()
}

// Close implements [filter.BodySource].
func (p streamBodySource) Close() { p.onClose() }

// TakeBody implements [filter.Callbacks.TakeBody].
func (e *exchange) TakeBody() filter.BodySource {
	switch {
	case !e.HasBody():
		return nil
	case e.x.Response == nil:
		if !e.fwd.body.complete {
			e.send100Continue()
		}
		down := e.downstream
		return e.fwd.body.takeBody(streamBodySource{down, func() { stopReading(down) }}, e.fwd.deadlines.storeActivityTime)
	}
	p := e.ensureResponseFilters()
	if p.complete {
		return p.takeBody(nil, nil)
	}
	up := e.fwd.lease.Stream
	return p.takeBody(streamBodySource{up, func() { up.Reset(message.Cancel) }}, e.fwd.deadlines.storeActivityTime)
}

// SetBodySource implements [filter.Callbacks.SetBodySource].
func (e *exchange) SetBodySource(s filter.BodySource) {
	e.activeBodyFilters().detached.replacementBody = s
}

// SetBody implements [filter.Callbacks.SetBody].
func (e *exchange) SetBody(b []byte) {
	if e.x.Response == nil {
		if e.noRequestBody {
			e.noRequestBody, e.fwd.body.none, e.fwd.body.complete = false, false, true
		}
		e.fwd.body.recordReadError(e.fwd.body.replaceBody(b, e.budget()))
		return
	}
	if e.isHEAD || statusForbidsBody(e.x.Response.Status) {
		return
	}
	p := e.ensureResponseFilters()
	if e.noResponseBody {
		e.noResponseBody, p.complete = false, true
	}
	p.readErr = p.replaceBody(b, e.budget())
}

// replaceBody makes b the body that later filters and the peer receive.
func (p *bodyFilterChain) replaceBody(b []byte, budget clientBudget) error {
	if !p.complete {
		p.filters = append(p.filters, &bodyReplacingFilter{body: b})
		return nil
	}
	err := p.applyNewFilters()
	p.buffered, p.filtersApplied = b, len(p.filters)
	return cmp.Or(err, p.reserveBuffer(budget))
}

// A bodyReplacingFilter is a body filter that discards its input and emits a
// fixed body instead.
type bodyReplacingFilter struct{ body []byte }

// Data implements [filter.BodyFilter].
func (s *bodyReplacingFilter) Data([]byte, *header.Fields) (out []byte, _ error) {
	out, s.body = s.body, nil
	return out, nil
}
