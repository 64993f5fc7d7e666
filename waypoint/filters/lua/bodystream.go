package lua

import (
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// A bodyStream feeds a body to a script that has called bodyChunks or trailers.
// The script yields between chunks. The headers are forwarded when it first
// yields.
type bodyStream struct {
	// mu prevents close from running while Data has unlocked the Lua state.
	mu          sync.Mutex
	call        *scriptCall
	awaitedPart awaitKind
	ended       bool           // no further chunk follows
	trailers    *header.Fields // set together with ended
	// replacedBytes is the size of the last chunk if the script replaced it.
	replacedBytes int
	err           error // the script's error, if it failed
}

type awaitKind uint8

const (
	awaitsNothing awaitKind = iota // the script is running or done
	awaitsChunk
	awaitsTrailers
)

// startStream arranges for the suspended script to receive the request or
// response body chunk by chunk as it arrives.
func (c *scriptCall) startStream() {
	if c.state.program.changesBodies {
		c.head.Fields.Del(header.ContentLength)
	}
	c.x.AddBodyFilter(c.stream)
	c.x.OnEnd(c.stream.close)
	c.detach()
}

// Data implements [filter.BodyFilter].
func (s *bodyStream) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.call
	if c == nil {
		return nil, errRequestEnded
	}
	s.ended, s.trailers = trailers != nil, trailers
	if s.awaitedPart == awaitsNothing || s.awaitedPart == awaitsTrailers && !s.ended {
		return p, nil
	}
	c.state.Lock()
	defer c.state.Unlock()
	chunk := &bodyBuffer{call: c, bytes: p}
	_, s.err = c.resume(c.state.program.stepLimit+stepsPerBodyByte*len(p), func(t *vm.Thread) {
		awaited := s.awaitedPart
		s.awaitedPart = awaitsNothing
		c.chargeMemory(t, -s.replacedBytes)
		if awaited == awaitsChunk {
			c.pushObject(t, bufferClass, chunk)
		} else {
			c.pushTrailers(t, trailers)
		}
	})
	p, s.replacedBytes = chunk.bytes, chunk.replacementSize()
	chunk.bytes, chunk.expired = nil, true
	if s.err != nil {
		if reply := c.filter.handleError(s.err); reply != nil {
			return nil, reply
		}
	}
	return p, nil
}

// close releases the Lua thread that runs the script. It is called when the
// request ends.
func (s *bodyStream) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.call
	c.state.Lock()
	defer c.state.Unlock()
	c.closeTask(s.err)
	s.call = nil
	c.clearRequestRefs()
}

// trailersIfBodyEnded reports whether the whole body has been read, and returns
// the trailers if so.
func (c *scriptCall) trailersIfBodyEnded() (trailers *header.Fields, ended bool) {
	switch {
	case c.pendingChanges != nil:
		return c.stream.trailers, c.stream.ended
	case c.body != nil:
		return c.x.Trailer(), true
	}
	return nil, !c.x.HasBody()
}

// awaitBodyPart suspends the script until [bodyStream.Data] resumes it with a
// chunk or the trailers, as selected by kind.
func (c *scriptCall) awaitBodyPart(t *vm.Thread, kind awaitKind) int {
	if !t.IsTask() {
		abortf("a coroutine cannot wait for body chunks or trailers")
	}
	n := t.Yield(0)
	if c.stream == nil {
		c.stream = &bodyStream{call: c}
	}
	c.stream.awaitedPart = kind
	return n
}

// bodyChunks implements handle:bodyChunks().
func bodyChunks(t *vm.Thread) int {
	c := receiverCall(t)
	c.checkHeadersUnsent(t, "call bodyChunks()")
	return t.Return(t.NewFunction(func(t *vm.Thread) int {
		if _, ended := c.checkScope(t).trailersIfBodyEnded(); ended {
			return t.Return(vm.Value{})
		}
		return c.awaitBodyPart(t, awaitsChunk)
	}, c.handle.Value()))
}

// awaitTrailers implements handle:trailers().
func awaitTrailers(t *vm.Thread) int {
	c := receiverCall(t)
	if trailers, ended := c.trailersIfBodyEnded(); ended {
		return c.pushTrailers(t, trailers)
	}
	return c.awaitBodyPart(t, awaitsTrailers)
}

// pushTrailers pushes a Lua object for the trailers, or nil if there are none.
func (c *scriptCall) pushTrailers(t *vm.Thread, trailers *header.Fields) int {
	if trailers == nil || trailers.Len() == 0 {
		return t.Return(vm.Value{})
	}
	return c.pushObject(t, headersClass, &headerView{call: c, trailers: trailers})
}
