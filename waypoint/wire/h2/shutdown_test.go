package h2

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestMaxStreamsDrainsConnection verifies that a server sends two GOAWAY frames
// when the client reaches Options.MaxLifetimeStreams, and serves the streams
// that arrive between them. Like Rust's h2, the test client acknowledges the
// PING after the first GOAWAY before it sends a queued request.
func TestMaxStreamsDrainsConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan error, 1)
		nc, theirs := net.Pipe()
		defer func() { _ = theirs.Close() }()
		go func() {
			ended <- NewServer(nc, Options{MaxLifetimeStreams: 3}, func(s *Stream) {
				_ = s.WriteHead(okResponse(), true) // the client detects a failure
			}).Serve()
		}()
		_, _ = io.WriteString(theirs, http2.ClientPreface) // a failure shows in the first request
		fr := http2.NewFramer(theirs, theirs)
		_ = fr.WriteSettings()
		next := uint32(1)
		sendRequest := func() {
			if err := fr.WriteHeaders(http2.HeadersFrameParam{
				StreamID:      next,
				EndHeaders:    true,
				EndStream:     true,
				BlockFragment: getRequestHeaderBlock(t),
			}); err != nil {
				t.Fatal(err)
			}
			next += 2
		}
		responded := map[uint32]bool{}
		readGoAway := func() (last uint32, ping *[8]byte) {
			for {
				f, err := fr.ReadFrame()
				if err != nil {
					t.Fatal(err)
				}
				switch f := f.(type) {
				case *http2.HeadersFrame:
					responded[f.StreamID] = true
				case *http2.PingFrame:
					return last, &f.Data
				case *http2.GoAwayFrame:
					if f.ErrCode != http2.ErrCodeNo {
						t.Fatalf("GOAWAY code = %v, want NO_ERROR", f.ErrCode)
					}
					if last = f.LastStreamID; last != maxStreamID {
						return last, nil
					}
				}
			}
		}
		for range 3 {
			sendRequest()
		}
		first, ping := readGoAway()
		if first != maxStreamID || ping == nil {
			t.Fatalf("the first GOAWAY names stream %d, want the highest number and a PING behind it", first)
		}
		sendRequest() // crossed the GOAWAY in transit
		if err := fr.WritePing(true, *ping); err != nil {
			t.Fatal(err)
		}
		time.Sleep(50 * time.Millisecond) // all streams have ended by now
		sendRequest()
		if last, _ := readGoAway(); last != 9 {
			t.Errorf("the second GOAWAY names stream %d, want 9", last)
		}
		for { // the last response may follow the GOAWAY
			f, err := fr.ReadFrame()
			if err != nil {
				break
			}
			if h, ok := f.(*http2.HeadersFrame); ok {
				responded[h.StreamID] = true
			}
		}
		for id := uint32(1); id <= 9; id += 2 {
			if !responded[id] {
				t.Errorf("stream %d got no response, want one", id)
			}
		}
		if err := <-ended; err != nil {
			t.Errorf("the connection ended with %v, want nil", err)
		}
	})
}

func getRequestHeaderBlock(t *testing.T) []byte {
	t.Helper()
	var b []byte
	for _, f := range []hpack.HeaderField{
		{Name: ":method", Value: "GET"}, {Name: ":scheme", Value: "http"}, {Name: ":authority", Value: "a"},
		{Name: ":path", Value: "/"},
	} {
		b = append(b, 0, byte(len(f.Name)))
		b = append(b, f.Name...)
		b = append(b, byte(len(f.Value)))
		b = append(b, f.Value...)
	}
	return b
}

// TestStreamOpenedBeforeShutdownCompletes verifies that a client stream opened
// before Shutdown works even if its headers are written afterward.
func TestStreamOpenedBeforeShutdownCompletes(t *testing.T) {
	_, client := newConnPair(t, Options{}, Options{}, echoHandler)
	s, err := client.Open()
	if err != nil {
		t.Fatal(err)
	}
	client.Shutdown(0)
	if client.CanOpenStream() {
		t.Error("CanOpenStream() after Shutdown = true, want false")
	}
	if err := s.WriteHead(getRequest("/"), true); err != nil {
		t.Fatal(err)
	}
	if h, _ := readHead(t, s); h.Status != 200 {
		t.Errorf("status = %v, want 200", h.Status)
	}
	if _, err := io.Copy(io.Discard, struct{ io.Reader }{s}); err != nil {
		t.Error(err)
	}
	if err := waitDone(t, client); err != nil {
		t.Error(err)
	}
}

// TestStreamOpenedBeforeCloseIsRetriable verifies that a stream whose
// connection closes before the headers are written fails with an error that
// allows a retry on another connection.
func TestStreamOpenedBeforeCloseIsRetriable(t *testing.T) {
	_, client := newConnPair(t, Options{}, Options{}, echoHandler)
	s, err := client.Open()
	if err != nil {
		t.Fatal(err)
	}
	client.Close(nil)
	err = s.WriteHead(getRequest("/"), true)
	var e *message.ResetError
	if !errors.As(err, &e) || !e.IsRefusedStream() {
		t.Error(err)
	} else if !errors.Is(err, ErrGoAway) {
		t.Errorf("error = %v, want it to wrap ErrGoAway", err)
	}
	if n := client.ActiveStreams(); n != 0 {
		t.Errorf("ActiveStreams() = %d, want 0", n)
	}
}
