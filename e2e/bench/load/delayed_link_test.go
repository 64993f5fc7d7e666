package load

import (
	"bytes"
	"io"
	"net"
	"testing"
	"time"
)

// TestLink verifies that a DelayedLink delivers data and EOF unchanged in both
// directions, after the round-trip delay and no faster than its rate.
func TestLink(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = server.Close() }()
	go func() {
		c, err := server.Accept()
		if err != nil {
			return
		}
		_, _ = io.Copy(c, struct{ io.Reader }{c})
		_ = c.Close()
	}()
	const delay, rate = 30 * time.Millisecond, 10e6
	l, err := NewDelayedLink("127.0.0.1:0", server.Addr().String(), delay, rate)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	c, err := net.Dial("tcp", l.Addr())
	if err != nil {
		t.Fatal(err)
	}
	sent := bytes.Repeat([]byte("0123456789"), 100_000)
	began := time.Now()
	go func() {
		_, _ = c.Write(sent)
		_ = c.(*net.TCPConn).CloseWrite()
	}()
	got, err := io.ReadAll(c)
	took, least := time.Since(began), 2*delay+100*time.Millisecond
	if err != nil {
		t.Fatalf("ReadAll() failed after %d of %d bytes: %v", len(got), len(sent), err)
	}
	if !bytes.Equal(got, sent) {
		t.Errorf("the %d bytes received differ from the %d bytes sent", len(got), len(sent))
	}
	if took < least {
		t.Errorf("the round trip took %v, want at least %v", took, least)
	}
}
