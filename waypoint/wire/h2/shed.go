package h2

import (
	"cmp"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// CountStreamsForLoadShedding returns the number of streams of a server
// connection that are not idle, and how many of those are stalled. A stream is
// stalled if data is waiting in either direction, and none has moved since the
// previous call.
func (c *Conn) CountStreamsForLoadShedding() (streams, stalled int) {
	c.forEachBusyStream(func(s *Stream) {
		w := &s.send
		now := streamProgress{
			generation:     uint32(w.lastFrameGeneration),
			offset:         w.lastFrameOffset,
			framesReceived: s.dataFramesReceived.Load(),
			unread:         int32(s.recv.bodyQueue.queuedBytes),
		}
		w.stalled = (w.writeBlockedOnPeer || s.recv.window.backlogged) && w.checkedProgress == now
		w.checkedProgress = now
		streams++
		if w.stalled {
			stalled++
		}
	})
	return streams, stalled
}

// ShedStream evicts the oldest stream that was stalled at the last call of
// [Conn.CountStreamsForLoadShedding]. If there is none and healthy is true, it
// evicts the newest stream that is not idle, which loses the least work. It
// returns false if it has found no stream.
func (c *Conn) ShedStream(healthy bool) bool {
	var oldestStalled, newest *Stream
	c.forEachBusyStream(func(s *Stream) {
		if s.send.stalled && (oldestStalled == nil || s.id < oldestStalled.id) {
			oldestStalled = s
		}
		if healthy && (newest == nil || s.id > newest.id) {
			newest = s
		}
	})
	victim := cmp.Or(oldestStalled, newest)
	if victim == nil {
		return false
	}
	victim.Evict()
	return true
}

// Evict implements [Receiver]. It resets s with ENHANCE_YOUR_CALM.
func (s *Stream) Evict() bool {
	e := &message.ResetError{Code: message.EnhanceYourCalm, Cause: message.ErrEvicted}
	if !s.abortUnreported(e) {
		return false
	}
	// The callback may close a socket, which waits until its reader has run. In
	// an overload, that takes too long to do for one victim after another.
	go s.reportReset(e)
	return true
}

// forEachBusyStream calls do for each stream that is not an idle tunnel, with
// the locks of both of its sides held.
func (c *Conn) forEachBusyStream(do func(*Stream)) {
	c.writer.mu.Lock()
	defer c.writer.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.streams {
		s.recv.mu.Lock()
		if h := s.recv.readRare().handlerSuspension; !h.waitingForPeerData && h.resumeHandler == nil {
			do(s)
		}
		s.recv.mu.Unlock()
	}
}

// A streamProgress changes whenever a stream sends, receives or reads data.
type streamProgress struct {
	// These locate the stream's latest frame in the connection's output.
	generation uint32
	offset     int32

	framesReceived uint32
	unread         int32
}
