package h2

import "github.com/gowaypoint/gowaypoint/waypoint/wire/message"

// CountStreamsForLoadShedding counts the streams of a server connection for
// load shedding. The first result is the number of streams that are not idle.
// The second is how many of those are stalled. A stream is stalled if it has
// data to send, and the peer has accepted none of its data since the previous
// call.
func (c *Conn) CountStreamsForLoadShedding() (streams, stalled int) {
	c.forEachBusyStream(func(_ *Stream, slow bool) {
		streams++
		if slow {
			stalled++
		}
	})
	return streams, stalled
}

// ShedStream resets one non-idle stream with ENHANCE_YOUR_CALM to free memory.
// It returns false if there is no such stream.
//
// It prefers the oldest stream whose peer has stopped reading. That means a
// stream with data to send, of which the peer has accepted none since the last
// call to [Conn.CountStreamsForLoadShedding] or ShedStream. Otherwise it resets
// the newest stream, which has waited for the shortest time.
func (c *Conn) ShedStream() bool {
	var victim *Stream
	victimStalled := false
	c.forEachBusyStream(func(s *Stream, slow bool) {
		switch {
		case victim == nil, slow && !victimStalled, slow && s.id < victim.id,
			!slow && !victimStalled && s.id > victim.id:
			victim = s
			victimStalled = slow
		}
	})
	if victim == nil {
		return false
	}
	// The callback may close a socket, which waits until its reader has run. In
	// an overload, that takes too long to do for one victim after another.
	if e := (&message.ResetError{Code: message.EnhanceYourCalm}); victim.abortUnreported(e) {
		go victim.reportReset(e)
	}
	return true
}

func (c *Conn) forEachBusyStream(do func(s *Stream, stalled bool)) {
	fw := &c.writer
	fw.mu.Lock()
	defer fw.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.streams {
		s.recv.mu.Lock()
		idle := s.recv.handlerSuspension.waitingForPeerData || s.recv.handlerSuspension.resumeHandler != nil
		s.recv.mu.Unlock()
		if idle {
			continue
		}
		w := &s.send
		last := outputFrameLocation{w.lastFrameGeneration, w.lastFrameOffset}
		do(s, w.writeBlockedOnPeer && w.checkedPosition == last)
		w.checkedPosition = last
	}
}

// An outputFrameLocation records where in a connection's output a frame was
// written: in which output buffer, and at which offset. If the position of a
// stream's latest frame is the same at two checks, the stream has sent nothing
// in between.
type outputFrameLocation struct {
	outputBufferGeneration uint64
	offset                 int32
}
