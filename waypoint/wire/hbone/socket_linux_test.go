package hbone

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

func TestSocketReadReadyDoesNotBlock(t *testing.T) {
	s, peer := newSocketPair(t)
	_ = s.SetReadDeadline(time.Now().Add(30 * time.Second))
	p := make([]byte, 1)
	if n, err := s.Write(nil); n != 0 || err != nil {
		t.Errorf("Write(nil) = %d, %v, want 0, nil", n, err)
	}
	_, _ = peer.Write([]byte("ab")) // sent as one segment
	if n, err := s.Read(p); n != 1 || err != nil {
		t.Fatalf("Read() = %v, %v, want 1, nil", n, err)
	}
	if buf, err := s.readPooled(false); err != nil || string(*buf) != "b" {
		t.Errorf(`readPooled(false) = %v, %v, want "b", nil`, buf, err)
	}
	if _, err := s.readPooled(false); !errors.Is(err, h2.ErrWouldBlock) {
		t.Errorf("readPooled(false) without data = %v, want ErrWouldBlock", err)
	}
	_ = peer.Close()
	if n, err := s.Read(p); n != 0 || err != io.EOF {
		t.Errorf("Read() after the close = %d, %v, want 0, EOF", n, err)
	}
	if _, err := s.readPooled(false); err != io.EOF {
		t.Errorf("readPooled(false) after the close = %v, want EOF", err)
	}
	if s.readState.buf != nil {
		t.Error("the socket retains the caller's buffer, want nil")
	}
}

// TestSocketErrorsMatchTCPConn verifies that a socket's errors have the same
// messages as those of net.TCPConn, because they appear in logs.
func TestSocketErrorsMatchTCPConn(t *testing.T) {
	s, _ := newSocketPair(t)
	_ = s.Close()
	for _, calls := range [][2]func([]byte) (int, error){{s.Read, s.TCPConn.Read}, {s.Write, s.TCPConn.Write}} {
		n, got := calls[0](make([]byte, 1))
		_, want := calls[1](make([]byte, 1))
		if !errors.Is(got, net.ErrClosed) {
			t.Errorf("call on a closed socket: error = %v, want net.ErrClosed", got)
			continue
		}
		if got.Error() != want.Error() {
			t.Errorf("call on a closed socket: error = %q, want %q", got, want)
		}
		if n != 0 {
			t.Errorf("call on a closed socket: n = %d, want 0", n)
		}
	}
	if s.writeState.buf != nil {
		t.Error("the socket retains the caller's buffer, want nil")
	}
}

func TestRoundTripIsKernelMinRTT(t *testing.T) {
	server, _ := newTLSPair(t)
	kernel := func() (rtt time.Duration) {
		_ = server.tlsRecordBatcher.readState.raw.Control(func(fd uintptr) {
			info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO)
			if err == nil && info.Min_rtt != 1<<32-1 {
				rtt = time.Duration(info.Min_rtt) * time.Microsecond
			}
		})
		return rtt
	}
	// An ACK that arrives in the meantime may lower the value.
	if before, got, after := kernel(), server.RoundTripTime(), kernel(); before > 0 && (got > before || got < after) {
		t.Errorf("%v, want %v to %v", got, after, before)
	}
	if _ = server.Close(); server.RoundTripTime() != 0 {
		t.Error("RoundTripTime() after Close is nonzero, want 0")
	}
}
