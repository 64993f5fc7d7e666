package hbonepeer

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// connectClientToServer returns a client connection to a server that accepts
// each tunnel and passes it to handler.
func connectClientToServer(t *testing.T, handler func(*Stream, string)) *Conn {
	t.Helper()
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	served := make(chan *Conn, 1)
	go func() {
		defer close(served)
		nc, err := l.Accept()
		if err != nil {
			return // the client reports the failure
		}
		accept := func(s *Stream, authority string) {
			if s.Respond(http.StatusOK) == nil {
				handler(s, authority)
			}
		}
		if c, err := NewServerConn(nc, accept); err == nil {
			served <- c
		}
	}()
	nc, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", l.Addr().String())
	testutil.NoError(t, err)
	c, err := NewClientConn(nc)
	testutil.NoError(t, err)
	server := <-served
	_ = l.Close() // only one connection is needed
	t.Cleanup(func() {
		c.Close()
		server.Close()
		if err := server.Err(); err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
			t.Log(err)
		}
	})
	return c
}

func echoHandler(s *Stream, authority string) {
	if _, err := io.WriteString(s, authority); err != nil {
		return
	}
	_, _ = io.Copy(s, struct{ io.Reader }{s}) // the client detects missing data
	_ = s.CloseWrite()
}

// TestTunnelsTransferMoreThanWindowSize verifies that concurrent tunnels each
// echo more data than any flow control window holds, and then close normally.
func TestTunnelsTransferMoreThanWindowSize(t *testing.T) {
	c := connectClientToServer(t, echoHandler)
	const size, tunnels = 20 << 20, 3
	failed := make(chan error)
	for range tunnels {
		go func() {
			s, err := c.Connect("10.0.0.1:80")
			if err != nil {
				failed <- err
				return
			}
			go func() {
				_, _ = s.Write(bytes.Repeat([]byte("x"), size))
				_ = s.CloseWrite()
			}()
			got, err := io.ReadAll(s)
			if err == nil && len(got) != size+len("10.0.0.1:80") {
				err = errors.New("some is missing")
			}
			failed <- err
		}()
	}
	for range tunnels {
		if err := <-failed; err != nil {
			t.Error(err)
		}
	}
}

// TestWindowUpdateSentAfterThirdOfWindow verifies that the receiver sends a
// WINDOW_UPDATE when a third of the flow control window has been read, and not
// earlier.
func TestWindowUpdateSentAfterThirdOfWindow(t *testing.T) {
	w := receiveWindow{availableBytes: StreamWindowBytes}
	for sent := 0; ; sent += 1000 {
		w.availableBytes -= 1000
		if n := w.recordBytesRead(1000); n > 0 {
			if n < StreamWindowBytes/3 || n > StreamWindowBytes/3+2000 {
				t.Errorf("WINDOW_UPDATE = %d bytes, want about a third of %d", n, StreamWindowBytes)
			}
			if w.availableBytes != StreamWindowBytes {
				t.Errorf("availableBytes = %d, want %d", w.availableBytes, StreamWindowBytes)
			}
			return
		}
		if sent > StreamWindowBytes {
			t.Fatalf("sent %v bytes without a WINDOW_UPDATE, want one within the stream window", sent)
		}
	}
}

// TestResetReleasesUnreadData verifies that an unread tunnel receives exactly
// its window, and that resetting the tunnel returns those bytes to the
// connection's window.
func TestResetReleasesUnreadData(t *testing.T) {
	c := connectClientToServer(t, func(s *Stream, _ string) { _, _ = s.Write(make([]byte, 2*StreamWindowBytes)) })
	s, err := c.Connect("10.0.0.1:80")
	testutil.NoError(t, err)
	window := func(want int64) {
		t.Helper()
		testutil.Eventually(t, "the connection's window", func() error {
			c.mu.Lock()
			defer c.mu.Unlock()
			if got := c.recvWindow.availableBytes; got != want {
				return fmt.Errorf("got %d, want %d", got, want)
			}
			return nil
		})
	}
	window(ConnWindowBytes - StreamWindowBytes)
	s.Reset(http2.ErrCodeCancel)
	c.mu.Lock()
	left := c.recvWindow.availableBytes + c.recvWindow.unacked
	c.mu.Unlock()
	if left != ConnWindowBytes {
		t.Errorf("%d bytes of the window were not released, want 0", ConnWindowBytes-left)
	}
}

// TestReadReturnsDataBeforeResetError verifies that Read returns the data
// received before a reset, and only then the reset error. This matters when a
// proxy responds and closes immediately.
func TestReadReturnsDataBeforeResetError(t *testing.T) {
	c := connectClientToServer(t, func(s *Stream, _ string) {
		_, _ = s.Write([]byte("answer")) // the client detects missing data
		s.Reset(http2.ErrCodeNo)
	})
	s, err := c.Connect("10.0.0.1:80")
	testutil.NoError(t, err)
	testutil.WaitFor(t, "the reset", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		return s.err != nil
	})
	got, err := io.ReadAll(s)
	var reset *ResetError
	if !errors.As(err, &reset) {
		t.Fatalf("ReadAll() error = %v, want a ResetError", err)
	}
	if reset.Code != http2.ErrCodeNo {
		t.Errorf("reset code = %v, want NO_ERROR", reset.Code)
	}
	if string(got) != "answer" {
		t.Errorf(`ReadAll() = %q, want "answer"`, got)
	}
}
