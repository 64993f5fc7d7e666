package hbone

import (
	"errors"
	"net"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/sockbuf"
)

// socket is a TCP connection whose system calls the Go scheduler does not hear of (socket_linux.go).
//
// A Go program announces a system call, since it may block: the scheduler then may give the processor to another thread, and wakes
// the monitor thread that watches for that, if it was asleep. A read or write of a socket that does not block is over in
// microseconds. At a low load, where the process sleeps between two requests, waking the monitor for each of them costs a sixth of
// all processor time; under load the monitor takes the processor away in mid-write, for nothing. So these calls go to the kernel
// directly. Waiting is done by the runtime's poller, as ever.
//
// One goroutine may read while another writes; what else is true of net.TCPConn is true of it.
type socket struct {
	*net.TCPConn
	in, out ioState
	// These are nil unless LimitBuffers was called.
	receiveBuffer, sendBuffer *sockbuf.Buffer
}

// LimitBuffers makes the kernel buffers of c count against budget. It must be
// called before c is used. It does nothing unless c is a TCP connection from
// [FromNetConn].
func LimitBuffers(c message.Conn, budget *sockbuf.Budget) {
	s, ok := NetConn(c).(*socket)
	if !ok {
		return
	}
	if raw, err := s.SyscallConn(); err == nil {
		s.receiveBuffer, s.sendBuffer = budget.Track(raw, sockbuf.Receive), budget.Track(raw, sockbuf.Send)
	}
}

// Close implements net.Conn.
func (s *socket) Close() error {
	s.receiveBuffer.Close()
	s.sendBuffer.Close()
	return s.TCPConn.Close()
}

// asSocket returns the socket of a TCP connection; nil: it is none.
func asSocket(c net.Conn) *socket {
	switch c := c.(type) {
	case *socket:
		return c
	case *net.TCPConn:
		s := &socket{TCPConn: c}
		s.init()
		return s
	}
	return nil
}

// failed is the error of a call that the runtime's poller or the kernel refused, as net.TCPConn words it.
func (s *socket) opError(op string, err error) error {
	if e, ok := errors.AsType[*net.OpError](err); ok {
		err = e.Err // of the poller: "raw-read" and the same addresses
	}
	return &net.OpError{Op: op, Net: s.LocalAddr().Network(), Source: s.LocalAddr(), Addr: s.RemoteAddr(), Err: err}
}
