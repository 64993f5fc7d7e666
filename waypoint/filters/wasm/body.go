package wasm

import (
	"errors"
	"io"
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A pluginBody streams a request or response body through a Wasm plugin. It
// passes each chunk of the original body to the plugin. Read returns the bytes
// that the plugin has allowed to continue.
type pluginBody struct {
	stream           *streamContext
	httpDirection    int
	source           filter.BodySource
	maxBufferedBytes int                       // maximum size of pausedBytes
	reservation      *filter.MemoryReservation // reserves paused and ready bytes
	// areHeadersPaused is true while the headers wait for the plugin to release
	// the body.
	areHeadersPaused bool

	pausedBytes []byte // buffered until the plugin continues
	// pendingRead receives the result of a background read of source. It is nil
	// if no such read is in progress.
	pendingRead  chan readResult
	resumeSignal <-chan struct{} // see httpMessageState.wakeSignal
	ready        []byte
	trailers     *header.Fields
	err          error // nil until the body ends or fails

	closeOnce sync.Once
	closed    chan struct{} // closed by Close
}

var _ filter.BodySource = (*pluginBody)(nil)

func newPluginBody(s *streamContext, direction int, from filter.BodySource) *pluginBody {
	return &pluginBody{
		stream:           s,
		httpDirection:    direction,
		source:           from,
		maxBufferedBytes: s.exchange.BodyLimit(),
		reservation:      s.exchange.NewReservation(),
		closed:           make(chan struct{}),
	}
}

// Read implements [filter.BodySource].
func (b *pluginBody) Read(p []byte) (int, error) {
	for len(b.ready) == 0 {
		if b.err != nil {
			return 0, b.err
		}
		b.processNextChunk(len(p))
	}
	n := copy(p, b.ready)
	b.ready = b.ready[n:]
	if len(b.ready) == 0 {
		b.ready = nil
		b.reservation.Resize(cap(b.pausedBytes))
	}
	return n, nil
}

// A readResult is the result of one read of the source body.
type readResult struct {
	chunk []byte
	err   error
}

// waitForChunk reads up to size more bytes of the body, for passing to the Wasm
// plugin.
//
// A plugin that has paused the body may resume or abort it while the read is
// blocked. waitForChunk then returns false without new data. After a resume,
// the bytes that the plugin had paused are ready to be forwarded. After an
// abort, b.err is set.
func (b *pluginBody) waitForChunk(size int) (a readResult, ok bool) {
	read := func() readResult {
		chunk := make([]byte, min(size, message.LargeChunkSize))
		n, err := b.source.Read(chunk)
		return readResult{chunk[:n], err}
	}
	if b.pendingRead == nil && len(b.pausedBytes) == 0 && !b.areHeadersPaused {
		return read(), true
	}
	if b.pendingRead == nil {
		b.pendingRead = make(chan readResult, 1)
		go func(to chan<- readResult) { to <- read() }(b.pendingRead)
	}
	for {
		select {
		case a = <-b.pendingRead:
			b.pendingRead = nil
			return a, true
		case <-b.resumeSignal:
			held := b.areHeadersPaused
			b.applyPluginActions()
			if len(b.ready) > 0 || b.err != nil || held != b.areHeadersPaused {
				return a, false
			}
		}
	}
}

// applyPluginActions checks whether the Wasm plugin has resumed the paused body
// or sent a local reply since its last body callback. If so, it releases the
// paused bytes or ends the body with that reply.
func (b *pluginBody) applyPluginActions() {
	s := b.stream
	if !s.instance.lockIfHealthy() {
		b.err = b.handleFailure(s.instance.terminatedError())
		return
	}
	defer s.instance.unlock()
	d := &s.stateByDirection[b.httpDirection]
	reply := s.takeLocalReply()
	switch {
	case s.finished:
		b.err = callout.ErrAborted
	case reply != nil:
		b.err = reply
	case d.resumedByPlugin:
		b.releasePaused()
		d.resumedByPlugin = false
	}
}

// processNextChunk reads up to size bytes from the source and passes them to
// the plugin.
func (b *pluginBody) processNextChunk(size int) {
	a, ok := b.waitForChunk(size)
	if !ok {
		return
	}
	chunk, err := a.chunk, a.err
	n := len(chunk)
	if n > 0 && err == nil {
		if more, complete := b.source.Buffered(); more == 0 && complete {
			_, err = b.source.Read(make([]byte, 1))
		}
	}
	if err != nil && err != io.EOF {
		b.err = err
		return
	}
	if err == io.EOF {
		b.trailers = b.source.Trailer()
		if b.trailers == nil {
			b.trailers = &header.Fields{}
		}
	}
	if b.stream.pluginFailedOpen.Load() != nil {
		b.pausedBytes = append(b.pausedBytes, chunk...)
		b.releasePaused()
	} else if callErr := b.invokeBodyCallbacks(chunk, err == io.EOF); callErr != nil {
		b.err = callErr
		b.pausedBytes = nil
		b.reservation.Resize(cap(b.ready))
		return
	}
	if err == io.EOF {
		b.err = io.EOF
	}
}

func (b *pluginBody) releasePaused() {
	if len(b.ready) == 0 {
		b.ready = b.pausedBytes
	} else {
		b.ready = append(b.ready, b.pausedBytes...)
	}
	b.pausedBytes = nil
	b.areHeadersPaused = false
}

// invokeBodyCallbacks passes body data to the Wasm plugin: the bytes that were
// buffered while it was paused, followed by the new chunk. For the last chunk,
// it also passes any trailers. It returns an error if the body must be aborted.
func (b *pluginBody) invokeBodyCallbacks(chunk []byte, last bool) error {
	s := b.stream
	if !s.instance.lockIfHealthy() {
		b.pausedBytes = append(b.pausedBytes, chunk...)
		return b.handleFailure(s.instance.terminatedError())
	}
	defer s.instance.unlock()
	if s.finished {
		return callout.ErrAborted
	}
	d := &s.stateByDirection[b.httpDirection]
	// A resume since the last chunk applies to the bytes that were paused then,
	// and not to this chunk.
	if d.resumedByPlugin {
		b.releasePaused()
		d.resumedByPlugin = false
	}
	b.pausedBytes = append(b.pausedBytes,
		chunk...)
	if !b.reservation.Resize(cap(b.pausedBytes) + len(b.ready)) {
		return new(callout.NoMemoryReply("not enough memory to buffer the body for Wasm plugin " +
			s.filter.plugin.name))
	}
	s.visibleBody += len(chunk)
	d.body = &b.pausedBytes
	d.bodyMemoryReservation = b.reservation
	defer func() {
		d.body = nil
		d.trailers = nil
		d.resumedByPlugin = false
	}()
	hasTrailers := last && b.trailers.Len() > 0
	if last {
		s.exchange.Seen.AddTrailers(b.trailers)
		d.trailers = b.trailers // the plugin may add trailers
	}
	paused, err := s.invokeHTTP(b.httpDirection,
		httpCallbacks[b.httpDirection].body, uint64(len(b.pausedBytes)),
		last && !hasTrailers)
	if err == nil && hasTrailers &&
		(!paused || s.filter.plugin.module.hasCallback[httpCallbacks[b.httpDirection].trailers]) {
		paused, err = s.invokeHTTP(b.httpDirection,
			httpCallbacks[b.httpDirection].trailers,
			uint64(b.trailers.Len()), false)
	}
	if err == nil && paused && last {
		err = s.waitForResume(b.httpDirection, func(woken <-chan struct{}) error {
			select {
			case <-woken:
				return nil
			case <-b.closed:
				return callout.ErrAborted
			}
		})
		paused = false
	}
	reply := s.takeLocalReply()
	switch {
	case errors.Is(err, callout.ErrAborted):
		return err
	case err != nil:
		return b.handleFailure(err)
	case reply != nil:
		return reply
	case paused && len(b.pausedBytes) <= b.maxBufferedBytes:
		b.resumeSignal = s.wakeChannel(b.httpDirection)
	case paused:
		return new(callout.BodyTooLargeReply(b.httpDirection == directionResponse, b.maxBufferedBytes,
			"Wasm plugin "+s.filter.plugin.name))
	default:
		b.releasePaused()
	}
	return nil
}

// handleFailure applies the failure policy after the plugin has failed with
// err. It returns the error that aborts the body. If the plugin fails open, it
// releases the paused bytes and returns nil, and the rest of the body bypasses
// the plugin.
func (b *pluginBody) handleFailure(err error) error {
	if r := b.stream.failureReply(err); r != nil {
		return r
	}
	b.releasePaused()
	return nil
}

// Buffered implements [filter.BodySource].
func (b *pluginBody) Buffered() (n int, complete bool) {
	return len(b.ready), b.err == io.EOF
}

// Trailer implements [filter.BodySource].
func (b *pluginBody) Trailer() *header.Fields {
	if b.trailers != nil && b.trailers.Len() == 0 {
		return nil
	}
	return b.trailers
}

// Close implements [filter.BodySource].
func (b *pluginBody) Close() {
	b.closeOnce.Do(func() { close(b.closed) })
	b.source.Close()
}
