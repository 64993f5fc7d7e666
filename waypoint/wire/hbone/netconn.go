package hbone

import (
	"crypto/tls"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// FromNetConn adapts a TCP or TLS connection to [message.TransportConn]. The
// result detects a reset by the peer only when reading, so it never calls the
// OnReset callback.
func FromNetConn(c net.Conn) message.TransportConn {
	if t, ok := c.(*TLSConn); ok {
		return t
	}
	if s := asSocket(c); s != nil {
		return &netConnAdapter{s}
	}
	return &netConnAdapter{c}
}

type netConnAdapter struct{ net.Conn }

// tcpLikeConn is implemented by *net.TCPConn and *socket.
type tcpLikeConn interface {
	net.Conn
	syscall.Conn
	SetLinger(sec int) error
}

// CloseWrite sends a FIN, or close_notify on a TLS connection. It closes a
// connection that does not support half-close.
func (c *netConnAdapter) CloseWrite() error {
	if h, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return h.CloseWrite()
	}
	return c.Close()
}

// LockBuffer implements [h2.BufferLocker].
func (c *netConnAdapter) LockBuffer(lock bool) {
	if s, ok := c.Conn.(*socket); ok {
		s.lockBuffer(lock)
	}
}

// ReadBlock implements [message.ZeroCopyReader]. It has no block to return, but
// waits for data, so that the reader of an idle connection holds no buffer.
func (c *netConnAdapter) ReadBlock(int64) (message.Block, error) {
	if s, ok := c.Conn.(*socket); ok {
		s.waitReadable()
	}
	return nil, nil //nolint:nilnil // specified by message.ZeroCopyReader
}

func (c *netConnAdapter) Reset(message.ResetCode) { resetConn(c.Conn) }

// resetConn aborts c with a TCP RST or a stream reset, so that the peer does
// not mistake truncated data for a complete stream.
func resetConn(c net.Conn) {
	switch c := c.(type) {
	case tcpLikeConn:
		_ = c.SetLinger(0) // fails only on a closed socket
		_ = c.Close()
	case *tunnelConn:
		c.TransportConn.Reset(message.Cancel)
	default:
		_ = c.Close()
	}
}

func (c *netConnAdapter) OnReset(func(*message.ResetError)) {}

// CanReadWithoutBlocking reports whether Read would return immediately with
// data, EOF or an error. An HTTP/1.1 connection that has received unsolicited
// data cannot be reused. CanReadWithoutBlocking must not be called concurrently with Read.
func (c *netConnAdapter) CanReadWithoutBlocking() bool {
	s, ok := c.Conn.(tcpLikeConn)
	return !ok || h1.IsSocketReadable(s)
}

// ToNetConn adapts c to [net.Conn], so that crypto/tls can run inside a tunnel.
// An expired deadline resets the tunnel, which suits crypto/tls because it uses
// deadlines to abort an operation.
func ToNetConn(c message.TransportConn) net.Conn {
	switch c := c.(type) {
	case *netConnAdapter:
		return c.Conn
	case *TLSConn:
		return c
	}
	return &tunnelConn{TransportConn: c}
}

type tunnelConn struct {
	message.TransportConn
	writeExpired      atomic.Bool
	readsMustNotBlock bool // Read returns instead of blocking

	mu            sync.Mutex
	deadlineTimer *time.Timer
}

func (c *tunnelConn) LocalAddr() net.Addr  { return tunnelAddr{} }
func (c *tunnelConn) RemoteAddr() net.Addr { return tunnelAddr{} }

func (c *tunnelConn) Read(p []byte) (int, error) {
	if c.readsMustNotBlock && !c.TransportConn.(h1.ConnWithReadinessCheck).CanReadWithoutBlocking() {
		return 0, h2.ErrWouldBlock
	}
	return c.TransportConn.Read(p)
}

// TunnelOf returns the tunnel below c if c is a TLS connection inside a tunnel,
// and c itself otherwise.
func TunnelOf(c any) any {
	if t, ok := c.(*TLSConn); ok {
		if tunnel, ok := t.NetConn().(*tunnelConn); ok {
			return tunnel.TransportConn
		}
	}
	return c
}

// SetDeadline arranges for the tunnel to be reset at t. A tunnel that has
// missed a deadline is never used again.
func (c *tunnelConn) SetDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.deadlineTimer != nil {
		c.deadlineTimer.Stop()
		c.deadlineTimer = nil
	}
	if t.IsZero() {
		return nil
	}
	d := time.Until(t)
	if d <= 0 {
		c.TransportConn.Reset(message.Cancel)
		return nil
	}
	c.deadlineTimer = time.AfterFunc(d, func() { c.TransportConn.Reset(message.Cancel) })
	return nil
}

func (c *tunnelConn) SetReadDeadline(t time.Time) error { return c.SetDeadline(t) }

// SetWriteDeadline implements [net.Conn] only as far as crypto/tls needs it to
// close a connection.
//
// If t is in the future, the whole tunnel is reset at that time. Package tls
// sets such a deadline before it sends close_notify. If t is in the past,
// writes fail and reads still work. Package tls sets such a deadline after it
// has sent close_notify.
func (c *tunnelConn) SetWriteDeadline(t time.Time) error {
	if !t.IsZero() && time.Until(t) <= 0 {
		c.writeExpired.Store(true)
		return c.SetDeadline(time.Time{})
	}
	c.writeExpired.Store(false)
	return c.SetDeadline(t)
}

// Write writes to the tunnel. It fails after SetWriteDeadline has been called
// with a time in the past.
func (c *tunnelConn) Write(p []byte) (int, error) {
	if c.writeExpired.Load() {
		return 0, os.ErrDeadlineExceeded
	}
	return c.TransportConn.Write(p)
}

type tunnelAddr struct{}

func (tunnelAddr) Network() string { return "hbone" }
func (tunnelAddr) String() string  { return "tunnel" }

// LocalAddr returns the local address of a connection from [FromNetConn]. The
// result is invalid if c is not a TCP connection.
func LocalAddr(c message.TransportConn) netip.AddrPort {
	if n, ok := c.(net.Conn); ok {
		return AddrPort(n.LocalAddr())
	}
	return netip.AddrPort{}
}

// AddrPort converts a TCP address to a [netip.AddrPort] with an unmapped IP
// address. The result is invalid for other kinds of address.
func AddrPort(a net.Addr) netip.AddrPort {
	t, _ := a.(*net.TCPAddr)
	p := t.AddrPort() // safe to call on a nil address
	return netip.AddrPortFrom(p.Addr().Unmap(), p.Port())
}

// TLSState returns the TLS connection state of a connection from [FromNetConn],
// or nil if c does not use TLS.
func TLSState(c message.TransportConn) *tls.ConnectionState {
	if t, ok := c.(*TLSConn); ok {
		return new(t.ConnectionState())
	}
	return nil
}
