package h1

import (
	"io"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// stream is what the server's and the client's side of an exchange share.
type stream struct {
	conn      message.Conn
	opts      Options
	in        reader
	out       writer
	version   message.Version
	keepAlive bool // the connection can carry another exchange, as far as the heads say

	resetErr      atomic.Pointer[message.ResetError] // why the connection was given up
	mu            sync.Mutex
	onReset       func(*message.ResetError)
	callbackDone  chan struct{} // closed when onReset, which has been called, has returned; nil: it has not been called
	peerResetFunc func(*message.ResetError)
}

func (s *stream) init(c message.Conn, o *Options, defaultHeaderBytes int) {
	s.opts = *o
	s.opts.setDefaults(defaultHeaderBytes)
	s.opts.Prefix = nil
	s.conn, s.version = c, message.HTTP11
	s.in.conn, s.in.opts = c, &s.opts
	s.in.waiter, _ = c.(Waiter)
	s.out.conn, s.out.opts = c, &s.opts
	s.resetErr.Store(nil)
	s.onReset, s.callbackDone = nil, nil
	if c == nil {
		return
	}
	if len(o.Prefix) > 0 {
		b := s.in.buffer()
		b.data = append(b.data, o.Prefix...)
	}
	if s.peerResetFunc == nil {
		s.peerResetFunc = s.handlePeerReset
	}
	c.OnReset(s.peerResetFunc)
}

// begin makes s ready for the next exchange.
func (s *stream) begin() {
	s.in.beginBody(&framing{kind: untilEOF})
	s.out.begin()
	s.version, s.keepAlive = message.HTTP11, false
}

// complete tells whether both messages are.
func (s *stream) isComplete() bool { return s.in.done.Load() && s.out.done.Load() }

// release gives all buffers back; what is in them is lost.
func (s *stream) release() {
	s.in.releaseBudget()
	putBuffer(s.in.buf)
	s.in.buf = nil
	s.out.releaseBuffer()
}

// peerReset is called by the connection.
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
	s.callbackDone = done
	s.mu.Unlock()
	defer close(done)
	f(e)
}

// OnReset is [message.Stream.OnReset]: the connection's, while the exchange is not complete.
func (s *stream) OnReset(f func(*message.ResetError)) {
	s.mu.Lock()
	s.onReset = f
	done := s.callbackDone
	s.mu.Unlock()
	if f == nil && done != nil {
		<-done
	}
	if e := s.resetErr.Load(); e != nil && f != nil && !s.isComplete() {
		s.mu.Lock()
		claimed := s.onReset != nil // else peerReset has taken it
		s.onReset = nil
		s.mu.Unlock()
		if claimed {
			f(e)
		}
	}
}

// Reset gives the exchange up, and with it the connection: HTTP/1.1 has no other way.
func (s *stream) Reset(code message.ResetCode) {
	if s.resetErr.CompareAndSwap(nil, &message.ResetError{Code: code}) {
		s.conn.Reset(code)
	}
}

// local is the reset by this side, if there was one.
func (s *stream) localResetErr() error {
	if e := s.resetErr.Load(); e != nil && !e.Remote && !e.ConnLost {
		return e
	}
	return nil
}

// why returns the reset that explains a transport error, or the error.
func (s *stream) explainError(err error) error {
	if err == nil || err == io.EOF || message.AsMalformed(err) != nil {
		return err
	}
	if e := s.resetErr.Load(); e != nil {
		return e
	}
	return err
}

// Read takes body bytes. A body that breaks the rules is a *message.Malformed, a connection that ends within it a
// *message.ResetError with Lost set and io.ErrUnexpectedEOF as the cause.
func (s *stream) Read(p []byte) (int, error) {
	if err := s.localResetErr(); err != nil {
		return 0, err
	}
	n, err := s.in.read(p)
	return n, s.explainError(err)
}

// ReadBlock is [message.BlockReader.ReadBlock]. It leaves errors to Read.
func (s *stream) ReadBlock(limit int64) (message.Block, error) {
	if err := s.localResetErr(); err == nil {
		return s.in.readBlock(limit), nil
	}
	return nil, nil //nolint:nilnil // as the interface says
}

// Buffered tells what Read gives without waiting. Bytes that still are in the connection do not count.
func (s *stream) Buffered() (n int, complete bool) { return s.in.buffered() }

// Trailer returns nothing: trailers are checked and dropped, as by Envoy.
func (s *stream) Trailer() *header.Fields { return nil }

// Write sends body bytes, with the head if that still waits. In a message that has no body (HEAD, 204, 304) they are
// dropped. More bytes than the content-length allows are an error, and reset the connection.
func (s *stream) Write(p []byte) (int, error) {
	if err := s.localResetErr(); err != nil {
		return 0, err
	}
	if err := s.out.write(p, nil); err != nil {
		return 0, s.explainError(err)
	}
	return len(p), nil
}

// WriteBlock is [message.BlockWriter.WriteBlock].
func (s *stream) WriteBlock(b message.Block) error {
	if err := s.localResetErr(); err != nil {
		b.Free()
		return err
	}
	return s.explainError(s.out.write(b.Bytes(), b))
}

// Flush sends a head that waits for its body.
func (s *stream) Flush() error { return s.explainError(s.out.flush()) }

// CloseWrite ends the body. Fewer bytes than the content-length says are an error, and reset the connection. Trailers are
// dropped, as by Envoy.
func (s *stream) CloseWrite(*header.Fields) error {
	if err := s.localResetErr(); err != nil {
		return err
	}
	return s.explainError(s.out.close())
}

// Version is that of the last head read: HTTP/1.1 or HTTP/1.0.
func (s *stream) Version() message.Version { return s.version }

// StopReading implements [message.ReadStopper]. No other exchange can follow on the connection.
func (s *stream) StopReading() bool {
	c, ok := s.conn.(message.ReadStopper)
	if !ok {
		return false
	}
	s.in.failed.Store(true)
	return c.StopReading()
}

// quietBool is an atomic.Bool that is mostly set to what it is already: storing costs ten times what looking costs, and a request sets a
// dozen. One goroutine at a time sets it, any may look.
type lazyAtomicBool struct{ b atomic.Bool }

func (f *lazyAtomicBool) Load() bool { return f.b.Load() }

func (f *lazyAtomicBool) Store(v bool) {
	if f.b.Load() != v {
		f.b.Store(v)
	}
}
