package hbone

import (
	"errors"
	"net"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/sockbuf"
)

// A socket is a TCP connection that makes its read and write system calls
// without notifying the Go scheduler (see socket_linux.go).
//
// Go normally notifies the scheduler of each system call, because the call may
// block. That wakes the runtime's sysmon thread, which may move the goroutine's
// processor (P) to another thread. This effort is wasted on a non-blocking read
// or write, which finishes in microseconds. At low load, when the process
// sleeps between requests, waking sysmon costs a sixth of all CPU time. At high
// load, sysmon needlessly takes the P away in the middle of a write. Waiting
// for readiness still uses the runtime's network poller.
//
// One goroutine may read while another writes. In all other respects a socket
// behaves like a net.TCPConn.
type socket struct {
	*net.TCPConn
	readState, writeState socketSyscallState
	// These are nil unless LimitBuffers was called.
	receiveBuffer, sendBuffer *sockbuf.Buffer
}

// LimitBuffers counts the kernel's socket buffers for c against the given
// memory budget. It must be called before c is used. It does nothing unless c
// is a TCP connection from [FromNetConn].
func LimitKernelSocketBuffers(c message.TransportConn, budget *sockbuf.Budget) {
	s, ok := ToNetConn(c).(*socket)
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

// asSocket returns c as a socket, or nil if c is not a TCP connection.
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

// opError wraps an error from the network poller or the kernel in the form that
// net.TCPConn would return.
func (s *socket) wrapAsNetOpError(op string, err error) error {
	if e, ok := errors.AsType[*net.OpError](err); ok {
		err = e.Err // unwrap the poller's "raw-read" error
	}
	return &net.OpError{Op: op, Net: s.LocalAddr().Network(), Source: s.LocalAddr(), Addr: s.RemoteAddr(), Err: err}
}
