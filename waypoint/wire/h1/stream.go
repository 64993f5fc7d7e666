package h1

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// stream holds the state and methods that [ServerStream] and [ClientConn] have
// in common.
type stream struct {
	conn      message.TransportConn
	opts      Options
	reader    messageReader
	writer    messageWriter
	version   message.Version
	keepAlive bool // the headers allow another exchange

	resetErr atomic.Pointer[message.ResetError] // non-nil once the connection is reset
	mu       sync.Mutex
	onReset  func(*message.ResetError)
	// resetCallbackDone is closed when the running onReset callback returns. It
	// is nil until the callback is called.
	resetCallbackDone chan struct{}
	peerResetHandler  func(*message.ResetError)
}

func (s *stream) init(c message.TransportConn, o *Options, defaultHeaderBytes int) {
	s.opts = *o
	s.opts.setDefaults(defaultHeaderBytes)
	s.opts.Prefix = nil
	s.conn = c
	s.version = message.HTTP11
	s.reader.conn = c
	s.reader.opts = &s.opts
	s.reader.readWaiter, _ = c.(ConnWithWaitReadable)
	s.writer.conn = c
	s.writer.opts = &s.opts
	s.resetErr.Store(nil)
	s.onReset = nil
	s.resetCallbackDone = nil
	if c == nil {
		return
	}
	if len(o.Prefix) > 0 {
		b := s.reader.buffer()
		b.data = append(b.data, o.Prefix...)
	}
	if s.peerResetHandler == nil {
		s.peerResetHandler = s.handlePeerReset
	}
	c.OnReset(s.peerResetHandler)
}

// beginExchange prepares s for the next exchange.
func (s *stream) beginExchange() {
	s.reader.beginBody(&framing{bodyKind: bodyUntilEOF})
	s.writer.beginMessage()
	s.version = message.HTTP11
	s.keepAlive = false
}

// isComplete reports whether both the request and the response are complete.
func (s *stream) isComplete() bool {
	return s.reader.isMessageFullyRead.Load() && s.writer.done.Load()
}

// releaseBuffers returns all buffers to the pool and discards their contents.
func (s *stream) releaseBuffers() {
	s.reader.releaseBudget()
	putBuffer(s.reader.buf)
	s.reader.buf = nil
	s.writer.releaseBuffer()
}

// handlePeerReset is the connection's OnReset callback. It calls the stream's
// callback if the exchange is incomplete.
func (s *stream) handlePeerReset(e *message.ResetError) {
	if !s.resetErr.CompareAndSwap(nil, e) {
		return
	}
	s.mu.Lock()
	f := s.onReset
	s.onReset = nil
	if f == nil || s.isComplete() {
		s.mu.Unlock()
		return
	}
	done := make(chan struct{})
	s.resetCallbackDone = done
	s.mu.Unlock()
	defer close(done)
	f(e)
}

// OnReset implements [message.Stream.OnReset]. f is called if the connection is
// reset while the exchange is incomplete.
func (s *stream) OnReset(f func(*message.ResetError)) {
	s.mu.Lock()
	s.onReset = f
	done := s.resetCallbackDone
	s.mu.Unlock()
	if f == nil && done != nil {
		<-done
	}
	if e := s.resetErr.Load(); e != nil && f != nil && !s.isComplete() {
		s.mu.Lock()
		claimed := s.onReset != nil // otherwise handlePeerReset calls f
		s.onReset = nil
		s.mu.Unlock()
		if claimed {
			f(e)
		}
	}
}

// Reset aborts the exchange by resetting the connection, which is the only way
// to abort in HTTP/1.1.
func (s *stream) Reset(code message.ResetCode) {
	if s.resetErr.CompareAndSwap(nil, &message.ResetError{Code: code}) {
		s.conn.Reset(code)
	}
}

// localResetErr returns the reset error if this side has reset the stream, and
// nil otherwise.
func (s *stream) localResetErr() error {
	if e := s.resetErr.Load(); e != nil && !e.ResetByPeer && !e.ConnLost {
		return e
	}
	return nil
}

// resetCauseOr returns the reset that caused the transport error err, if there
// was one, and otherwise err.
func (s *stream) resetCauseOr(err error) error {
	if err == nil || err == io.EOF || message.AsMalformed(err) != nil {
		return err
	}
	cause := s.resetErr.Load()
	switch {
	case cause == nil:
		return err
	case errors.Is(err, io.ErrUnexpectedEOF):
		return cause.Truncated()
	}
	return cause
}

// Read reads body bytes. It returns a [*message.MalformedError] for an invalid
// body. If the connection closes in the middle of the body, it returns a
// [*message.ResetError] with ConnLost set and io.ErrUnexpectedEOF as the cause.
func (s *stream) Read(p []byte) (int, error) {
	if err := s.localResetErr(); err != nil {
		return 0, err
	}
	n, err := s.reader.read(p)
	return n, s.resetCauseOr(err)
}

// ReadBlock implements [message.ZeroCopyReader]. It never returns an error, and
// leaves reporting errors to Read.
func (s *stream) ReadBlock(limit int64) (message.Block, error) {
	if err := s.localResetErr(); err == nil {
		return s.reader.readBodyZeroCopy(limit), nil
	}
	return nil, nil //nolint:nilnil // the caller falls back to Read
}

// Buffered returns the number of bytes that Read can return without blocking,
// and reports whether they are the rest of the body. It does not count bytes
// that have not been read from the connection.
func (s *stream) Buffered() (n int, complete bool) { return s.reader.buffered() }

// Trailer always returns nil. As in Envoy, trailers are validated and dropped.
func (s *stream) Trailer() *header.Fields { return nil }

// Write sends body bytes, together with the headers if they are still buffered.
// It discards the bytes of a response that has no body (HEAD, 204, 304).
// Exceeding content-length is an error and resets the connection.
func (s *stream) Write(p []byte) (int, error) {
	if err := s.localResetErr(); err != nil {
		return 0, err
	}
	if err := s.writer.write(p, nil); err != nil {
		return 0, s.resetCauseOr(err)
	}
	return len(p), nil
}

// WriteBlock implements [message.BlockWriter].
func (s *stream) WriteBlock(b message.Block) error {
	if err := s.localResetErr(); err != nil {
		b.Free()
		return err
	}
	return s.resetCauseOr(s.writer.write(b.Bytes(), b))
}

// Flush sends the headers if they are still buffered.
func (s *stream) Flush() error { return s.resetCauseOr(s.writer.flush()) }

// CloseWrite ends the body. Ending it short of content-length is an error and
// resets the connection. As in Envoy, trailers are dropped.
func (s *stream) CloseWrite(*header.Fields) error {
	if err := s.localResetErr(); err != nil {
		return err
	}
	return s.resetCauseOr(s.writer.close())
}

// Version returns the version of the last message that was read, either
// HTTP/1.1 or HTTP/1.0.
func (s *stream) Version() message.Version { return s.version }

// StopReading implements [message.ReadSideCloser]. The connection cannot be
// reused afterwards.
func (s *stream) StopReading() bool {
	c, ok := s.conn.(message.ReadSideCloser)
	if !ok {
		return false
	}
	s.reader.hasBodyFramingError.Store(true)
	return c.StopReading()
}

// A singleWriterAtomicBool is an atomic.Bool that skips a store if the value is
// unchanged. A store costs ten times as much as a load, and each request sets
// about a dozen such flags, mostly to their current value. Only one goroutine
// at a time may call Store, but any may call Load.
type singleWriterAtomicBool struct{ value atomic.Bool }

func (b *singleWriterAtomicBool) Load() bool { return b.value.Load() }

func (b *singleWriterAtomicBool) Store(v bool) {
	if b.value.Load() != v {
		b.value.Store(v)
	}
}
