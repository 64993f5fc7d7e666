package hbone

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// dialEndlessSender returns a socket whose peer sends as fast as it can.
func dialEndlessSender(t *testing.T, budget *h2.MemoryBudget) *socket {
	s, server := dialSender(t, budget)
	go sendEndlessly(server)
	return s
}

func sendEndlessly(c net.Conn) {
	for p := make([]byte, 64<<10); ; {
		if _, err := c.Write(p); err != nil {
			return
		}
	}
}

// dialSender returns a socket and its peer. The socket assumes a long round trip,
// so that any reader counts as fast.
func dialSender(t *testing.T, budget *h2.MemoryBudget) (s, server *socket) {
	l := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = l.Close() })
	s = testutil.Must(DialWithSmallBuffers(t.Context(), new(net.Dialer), l.Addr().String(), budget)).(*socket)
	server = asSocket(testutil.Must(l.Accept()))
	t.Cleanup(func() {
		_ = s.Close()
		_ = server.Close()
	})
	if err := CheckSmallBuffers(); (err == nil) != (s.recvBuffer != nil) {
		t.Fatalf("CheckSmallBuffers() = %v, but the socket's buffer is limited: %t", err, s.recvBuffer != nil)
	}
	if s.recvBuffer == nil {
		const reason = "the receive buffer is not limited, which requires SO_BUF_LOCK (Linux 5.15)"
		if os.Getenv("CI") == "true" {
			t.Fatal(reason)
		}
		t.Skip(reason)
	}
	s.recvBuffer.rtt = time.Hour
	return s, server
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
	if got := socketOption(s, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT); got != maxUnsentBytes {
		t.Errorf("%d bytes may wait unsent, want %d", got, maxUnsentBytes)
	}
}

func TestReceiveBufferStartsSmallUnderLoad(t *testing.T) {
	t.Parallel()
	budget := h2.NewBudget(256 << 20)
	budget.SetSocketBufferLimit(0)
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

func TestPausedReceiveBufferKeepsItsSize(t *testing.T) {
	t.Parallel()
	t.Run("always locked", func(t *testing.T) { testPausedReceiveBuffer(t, 0) })
	// Between reads, the kernel may make room for a segment that the window has
	// already allowed; see recvBuffer.grow.
	t.Run("locked during reads", func(t *testing.T) { testPausedReceiveBuffer(t, 64<<10) })
}

func testPausedReceiveBuffer(t *testing.T, kernelGrowth int) {
	budget := h2.NewBudget(12 << 20) // enough for a buffer of 2 MiB
	s := dialEndlessSender(t, budget)
	readUntil(t, s, "the buffer has grown", func() bool { return kernelBufferSize(s) >= 1<<20 })
	if !s.readState.locksBuffer {
		t.Fatal("reads do not lock the grown buffer")
	}
	if kernelGrowth == 0 {
		s.readState.locksBuffer = false
		s.recvBuffer.set(unix.SO_BUF_LOCK, lockRecvBuffer)
	}
	size := kernelBufferSize(s)
	testutil.WaitFor(t, "the buffer fills", func() bool { return s.recvBuffer.usedBytes() > 2*usualRecvBuffer })
	budget.SetFreeMemory(-1)
	for range 3 {
		s.recvBuffer.check()
	}
	if budget.RecvWindowGrowthBytes() == 0 {
		t.Error("nothing is reserved for the data that is still queued")
	}
	testutil.Must(io.CopyN(io.Discard, struct{ io.Reader }{s}, 4<<20))
	if got := kernelBufferSize(s); got < size || got > size+kernelGrowth {
		t.Errorf("the buffer has %d bytes after a pause, want %d and at most %d more", got, size, kernelGrowth)
	}
	TLSClient(s, nil).Reset(message.Cancel)
	if got := budget.Usage(); got != (h2.BudgetUsage{}) {
		t.Errorf("the budget has %+v after a reset, want nothing", got)
	}
}

func TestIdleSocketIsEvictedIfItsDataDoesNotFit(t *testing.T) {
	t.Parallel()
	budget := h2.NewBudget(12 << 20)
	var evictions atomic.Int64
	budget.OnEvict = func(int64) { evictions.Add(1) }
	s, server := dialSender(t, budget)
	go func() {
		_, _ = server.Write(make([]byte, 16<<20))
		_, _ = server.Read(make([]byte, 1))
		sendEndlessly(server)
	}()
	testutil.Must(io.CopyN(io.Discard, struct{ io.Reader }{s}, 16<<20))
	testutil.WaitFor(t, "the idle socket returns its reservation", func() bool { return budget.RecvWindowGrowthBytes() == 0 })

	budget.SetLimit(usualRecvBuffer)
	testutil.Must(s.Write([]byte("?")))
	testutil.Must(s.Read(make([]byte, 1)))
	testutil.WaitFor(t, "an eviction", func() bool { return evictions.Load() == 1 })
	if got := s.recvBuffer.usedBytes(); got != 0 {
		t.Errorf("the kernel still holds %d bytes, want none", got)
	}
	for range 2 {
		if _, err := s.Read(make([]byte, 1)); !errors.Is(err, message.ErrEvicted) {
			t.Errorf("Read() = %v, want ErrEvicted", err)
		}
	}
}

func TestWaitingForDataLeavesResetToRead(t *testing.T) {
	s, server := dialSender(t, nil)
	go resetConn(server)
	s.waitReadable()
	if _, err := s.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("Read() = %v, want a connection reset", err)
	}
}

func TestLockedBufferGrowsAgainOnceUnlocked(t *testing.T) {
	peer, s := dialSender(t, nil)
	size := kernelBufferSize(s)
	s.lockBuffer(true)
	go sendEndlessly(peer)
	testutil.Must(io.CopyN(io.Discard, struct{ io.Reader }{s}, 8<<20))
	if got := kernelBufferSize(s); got != size {
		t.Errorf("the locked buffer has %d bytes, want %d", got, size)
	}
	s.lockBuffer(false)
	readUntil(t, s, "the buffer has grown", func() bool { return kernelBufferSize(s) > size })
}

func TestBufferIsUnlockedAfterEveryRead(t *testing.T) {
	s, server := dialSender(t, h2.NewBudget(0))
	check := func(event string) {
		if got := socketOption(s, unix.SOL_SOCKET, unix.SO_BUF_LOCK); got != 0 {
			t.Errorf("after %s: SO_BUF_LOCK = %d, want 0", event, got)
		}
	}
	check("dialing")
	testutil.Must(server.Write([]byte("a")))
	testutil.Must(s.Read(make([]byte, 1)))
	check("data")
	if _, err := s.readPooled(false); !errors.Is(err, h2.ErrWouldBlock) {
		t.Fatalf("got the error %v, want ErrWouldBlock", err)
	}
	check("a read that would block")
	testutil.NoError(t, s.SetReadDeadline(time.Now().Add(10*time.Millisecond)))
	if _, err := s.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("got the error %v, want a timeout", err)
	}
	check("a timeout")
}
