package h2

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// inTime runs a connection between two of ours where time passes as soon as nobody has anything to do.
func withFakeClockPair(t *testing.T, server, client Options, handler func(*Stream), f func(server, client *Conn)) {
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

// A peer that answers PINGs keeps its connection, for as long as it likes.
func TestAckedKeepalivesKeepConnectionOpen(t *testing.T) {
	o := Options{KeepaliveInterval: 10 * time.Second, KeepaliveTimeout: 20 * time.Second}
	withFakeClockPair(t, o, o, echoHandler, func(server, client *Conn) {
		s := openStream(t, client, connectHead(), false)
		readHead(t, s)
		time.Sleep(time.Hour)
		if err := errors.Join(server.Err(), client.Err()); err != nil || !client.CanOpen() {
			t.Error(err)
		}
		s.Reset(message.Cancel)
	})
}

// A connection is idle from the end of its last stream on.
func TestIdleConnectionCloses(t *testing.T) {
	withFakeClockPair(t, Options{}, Options{IdleTimeout: time.Minute}, echoHandler, func(server, client *Conn) {
		s := openStream(t, client, connectHead(), false)
		readHead(t, s)
		time.Sleep(time.Hour)
		if client.ActiveStreams() != 1 || client.Err() != nil || !client.CanOpen() {
			t.Fatal("closed with a stream open")
		}
		s.Reset(message.Cancel)
		time.Sleep(50 * time.Second)
		if !client.CanOpen() {
			t.Error("closed before its time")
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

// A client that has ended its request waits for the answer as long as it likes.
func TestHalfCloseIsNotACancel(t *testing.T) {
	withFakeClockPair(t, Options{}, Options{}, func(s *Stream) {
		s.OnReset(func(e *message.ResetError) { t.Error("reset: ", e) })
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
			t.Error(h.Status, end)
		}
	})
}

// A connection that is old enough takes no new streams, on either side; the stream that is open goes on for as long as it likes.
func TestMaxAge(t *testing.T) {
	for name, o := range map[string]struct{ server, client Options }{
		"server": {server: Options{MaxAge: time.Minute}},
		"client": {client: Options{MaxAge: time.Minute}},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeClockPair(t, o.server, o.client, echoHandler, func(server, client *Conn) {
				s := openStream(t, client, connectHead(), false)
				readHead(t, s)
				time.Sleep(50 * time.Second)
				if !client.CanOpen() {
					t.Error("it is not old yet")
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
					t.Fatalf("%q %v", b[:n], err)
				}
				s.Reset(message.Cancel)
				if err := errors.Join(waitDone(t, client), waitDone(t, server)); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
