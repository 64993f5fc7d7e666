package h1

import (
	"io"
	"net"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A tcpConn adapts a real TCP connection to [message.TransportConn] and
// [ConnWithReadinessCheck].
type tcpConn struct {
	*net.TCPConn
	maxReadBytes int // bytes per Read; 0 for no limit
	mu           sync.Mutex
	onReset      func(*message.ResetError)
}

func (t *tcpConn) Read(p []byte) (int, error) {
	if t.maxReadBytes > 0 && len(p) > t.maxReadBytes {
		p = p[:t.maxReadBytes]
	}
	return t.TCPConn.Read(p)
}

func (t *tcpConn) Close() error { return t.TCPConn.Close() }

func (t *tcpConn) Reset(message.ResetCode) {
	_ = t.SetLinger(0)
	_ = t.TCPConn.Close()
}

func (t *tcpConn) OnReset(f func(*message.ResetError)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.onReset = f
}

// simulateReset calls the OnReset callback, as an HTTP/2 stream does when it
// receives RST_STREAM.
func (t *tcpConn) simulateReset(e *message.ResetError) {
	t.mu.Lock()
	f := t.onReset
	t.onReset = nil
	t.mu.Unlock()
	f(e)
}

func (t *tcpConn) CanReadWithoutBlocking() bool { return IsSocketReadable(t.TCPConn) }

// newTCPPair returns both ends of a loopback TCP connection: the side under
// test, and its peer.
func newTCPPair(t testing.TB) (*tcpConn, *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	defer func() { _ = l.Close() }()
	peer, err := net.Dial("tcp", l.Addr().String())
	testutil.NoError(t, err)
	local, err := l.Accept()
	testutil.NoError(t, err)
	t.Cleanup(func() {
		_ = peer.Close()
		_ = local.Close()
	})
	return &tcpConn{TCPConn: local.(*net.TCPConn)}, peer.(*net.TCPConn)
}

// A memConn is an in-memory connection for tests, benchmarks and fuzzing. It
// returns fixed input, and records the written bytes and the number of writes.
type memConn struct {
	unreadInput   []byte
	maxReadBytes  int
	writtenOutput []byte
	writeCount    int
	closed        bool
	wasReset      bool
}

func (c *memConn) Read(p []byte) (int, error) {
	if len(c.unreadInput) == 0 {
		return 0, io.EOF
	}
	if c.maxReadBytes > 0 && len(p) > c.maxReadBytes {
		p = p[:c.maxReadBytes]
	}
	n := copy(p, c.unreadInput)
	c.unreadInput = c.unreadInput[n:]
	return n, nil
}

func (c *memConn) Write(p []byte) (int, error) {
	c.writeCount++
	c.writtenOutput = append(c.writtenOutput, p...)
	return len(p), nil
}

func (c *memConn) CloseWrite() error {
	c.closed = true
	return nil
}
func (c *memConn) Close() error {
	c.closed = true
	return nil
}
func (c *memConn) Reset(message.ResetCode)           { c.wasReset = true }
func (c *memConn) OnReset(func(*message.ResetError)) {}
