package h2

import "github.com/gowaypoint/gowaypoint/waypoint/message"

// AtWork counts a server's streams that have something to do, and those of them whose peer has taken nothing of what there is for it since
// the last call.
func (c *Conn) BusyStreams() (streams, stalled int) {
	c.forEachBusyStream(func(_ *Stream, slow bool) {
		if streams++; slow {
			stalled++
		}
	})
	return streams, stalled
}

// GiveUpOne resets a stream that has something to do, and tells whether there was one. One that AtWork has found stalled goes first, the
// oldest of them; else the youngest, which has waited for the shortest time.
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
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.streams {
		s.recv.mu.Lock()
		idle := s.recv.park.waiting || s.recv.park.resume != nil
		s.recv.mu.Unlock()
		if idle {
			continue
		}
		w := &s.send
		last := framePosition{w.lastFrameGeneration, w.lastFrameOffset}
		do(s, w.dataBlocked && w.frameAtLastCheck == last)
		w.frameAtLastCheck = last
	}
}

// lastFrame says which frame a stream has sent last.
type framePosition struct {
	generation uint64
	offset     int32
}
