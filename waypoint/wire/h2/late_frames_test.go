package h2

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestResponsesToResetStreamsAreIgnored verifies that any number of responses
// to requests that the client has already reset do not close the connection,
// which other requests share.
func TestResponsesToResetStreamsAreIgnored(t *testing.T) {
	const canceled = 2 * minStreamIDRingCapacity // all within one round trip
	serverDone := make(chan error, 1)
	allReset := make(chan struct{})
	addr := listenTLS(t, func(nc net.Conn) {
		serverDone <- func() error {
			if _, err := io.ReadFull(nc, make([]byte, len(http2.ClientPreface))); err != nil {
				return err
			}
			fr := http2.NewFramer(nc, nc)
			if err := fr.WriteSettings(); err != nil {
				return err
			}
			for resets := 0; resets < canceled; {
				f, err := fr.ReadFrame()
				if err != nil {
					return err
				}
				if f.Header().Type == http2.FrameRSTStream {
					resets++
				}
			}
			close(allReset)
			for i := range uint32(canceled) {
				if err := fr.WriteHeaders(http2.HeadersFrameParam{
					StreamID:      2*i + 1,
					BlockFragment: []byte{0x88},
					EndHeaders:    true,
				}); err != nil {
					return err
				}
				if err := fr.WriteData(2*i+1, true, []byte("late")); err != nil {
					return err
				}
			}
			for {
				f, err := fr.ReadFrame()
				if err != nil {
					return err
				}
				if h, ok := f.(*http2.HeadersFrame); ok {
					return fr.WriteHeaders(http2.HeadersFrameParam{
						StreamID:      h.StreamID,
						BlockFragment: []byte{0x88},
						EndHeaders:    true,
						EndStream:     true,
					})
				}
			}
		}()
	})
	client := dialClient(t, addr, Options{})
	for range canceled {
		testutil.WaitFor(t, "there is room", client.CanOpenStream)
		openStream(t, client, getRequest("/"), true).Reset(message.Cancel)
	}
	select {
	case <-allReset:
	case err := <-serverDone:
		t.Fatalf("the server failed: %v", err)
	case <-time.After(testutil.WaitLimit):
		t.Fatal("the server did not receive all resets")
	}
	testutil.WaitFor(t, "the streams to end", func() bool { return client.ActiveStreams() == 0 })
	var h message.Head
	if _, err := openStream(t, client, getRequest("/"), true).ReadHead(&h); err != nil || h.Status != 200 {
		t.Errorf("next request = %v, %v, want 200", h.Status, err)
	}
	if err := <-serverDone; err != nil {
		t.Errorf("the server failed: %v", err)
	}
}

// TestResetBeforeHeadersAreWritten verifies that a stream that is reset while
// its headers wait to be written leaves no state on the connection.
func TestResetBeforeHeadersAreWritten(t *testing.T) {
	_, client := newConnPair(t, Options{}, Options{}, echoHandler)
	for range 20 {
		s, err := client.Open()
		if err != nil {
			t.Fatal(err)
		}
		client.writer.mu.Lock()
		wrote, reset := make(chan error, 1), make(chan struct{})
		go func() { wrote <- s.WriteHead(getRequest("/"), false) }()
		time.Sleep(time.Millisecond) // let WriteHead block on the lock
		go func() {
			s.resetNow(message.Cancel)
			close(reset)
		}()
		testutil.WaitFor(t, "the stream does not count any more", func() bool { return client.ActiveStreams() == 0 })
		client.writer.mu.Unlock()
		if err := <-wrote; err == nil {
			t.Error("WriteHead() after the reset succeeded, want an error")
		}
		<-reset
	}
	client.mu.Lock()
	defer client.mu.Unlock()
	if n := len(client.streams); n > 0 {
		t.Errorf("the connection tracks %d reset streams, want 0", n)
	}
}

// TestResetBeforeResponseIsDelayed verifies that the server has time to see a
// request before its RST_STREAM arrives, and that the caller of Reset does not
// wait for this delay.
func TestResetBeforeResponseIsDelayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seen := make(chan time.Duration, 1)
		ours, nc := net.Pipe()
		go func() {
			_, _ = io.ReadFull(nc, make([]byte, len(http2.ClientPreface)))
			fr := http2.NewFramer(nc, nc)
			_ = fr.WriteSettings()
			var began time.Time
			for {
				f, err := fr.ReadFrame()
				if err != nil {
					return
				}
				switch f.Header().Type {
				case http2.FrameHeaders:
					began = time.Now()
				case http2.FrameRSTStream:
					seen <- time.Since(began)
				}
			}
		}()
		client := NewClient(ours, Options{})
		go func() { _ = client.Serve() }()
		defer client.Close(nil)
		s := openStream(t, client, getRequest("/"), true)
		s.Reset(message.Cancel)
		s.Reset(message.Cancel)
		var h message.Head
		var e *message.ResetError
		if _, err := s.ReadHead(&h); !errors.As(err, &e) || e.Code != message.Cancel {
			t.Error(err)
		}
		if client.ActiveStreams() != 1 {
			t.Errorf("ActiveStreams() = %v, want 1 while the server still counts the stream", client.ActiveStreams())
		}
		if d := <-seen; d < earlyRSTStreamDelay/2 {
			t.Errorf("RST_STREAM arrived %v after the request, want at least %v", d, earlyRSTStreamDelay/2)
		}
		testutil.WaitFor(t, "the stream has ended", func() bool { return client.ActiveStreams() == 0 })
	})
}

// TestResponseArrivingDuringResetDoesNotLeakMemory tests a race in which the
// whole response arrives just after Reset has decided to send RST_STREAM later.
// The unread response bytes must be subtracted from the shared memory limit
// ([MemoryBudget]), and not leak.
func TestResponseArrivingDuringResetDoesNotLeakMemory(t *testing.T) {
	budget := NewBudget(1 << 20)
	client := dialClient(t, startServer(t, echoHandler), Options{Budget: budget})
	s := openStream(t, client, getRequest("/"), false)
	if _, err := s.Write([]byte("body")); err != nil {
		t.Fatal(err)
	}
	if err := s.CloseWrite(nil); err != nil {
		t.Fatal(err)
	}
	testutil.WaitFor(t, "the answer has come", func() bool {
		return client.ActiveStreams() == 0 && budget.QueuedBytes() == 4
	})
	s.resetAfterDelay(message.Cancel)
	if n := budget.QueuedBytes(); n != 0 {
		t.Errorf("QueuedBytes() = %d, want 0", n)
	}
}

// TestUploadBurstBeforeSettingsAck tests a client that starts 1,000 uploads
// before it learns the server's stream limit. The server rejects most of the
// streams, and the client then still sends DATA on them. The server must serve
// some of the uploads and keep the connection open.
func TestUploadBurstBeforeSettingsAck(t *testing.T) {
	const burst = 1000
	addr := startServer(t, echoHandler)
	fr, _ := dialRawClient(t, addr)
	var block bytes.Buffer
	enc := hpack.NewEncoder(&block)
	for _, f := range [][2]string{{":method", "POST"}, {":scheme", "http"}, {":authority", "a"}, {":path", "/"}} {
		_ = enc.WriteField(hpack.HeaderField{Name: f[0], Value: f[1], Sensitive: true})
	}
	for i := range uint32(burst) {
		_ = fr.WriteHeaders(http2.HeadersFrameParam{StreamID: 2*i + 1, BlockFragment: block.Bytes(), EndHeaders: true})
	}
	for i := range uint32(burst) {
		_ = fr.WriteData(2*i+1, true, []byte("body"))
	}
	_ = fr.WriteSettingsAck()
	for served, refused := 0, 0; served+refused < burst; {
		f, err := fr.ReadFrame()
		if err != nil {
			t.Fatal(err)
		}
		switch f := f.(type) {
		case *http2.GoAwayFrame:
			t.Fatalf("got GOAWAY %v %q after %d responses and %d refusals, want the connection kept",
				f.ErrCode, f.DebugData(), served, refused)
		case *http2.RSTStreamFrame:
			if refused++; f.ErrCode != http2.ErrCodeRefusedStream {
				t.Fatalf("stream %d was reset with %v, want REFUSED_STREAM", f.StreamID, f.ErrCode)
			}
		case *http2.DataFrame:
			if f.StreamEnded() {
				served++
			}
		}
	}
}
