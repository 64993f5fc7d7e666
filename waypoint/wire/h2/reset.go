package h2

import (
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// markHalfClosed records that the sending or receiving side of s has ended, as
// given by direction. It returns true if this call closed the second side. In
// that case it also removes the stream from the connection, and the caller must
// call Conn.finishStream after releasing all locks.
func (s *Stream) markHalfClosed(direction uint32) (both bool) {
	old := s.closedStateBits.Or(direction)
	if old&closedBoth == closedBoth || (old|direction)&closedBoth != closedBoth {
		return false
	}
	s.conn.completedStreams.Add(1)
	s.conn.removeStream(s, causeCompleted)
	return true
}

// Disown calls [Options.OnStreamEnd] for s, unless that has happened already.
// The stream is otherwise unaffected.
func (s *Stream) Disown() {
	if f := s.conn.opts.OnStreamEnd; f != nil && s.closedStateBits.Or(disowned)&disowned == 0 {
		f()
	}
}

// earlyRSTStreamDelay is how long a client delays RST_STREAM for a request that
// has no response yet, so that the server has time to see the request first.
// Many servers penalize resets of streams that they have not yet seen, because
// that is the pattern of a rapid reset attack (CVE-2023-44487). Rust's h2,
// which ztunnel uses, closes the connection, and all tunnels on it, at the 21st
// such reset.
const earlyRSTStreamDelay = 10 * time.Millisecond

// Reset implements [message.Stream]. It also discards any data that was
// received but not read.
func (s *Stream) Reset(code message.ResetCode) {
	if s.isAwaitingResponse() {
		s.resetAfterDelay(code)
	} else {
		s.resetNow(code)
	}
}

// resetAfterDelay fails the stream's operations immediately, but sends
// RST_STREAM only after [earlyRSTStreamDelay].
func (s *Stream) resetAfterDelay(code message.ResetCode) {
	old := s.closedStateBits.Or(closedReset)
	switch {
	case old&closedBoth == closedBoth:
		// The whole response arrived after the check in Reset. Discard it,
		// because it will not be read.
		s.resetNow(code)
	case old&closedReset == 0:
		s.Disown()
		s.recv.mu.Lock()
		s.recv.onReset = nil // suppress callbacks during the delay
		s.recv.mu.Unlock()
		s.failReadsAndWrites(&message.ResetError{Code: code}, false, keepNothing)
		time.AfterFunc(earlyRSTStreamDelay, func() { s.resetNow(code) })
	}
}

// isAwaitingResponse reports whether s is a client stream that has sent its
// request headers and has not received any response headers.
func (s *Stream) isAwaitingResponse() bool {
	if !s.conn.isClient {
		return false
	}
	s.recv.mu.Lock()
	responded := s.recv.responseStarted
	s.recv.mu.Unlock()
	if responded {
		return false
	}
	s.conn.writer.mu.Lock()
	defer s.conn.writer.mu.Unlock()
	return s.send.headersSent
}

func (s *Stream) resetNow(code message.ResetCode) {
	e := &message.ResetError{Code: code}
	live := s.closedStateBits.Or(closedBoth|closedReset)&closedBoth != closedBoth
	if live {
		s.conn.resetsSent.Add(1)
		s.conn.removeStream(s, causeLocalReset)
	}
	s.failReadsAndWrites(e, live, keepNothing)
	if live {
		s.conn.finishStream(s)
	}
}

// abort resets s, usually because the peer violated the protocol on it, and
// reports e to the OnReset callback.
func (s *Stream) abort(e *message.ResetError) {
	if s.abortUnreported(e) {
		s.reportReset(e)
	}
}

// abortUnreported is like abort, but leaves it to the caller to call reportReset.
// It returns false if s had already ended.
func (s *Stream) abortUnreported(e *message.ResetError) bool {
	if s.closedStateBits.Or(closedBoth|closedReset)&closedBoth == closedBoth {
		return false
	}
	s.conn.resetsSent.Add(1)
	s.conn.removeStream(s, causeLocalReset)
	s.failReadsAndWrites(e, true, keepNothing)
	s.conn.finishStream(s)
	return true
}

// fail ends s with the error e because the peer reset it or the connection was
// lost. It does not send RST_STREAM.
func (s *Stream) fail(e *message.ResetError) {
	old := s.closedStateBits.Or(closedBoth | closedReset)
	if old&closedBoth == closedBoth {
		return
	}
	// If the peer's message is complete, it stays readable. A server that then
	// resets the stream because it does not need the rest of the request (RFC
	// 9113, 8.1) has not failed the request.
	recvComplete := old&closedRecv != 0
	keep := keepNothing
	switch {
	case recvComplete:
		keep = keepWholeMessage
	case s.isConnect && (s.conn.isClient || s.conn.opts.ReadTunnelsAfterReset):
		// An endpoint that responds early and closes with unread data causes a
		// reset right after its response. The tunnel represents a TCP
		// connection, on which Linux would also let the response be read.
		keep = keepBufferedDataAfterReset
	}
	s.conn.removeStream(s, causePeerReset)
	s.failReadsAndWrites(e, false, keep)
	s.conn.finishStream(s)
	if !recvComplete || !s.conn.isClient || e.Code != message.NoError || !e.ResetByPeer {
		s.reportReset(e)
	}
}

// A resetPolicy specifies which received data remains readable after a stream
// is reset.
type resetPolicy uint8

const (
	keepNothing                resetPolicy = iota
	keepBufferedDataAfterReset             // buffered data, then the error
	keepWholeMessage                       // the complete message, with no error
)

// failReadsAndWrites makes further reads and writes on the reset stream s
// return the error e. keep specifies whether data that has already been
// received can still be read first. If rst is true, an RST_STREAM frame is also
// queued for the peer.
func (s *Stream) failReadsAndWrites(e *message.ResetError, rst bool, keep resetPolicy) {
	r := &s.recv
	r.mu.Lock()
	if keep != keepWholeMessage && r.err == nil {
		r.err = e
		if r.nextUnreadHeaders != nil { // The reader must learn that a message had begun.
			r.err = e.Truncated()
		}
	}
	// The headers of a malformed request identify it in the log.
	if keep == keepNothing && !s.isMalformedRequestLocked() {
		r.nextUnreadHeaders = nil
		if r.rare != nil {
			r.rare.queuedHeads = nil
		}
	}
	r.mu.Unlock()
	s.wakeReader()
	if keep == keepNothing {
		s.discardUnread()
	}

	fw, w := &s.conn.writer, &s.send
	fw.mu.Lock()
	flooded := false
	if rst && s.id != 0 && fw.err == nil && !fw.closing {
		b := fw.ensureBuffer()
		b.b = appendRSTStream(b.b, s.id, e.Code)
		fw.queuedControlFrames++
		flooded = fw.queuedControlFrames > s.conn.controlQueueLimit()
		fw.wakeWriter()
	}
	if w.err == nil {
		w.err = e
	}
	w.sendWindowCond.Broadcast()
	if w.waitingForBuffer {
		fw.dataWritableCond.Broadcast()
		fw.headersWritableCond.Broadcast()
	}
	fw.mu.Unlock()
	if flooded {
		s.conn.terminate(errControlFlood)
	}
}

// isMalformedRequestLocked reports whether a server has reset s because the
// client violated the protocol on it. The caller must hold s.recv.mu.
func (s *Stream) isMalformedRequestLocked() bool {
	e := s.recv.err
	return e != nil && !s.conn.isClient && !e.ConnLost && message.AsMalformed(e) != nil
}

// discardUnread frees the data that was received but not read, and releases its
// budget.
func (s *Stream) discardUnread() {
	s.recv.mu.Lock()
	n := s.recv.bodyQueue.discardAll()
	s.recv.mu.Unlock()
	s.conn.opts.Budget.AddQueued(-int64(n))
}

func (s *Stream) reportReset(e *message.ResetError) {
	s.recv.mu.Lock()
	f := s.recv.onReset
	var callbackDone chan struct{}
	if f == nil {
		s.recv.ensureRare().undeliveredResetErr = e
	} else {
		callbackDone = make(chan struct{})
		s.recv.ensureRare().resetCallbackReturned = callbackDone
	}
	s.recv.onReset = nil
	s.recv.mu.Unlock()
	if f != nil {
		defer close(callbackDone)
		f(e)
	}
}

// A closeCause records how a stream was closed, which determines how late
// frames on it are handled (RFC 9113, 5.1, "closed").
type closeCause uint8

const (
	causeUnknown   closeCause = iota // too old to be remembered
	causeCompleted                   // END_STREAM in both directions
	causePeerReset                   // RST_STREAM was received
	// causeLocalReset means that RST_STREAM was sent. Frames that the peer sent
	// before it saw the reset are ignored.
	causeLocalReset
)

// closedStreamHistory remembers how the most recent streams were closed.
// Locally reset streams have a separate ring, so that streams that complete
// normally do not evict them. Late frames on a locally reset stream must not be
// treated as errors.
type closedStreamHistory struct {
	locallyResetStreamIDs, otherIDs streamIDRing
}

// A streamIDRing is a ring buffer of the IDs of recently closed streams. It has
// space for twice as many streams as the connection has had open, which is the
// number that may still have frames in transit.
type streamIDRing struct {
	ids            []uint32
	nextWriteIndex int
}

// The capacity of a streamIDRing stays within these bounds. The maximum covers
// the default stream limit, and bounds the search for each late frame.
const minStreamIDRingCapacity, maxStreamIDRingCapacity = 256, 2048

// add appends the stream ID to the ring buffer, overwriting an old entry if the
// buffer has the given capacity. The ID may carry a flag in its lowest bit. Real
// IDs of client streams are always odd, and [closedStreamHistory] clears that
// bit to mark a stream that the peer reset.
func (r *streamIDRing) add(id uint32, capacity int) {
	if len(r.ids) < min(max(capacity, minStreamIDRingCapacity), maxStreamIDRingCapacity) {
		r.ids = append(r.ids, id)
		return
	}
	r.ids[r.nextWriteIndex] = id
	r.nextWriteIndex = (r.nextWriteIndex + 1) % len(r.ids)
}

func (c *closedStreamHistory) add(id uint32, cause closeCause, capacity int) {
	switch cause {
	case causeLocalReset:
		c.locallyResetStreamIDs.add(id, capacity)
	case causePeerReset:
		c.otherIDs.add(id&^1, capacity)
	default:
		c.otherIDs.add(id, capacity)
	}
}

func (c *closedStreamHistory) causeOf(id uint32) closeCause {
	switch {
	case slices.Contains(c.locallyResetStreamIDs.ids, id):
		return causeLocalReset
	case slices.Contains(c.otherIDs.ids, id&^1):
		return causePeerReset
	case slices.Contains(c.otherIDs.ids, id):
		return causeCompleted
	}
	return causeUnknown
}
