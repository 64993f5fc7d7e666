package exchange

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// detour is the way of a body that filters have taken out of its message ([filter.Life.TakeBody]): each reads what the one before it gives.
type detachedBody struct {
	readers     []*takenBody
	replacement filter.BodySource // what is sent in the message; nil: nobody has said that yet
}

// taken is a body as a filter gets it, which has taken it: after the filters that were named before. The filter's goroutine reads it, and after Close
// nobody touches the exchange any more.
type takenBody struct {
	src       filter.BodySource // nil: all of it is in passage
	onRead    func()            // is told of bytes that have come
	budget    *h2.Budget
	closed    atomic.Bool
	srcFailed atomic.Bool // from has failed by itself

	mu sync.Mutex // held during a Read
	bodyFilterChain
	bytesRead uint64 // bytes of the peer
}

// errOver: the message has ended, and its body with it.
var errMessageEnded = errors.New("message has already ended")

// take moves what there is of the body, and the filters that it has to pass, to whoever has taken it. from is the peer.
func (p *bodyFilterChain) takeBody(from filter.BodySource, onRead func(), budget *h2.Budget) *takenBody {
	t := &takenBody{src: from, onRead: onRead, budget: budget}
	p.readErr = p.filterBuffered()
	t.bodyFilterChain = *p
	t.detached = nil
	if p.trailer != nil { // perhaps the passage's own
		t.trailer = new(p.trailer.Clone())
	}
	*p = bodyFilterChain{detached: p.detached}
	if p.detached == nil {
		p.detached = &detachedBody{}
	} else if p.detached.replacement != nil {
		t.src, t.onRead = p.detached.replacement, func() {}
	}
	p.detached.readers = append(p.detached.readers, t)
	return t
}

// Read implements [filter.Source].
func (t *takenBody) Read(p []byte) (_ int, readErr error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() {
		// Earlier filters run here, on a goroutine of the filter that took the body.
		if v := recover(); v != nil {
			t.readErr = fmt.Errorf("filter panicked while processing the body: %v", v)
			readErr = t.readErr
		}
	}()
	p = p[:min(len(p), maxFilterChunk)]
	for {
		switch {
		case t.closed.Load():
			return 0, errMessageEnded
		case t.readErr != nil:
			return 0, t.readErr
		case len(t.buffered) > 0:
			n := copy(p, t.buffered)
			t.buffered = t.buffered[n:]
			return n, nil
		case t.complete:
			return 0, io.EOF
		}
		n, err := t.src.Read(p)
		t.bytesRead += uint64(n) //nolint:gosec // never negative
		t.onRead()
		if err != nil && err != io.EOF {
			t.readErr = err
			t.srcFailed.Store(!t.closed.Load())
			continue
		}
		var out []byte
		out, t.readErr = t.filterChunk(p[:n], err == io.EOF, t.src)
		if n = copy(p, out); n < len(out) { // then it is the filter's memory
			t.buffered = append([]byte(nil), out[n:]...)
		}
		if n > 0 {
			return n, nil
		}
	}
}

// Buffered implements [filter.Source].
func (t *takenBody) Buffered() (n int, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.buffered) > 0 || t.complete || len(t.filters) > 0 {
		return len(t.buffered), t.complete
	}
	return t.src.Buffered()
}

// Trailer implements [filter.Source].
func (t *takenBody) Trailer() *header.Fields {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.trailer
}

// Close implements [filter.Source]. It returns when nobody reads any more. What has not come of the body is given up.
func (t *takenBody) Close() {
	if t.closed.Swap(true) {
		return
	}
	if !t.mu.TryLock() {
		t.src.Close()
		t.mu.Lock()
	} else if !t.complete && t.readErr == nil && t.src != nil {
		t.src.Close()
	}
	defer t.mu.Unlock()
	t.releaseBudget(t.budget)
}

// end ends the detour, before anything that its filters' goroutines use is another message's. It returns how many bytes the peer has sent.
func (d *detachedBody) close() (read uint64) {
	if d == nil {
		return 0
	}
	for _, t := range d.readers {
		t.Close()
	}
	if d.replacement != nil {
		d.replacement.Close()
	}
	if len(d.readers) > 0 {
		read = d.readers[0].bytesRead
	}
	d.readers = nil
	return read
}

// came tells whether all of the peer's body has come.
func (d *detachedBody) isFullyRead() bool {
	if len(d.readers) == 0 {
		return true
	}
	t := d.readers[0]
	if !t.mu.TryLock() { // it is being waited for
		return false
	}
	defer t.mu.Unlock()
	return t.complete
}

// comes tells whether a body comes from a filter.
func (p *bodyFilterChain) hasReplacement() bool {
	return p.detached != nil && p.detached.replacement != nil
}

// from is where the body comes from: the peer, unless a filter gives it.
func (p *bodyFilterChain) sourceOr(peer message.Stream) bodyReader {
	if p.hasReplacement() {
		return p.detached.replacement
	}
	return peer
}

// endedHere tells whether a body has ended early because of a filter, or for want of memory, and not because of the peer. p may be nil.
func (p *bodyFilterChain) failedLocally(err error) bool {
	if p == nil {
		return false
	}
	d := p.detached
	return p.filterFailed || errors.Is(err, errNoMemory) ||
		d != nil && len(d.readers) > 0 && !d.readers[0].srcFailed.Load()
}

// peer is a peer's stream as the source of a body.
type streamSource struct {
	message.Stream
	abort func()
}

// Close implements [filter.Source].
func (p streamSource) Close() { p.abort() }

// TakeBody is [filter.Life.TakeBody].
func (e *exchange) TakeBody() filter.BodySource {
	switch {
	case !e.HasBody():
		return nil
	case e.x.Response == nil:
		if !e.body.complete {
			e.sendContinue()
		}
		down := e.downstream
		return e.body.takeBody(streamSource{down, func() { stopReading(down) }}, e.storeActivityTime, e.env.Budget)
	}
	p := e.responseBody()
	if p.complete {
		return p.takeBody(nil, nil, e.env.Budget)
	}
	up := e.lease.Stream
	return p.takeBody(streamSource{up, func() { up.Reset(message.Cancel) }}, e.storeActivityTime, e.env.Budget)
}

// GiveBody is [filter.Life.GiveBody].
func (e *exchange) SetBodySource(s filter.BodySource) { e.currentBody().detached.replacement = s }

// SetBody is [filter.Life.SetBody].
func (e *exchange) SetBody(b []byte) {
	if e.x.Response == nil {
		if e.noBody {
			e.noBody, e.body.none, e.body.complete = false, false, true
		}
		e.body.recordReadError(e.body.replaceBody(b))
		return
	}
	if e.head || statusForbidsBody(e.x.Response.Status) {
		return
	}
	p := e.responseBody()
	if e.answerEnds {
		e.answerEnds, p.complete = false, true
	}
	p.readErr = p.replaceBody(b)
}

// replace puts b in the place of the body, for the filters that are named later, and for the peer.
func (p *bodyFilterChain) replaceBody(b []byte) error {
	if !p.complete {
		p.filters = append(p.filters, &replacingFilter{body: b})
		return nil
	}
	err := p.filterBuffered()
	p.buffered, p.filtersApplied = b, len(p.filters)
	return err
}

// substitute is a body that takes the place of what passes.
type replacingFilter struct{ body []byte }

// Data implements [filter.Body].
func (s *replacingFilter) Data([]byte, *header.Fields) (out []byte, _ error) {
	out, s.body = s.body, nil
	return out, nil
}
