package lua

import (
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// A bodyStream passes a streaming body to a Lua script that has called
// bodyChunks() or trailers(). The script is suspended while it waits for each
// part of the body. The proxy forwards the headers the first time that the
// script is suspended.
type bodyStream struct {
	// mu prevents close from running while Data has unlocked the Lua state.
	mu             sync.Mutex
	call           *invocation
	scriptWaitsFor scriptWaitReason
	bodyEnded      bool
	trailers       *header.Fields // set together with bodyEnded
	// lastReplacementChunkSize is the size of the last chunk if the script
	// replaced it.
	lastReplacementChunkSize int
	err                      error
}

type scriptWaitReason uint8

const (
	awaitsNothing scriptWaitReason = iota // the script is running or done
	awaitsChunk
	awaitsTrailers
)

// startBodyStream arranges for the suspended script to receive the request or
// response body chunk by chunk as it arrives.
func (c *invocation) startBodyStream() {
	// The headers are sent before the script sees a chunk. On Envoy, a script
	// that changes the body's size must therefore change content-length first.
	p := c.luaState.script
	if c.changesLength || c.isResponse && p.rewritesResponse || !c.isResponse && p.rewritesRequest {
		c.head.Fields.Del(header.ContentLength)
	}
	c.exchange.AddBodyFilter(c.bodyStream)
	c.exchange.OnEnd(c.bodyStream.close)
	c.detachFromRequest()
}

// Data implements [filter.BodyFilter].
func (s *bodyStream) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.call
	if c == nil {
		return nil, errRequestEnded
	}
	s.bodyEnded, s.trailers = trailers != nil, trailers
	if s.scriptWaitsFor == awaitsNothing || s.scriptWaitsFor == awaitsTrailers && !s.bodyEnded {
		return p, nil
	}
	c.luaState.Lock()
	defer c.luaState.Unlock()
	chunk := &bodyBuffer{call: c, bytes: p}
	_, s.err = c.resume(func(t *vm.Thread) {
		t.AddTime(bodyTime(p))
		awaited := s.scriptWaitsFor
		s.scriptWaitsFor = awaitsNothing
		c.chargeMemory(t, -s.lastReplacementChunkSize)
		if awaited == awaitsChunk {
			c.pushObject(t, bufferClass, chunk)
		} else {
			c.pushTrailers(t, trailers)
		}
	})
	p, s.lastReplacementChunkSize = chunk.bytes, chunk.replacementSize()
	chunk.bytes, chunk.alreadyForwarded = nil, true
	if s.err != nil {
		if reply := c.handleError(s.err); reply != nil {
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
	c.luaState.Lock()
	defer c.luaState.Unlock()
	c.closeLuaThread(s.err)
	s.call = nil
	c.clearRequestRefs()
}

// receivedTrailers reports whether the whole body has been read, and returns
// the trailers if so.
func (c *invocation) receivedTrailers() (trailers *header.Fields, ended bool) {
	switch {
	case c.pendingMetadata != nil:
		return c.bodyStream.trailers, c.bodyStream.bodyEnded
	case c.body != nil:
		return c.exchange.Trailer(), true
	}
	return nil, !c.exchange.HasBody()
}

// awaitBodyPart suspends the script until [bodyStream.Data] resumes it with a
// chunk or the trailers, as selected by kind.
func (c *invocation) awaitBodyPart(t *vm.Thread, kind scriptWaitReason) int {
	if !t.IsRootThread() {
		abortScriptf("a coroutine cannot wait for body chunks or trailers")
	}
	n := t.Yield(0)
	if c.bodyStream == nil {
		c.bodyStream = &bodyStream{call: c}
	}
	c.bodyStream.scriptWaitsFor = kind
	return n
}

// bodyChunks implements handle:bodyChunks().
func bodyChunks(t *vm.Thread) int {
	c := selfInvocation(t)
	c.checkHeadersUnsent(t, "call bodyChunks()")
	return t.Return(t.NewFunction(func(t *vm.Thread) int {
		if _, ended := c.checkScope(t).receivedTrailers(); ended {
			return t.Return(vm.Value{})
		}
		return c.awaitBodyPart(t, awaitsChunk)
	}, c.streamHandleObject.AsLuaValue()))
}

// awaitTrailers implements handle:trailers().
func awaitTrailers(t *vm.Thread) int {
	c := selfInvocation(t)
	if trailers, ended := c.receivedTrailers(); ended {
		return c.pushTrailers(t, trailers)
	}
	return c.awaitBodyPart(t, awaitsTrailers)
}

// pushTrailers pushes a Lua object for the trailers, or nil if there are none.
func (c *invocation) pushTrailers(t *vm.Thread, trailers *header.Fields) int {
	if trailers == nil || trailers.Len() == 0 {
		return t.Return(vm.Value{})
	}
	return c.pushObject(t, headersClass, &headerView{call: c, trailers: trailers})
}
