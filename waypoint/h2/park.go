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
type parkState struct {
	waiting       bool          // in AwaitOrPark
	marked        bool          // … since the last ParkIdle at least
	parkRequested bool          // ParkIdle wants the goroutine back
	resume        func()        // parked: goes on when there is something to read
	idleTimeout   time.Duration // see CloseIdle; 0: none
	waitingSince  int64         // when ParkIdle saw first that it waits; unix nanoseconds
	// parks and returns count goroutines that parked, and those that have left the handler: the last one finishes the stream.
	parkCount, returnCount uint32
}

// Sleeper is who waits in AwaitOrPark.
type Parkable interface {
	// Park is called when the goroutine is about to be given back, on that goroutine. It lets go of what an idle tunnel does not need, and returns what goes on later.
	Park() (resume func())
}

// AwaitOrPark waits like Await until Read would not block, and returns false; or it returns true: then the caller must leave the
// stream's handler without touching the stream again, and the sleeper's resume will be called in a goroutine of its own when there is
// something to read (or the end, or an error). resume then stands for the handler: what holds for it holds for resume.
func (t tunnel) AwaitOrPark(handler Parkable) (parked bool) {
	r := &t.recv
	p := &r.park
	wouldBlock := func() bool { return r.data.size == 0 && !r.endStream && r.err == nil && !r.readClosed }
	r.mu.Lock()
	p.waiting, p.marked, p.parkRequested = true, false, false
	for wouldBlock() && !p.parkRequested {
		r.ready.Wait()
	}
	p.waiting, parked = false, wouldBlock()
	r.mu.Unlock()
	if !parked {
		return false
	}
	resume := handler.Park()
	r.mu.Lock()
	p.resume = resume
	p.parkCount++
	r.parked.Store(true)
	readable := !wouldBlock()
	r.mu.Unlock()
	if readable { // meanwhile, and nobody was there to be woken
		t.unpark()
	}
	return true
}

// CloseIdle makes a wait in AwaitOrPark end as if the peer had closed, when it has lasted for so long; 0: never. ParkIdle looks after that, so
// it may last up to one of its intervals longer.
func (t tunnel) CloseIdle(after time.Duration) {
	t.recv.mu.Lock()
	defer t.recv.mu.Unlock()
	t.recv.park.idleTimeout = after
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
			p.waitingSince = now
		}
		idle := (p.waiting || p.resume != nil) && p.idleTimeout > 0 && now-p.waitingSince >= int64(p.idleTimeout) &&
			r.data.size == 0 && !r.readClosed
		if idle {
			r.readClosed, r.writeStillOpen = true, true
		}
		if p.waiting {
			if p.parkRequested = p.marked; p.parkRequested {
				parked++
				r.ready.Broadcast()
			}
			p.marked = true
		}
		r.mu.Unlock()
		if idle {
			s.wakeReader() // who waits sees that no more is to come, and closes
		}
	}
	return parked
}

// wake tells whoever waits for the stream that there is something to read.
func (s *Stream) wakeReader() {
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
		s.conn.opts.Workers.start(handlerJob{stream: s, resume: f})
	}
}

// left notes that a goroutine has left the handler, and tells whether it was the last: the one that did not park, or an older
// one that was slower to leave.
func (s *Stream) recordHandlerReturn() (last bool) {
	r := &s.recv
	r.mu.Lock()
	defer r.mu.Unlock()
	r.park.returnCount++
	return r.park.returnCount > r.park.parkCount
}
