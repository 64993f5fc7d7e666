package h1

import (
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestOnResetNilWaitsForRunningCallback verifies that OnReset(nil) returns only
// after a running callback has returned, because the callback's state may then
// be reused for another request.
func TestOnResetNilWaitsForRunningCallback(t *testing.T) {
	conn, _ := newTCPPair(t)
	sc := newServerConn(conn, Options{Prefix: []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n")})
	s, err := sc.WaitForNextRequest()
	testutil.NoError(t, err)
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		t.Fatal(err)
	}
	running, release, returned := make(chan struct{}), make(chan struct{}), make(chan struct{})
	s.OnReset(func(*message.ResetError) {
		close(running)
		<-release
	})
	go conn.simulateReset(&message.ResetError{ResetByPeer: true})
	<-running
	go func() {
		s.OnReset(nil)
		close(returned)
	}()
	select {
	case <-returned:
		t.Error("OnReset(nil) returned while the function ran")
	case <-time.After(50 * time.Millisecond):
	}
	close(release)
	select {
	case <-returned:
	case <-time.After(testutil.WaitLimit):
		t.Error("OnReset(nil) does not return")
	}
}

// TestResetClearsPreviousConnection verifies that a reused ServerConn keeps no
// close request, reset or buffered bytes from its previous connection.
func TestResetClearsPreviousConnection(t *testing.T) {
	first, _ := newTCPPair(t)
	sc := newServerConn(first, Options{
		Prefix: []byte("GET / HTTP/1.1\r\nHost: a\r\n\r\nGET /left HTTP/1.1\r\n"),
	})
	s, err := sc.WaitForNextRequest()
	testutil.NoError(t, err)
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		t.Fatal(err)
	}
	s.OnReset(func(*message.ResetError) {})
	sc.CloseAfterNextResponse()
	s.Reset(message.Cancel)
	sc.Close()
	sc.Reset(nil, Options{})
	if first.onReset != nil {
		t.Error("the previous connection still has a reset callback, want none")
	}

	second := &memConn{unreadInput: []byte("POST /second HTTP/1.1\r\nHost: b\r\nContent-Length: 0\r\n\r\n")}
	sc.Reset(second, Options{})
	if sc.currentStream.reader.buf != nil {
		t.Error("the read buffer has bytes of the previous connection, want none")
	}
	if s, err = sc.WaitForNextRequest(); err != nil {
		t.Fatal(err)
	}
	s.OnReset(func(e *message.ResetError) { t.Errorf("unexpected reset: %v", e) })
	if _, err := s.ReadHead(&h); err != nil || h.Path != "/second" {
		t.Fatalf("ReadHead() = path %q, %v, want /second", h.Path, err)
	}
	testutil.NoError(t, s.WriteHead(&message.Head{Status: 200}, true))
	if !sc.FinishRequest() || string(second.writtenOutput) != "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n" {
		t.Errorf("response = %q, want an empty 200", second.writtenOutput)
	}
}
