package exchange

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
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
	afterEachRead    func()            // called after each read from unbufferedSource
	closed           atomic.Bool
	sourceReadFailed atomic.Bool // unbufferedSource failed before Close was called

	mu sync.Mutex // held during Read
	bodyFilterChain
	bytesReadFromSource uint64 // bytes read from unbufferedSource
}

// errReadAfterEnd is returned when a filter tries to read a body after the
// proxy has finished with the request or response that the body belongs to.
var errReadAfterEnd = errors.New("message has already ended")

// takeBody hands the body over to a filter, and returns the reader for that
// filter to use. The reader takes over the buffered bytes and the body filters
// of c. It reads the rest of the body from src, the client's or upstream's
// stream.
func (c *bodyFilterChain) takeBody(src filter.BodySource, onRead func()) *filterBodyReader {
	r := &filterBodyReader{unbufferedSource: src, afterEachRead: onRead}
	c.readErr = c.applyNewFilters()
	r.bodyFilterChain = *c
	r.detached = nil
	if c.trailer != nil { // the trailers may point into c
		r.trailer = new(c.trailer.Clone())
	}
	*c = bodyFilterChain{detached: c.detached}
	if c.detached == nil {
		c.detached = &filterOwnedBody{}
	} else if c.detached.replacementBody != nil {
		r.unbufferedSource = c.detached.replacementBody
		r.afterEachRead = func() {}
	}
	c.detached.readers = append(c.detached.readers, r)
	return r
}

// Read implements [filter.BodySource].
func (r *filterBodyReader) Read(p []byte) (_ int, readErr error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer func() {
		// Earlier filters run here, on a goroutine of the filter that took the
		// body.
		if v := recover(); v != nil {
			r.readErr = fmt.Errorf("filter panicked while processing the body: %v", v)
			readErr = r.readErr
		}
	}()
	p = p[:min(len(p), maxFilterChunkBytes)]
	for {
		switch {
		case r.closed.Load():
			return 0, errReadAfterEnd
		case r.readErr != nil:
			return 0, r.readErr
		case len(r.buffered) > 0:
			n := copy(p, r.buffered)
			r.buffered = r.buffered[n:]
			if len(r.buffered) == 0 {
				r.buffered = nil
				r.held.release()
			}
			return n, nil
		case r.complete:
			return 0, io.EOF
		}
		n, err := r.unbufferedSource.Read(p)
		r.bytesReadFromSource += uint64(n) // n is never negative
		r.afterEachRead()
		if err != nil && err != io.EOF {
			r.readErr = err
			r.sourceReadFailed.Store(!r.closed.Load())
			continue
		}
		var out []byte
		out, r.readErr = r.filterChunk(p[:n], err == io.EOF, r.unbufferedSource)
		if n = copy(p, out); n < len(out) { // the rest is in a filter's buffer
			r.buffered = append([]byte(nil), out[n:]...)
		}
		if n > 0 {
			return n, nil
		}
	}
}

// Buffered implements [filter.BodySource].
func (r *filterBodyReader) Buffered() (n int, complete bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.buffered) > 0 || r.complete || len(r.filters) > 0 {
		return len(r.buffered), r.complete
	}
	if r.closed.Load() {
		return 0, false // the source may serve another request by now
	}
	return r.unbufferedSource.Buffered()
}

// Trailer implements [filter.BodySource].
func (r *filterBodyReader) Trailer() *header.Fields {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.trailer
}

// Close implements [filter.BodySource]. It waits for a concurrent Read to
// return, and abandons the part of the body that has not arrived.
func (r *filterBodyReader) Close() {
	if r.closed.Swap(true) {
		return
	}
	if !r.mu.TryLock() {
		r.unbufferedSource.Close()
		r.mu.Lock()
	} else if !r.complete && r.readErr == nil && r.unbufferedSource != nil {
		r.unbufferedSource.Close()
	}
	defer r.mu.Unlock()
	r.held.release()
}

// closeAllReaders closes all body readers that filters obtained from TakeBody.
// It returns the number of body bytes read from the client or upstream. Filters
// may still be reading on other goroutines, so closeAllReaders must be called
// before the request's state is reused. b may be nil.
func (b *filterOwnedBody) closeAllReaders() (read uint64) {
	if b == nil {
		return 0
	}
	for _, r := range b.readers {
		r.Close()
	}
	if b.replacementBody != nil {
		b.replacementBody.Close()
	}
	if len(b.readers) > 0 {
		read = b.readers[0].bytesReadFromSource
	}
	b.readers = nil
	return read
}

// hasSourceReachedEOF reports whether the filter that took over the body has
// read all of it from the client or upstream. It returns true if no filter has
// taken the body.
func (b *filterOwnedBody) hasSourceReachedEOF() bool {
	if len(b.readers) == 0 {
		return true
	}
	r := b.readers[0]
	if !r.mu.TryLock() { // a Read is waiting for more
		return false
	}
	defer r.mu.Unlock()
	return r.complete
}

// hasReplacementBody reports whether a filter supplies the body through
// SetBodySource.
func (c *bodyFilterChain) hasReplacementBody() bool {
	return c.detached != nil && c.detached.replacementBody != nil
}

// currentBody returns the reader for the body to forward. If a filter has
// replaced the body, the result is the replacement. Otherwise it is peer, the
// client's or upstream's stream with the original body.
func (c *bodyFilterChain) currentBody(peer message.Stream) bodyReader {
	if c.hasReplacementBody() {
		return c.detached.replacementBody
	}
	return peer
}

// isLocalError reports whether the body read error err was caused by a filter
// or a lack of memory, rather than by the client or upstream that sends the
// body. c may be nil.
func (c *bodyFilterChain) isLocalError(err error) bool {
	if c == nil {
		return false
	}
	b := c.detached
	return c.filterFailed || errors.Is(err, errNoMemory) ||
		(b != nil && len(b.readers) > 0 && !b.readers[0].sourceReadFailed.Load())
}

// A streamBodySource adapts a [message.Stream] to [filter.BodySource].
type streamBodySource struct {
	message.Stream
	onClose func()
}

// Close implements [filter.BodySource].
func (s streamBodySource) Close() { s.onClose() }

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
		return e.fwd.body.takeBody(streamBodySource{down, func() { stopReading(down) }},
			e.fwd.deadlines.storeActivityTime)
	}
	c := e.ensureResponseFilters()
	if c.complete {
		return c.takeBody(nil, nil)
	}
	up := e.fwd.lease.Stream
	return c.takeBody(streamBodySource{up, func() { up.Reset(message.Cancel) }}, e.fwd.deadlines.storeActivityTime)
}

// SetBodySource implements [filter.Callbacks.SetBodySource].
func (e *exchange) SetBodySource(s filter.BodySource) {
	e.activeBodyFilters().detached.replacementBody = s
}

// SetBody implements [filter.Callbacks.SetBody].
func (e *exchange) SetBody(b []byte) {
	if e.x.Response == nil {
		if e.noRequestBody {
			e.noRequestBody = false
			e.fwd.body.none = false
			e.fwd.body.complete = true
		}
		e.fwd.body.recordReadError(e.fwd.body.replaceBody(b, e.budget()))
		return
	}
	if e.isHEAD || statusForbidsBody(e.x.Response.Status) {
		return
	}
	c := e.ensureResponseFilters()
	if e.noResponseBody {
		e.noResponseBody = false
		c.complete = true
	}
	c.readErr = c.replaceBody(b, e.budget())
}

// replaceBody makes b the body that later filters and the peer receive.
func (c *bodyFilterChain) replaceBody(b []byte, budget clientBudget) error {
	if !c.complete {
		c.filters = append(c.filters, &bodyReplacingFilter{body: b})
		return nil
	}
	err := c.applyNewFilters()
	c.buffered = b
	c.filtersApplied = len(c.filters)
	return cmp.Or(err, c.reserveBuffer(budget))
}

// A bodyReplacingFilter is a body filter that discards its input and emits a
// fixed body instead.
type bodyReplacingFilter struct{ body []byte }

// Data implements [filter.BodyFilter].
func (f *bodyReplacingFilter) Data([]byte, *header.Fields) (out []byte, _ error) {
	out = f.body
	f.body = nil
	return out, nil
}
