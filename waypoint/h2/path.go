package h2

import (
	"sync/atomic"
	"time"
)

// Paths change while connections live: a pod moves to another region, a network finds a way around a fault. Windows that fit a path of a millisecond make one of 20
// carry 3 MB a second. The shortest round trip ever says nothing of a path that has become longer, and the kernel forgets its own after five
// minutes. So while much is read from a connection, PINGs measure. Their answers wait behind what the peer sends, and for its processor: only when
// several in a row took much longer is it the path.

const (
	// measureEvery is how often a PING measures.
	measureEvery = 250 * time.Millisecond
	// askEvery is how often the transport is asked at most: that is a system call, and each stream wants to know whenever it gives credit.
	askEvery = 10 * time.Millisecond
	// muchLonger is how many times the known round trip the PINGs' have to take, and leastLonger how long at least: less than that
	// is what load does to a path within a data centre.
	muchLonger  = 3
	leastLonger = 8 * time.Millisecond
)

var measuringPing = [8]byte{'d', 'i', 's', 't', 'a', 'n', 'c', 'e'}

// path is what a connection knows of its round trips, in ns; 0: nothing.
type path struct {
	shortest atomic.Int64
	recent   [3]atomic.Int64 // of the last PINGs that measured
	next     int             // of recent; the reader's
	sent     atomic.Int64    // when the last of them was, since the connection began
	waiting  atomic.Bool     // for its answer
	quiet    atomic.Bool     // no DATA has arrived since its acknowledgment

	transport atomic.Int64 // what that has said
	askAgain  atomic.Int64 // since the connection began
}

// measured notes a round trip; the shortest is the least disturbed by load.
func (p *path) measured(rtt time.Duration) {
	if old := p.shortest.Load(); old == 0 || int64(rtt) < old {
		p.shortest.Store(int64(rtt))
	}
}

// longer returns what the last PINGs took at least if that is much more than known; else known.
func (p *path) longer(known time.Duration) time.Duration {
	least := time.Duration(p.recent[0].Load())
	for i := range p.recent {
		least = min(least, time.Duration(p.recent[i].Load()))
	}
	if least >= leastLonger && least >= muchLonger*known {
		return least
	}
	return known
}

// RTT is the shortest round trip seen on the connection, 0 if none has been measured.
func (c *Conn) RTT() time.Duration { return time.Duration(c.path.shortest.Load()) }

// Timed is what a transport may offer that knows how long a round trip takes now.
type Timed interface {
	// RoundTrip returns 0 if it is not known.
	RoundTrip() time.Duration
}

// roundTrip is how long one takes now: at least as long as the transport says, which knows only the way to the next hop. now is in ns since the
// connection began.
func (c *Conn) roundTrip(now int64) time.Duration {
	p := &c.path
	if t, ok := c.rw.(Timed); ok && now >= p.askAgain.Load() {
		p.askAgain.Store(now + int64(askEvery))
		p.transport.Store(int64(t.RoundTrip()))
	}
	return p.longer(max(c.RTT(), time.Duration(p.transport.Load())))
}

// measure sends a PING if one is due. It is called when a stream returns credit.
//
// gRPC servers for Go, Java and C++ by default close a connection with GOAWAY
// "too_many_pings" if they receive more than two PINGs without sending DATA or
// HEADERS in between. Credit is also returned for data that arrived long ago, so
// a PING is sent only if DATA has followed the acknowledgment of the last one.
func (c *Conn) measure() {
	p, now := &c.path, int64(time.Since(c.began))
	sent := p.sent.Load()
	if now-sent < int64(measureEvery) || p.waiting.Load() || p.quiet.Load() || !p.sent.CompareAndSwap(sent, now) {
		return
	}
	p.waiting.Store(true)
	c.out.control(maxWindow, func(b []byte) []byte { return appendPing(b, false, measuringPing) })
}

// dataArrived allows the next PING. See measure.
func (p *path) dataArrived() {
	if p.quiet.Load() {
		p.quiet.Store(false)
	}
}

// answered takes the answer to such a PING.
func (p *path) answered(c *Conn) {
	if !p.waiting.Load() {
		return
	}
	p.quiet.Store(true) // This comes first, or measure could see neither flag.
	p.waiting.Store(false)
	rtt := time.Since(c.began) - time.Duration(p.sent.Load())
	p.measured(rtt)
	p.recent[p.next].Store(int64(rtt))
	p.next = (p.next + 1) % len(p.recent)
}
