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
	rttProbeInterval = 250 * time.Millisecond
	// askEvery is how often the transport is asked at most: that is a system call, and each stream wants to know whenever it gives credit.
	transportRTTInterval = 10 * time.Millisecond
	// muchLonger is how many times the known round trip the PINGs' have to take, and leastLonger how long at least: less than that
	// is what load does to a path within a data centre.
	rttIncreaseFactor = 3
	minIncreasedRTT   = 8 * time.Millisecond
)

var rttProbePing = [8]byte{'d', 'i', 's', 't', 'a', 'n', 'c', 'e'}

// path is what a connection knows of its round trips, in ns; 0: nothing.
type rttEstimator struct {
	shortest         atomic.Int64
	recentProbes     [3]atomic.Int64 // of the last PINGs that measured
	nextProbeIndex   int             // of recent; the reader's
	probeSentAt      atomic.Int64    // when the last of them was, since the connection began
	probePending     atomic.Bool     // for its answer
	noDataSinceProbe atomic.Bool     // no DATA has arrived since its acknowledgment

	transportRTT       atomic.Int64 // what that has said
	nextTransportQuery atomic.Int64 // since the connection began
}

// measured notes a round trip; the shortest is the least disturbed by load.
func (p *rttEstimator) recordSample(rtt time.Duration) {
	if old := p.shortest.Load(); old == 0 || int64(rtt) < old {
		p.shortest.Store(int64(rtt))
	}
}

// longer returns what the last PINGs took at least if that is much more than known; else known.
func (p *rttEstimator) adjustForIncrease(known time.Duration) time.Duration {
	least := time.Duration(p.recentProbes[0].Load())
	for i := range p.recentProbes {
		least = min(least, time.Duration(p.recentProbes[i].Load()))
	}
	if least >= minIncreasedRTT && least >= rttIncreaseFactor*known {
		return least
	}
	return known
}

// RTT is the shortest round trip seen on the connection, 0 if none has been measured.
func (c *Conn) RTT() time.Duration { return time.Duration(c.rttStats.shortest.Load()) }

// Timed is what a transport may offer that knows how long a round trip takes now.
type RTTReporter interface {
	// RoundTrip returns 0 if it is not known.
	RoundTrip() time.Duration
}

// roundTrip is how long one takes now: at least as long as the transport says, which knows only the way to the next hop. now is in ns since the
// connection began.
func (c *Conn) currentRTT(now int64) time.Duration {
	p := &c.rttStats
	if t, ok := c.rw.(RTTReporter); ok && now >= p.nextTransportQuery.Load() {
		p.nextTransportQuery.Store(now + int64(transportRTTInterval))
		p.transportRTT.Store(int64(t.RoundTrip()))
	}
	return p.adjustForIncrease(max(c.RTT(), time.Duration(p.transportRTT.Load())))
}

// measure sends a PING if one is due. It is called when a stream returns credit.
//
// gRPC servers for Go, Java and C++ by default close a connection with GOAWAY
// "too_many_pings" if they receive more than two PINGs without sending DATA or
// HEADERS in between. Credit is also returned for data that arrived long ago, so
// a PING is sent only if DATA has followed the acknowledgment of the last one.
func (c *Conn) maybeProbeRTT() {
	p, now := &c.rttStats, int64(time.Since(c.startTime))
	sent := p.probeSentAt.Load()
	if now-sent < int64(rttProbeInterval) || p.probePending.Load() || p.noDataSinceProbe.Load() ||
		!p.probeSentAt.CompareAndSwap(sent, now) {
		return
	}
	p.probePending.Store(true)
	c.out.queueControl(maxWindow, func(b []byte) []byte { return appendPing(b, false, rttProbePing) })
}

// dataArrived allows the next PING. See measure.
func (p *rttEstimator) recordData() {
	if p.noDataSinceProbe.Load() {
		p.noDataSinceProbe.Store(false)
	}
}

// answered takes the answer to such a PING.
func (p *rttEstimator) onProbeAck(c *Conn) {
	if !p.probePending.Load() {
		return
	}
	p.noDataSinceProbe.Store(true) // This comes first, or measure could see neither flag.
	p.probePending.Store(false)
	rtt := time.Since(c.startTime) - time.Duration(p.probeSentAt.Load())
	p.recordSample(rtt)
	p.recentProbes[p.nextProbeIndex].Store(int64(rtt))
	p.nextProbeIndex = (p.nextProbeIndex + 1) % len(p.recentProbes)
}
