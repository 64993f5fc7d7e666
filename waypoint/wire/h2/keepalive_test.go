package h2

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// runWithConnPairInSynctest calls f with a connected server and client inside a
// synctest bubble, where time advances whenever all goroutines are blocked.
func runWithConnPairInSynctest(
	t *testing.T, server, client Options, handler func(*Stream), f func(server, client *Conn),
) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		a, b := net.Pipe()
		s, c := NewServer(a, server, handler), NewClient(b, client)
		go func() { _ = s.Serve() }()
		go func() { _ = c.Serve() }()
		f(s, c)
		c.Close(nil)
		s.Close(nil)
		synctest.Wait()
	})
}

func TestAckedKeepalivesKeepConnectionOpen(t *testing.T) {
	o := Options{KeepaliveInterval: 10 * time.Second, KeepaliveTimeout: 20 * time.Second}
	runWithConnPairInSynctest(t, o, o, echoHandler, func(server, client *Conn) {
		s := openStream(t, client, connectHead(), false)
		readHead(t, s)
		time.Sleep(time.Hour)
		if err := errors.Join(server.Err(), client.Err()); err != nil || !client.CanOpenStream() {
			t.Error(err)
		}
		s.Reset(message.Cancel)
	})
}

// TestIdleConnectionCloses verifies that the idle timeout starts when the last
// stream ends.
func TestIdleConnectionCloses(t *testing.T) {
	runWithConnPairInSynctest(t, Options{}, Options{IdleTimeout: time.Minute}, echoHandler, func(server, client *Conn) {
		s := openStream(t, client, connectHead(), false)
		readHead(t, s)
		time.Sleep(time.Hour)
		if got := client.ActiveStreams(); got != 1 {
			t.Fatalf("with an open stream: client.ActiveStreams() = %v, want 1", got)
		}
		if got := client.Err(); got != nil {
			t.Fatalf("with an open stream: client.Err() = %v, want nil", got)
		}
		if !client.CanOpenStream() {
			t.Fatal("with an open stream: client.CanOpenStream() = false, want true")
		}
		s.Reset(message.Cancel)
		time.Sleep(50 * time.Second)
		if !client.CanOpenStream() {
			t.Error("the connection closed before the timeout, want it open")
		}
		time.Sleep(time.Minute)
		if err := errors.Join(waitDone(t, client), waitDone(t, server)); err != nil {
			t.Error(err)
		}
		if _, err := client.Open(); !errors.Is(err, ErrClosed) {
			t.Error(err)
		}
	})
}

// TestHalfCloseIsNotACancel verifies that a client that has finished sending
// its request can wait indefinitely for the response.
func TestHalfCloseIsNotACancel(t *testing.T) {
	runWithConnPairInSynctest(t, Options{}, Options{}, func(s *Stream) {
		s.OnReset(func(e *message.ResetError) { t.Errorf("unexpected reset: %v", e) })
		readHead(t, s)
		if _, err := io.ReadAll(s); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Hour)
		if err := s.WriteHead(okResponse(), true); err != nil {
			t.Error(err)
		}
	}, func(_, client *Conn) {
		if h, end := readHead(t, openStream(t, client, getRequest("/"), true)); h.Status != 200 || !end {
			t.Errorf("status, end = %v, %v, want 200, true", h.Status, end)
		}
	})
}

// TestMaxConnectionAgeStopsNewStreams verifies that a connection accepts no new
// streams after MaxConnectionAge, whether it is set on the server or the
// client, while an open stream continues indefinitely.
func TestMaxConnectionAgeStopsNewStreams(t *testing.T) {
	for name, o := range map[string]struct{ server, client Options }{
		"server": {server: Options{MaxConnectionAge: time.Minute}},
		"client": {client: Options{MaxConnectionAge: time.Minute}},
	} {
		t.Run(name, func(t *testing.T) {
			runWithConnPairInSynctest(t, o.server, o.client, echoHandler, func(server, client *Conn) {
				s := openStream(t, client, connectHead(), false)
				readHead(t, s)
				time.Sleep(50 * time.Second)
				if !client.CanOpenStream() {
					t.Error("CanOpenStream() before the maximum age = false, want true")
				}
				time.Sleep(time.Hour)
				if _, err := client.Open(); !errors.Is(err, ErrGoAway) {
					t.Error(err)
				}
				if _, err := s.Write([]byte("still there")); err != nil {
					t.Fatal(err)
				}
				b := make([]byte, 20)
				if n, err := s.Read(b); err != nil || string(b[:n]) != "still there" {
					t.Fatalf(`Read() = %q, %v, want "still there", nil`, b[:n], err)
				}
				s.Reset(message.Cancel)
				if err := errors.Join(waitDone(t, client), waitDone(t, server)); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
