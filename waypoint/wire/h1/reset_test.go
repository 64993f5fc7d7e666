package h1

import (
	"errors"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestNothingIsReadAfterAReset verifies that Read fails after a local reset,
// even if body bytes are already buffered.
func TestNothingIsReadAfterAReset(t *testing.T) {
	conn, _ := newTCPPair(t)
	sc := newServerConn(conn, Options{
		Prefix: []byte("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\n\r\nbody"),
	})
	s, err := sc.WaitForNextRequest()
	testutil.NoError(t, err)
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 2)
	if n, err := s.Read(b); n != 2 || err != nil {
		t.Fatalf("Read() = %v, %v, want 2, nil", n, err)
	}
	s.Reset(message.Cancel)
	var reset *message.ResetError
	n, err := s.Read(b)
	if !errors.As(err, &reset) {
		t.Fatalf("Read() after the reset: error = %v, want a *message.ResetError", err)
	}
	if n != 0 {
		t.Errorf("Read() after the reset returned %d bytes, want 0", n)
	}
	if reset.ResetByPeer {
		t.Error("ResetByPeer = true, want false")
	}
}
