package h2

import (
	"maps"
	"slices"
	"time"
)

// A handler that waits for a peer with nothing to say costs a goroutine and its stack, which a request has grown to 8 KiB.
// With ten thousand idle tunnels that is most of a proxy's memory, so such a handler can give its goroutine back: [Conn.ParkIdle],
// called every second or so, tells those that have waited since the call before, and when the peer speaks a new goroutine goes
// on where the old one stopped. A stream that is busy never notices.
type park struct {
	waiting   bool          // in AwaitOrPark
	marked    bool          // … since the last ParkIdle at least
	interrupt bool          // ParkIdle wants the goroutine back
	resume    func()        // parked: goes on when there is something to read
	limit     time.Duration // see CloseIdle; 0: none
	since     int64         // when ParkIdle saw first that it waits; unix nanoseconds
	// parks and returns count goroutines that parked, and those that have left the handler: the last one finishes the stream.
	parks, returns uint32
}

// Sleeper is who waits in AwaitOrPark.
type Sleeper interface {
	// Park is called when the goroutine is about to be given back, on that goroutine. It lets go of what an idle tunnel does not need, and returns what goes on later.
	Park() (resume func())
}

// AwaitOrPark waits like Await until Read would not block, and returns false; or it returns true: then the caller must leave the
// stream's handler without touching the stream again, and the sleeper's resume will be called in a goroutine of its own when there is
// something to read (or the end, or an error). resume then stands for the handler: what holds for it holds for resume.
func (t tunnel) AwaitOrPark(who Sleeper) (parked bool) {
	r := &t.recv
	p := &r.park
	silent := func() bool { return r.data.n == 0 && !r.end && r.err == nil && !r.closed }
	r.mu.Lock()
	p.waiting, p.marked, p.interrupt = true, false, false
	for silent() && !p.interrupt {
		r.ready.Wait()
	}
	p.waiting, parked = false, silent()
	r.mu.Unlock()
	if !parked {
		return false
	}
	resume := who.Park()
	r.mu.Lock()
	p.resume = resume
	p.parks++
	r.parked.Store(true)
	spoken := !silent()
	r.mu.Unlock()
	if spoken { // meanwhile, and nobody was there to be woken
		t.unpark()
	}
	return true
}

// CloseIdle makes a wait in AwaitOrPark end as if the peer had closed, when it has lasted for so long; 0: never. ParkIdle looks after that, so
// it may last up to one of its intervals longer.
func (t tunnel) CloseIdle(after time.Duration) {
	t.recv.mu.Lock()
	defer t.recv.mu.Unlock()
	t.recv.park.limit = after
}

// ParkIdle takes the goroutines of streams that have waited in AwaitOrPark since the last call, and says how many.
func (c *Conn) ParkIdle() (parked int) {
	c.mu.Lock()
	list := slices.Collect(maps.Values(c.streams))
	c.mu.Unlock()
	now := time.Now().UnixNano()
	for _, s := range list {
		r := &s.recv
		r.mu.Lock()
		p := &r.park
		if p.waiting && !p.marked {
			p.since = now
		}
		idle := (p.waiting || p.resume != nil) && p.limit > 0 && now-p.since >= int64(p.limit) && r.data.n == 0 && !r.closed
		if idle {
			r.closed, r.deaf = true, true
		}
		if p.waiting {
			if p.interrupt = p.marked; p.interrupt {
				parked++
				r.ready.Broadcast()
			}
			p.marked = true
		}
		r.mu.Unlock()
		if idle {
			s.wake() // who waits sees that no more is to come, and closes
		}
	}
	return parked
}

// wake tells whoever waits for the stream that there is something to read.
func (s *Stream) wake() {
	s.recv.ready.Broadcast()
	if s.recv.parked.Load() {
		s.unpark()
	}
}

func (s *Stream) unpark() {
	r := &s.recv
	r.mu.Lock()
	f := r.park.resume
	r.park.resume = nil
	r.parked.Store(false)
	r.mu.Unlock()
	if f != nil {
		s.c.opts.Workers.start(job{s: s, resume: f})
	}
}

// left notes that a goroutine has left the handler, and tells whether it was the last: the one that did not park, or an older
// one that was slower to leave.
func (s *Stream) left() (last bool) {
	r := &s.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	r.park.returns++
	return r.park.returns > r.park.parks
}
