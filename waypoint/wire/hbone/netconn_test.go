package hbone

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A fakeTunnelRecordingReset is a tunnel that accepts all writes and records
// when it is first reset.
type fakeTunnelRecordingReset struct {
	message.TransportConn
	startTime         time.Time
	secondsUntilReset atomic.Int64 // in seconds; -1 if it was never reset
}

func (r *fakeTunnelRecordingReset) Write(p []byte) (int, error) { return len(p), nil }

func (r *fakeTunnelRecordingReset) Reset(message.ResetCode) {
	r.secondsUntilReset.CompareAndSwap(-1, int64(time.Since(r.startTime)/time.Second))
}

func TestExpiredDeadlineResetsTunnel(t *testing.T) {
	in := func(seconds time.Duration) time.Time { return time.Now().Add(seconds * time.Second) }
	for _, c := range []struct {
		name    string
		set     func(net.Conn) error
		reset   int64
		noWrite bool
	}{
		{name: "one that passes", reset: 5, set: func(c net.Conn) error { return c.SetDeadline(in(5)) }},
		{name: "for reading", reset: 5, set: func(c net.Conn) error { return c.SetReadDeadline(in(5)) }},
		{name: "for writing", reset: 5, set: func(c net.Conn) error { return c.SetWriteDeadline(in(5)) }},
		{name: "now", reset: 0, set: func(c net.Conn) error { return c.SetDeadline(in(0)) }},
		{
			name:  "moved",
			reset: 9,
			set:   func(c net.Conn) error { return errors.Join(c.SetDeadline(in(5)), c.SetDeadline(in(9))) },
		},
		{
			name:  "taken back",
			reset: -1,
			set:   func(c net.Conn) error { return errors.Join(c.SetDeadline(in(5)), c.SetDeadline(time.Time{})) },
		},
		{
			name:    "as TLS ends its side",
			reset:   -1,
			noWrite: true,
			set: func(c net.Conn) error {
				return errors.Join(c.SetWriteDeadline(in(5)), c.SetWriteDeadline(in(0)))
			},
		},
		{
			name:  "… taken back",
			reset: -1,
			set: func(c net.Conn) error {
				return errors.Join(c.SetWriteDeadline(in(0)), c.SetWriteDeadline(time.Time{}))
			},
		},
		{
			name:  "Reset of TLS in it",
			reset: 0,
			set: func(c net.Conn) error {
				TLSClient(c, &tls.Config{}).Reset(message.Cancel)
				return nil
			},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			tunnel := &fakeTunnelRecordingReset{startTime: time.Now()}
			tunnel.secondsUntilReset.Store(-1)
			conn := ToNetConn(tunnel)
			if err := c.set(conn); err != nil {
				t.Error(err)
			}
			if c.reset == 0 && tunnel.secondsUntilReset.Load() != 0 {
				t.Errorf("%s: the tunnel was reset after a delay, want at once", c.name)
			}
			n, err := conn.Write([]byte("x"))
			if errors.Is(err, os.ErrDeadlineExceeded) != c.noWrite || (n == 0) != c.noWrite {
				t.Errorf("%s: Write() = %d, %v, want a timeout = %v", c.name, n, err, c.noWrite)
			}
			time.Sleep(time.Hour)
			if tunnel.secondsUntilReset.Load() != c.reset {
				t.Errorf("%s: reset after %d s, want %d", c.name, tunnel.secondsUntilReset.Load(), c.reset)
			}
		})
	}
}

func TestTCPHalfCloseAndReset(t *testing.T) {
	s, peer := newSocketPair(t)
	c := FromNetConn(s.TCPConn)
	if got, ok := ToNetConn(c).(*socket); !ok || asSocket(got) != got {
		t.Errorf("ToNetConn() = %T, want *socket", ToNetConn(c))
	}
	if got := LocalAddr(c); got.String() != peer.RemoteAddr().String() || TLSState(c) != nil {
		t.Errorf("LocalAddr() = %v with TLS state %v, want %v and nil", got, TLSState(c), peer.RemoteAddr())
	}
	_ = c.CloseWrite()
	if _, err := peer.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("peer's Read() after CloseWrite = %v, want EOF", err)
	}
	_, _ = peer.Write([]byte("x"))
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Errorf("Read() after CloseWrite failed: %v", err)
	}

	s, peer = newSocketPair(t)
	_ = peer.SetReadDeadline(time.Now().Add(30 * time.Second))
	FromNetConn(s).Reset(message.Cancel)
	if _, err := peer.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("peer's Read() after Reset = %v, want ECONNRESET", err)
	}
}

// TestNonTCPConnFallbacks verifies that a connection that is not TCP has no
// address, always reports itself as readable, and is closed by both CloseWrite
// and Reset.
func TestNonTCPConnFallbacks(t *testing.T) {
	for name, end := range map[string]func(message.TransportConn){
		"CloseWrite": func(c message.TransportConn) { _ = c.CloseWrite() },
		"Reset":      func(c message.TransportConn) { c.Reset(message.Cancel) },
	} {
		local, peer := net.Pipe()
		c := FromNetConn(local)
		if !c.(*netConnAdapter).CanReadWithoutBlocking() {
			t.Error("pipe: (*netConnAdapter).CanReadWithoutBlocking() = false, want true")
		}
		if LocalAddr(c).IsValid() {
			t.Error("pipe: LocalAddr(c).IsValid() = true, want false")
		}
		if got := ToNetConn(c); got != local {
			t.Errorf("pipe: ToNetConn(c) = %v, want %v", got, local)
		}
		end(c)
		if peer.SetDeadline(time.Time{}) == nil {
			t.Errorf("the connection is open after %s, want it closed", name)
		}
	}
	local, _ := net.Pipe()
	c := TLSClient(local, &tls.Config{})
	if !c.CanReadWithoutBlocking() {
		t.Error("TLS over a pipe: CanReadWithoutBlocking() = false, want true")
	}
	if c.SupportsVectoredIO() {
		t.Error("TLS over a pipe: SupportsVectoredIO() = true, want false")
	}
	if got := c.RoundTripTime(); got != 0 {
		t.Errorf("TLS over a pipe: RoundTripTime() = %v, want 0", got)
	}
	if got := c.NetConn(); got != local {
		t.Errorf("TLS over a pipe: NetConn() = %v, want %v", got, local)
	}
	if got := ToNetConn(c); got != net.Conn(c) {
		t.Errorf("TLS over a pipe: ToNetConn(c) = %v, want %v", got, net.Conn(c))
	}
	if LocalAddr(&fakeTunnelRecordingReset{}).IsValid() {
		t.Error("TLS over a pipe: LocalAddr(&fakeTunnelRecordingReset{}).IsValid() = true, want false")
	}
}
