package h2

import (
	"io"
	"sync/atomic"
	"testing"
)

// TestOnStreamEndPrecedesEndOfResponse verifies that the callback for a
// completed stream has run when the reader sees the end of the response.
func TestOnStreamEndPrecedesEndOfResponse(t *testing.T) {
	var ended atomic.Int32
	client := dialClient(t, startServer(t, echoHandler), Options{OnStreamEnd: func() { ended.Add(1) }})
	s := openStream(t, client, getRequest("/"), true)
	readHead(t, s)
	if _, err := io.Copy(io.Discard, s); err != nil {
		t.Fatal(err)
	}
	if n := ended.Load(); n != 1 {
		t.Errorf("calls at the end of the response = %d, want 1", n)
	}
}
