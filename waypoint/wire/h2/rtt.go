package h2

import (
	"sync/atomic"
	"time"
)

// The round-trip time (RTT) can change during a connection's life, for example
// when a pod moves to another region or the network routes around a fault.
// Windows sized for an RTT of 1 ms limit a 20 ms path to 3 MB per second. The
// minimum RTT cannot reveal an increase, and the kernel keeps its own minimum
// for five minutes.
//
// A connection that receives a lot of data therefore measures the RTT with
// PINGs. Their acknowledgments are delayed by the peer's queued data and CPU
// load, so an increase is trusted only after several consecutive slow PINGs.

const (
	// rttProbeInterval is the minimum time between PINGs that measure the RTT.
	rttProbeInterval = 250 * time.Millisecond
	// transportRTTQueryInterval is the minimum time between queries of the
	// transport's RTT. A query is a system call, and every stream needs the RTT
	// whenever it returns credit.
	transportRTTQueryInterval = 10 * time.Millisecond
	// The RTT is considered to have increased when the recent PINGs all took at
	// least rttIncreaseFactor times the known RTT and at least
	// minRTTToDetectIncrease. Load alone can cause smaller increases within a
	// data center.
	rttIncreaseFactor      = 3
	minRTTToDetectIncrease = 8 * time.Millisecond
)

var rttProbePing = [8]byte{'d', 'i', 's', 't', 'a', 'n', 'c', 'e'}

// An rttEstimator holds the round-trip time measurements of a connection. All
// times are in nanoseconds, and zero means unknown.
type rttEstimator struct {
	minRTTNanos         atomic.Int64
	recentProbeRTTNanos [3]atomic.Int64 // RTTs of the latest PING probes
	nextRTTSampleIndex  int             // used only by the reader goroutine
	probeSentAt         atomic.Int64    // relative to Conn.startTime
	probePending        atomic.Bool     // a probe awaits its acknowledgment
	idleSinceAck        atomic.Bool     // no DATA since the last probe's ack

	transportRTT atomic.Int64
	nextPoll     atomic.Int64 // relative to Conn.startTime
}

// recordSample records an RTT sample. Only the shortest sample is kept, because
// it is the least affected by load.
func (e *rttEstimator) recordSample(rtt time.Duration) {
	if old := e.minRTTNanos.Load(); old == 0 || int64(rtt) < old {
		e.minRTTNanos.Store(int64(rtt))
	}
}

// raiseToPingRTT returns an updated round-trip time if the network has become
// slower. If even the fastest of the recent PINGs took much longer than
// knownRTT, the result is that PING's round-trip time. Otherwise the result is
// knownRTT.
func (e *rttEstimator) raiseToPingRTT(knownRTT time.Duration) time.Duration {
	least := time.Duration(e.recentProbeRTTNanos[0].Load())
	for i := range e.recentProbeRTTNanos {
		least = min(least, time.Duration(e.recentProbeRTTNanos[i].Load()))
	}
	if least >= minRTTToDetectIncrease && least >= rttIncreaseFactor*knownRTT {
		return least
	}
	return knownRTT
}

// RTT returns the shortest round-trip time measured on the connection, or 0 if
// none has been measured.
func (c *Conn) RTT() time.Duration { return time.Duration(c.rttStats.minRTTNanos.Load()) }

// RTTReporter is an optional interface of a transport that can report its
// current round-trip time.
type RTTReporter interface {
	// RoundTripTime returns the current round-trip time, or 0 if it is unknown.
	RoundTripTime() time.Duration
}

// currentRTT estimates the connection's current round-trip time. The value that
// the transport reports is only a lower bound, because it covers only the next
// network hop. now is the time since c.startTime, in nanoseconds.
func (c *Conn) currentRTT(now int64) time.Duration {
	e := &c.rttStats
	if t, ok := c.transport.(RTTReporter); ok && now >= e.nextPoll.Load() {
		e.nextPoll.Store(now + int64(transportRTTQueryInterval))
		e.transportRTT.Store(int64(t.RoundTripTime()))
	}
	return e.raiseToPingRTT(max(c.RTT(), time.Duration(e.transportRTT.Load())))
}

// maybeProbeRTT sends a PING to measure the round-trip time if a measurement is
// due. It is called when a stream sends a WINDOW_UPDATE.
//
// It sends a PING only if DATA has arrived since the previous PING was
// acknowledged, because a WINDOW_UPDATE may be for data that arrived long ago.
// By default, gRPC servers for Go, Java and C++ close the connection with
// GOAWAY "too_many_pings" if they receive more than two PINGs without sending
// DATA or HEADERS in between.
func (c *Conn) maybeProbeRTT() {
	e, now := &c.rttStats, int64(time.Since(c.startTime))
	sent := e.probeSentAt.Load()
	if now-sent < int64(rttProbeInterval) || e.probePending.Load() || e.idleSinceAck.Load() ||
		!e.probeSentAt.CompareAndSwap(sent, now) {
		return
	}
	e.probePending.Store(true)
	c.writer.queueControlFrame(maxWindow, func(b []byte) []byte { return appendPing(b, false, rttProbePing) })
}

// allowNextPingAfterData records that a DATA frame arrived, which allows
// maybeProbeRTT to send the next PING.
func (e *rttEstimator) allowNextPingAfterData() {
	if e.idleSinceAck.Load() {
		e.idleSinceAck.Store(false)
	}
}

// recordRTTFromPingAck records the round-trip time of the PING sent by
// maybeProbeRTT, when its acknowledgment arrives.
func (e *rttEstimator) recordRTTFromPingAck(c *Conn) {
	if !e.probePending.Load() {
		return
	}
	// Set this flag first, or maybeProbeRTT could see neither flag set.
	e.idleSinceAck.Store(true)
	e.probePending.Store(false)
	rtt := time.Since(c.startTime) - time.Duration(e.probeSentAt.Load())
	e.recordSample(rtt)
	e.recentProbeRTTNanos[e.nextRTTSampleIndex].Store(int64(rtt))
	e.nextRTTSampleIndex = (e.nextRTTSampleIndex + 1) % len(e.recentProbeRTTNanos)
}
