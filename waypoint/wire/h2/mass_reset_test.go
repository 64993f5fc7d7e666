package h2

import (
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// withManyStreams calls do with both ends of a connection that allows 1,024
// streams. Its handlers wait for a reset, or for release to close.
func withManyStreams(t *testing.T, do func(t *testing.T, client, server *Conn, release chan struct{})) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		ours, theirs := net.Pipe()
		server := NewServer(theirs, Options{MaxConcurrentStreams: 1024}, func(s *Stream) {
			reset := make(chan struct{})
			s.OnReset(func(*message.ResetError) { close(reset) })
			select {
			case <-reset:
			case <-release:
			}
		})
		client := NewClient(ours, Options{})
		go func() { _ = server.Serve() }()
		go func() { _ = client.Serve() }()
		defer time.Sleep(time.Minute)
		defer client.Close(nil)
		synctest.Wait()
		do(t, client, server, release)
	})
}

func openStreams(t *testing.T, c *Conn, n int) []*Stream {
	streams := make([]*Stream, n)
	for i := range streams {
		streams[i] = openStream(t, c, getRequest("/"), false)
	}
	synctest.Wait()
	return streams
}

// TestClientMayCancelAllStreams verifies that a client can cancel all of its
// streams once per second, however many it has and however young they are.
func TestClientMayCancelAllStreams(t *testing.T) {
	for _, n := range []int{100, 600, 1024} {
		for _, age := range []time.Duration{0, time.Second} {
			t.Run(fmt.Sprint(n, " after ", age), func(t *testing.T) {
				withManyStreams(t, func(t *testing.T, client, server *Conn, _ chan struct{}) {
					for round := range 8 {
						streams := openStreams(t, client, n)
						time.Sleep(age)
						for _, s := range streams {
							s.resetNow(message.Cancel)
						}
						time.Sleep(time.Second - age)
						synctest.Wait()
						if err := errors.Join(server.Err(), client.Err()); err != nil {
							t.Fatalf("round %d closed the connection: %v", round, err)
						}
					}
				})
			})
		}
	}
}

// TestRapidResetsInBatchesCloseConnection verifies that many concurrent streams
// do not turn off the protection against rapid resets.
func TestRapidResetsInBatchesCloseConnection(t *testing.T) {
	withManyStreams(t, func(t *testing.T, client, server *Conn, _ chan struct{}) {
		for range 3 {
			for _, s := range openStreams(t, client, 1024) {
				s.resetNow(message.Cancel)
			}
			synctest.Wait()
		}
		if ce, ok := errors.AsType[*ConnError](server.Err()); !ok || ce.Code != message.EnhanceYourCalm {
			t.Errorf("server.Err() = %v, want ENHANCE_YOUR_CALM", server.Err())
		}
	})
}

// TestServerMayResetAllStreams verifies that the connection survives when the
// server resets every stream, although the client's next frames cross the resets.
func TestServerMayResetAllStreams(t *testing.T) {
	withManyStreams(t, func(t *testing.T, client, server *Conn, release chan struct{}) {
		streams := openStreams(t, client, 1024)
		close(release)
		synctest.Wait()
		for _, s := range streams {
			if cause := server.closeCauseOf(s.id); cause != causeLocalReset {
				t.Fatalf("closeCauseOf(%d) = %v, want a local reset", s.id, cause)
			}
			client.writer.queueControlFrame(maxWindow, func(b []byte) []byte {
				return appendRSTStream(b, s.id, message.Cancel)
			})
		}
		synctest.Wait()
		if err := errors.Join(server.Err(), client.Err()); err != nil {
			t.Errorf("the connection closed: %v", err)
		}
	})
}

// TestOnStreamEndIsCalledOnce verifies that the callback does not wait for a
// delayed reset, and is not repeated.
func TestOnStreamEndIsCalledOnce(t *testing.T) {
	var ended atomic.Int32
	client := dialClient(t, startServer(t, echoHandler), Options{OnStreamEnd: func() { ended.Add(1) }})
	s := openStream(t, client, getRequest("/"), false)
	s.Reset(message.Cancel)
	if n := ended.Load(); n != 1 {
		t.Errorf("calls after Reset = %d, want 1", n)
	}
	s.resetNow(message.Cancel)
	s.Disown()
	if n := ended.Load(); n != 1 {
		t.Errorf("calls after the stream was removed = %d, want 1", n)
	}
}
