package h2

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestGoAwayIsFollowedByEOF verifies that a peer that violates the protocol
// with more data in flight reads the GOAWAY and then EOF. A transport reset
// would make it lose the GOAWAY. The test covers both a socket and a tunnel.
func TestGoAwayIsFollowedByEOF(t *testing.T) {
	serve := func(rw io.ReadWriteCloser) { _ = NewServer(rw, Options{}, echoHandler).Serve() }
	broken := appendSettings([]byte(http2.ClientPreface))
	broken = append(broken, 0, 0, 8, byte(frameData), 0, 0, 0, 0, 0) // DATA on stream 0
	broken = append(broken, make([]byte, 48<<10)...)                 // more than one read consumes

	t.Run("socket", func(t *testing.T) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = l.Close() }()
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
		// The data fits into the socket buffers, so all of it arrives before
		// the server starts to read.
		if _, err := c.Write(broken); err != nil {
			t.Fatal(err)
		}
		go serve(testutil.Must(l.Accept()))
		wantGoAwayThenEOF(t, c)
	})
	t.Run("tunnel", func(t *testing.T) {
		runWithConnPairInSynctest(t, Options{}, Options{}, func(s *Stream) {
			readHead(t, s)
			_ = s.WriteHead(okResponse(), false)
			time.Sleep(20 * time.Millisecond)
			serve(s.AsTunnelConn())
		}, func(_, client *Conn) {
			s := openStream(t, client, connectHead(), false)
			reset := make(chan *message.ResetError, 1)
			s.OnReset(func(e *message.ResetError) { reset <- e })
			readHead(t, s)
			if _, err := s.Write(broken); err != nil {
				t.Fatal(err)
			}
			wantGoAwayThenEOF(t, s)
			_ = s.CloseWrite(nil)
			testutil.WaitFor(t, "the stream has ended", func() bool { return client.ActiveStreams() == 0 })
			select {
			case e := <-reset:
				t.Errorf("unexpected reset: %v", e)
			default:
			}
		})
	})
}

func wantGoAwayThenEOF(t *testing.T, r io.Reader) {
	t.Helper()
	f := http2.NewFramer(io.Discard, r)
	sawGoAway := false
	for {
		frame, err := f.ReadFrame()
		if err != nil {
			if !sawGoAway || !errors.Is(err, io.EOF) {
				t.Errorf("ReadFrame() = %v with GOAWAY seen = %v, want EOF after GOAWAY", err, sawGoAway)
			}
			return
		}
		if g, ok := frame.(*http2.GoAwayFrame); ok {
			sawGoAway = message.ResetCode(g.ErrCode) == message.ProtocolError
		}
	}
}
