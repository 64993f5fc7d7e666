package lua

import (
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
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
func (in *invocation) startBodyStream() {
	// The headers are sent before the script sees a chunk. On Envoy, a script
	// that changes the body's size must therefore change content-length first.
	ls := in.luaState.script
	if in.changesLength || (in.isResponse && ls.rewritesResponse) || (!in.isResponse && ls.rewritesRequest) {
		in.head.Fields.Del(header.ContentLength)
	}
	in.exchange.AddBodyFilter(in.bodyStream)
	in.exchange.OnEnd(in.bodyStream.close)
	in.detachFromRequest()
}

// Data implements [filter.BodyFilter].
func (s *bodyStream) Data(p []byte, trailers *header.Fields) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	in := s.call
	if in == nil {
		return nil, errRequestEnded
	}
	s.bodyEnded = trailers != nil
	s.trailers = trailers
	if s.scriptWaitsFor == awaitsNothing || (s.scriptWaitsFor == awaitsTrailers && !s.bodyEnded) {
		return p, nil
	}
	in.luaState.Lock()
	defer in.luaState.Unlock()
	chunk := &bodyBuffer{call: in, bytes: p}
	_, s.err = in.resume(func(t *vm.Thread) {
		t.AddTime(bodyTime(p))
		awaited := s.scriptWaitsFor
		s.scriptWaitsFor = awaitsNothing
		in.chargeMemory(t, -s.lastReplacementChunkSize)
		if awaited == awaitsChunk {
			in.pushObject(t, bufferClass, chunk)
		} else {
			in.pushTrailers(t, trailers)
		}
	})
	p = chunk.bytes
	s.lastReplacementChunkSize = chunk.replacementSize()
	chunk.bytes = nil
	chunk.alreadyForwarded = true
	if s.err != nil {
		if reply := in.handleError(s.err); reply != nil {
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
	in := s.call
	in.luaState.Lock()
	defer in.luaState.Unlock()
	in.closeLuaThread(s.err)
	s.call = nil
	in.clearRequestRefs()
}

// receivedTrailers reports whether the whole body has been read, and returns
// the trailers if so.
func (in *invocation) receivedTrailers() (trailers *header.Fields, ended bool) {
	switch {
	case in.pendingMetadata != nil:
		return in.bodyStream.trailers, in.bodyStream.bodyEnded
	case in.body != nil:
		return in.exchange.Trailer(), true
	}
	return nil, !in.exchange.HasBody()
}

// awaitBodyPart suspends the script until [bodyStream.Data] resumes it with a
// chunk or the trailers, as selected by kind.
func (in *invocation) awaitBodyPart(t *vm.Thread, kind scriptWaitReason) int {
	if !t.IsRootThread() {
		abortScriptf("a coroutine cannot wait for body chunks or trailers")
	}
	n := t.Yield(0)
	if in.bodyStream == nil {
		in.bodyStream = &bodyStream{call: in}
	}
	in.bodyStream.scriptWaitsFor = kind
	return n
}

// bodyChunks implements handle:bodyChunks().
func bodyChunks(t *vm.Thread) int {
	in := selfInvocation(t)
	in.checkHeadersUnsent(t, "call bodyChunks()")
	return t.Return(t.NewFunction(func(t *vm.Thread) int {
		if _, ended := in.checkScope(t).receivedTrailers(); ended {
			return t.Return(vm.Value{})
		}
		return in.awaitBodyPart(t, awaitsChunk)
	}, in.streamHandleObject.AsLuaValue()))
}

// awaitTrailers implements handle:trailers().
func awaitTrailers(t *vm.Thread) int {
	in := selfInvocation(t)
	if trailers, ended := in.receivedTrailers(); ended {
		return in.pushTrailers(t, trailers)
	}
	return in.awaitBodyPart(t, awaitsTrailers)
}

// pushTrailers pushes a Lua object for the trailers, or nil if there are none.
func (in *invocation) pushTrailers(t *vm.Thread, trailers *header.Fields) int {
	if trailers == nil || trailers.Len() == 0 {
		return t.Return(vm.Value{})
	}
	in.exchange.Seen.AddTrailers(trailers)
	return in.pushObject(t, headersClass, &headerView{call: in, trailers: trailers})
}
