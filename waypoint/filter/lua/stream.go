package lua

import (
	"github.com/gowaypoint/gowaypoint/waypoint/header"

	lua "github.com/yuin/gopher-lua"
)

// stream runs a script that looks at a body while it passes (bodyChunks), or waits for what follows it (trailers). The script is a coroutine: it rests between
// pieces, and keeps its machine until it has ended.
type stream struct {
	m      *machine
	thread *lua.LState
	f      *lua.LFunction
	skips  bool           // the script rests for the trailers, and not for a piece
	ended  bool           // the message has: no further piece comes
	tail   *header.Fields // its trailers then
	over   bool           // the script has ended
}

// passing is how often a script may copy a body that passes without that counting.
const passing = 4

// start runs a script up to the first piece that it waits for.
func (c *call) start(m *machine, f *lua.LFunction) {
	thread, _ := m.l.NewThread()
	thread.SetContext(m)
	s := &stream{m: m, thread: thread, f: f, ended: !c.x.HasBody()}
	c.stream = s
	c.finish(s.resume(m.handle))
	if !s.over {
		if !m.code.keepsLength {
			c.head.Fields.Del(header.ContentLength)
		}
		c.x.PassBody(s)
		c.detach()
	}
}

// resume lets the script go on with a value.
func (s *stream) resume(v lua.LValue) error {
	err := s.m.protected(func() error {
		state, err, _ := s.m.l.Resume(s.thread, s.f, v)
		s.over = state != lua.ResumeYield
		return err
	})
	if s.over = s.over || err != nil; s.over {
		s.m.leave()
	}
	return err
}

// Data shows the script a piece.
func (s *stream) Data(p []byte, tail *header.Fields) ([]byte, error) {
	s.ended, s.tail = tail != nil, tail
	if s.over || s.skips && !s.ended {
		return p, nil
	}
	c := s.m.call
	// Steps and comparisons are for each piece. Text may stay, so it counts for all, beyond a few copies of what passes.
	s.m.steps, s.m.compared, s.m.made = 0, 0, max(s.m.made-passing*len(p), 0)
	var err error
	piece := &buffer{bytes: p}
	if s.skips {
		err = s.resume(s.m.trailers())
	} else {
		err = s.resume(s.m.object(bufferClass, piece))
	}
	if err != nil {
		c.f.mistake(err)
	}
	return piece.bytes, nil
}

// nextChunk is the iterator of bodyChunks().
func (m *machine) nextChunk(l *lua.LState) int {
	s := m.call.stream
	if s.ended {
		l.Push(lua.LNil)
		return 1
	}
	s.skips = false
	return l.Yield()
}

// awaitTrailers is trailers().
func (m *machine) awaitTrailers(l *lua.LState) int {
	s := m.call.stream
	if s.ended {
		l.Push(m.trailers())
		return 1
	}
	s.skips = true
	return l.Yield()
}

// trailers are nil where there are none.
func (m *machine) trailers() lua.LValue {
	if tail := m.call.stream.tail; tail != nil && tail.Len() > 0 {
		return m.object(headersClass, &fields{m: m, tail: tail})
	}
	return lua.LNil
}
