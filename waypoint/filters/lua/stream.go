package lua

import (
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// stream feeds a body to a script that has called bodyChunks or trailers. The
// script yields between chunks, and the headers are sent on when it first does.
type stream struct {
	// mu keeps close from running while Data has unlocked the state.
	mu       sync.Mutex
	call     *call
	awaits   awaited
	ended    bool           // no further chunk follows
	trailers *header.Fields // set together with ended
	lent     int            // the size of the last chunk that the script replaced
	err      error          // why the script failed
}

type awaited uint8

const (
	awaitsNothing awaited = iota // the script is running or has finished
	awaitsChunk
	awaitsTrailers
)

// startStream connects the waiting script to the body.
func (c *call) startStream() {
	if c.state.program.changesBodies {
		c.head.Fields.Del(header.ContentLength)
	}
	c.x.PassBody(c.stream)
	c.x.OnEnd(c.stream.close)
	c.detach()
}

// Data implements filter.Body.
func (s *stream) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.call
	if c == nil {
		return nil, errEnded
	}
	s.ended, s.trailers = trailers != nil, trailers
	if s.awaits == awaitsNothing || s.awaits == awaitsTrailers && !s.ended {
		return p, nil
	}
	c.state.Lock()
	defer c.state.Unlock()
	chunk := &buffer{call: c, bytes: p}
	_, s.err = c.resume(c.state.program.steps+stepsPerByte*len(p), func(t *vm.Thread) {
		awaited := s.awaits
		s.awaits = awaitsNothing
		c.keep(t, -s.lent)
		if awaited == awaitsChunk {
			c.push(t, bufferClass, chunk)
		} else {
			c.pushTrailers(t, trailers)
		}
	})
	p, s.lent = chunk.bytes, chunk.owned()
	chunk.bytes, chunk.expired = nil, true
	if s.err != nil {
		if reply := c.f.handleError(s.err); reply != nil {
			return nil, reply
		}
	}
	return p, nil
}

// close releases the script's task when the request is over.
func (s *stream) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.call
	c.state.Lock()
	defer c.state.Unlock()
	c.closeTask(s.err)
	s.call = nil
	c.forget()
}

// bodyEnd reports whether the whole body has been read, and returns the trailers.
func (c *call) bodyEnd() (trailers *header.Fields, ended bool) {
	switch {
	case c.pending != nil:
		return c.stream.trailers, c.stream.ended
	case c.body != nil:
		return c.x.Trailer(), true
	}
	return nil, !c.x.HasBody()
}

// await suspends the script until Data resumes it.
func (c *call) await(t *vm.Thread, what awaited) int {
	if !t.IsTask() {
		abortf("a coroutine cannot wait for body chunks or trailers")
	}
	n := t.Yield(0)
	if c.stream == nil {
		c.stream = &stream{call: c}
	}
	c.stream.awaits = what
	return n
}

// bodyChunks implements handle:bodyChunks().
func bodyChunks(t *vm.Thread) int {
	c := callOf(t)
	c.checkUnsent(t, "call bodyChunks()")
	return t.Return(t.Function(func(t *vm.Thread) int {
		if _, ended := c.checkScope(t).bodyEnd(); ended {
			return t.Return(vm.Value{})
		}
		return c.await(t, awaitsChunk)
	}, c.handle.Value()))
}

// awaitTrailers implements handle:trailers().
func awaitTrailers(t *vm.Thread) int {
	c := callOf(t)
	if trailers, ended := c.bodyEnd(); ended {
		return c.pushTrailers(t, trailers)
	}
	return c.await(t, awaitsTrailers)
}

// pushTrailers pushes the trailers, or nil if there are none.
func (c *call) pushTrailers(t *vm.Thread, trailers *header.Fields) int {
	if trailers == nil || trailers.Len() == 0 {
		return t.Return(vm.Value{})
	}
	return c.push(t, headersClass, &fields{call: c, trailers: trailers})
}
