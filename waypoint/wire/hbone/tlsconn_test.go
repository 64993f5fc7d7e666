package hbone

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

func newServerTLSConfig() *tls.Config {
	return &tls.Config{
		Certificates: []tls.Certificate{testpki.SelfSigned(x509.Certificate{}).TLS()},
		MinVersion:   tls.VersionTLS13,
	}
}

// newTLSPair returns both ends of a TLS connection over loopback sockets.
func newTLSPair(t *testing.T) (server, client *TLSConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	raw, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	client = TLSClient(raw, &tls.Config{
		InsecureSkipVerify: true, // the peer's identity is irrelevant here
		MinVersion:         tls.VersionTLS13,
	})
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	server = TLSServer(accepted, newServerTLSConfig())
	done := make(chan error, 1)
	go func() { done <- server.Handshake() }()
	if err := client.Handshake(); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = server.Close(), client.Close() })
	return server, client
}

// TestTLSRecordsArriveInOrder verifies that writes of various sizes arrive
// complete and in order, in both directions concurrently.
func TestTLSRecordsArriveInOrder(t *testing.T) {
	server, client := newTLSPair(t)
	sizes := []int{
		1, maxRecordSize, maxRecordSize + 1, 3 * maxRecordSize, maxRecordBatchBytes - 1, maxRecordBatchBytes,
		maxRecordBatchBytes + 1,
		5*maxRecordBatchBytes + 7, 10,
	}
	var want bytes.Buffer
	for i, n := range sizes {
		want.Write(bytes.Repeat([]byte{byte('a' + i)}, n))
	}
	send := func(c *TLSConn, failed chan<- error) {
		at := 0
		for _, n := range sizes {
			k, err := c.Write(want.Bytes()[at : at+n])
			if err != nil || k != n {
				t.Errorf("Write() = %d, %v, want %d, nil", k, err, n)
				break
			}
			at += n
		}
		failed <- c.CloseWrite()
	}
	failed := make(chan error, 2)
	go send(server, failed)
	go send(client, failed)
	got := make(chan []byte, 1)
	go func() {
		b, _ := io.ReadAll(server)
		got <- b
	}()
	b, err := io.ReadAll(client)
	if err != nil || !bytes.Equal(b, want.Bytes()) {
		t.Errorf("the client read %d bytes (error: %v), want the %d bytes sent", len(b), err, want.Len())
	}
	if b := <-got; !bytes.Equal(b, want.Bytes()) {
		t.Errorf("the server read %d bytes, want the %d bytes sent", len(b), want.Len())
	}
	for range 2 {
		if err := <-failed; err != nil {
			t.Error(err)
		}
	}
}

// TestCloseInterruptsWrite verifies that Close makes a Write fail that is
// blocked on a peer that does not read.
func TestCloseInterruptsWrite(t *testing.T) {
	server, _ := newTLSPair(t)
	wrote := make(chan error, 1)
	go func() {
		big := make([]byte, 4*maxRecordSize) // less than a batch, so it blocks in flush
		for {
			if _, err := server.Write(big); err != nil {
				wrote <- err
				return
			}
		}
	}()
	for range 500 {
		if server.tlsRecordBatcher.flushing.Load() {
			time.Sleep(20 * time.Millisecond)
			if server.tlsRecordBatcher.flushing.Load() {
				break
			}
		}
		time.Sleep(time.Millisecond)
	}
	began := time.Now()
	_ = server.Close() // may fail because of the interruption
	select {
	case err := <-wrote:
		if err == nil {
			t.Error("a Write into a closed connection succeeded")
		}
	case <-time.After(4 * time.Second):
		t.Fatal("Close does not interrupt Write")
	}
	if d := time.Since(began); d > 3*time.Second {
		t.Errorf("Close took %v, want at most 3s", d)
	}
	if _, err := server.Write(make([]byte, 2*maxRecordSize)); err == nil {
		t.Error("Write after the end succeeded")
	}
}

// TestTLSConnNetConnReturnsUnderlyingTCPSocket verifies that NetConn returns
// the TCP connection itself, which Reset and Readable need.
func TestTLSConnNetConnReturnsUnderlyingTCPSocket(t *testing.T) {
	server, client := newTLSPair(t)
	if _, ok := server.NetConn().(*net.TCPConn); !ok {
		t.Errorf("NetConn() = %T, want *net.TCPConn", server.NetConn())
	}
	c := FromNetConn(client)
	c.Reset(0)
	if _, err := server.Read(make([]byte, 1)); err == nil ||
		err == io.EOF { //nolint:errorlint // a reset must not look like EOF
		t.Errorf("peer's Read() after a reset = %v, want an error other than EOF", err)
	}
}

// TestRecordBatcherFlushPoints verifies that batched records are sent when the
// next one does not fit or the batch is flushed, and that other records are
// sent immediately.
func TestRecordBatcherFlushPoints(t *testing.T) {
	s, peer := newSocketPair(t)
	_ = peer.SetReadDeadline(time.Now().Add(30 * time.Second))
	c := &tlsRecordBatcher{socket: s}
	for i, step := range []struct {
		do            string
		size, arrives int
		buffered      bool
	}{
		{"", 1, 1, false}, {"hold", 10, 0, true}, {"", maxRecordBatchBytes - 11, 0, true}, {"", 1, 0, true},
		{"", 5, maxRecordBatchBytes, true}, {"flush", 1, 6, false}, {"flush", 2, 2, false},
	} {
		got := make(chan []byte, 1)
		go func() {
			b, _ := io.ReadAll(io.LimitReader(peer, int64(step.arrives)))
			got <- b
		}()
		switch step.do {
		case "hold":
			c.beginBatch()
		case "flush":
			if err := c.flush(); err != nil {
				t.Fatal(err)
			}
		}
		if n, err := c.Write(make([]byte, step.size)); n != step.size || err != nil {
			t.Fatalf("step %v: Write() = %v, %v, want %v, nil", i, n, err, step.size)
		}
		if b := <-got; len(b) != step.arrives || (c.buf != nil) != step.buffered {
			t.Fatalf("step %d: %d bytes have arrived, want %d; some are held: %v", i, len(b),
				step.arrives, c.buf != nil)
		} else if c.flushing.Load() {
			t.Fatalf("step %d: the connection is still flushing", i)
		}
	}
}

// TestFlushErrorIsSticky verifies that batched bytes do not count as written if
// the flush fails, and that all later writes fail too.
func TestFlushErrorIsSticky(t *testing.T) {
	for name, write := range map[string]func(*TLSConn) (int64, error){
		"Write": func(c *TLSConn) (int64, error) {
			n, err := c.Write(make([]byte, maxRecordSize+1))
			return int64(n), err
		},
		"WriteBuffers": func(c *TLSConn) (int64, error) { return c.WriteBuffers([][]byte{{1}, {2}}) },
	} {
		server, _ := newTLSPair(t)
		_ = server.SetWriteDeadline(time.Unix(1, 0))
		for range 2 {
			if n, err := write(server); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%s: write after the deadline = %d, %v, want 0 and a timeout", name, n, err)
			}
			_ = server.SetWriteDeadline(time.Time{})
		}
		if _, err := server.tlsRecordBatcher.Write([]byte{1}); err == nil {
			t.Errorf("%s: Write() after a failed flush succeeded, want an error", name)
		}
	}
}

func TestWriteBuffers(t *testing.T) {
	server, client := newTLSPair(t)
	if n, err := server.WriteBuffers([][]byte{[]byte("one, "), []byte("two")}); n != 8 || err != nil {
		t.Errorf("WriteBuffers() = %v, %v, want 8, nil, with vectored I/O supported", n, err)
	} else if !server.SupportsVectoredIO() {
		t.Error("SupportsVectoredIO() = false, want true")
	}
	_ = server.Close()
	if b, err := io.ReadAll(client); string(b) != "one, two" || err != nil {
		t.Errorf(`ReadAll() = %q, %v, want "one, two", nil`, b, err)
	}
	if n, err := server.WriteBuffers([][]byte{{1}}); n != 0 || err == nil {
		t.Errorf("WriteBuffers() after Close = %d, %v, want 0 and an error", n, err)
	}
}

// TestCloseSendsCloseNotify verifies that Close sends the alert by which the
// peer distinguishes a clean close from a truncated connection.
func TestCloseSendsCloseNotify(t *testing.T) {
	server, client := newTLSPair(t)
	_ = server.Close()
	if b, err := io.ReadAll(client.NetConn()); len(b) == 0 || err != nil {
		t.Errorf("read %d bytes before EOF (error: %v), want a close_notify", len(b), err)
	}
	if !server.CanReadWithoutBlocking() {
		t.Error("CanReadWithoutBlocking() on a closed connection = false, want true")
	}
}
