package hbone

import (
	"io"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

const usualRecvBuffer = 64 << 10

// dialEndlessSender returns a socket whose peer sends as fast as it can. The
// socket assumes a long round trip, so that any reader counts as fast.
func dialEndlessSender(t *testing.T, budget *h2.MemoryBudget) *socket {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		c, err := l.Accept()
		for p := make([]byte, 64<<10); err == nil; {
			_, err = c.Write(p)
		}
	}()
	s := testutil.Must(DialWithSmallBuffers(t.Context(), new(net.Dialer), l.Addr().String(), budget)).(*socket)
	t.Cleanup(func() { _ = s.Close() })
	if err := CheckSmallBuffers(); (err == nil) != (s.recvBuffer != nil) {
		t.Fatalf("CheckSmallBuffers() = %v, but the socket's buffer is limited: %t", err, s.recvBuffer != nil)
	}
	if s.recvBuffer == nil {
		const reason = "the receive buffer is not limited, which requires SO_BUF_LOCK (Linux 5.14)"
		if os.Getenv("CI") == "true" {
			t.Fatal(reason)
		}
		t.Skip(reason)
	}
	s.recvBuffer.rtt = time.Hour
	return s
}

func socketOption(s *socket, level, option int) (value int) {
	_ = s.readState.raw.Control(func(fd uintptr) { value = testutil.Must(unix.GetsockoptInt(int(fd), level, option)) })
	return value
}

func kernelBufferSize(s *socket) int { return socketOption(s, unix.SOL_SOCKET, unix.SO_RCVBUF) }

// readUntil reads from s until done returns true.
func readUntil(t *testing.T, s *socket, event string, done func() bool) {
	t.Helper()
	testutil.WaitFor(t, event, func() bool {
		testutil.Must(io.CopyN(io.Discard, struct{ io.Reader }{s}, 1<<20))
		return done()
	})
}

func TestReceiveBufferStaysSmallWithoutBudget(t *testing.T) {
	t.Parallel()
	s := dialEndlessSender(t, h2.NewBudget(0))
	testutil.Must(io.CopyN(io.Discard, struct{ io.Reader }{s}, 32<<20))
	if got := kernelBufferSize(s); got != usualRecvBuffer {
		t.Errorf("the receive buffer has %d bytes, want %d", got, usualRecvBuffer)
	}
	if got := socketOption(s, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT); got != usualRecvBuffer {
		t.Errorf("%d bytes may wait unsent, want %d", got, usualRecvBuffer)
	}
}

func TestReceiveBufferStartsSmallUnderLoad(t *testing.T) {
	t.Parallel()
	budget := h2.NewBudget(256 << 20)
	budget.AdjustInitialWindowForLoad(100_000)
	s := dialEndlessSender(t, budget)
	if got := kernelBufferSize(s); got != minRecvBuffer {
		t.Errorf("the receive buffer has %d bytes, want %d", got, minRecvBuffer)
	}
	// This is possible only if the handshake has agreed on a window scale.
	readUntil(t, s, "the window exceeds 64 KiB", func() bool { return socketOption(s, unix.IPPROTO_TCP, unix.TCP_WINDOW_CLAMP) > 1<<20 })
	if info := s.tcpInfo(); info.Rcv_ssthresh <= 64<<10 {
		t.Errorf("the window is limited to %d bytes, want more than 64 KiB", info.Rcv_ssthresh)
	}
}

// TestReceiveBufferFollowsReader includes growth after shrinking, which the
// kernel's autotuning does not do.
func TestReceiveBufferFollowsReader(t *testing.T) {
	t.Parallel()
	budget := h2.NewBudget(12 << 20) // enough for a buffer of 2 MiB
	s := dialEndlessSender(t, budget)
	for range 2 {
		readUntil(t, s, "the buffer has grown", func() bool {
			return budget.RecvWindowGrowthBytes() >= 1<<20 && kernelBufferSize(s) >= 1<<20
		})
		testutil.WaitFor(t, "the unread buffer shrinks to four segments", func() bool {
			return kernelBufferSize(s) == max(usualRecvBuffer, 4*int(s.tcpInfo().Advmss))
		})
		if budget.RecvWindowGrowthBytes() == 0 {
			t.Error("nothing is reserved for the data that is still queued")
		}
	}
	testutil.NoError(t, s.Close())
	testutil.WaitFor(t, "the budget is returned", func() bool { return budget.RecvWindowGrowthBytes() == 0 })
}

func TestIdleReceiveBufferShrinksOnlyIfItsMemoryIsTaken(t *testing.T) {
	for _, taken := range []bool{false, true} {
		budget := h2.NewBudget(64 << 20)
		b := &recvBuffer{socket: asSocket(testutil.Must(net.Dial("tcp", listenSilently(t)))), budget: budget, initial: usualRecvBuffer}
		b.size = 1 << 20
		t.Cleanup(func() { _ = b.socket.Close() })
		b.noteRead(1)
		b.check()
		if n := budget.RecvWindowGrowthBytes(); n != 0 {
			t.Errorf("an idle socket has reserved %d bytes, want none", n)
		}
		if taken {
			budget.SetFreeMemory(0)
		}
		b.noteRead(1)
		b.mu.Lock()
		if shrunk := b.size < 1<<20; shrunk != taken {
			t.Errorf("memory taken: %t; the buffer has %d bytes", taken, b.size)
		}
		b.mu.Unlock()
	}
}

// listenSilently returns the address of a listener that never accepts.
func listenSilently(t *testing.T) string {
	l := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = l.Close() })
	return l.Addr().String()
}
