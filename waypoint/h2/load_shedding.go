package h2

import "github.com/gowaypoint/gowaypoint/waypoint/message"

// BusyStreams returns the number of streams on a server connection that are not
// idle, and how many of those are stalled. A stream is stalled if it has data
// to send but the peer has accepted none since the previous call of
// BusyStreams.
func (c *Conn) CountBusyAndStalledStreams() (streams, stalled int) {
	c.forEachBusyStream(func(_ *Stream, slow bool) {
		if streams++; slow {
			stalled++
		}
	})
	return streams, stalled
}

// ShedStream resets one busy stream with ENHANCE_YOUR_CALM and reports whether
// there was one. It chooses the oldest stream that has been stalled since the
// last call to [Conn.BusyStreams] or ShedStream. If none is stalled, it chooses
// the newest stream, which has waited for the shortest time.
func (c *Conn) ShedStream() bool {
	var victim *Stream
	victimStalled := false
	c.forEachBusyStream(func(s *Stream, slow bool) {
		switch {
		case victim == nil, slow && !victimStalled, slow && s.id < victim.id,
			!slow && !victimStalled && s.id > victim.id:
			victim, victimStalled = s, slow
		}
	})
	if victim == nil {
		return false
	}
	victim.abort(&message.ResetError{Code: message.EnhanceYourCalm})
	return true
}

func (c *Conn) forEachBusyStream(do func(s *Stream, stalled bool)) {
	o := &c.writer
	o.mu.Lock()
	defer o.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.streams {
		s.recv.mu.Lock()
		idle := s.recv.idleHandlerState.waitingForPeerData || s.recv.idleHandlerState.resumeHandler != nil
		s.recv.mu.Unlock()
		if idle {
			continue
		}
		w := &s.send
		last := outputFrameLocation{w.bufferSwapCountAtLastFrame, w.lastFrameOffsetInOutput}
		do(s, w.writeBlockedOnPeer && w.lastFrameSeenByStallCheck == last)
		w.lastFrameSeenByStallCheck = last
	}
}

// A framePosition identifies a frame by its output buffer and offset. It is
// used to detect whether a stream has sent a frame since the last check.
type outputFrameLocation struct {
	bufferSwapCount uint64
	offset          int32
}
