package hbonepeer

import (
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDeadlineLeavesTunnelOpen verifies that a deadline ends a blocked call
// without resetting the tunnel, and that it can be cleared.
func TestDeadlineLeavesTunnelOpen(t *testing.T) {
	respond := make(chan struct{})
	s, err := connectClientToServer(t, func(s *Stream, authority string) {
		<-respond
		_, _ = io.WriteString(s, authority)
	}).Connect("a:1")
	testutil.NoError(t, err)
	tunnel := Tunnel{s}
	testutil.NoError(t, tunnel.SetDeadline(time.Now().Add(20*time.Millisecond)))
	got := make([]byte, 3)
	if _, err := tunnel.Read(got); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("Read from a silent peer returned %v, want a timeout", err)
	}
	if _, err := tunnel.Write(make([]byte, 2*StreamWindowBytes)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("Write to a peer that does not read returned %v, want a timeout", err)
	}
	testutil.NoError(t, tunnel.SetDeadline(time.Time{}))
	close(respond)
	if _, err := io.ReadFull(tunnel, got); err != nil || string(got) != "a:1" {
		t.Errorf("Read after clearing the deadline returned %q, %v; want a:1", got, err)
	}
}
