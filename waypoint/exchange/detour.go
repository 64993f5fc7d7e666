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
type detour struct {
	taken []*taken
	given filter.Source // what is sent in the message; nil: nobody has said that yet
}

// taken is a body as a filter gets it, which has taken it: after the filters that were named before. The filter's goroutine reads it, and after Close
// nobody touches the exchange any more.
type taken struct {
	from   filter.Source // nil: all of it is in passage
	came   func()        // is told of bytes that have come
	budget *h2.Budget
	over   atomic.Bool
	broke  atomic.Bool // from has failed by itself

	mu sync.Mutex // held during a Read
	passage
	read uint64 // bytes of the peer
}

// errOver: the message has ended, and its body with it.
var errOver = errors.New("message has already ended")

// take moves what there is of the body, and the filters that it has to pass, to whoever has taken it. from is the peer.
func (p *passage) take(from filter.Source, came func(), budget *h2.Budget) *taken {
	t := &taken{from: from, came: came, budget: budget}
	p.failed = p.catchUp()
	t.passage = *p
	t.detour = nil
	if p.trailer != nil { // perhaps the passage's own
		t.trailer = new(p.trailer.Clone())
	}
	*p = passage{detour: p.detour}
	if p.detour == nil {
		p.detour = &detour{}
	} else if p.detour.given != nil {
		t.from, t.came = p.detour.given, func() {}
	}
	p.detour.taken = append(p.detour.taken, t)
	return t
}

// Read implements [filter.Source].
func (t *taken) Read(p []byte) (_ int, failure error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() {
		// Earlier filters run here, on a goroutine of the filter that took the body.
		if v := recover(); v != nil {
			t.failed = fmt.Errorf("filter panicked while processing the body: %v", v)
			failure = t.failed
		}
	}()
	p = p[:min(len(p), copySize)]
	for {
		switch {
		case t.over.Load():
			return 0, errOver
		case t.failed != nil:
			return 0, t.failed
		case len(t.kept) > 0:
			n := copy(p, t.kept)
			t.kept = t.kept[n:]
			return n, nil
		case t.complete:
			return 0, io.EOF
		}
		n, err := t.from.Read(p)
		t.read += uint64(n) //nolint:gosec // never negative
		t.came()
		if err != nil && err != io.EOF {
			t.failed = err
			t.broke.Store(!t.over.Load())
			continue
		}
		var out []byte
		out, t.failed = t.through(p[:n], err == io.EOF, t.from)
		if n = copy(p, out); n < len(out) { // then it is the filter's memory
			t.kept = append([]byte(nil), out[n:]...)
		}
		if n > 0 {
			return n, nil
		}
	}
}

// Buffered implements [filter.Source].
func (t *taken) Buffered() (n int, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.kept) > 0 || t.complete || len(t.list) > 0 {
		return len(t.kept), t.complete
	}
	return t.from.Buffered()
}

// Trailer implements [filter.Source].
func (t *taken) Trailer() *header.Fields {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.trailer
}

// Close implements [filter.Source]. It returns when nobody reads any more. What has not come of the body is given up.
func (t *taken) Close() {
	if t.over.Swap(true) {
		return
	}
	if !t.mu.TryLock() {
		t.from.Close()
		t.mu.Lock()
	} else if !t.complete && t.failed == nil && t.from != nil {
		t.from.Close()
	}
	defer t.mu.Unlock()
	t.unhold(t.budget)
}

// end ends the detour, before anything that its filters' goroutines use is another message's. It returns how many bytes the peer has sent.
func (d *detour) end() (read uint64) {
	if d == nil {
		return 0
	}
	for _, t := range d.taken {
		t.Close()
	}
	if d.given != nil {
		d.given.Close()
	}
	if len(d.taken) > 0 {
		read = d.taken[0].read
	}
	d.taken = nil
	return read
}

// came tells whether all of the peer's body has come.
func (d *detour) came() bool {
	if len(d.taken) == 0 {
		return true
	}
	t := d.taken[0]
	if !t.mu.TryLock() { // it is being waited for
		return false
	}
	defer t.mu.Unlock()
	return t.complete
}

// comes tells whether a body comes from a filter.
func (p *passage) comes() bool { return p.detour != nil && p.detour.given != nil }

// from is where the body comes from: the peer, unless a filter gives it.
func (p *passage) from(peer message.Stream) source {
	if p.comes() {
		return p.detour.given
	}
	return peer
}

// endedHere tells whether a body has ended early because of a filter, or for want of memory, and not because of the peer. p may be nil.
func (p *passage) endedHere(err error) bool {
	if p == nil {
		return false
	}
	d := p.detour
	return p.cut || errors.Is(err, errNoRoom) || d != nil && len(d.taken) > 0 && !d.taken[0].broke.Load()
}

// peer is a peer's stream as the source of a body.
type peer struct {
	message.Stream
	giveUp func()
}

// Close implements [filter.Source].
func (p peer) Close() { p.giveUp() }

// TakeBody is [filter.Life.TakeBody].
func (e *exchange) TakeBody() filter.Source {
	switch {
	case !e.HasBody():
		return nil
	case e.x.Response == nil:
		if !e.body.complete {
			e.sendContinue()
		}
		down := e.down
		return e.body.take(peer{down, func() { stopReading(down) }}, e.stir, e.env.Budget)
	}
	p := e.answerBody()
	if p.complete {
		return p.take(nil, nil, e.env.Budget)
	}
	up := e.lease.Stream
	return p.take(peer{up, func() { up.Reset(message.Cancel) }}, e.stir, e.env.Budget)
}

// GiveBody is [filter.Life.GiveBody].
func (e *exchange) GiveBody(s filter.Source) { e.current().detour.given = s }

// SetBody is [filter.Life.SetBody].
func (e *exchange) SetBody(b []byte) {
	if e.x.Response == nil {
		if e.noBody {
			e.noBody, e.body.none, e.body.complete = false, false, true
		}
		e.body.noteBroken(e.body.replace(b))
		return
	}
	if e.head || bodiless(e.x.Response.Status) {
		return
	}
	p := e.answerBody()
	if e.answerEnds {
		e.answerEnds, p.complete = false, true
	}
	p.failed = p.replace(b)
}

// replace puts b in the place of the body, for the filters that are named later, and for the peer.
func (p *passage) replace(b []byte) error {
	if !p.complete {
		p.list = append(p.list, &substitute{rest: b})
		return nil
	}
	err := p.catchUp()
	p.kept, p.passed = b, len(p.list)
	return err
}

// substitute is a body that takes the place of what passes.
type substitute struct{ rest []byte }

// Data implements [filter.Body].
func (s *substitute) Data([]byte, *header.Fields) (out []byte, _ error) {
	out, s.rest = s.rest, nil
	return out, nil
}
