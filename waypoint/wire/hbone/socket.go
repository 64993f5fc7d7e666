package hbone

import (
	"context"
	"errors"
	"net"
)

// A Dialer opens connections, like [net.Dialer].
type Dialer interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

// A socket is a TCP connection that saves CPU time by using raw system calls
// for reads and writes (see socket_linux.go). One goroutine may read while
// another writes. In all other respects, a socket behaves like a net.TCPConn,
// and still waits in Go's network poller.
//
// An ordinary system call notifies the Go scheduler in case it blocks, which
// wakes the runtime's sysmon thread. That is wasted work for a non-blocking
// read or write, which takes microseconds. At low load, waking sysmon costs a
// sixth of all CPU time. At high load, sysmon needlessly hands the goroutine's
// processor (P) to another thread in the middle of a write.
type socket struct {
	*net.TCPConn
	readState, writeState socketSyscallState
	recvBuffer            *recvBuffer // nil if the kernel sizes the buffer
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
func (s *socket) opError(op string, err error) error {
	if e, ok := errors.AsType[*net.OpError](err); ok {
		err = e.Err // unwrap the poller's "raw-read" error
	}
	return &net.OpError{Op: op, Net: s.LocalAddr().Network(), Source: s.LocalAddr(), Addr: s.RemoteAddr(), Err: err}
}
