package h2

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestClearingResetCallbackWaitsForRunningCallback verifies that OnReset(nil)
// waits for a running callback to return, because the caller may then reuse the
// callback's state for another request.
func TestClearingResetCallbackWaitsForRunningCallback(t *testing.T) {
	ready, running, release, returned := make(chan struct{}), make(chan struct{}), make(chan struct{}),
		make(chan struct{})
	addr := startServer(t, func(s *Stream) {
		var h message.Head
		if _, err := s.ReadHead(&h); err != nil {
			return
		}
		s.OnReset(func(*message.ResetError) {
			close(running)
			<-release
		})
		close(ready)
		<-running
		s.OnReset(nil)
		close(returned)
	})
	s := openStream(t, dialClient(t, addr, Options{}), getRequest("/"), false)
	<-ready
	s.Reset(message.Cancel)
	<-running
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

// TestOnlyTunnelDataStaysReadableAfterReset verifies that data received on a
// tunnel before a reset can be read ahead of the error, whereas an ordinary
// response is discarded.
func TestOnlyTunnelDataStaysReadableAfterReset(t *testing.T) {
	_, client := newConnPair(t, Options{}, Options{}, func(s *Stream) {
		readHead(t, s)
		_ = s.WriteHead(okResponse(), false)
		_, _ = s.Write([]byte("bytes"))
		s.Reset(message.Cancel)
	})
	for want, request := range map[string]*message.Head{"bytes": connectHead(), "": getRequest("/")} {
		s := openStream(t, client, request, false)
		reset := make(chan struct{})
		s.OnReset(func(*message.ResetError) { close(reset) })
		<-reset
		var h message.Head
		_, err := s.ReadHead(&h)
		if (err == nil) != (want != "") {
			t.Errorf("%s: ReadHead() = %v, want success = %v", request.Method, err, want != "")
		}
		b, err := io.ReadAll(s)
		var e *message.ResetError
		if string(b) != want {
			t.Errorf("%s: body = %q, want %q", request.Method, b, want)
		}
		if !errors.As(err, &e) || e.Code != message.Cancel {
			t.Errorf("%s: ReadAll() error = %v, want a reset with CANCEL", request.Method, err)
		}
	}
}
