package h1

import (
	"io"
	"net"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// tcp is a real TCP connection as a message.Conn and a Poller.
type tcpConn struct {
	*net.TCPConn
	maxRead int // if not 0, at most so many bytes are read at once
	mu      sync.Mutex
	onReset func(*message.ResetError)
}

func (t *tcpConn) Read(p []byte) (int, error) {
	if t.maxRead > 0 && len(p) > t.maxRead {
		p = p[:t.maxRead]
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

// reset does what an HTTP/2 engine does when RST_STREAM comes.
func (t *tcpConn) simulateReset(e *message.ResetError) {
	t.mu.Lock()
	f := t.onReset
	t.onReset = nil
	t.mu.Unlock()
	f(e)
}

func (t *tcpConn) Readable() bool { return Poll(t.TCPConn) }

// pair is a connection: our side and the peer's.
func newTCPPair(t testing.TB) (*tcpConn, *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	peer, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	local, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = peer.Close(); _ = local.Close() })
	return &tcpConn{TCPConn: local.(*net.TCPConn)}, peer.(*net.TCPConn)
}

// tape is a connection in memory, for benchmarks and fuzzing: it reads in, and counts writes into out.
type memConn struct {
	in       []byte
	maxRead  int
	out      []byte
	writes   int
	closed   bool
	wasReset bool
}

func (c *memConn) Read(p []byte) (int, error) {
	if len(c.in) == 0 {
		return 0, io.EOF
	}
	if c.maxRead > 0 && len(p) > c.maxRead {
		p = p[:c.maxRead]
	}
	n := copy(p, c.in)
	c.in = c.in[n:]
	return n, nil
}

func (c *memConn) Write(p []byte) (int, error) {
	c.writes++
	c.out = append(c.out, p...)
	return len(p), nil
}

func (c *memConn) CloseWrite() error                 { c.closed = true; return nil }
func (c *memConn) Close() error                      { c.closed = true; return nil }
func (c *memConn) Reset(message.ResetCode)           { c.wasReset = true }
func (c *memConn) OnReset(func(*message.ResetError)) {}
