package h2

import (
	"bytes"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A manualFlowControlClient is an HTTP/2 client that sends WINDOW_UPDATE frames
// only when the test requests them.
type manualFlowControlClient struct {
	t              *testing.T
	server         *Conn
	framer         *http2.Framer
	headerBlockBuf bytes.Buffer
	enc            *hpack.Encoder
	nextStreamID   uint32
	// Frames of streams from firstStreamIDToCapture.
	dataFrames                 chan *http2.DataFrame
	firstStreamIDToCapture     atomic.Uint32
	bytesReceivedOnFirstStream atomic.Int64 // received on stream 1
}

// newManualFlowControlClient starts a server and connects to it with the given
// stream and connection windows. The server responds to "/N" with N bytes and
// to "/endless" with an infinite body. For "/talk/N", it sends N bytes for each
// byte that the client sends.
func newManualFlowControlClient(t *testing.T, stream, connection uint32) *manualFlowControlClient {
	t.Helper()
	ready := make(chan *Conn, 1)
	addr := listenTLS(t, func(nc net.Conn) {
		c := NewServer(nc, Options{}, func(s *Stream) {
			var h message.Head
			if _, err := s.ReadHead(&h); err != nil || s.WriteHead(okResponse(), false) != nil {
				return
			}
			if talk, ok := strings.CutPrefix(h.Path, "/talk/"); ok {
				size, _ := strconv.Atoi(talk)
				word, response := make([]byte, 1), make([]byte, size)
				for {
					if _, err := s.Read(word); err != nil {
						return
					}
					if _, err := s.Write(response); err != nil {
						return
					}
				}
			}
			size, err := strconv.Atoi(strings.TrimPrefix(h.Path, "/"))
			for block := make([]byte, 2000); size > 0 || err != nil; size -= len(block) {
				if _, err := s.Write(block); err != nil {
					return
				}
			}
			_ = s.CloseWrite(nil) // the client detects a failure
		})
		ready <- c
		_ = c.Serve()
	})
	fr, nc := dialRawClient(t, addr)
	c := &manualFlowControlClient{
		t:            t,
		server:       <-ready,
		framer:       fr,
		nextStreamID: 1,
		dataFrames:   make(chan *http2.DataFrame),
	}
	t.Cleanup(func() {
		c.server.Close(nil)
		_ = nc.Close()
	})
	c.enc = hpack.NewEncoder(&c.headerBlockBuf)
	c.firstStreamIDToCapture.Store(1 << 31)
	c.failTestOnError(fr.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: stream}))
	c.failTestOnError(fr.WriteWindowUpdate(0, connection-defaultWindow))
	go func() {
		defer close(c.dataFrames)
		for {
			f, err := fr.ReadFrame()
			if err != nil {
				return
			}
			if d, ok := f.(*http2.DataFrame); ok {
				if d.StreamID == 1 {
					c.bytesReceivedOnFirstStream.Add(int64(len(d.Data())))
				}
				if d.StreamID >= c.firstStreamIDToCapture.Load() {
					c.dataFrames <- &http2.DataFrame{FrameHeader: d.FrameHeader}
				}
			}
		}
	}()
	return c
}

func (c *manualFlowControlClient) failTestOnError(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *manualFlowControlClient) sendRequest(path string) uint32 {
	c.t.Helper()
	c.headerBlockBuf.Reset()
	for _, f := range []hpack.HeaderField{
		{Name: ":method", Value: "GET"}, {Name: ":scheme", Value: "http"}, {Name: ":authority", Value: "a"},
		{Name: ":path", Value: path},
	} {
		c.failTestOnError(c.enc.WriteField(f))
	}
	id := c.nextStreamID
	c.nextStreamID += 2
	talk := strings.HasPrefix(path, "/talk/")
	c.failTestOnError(c.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      id,
		BlockFragment: c.headerBlockBuf.Bytes(),
		EndHeaders:    true,
		EndStream:     !talk,
	}))
	return id
}

// startStalledDownloads starts n downloads that are never read, and waits until
// all of them are blocked.
func (c *manualFlowControlClient) startStalledDownloads(n int) {
	c.t.Helper()
	for range n {
		c.sendRequest("/endless")
	}
	testutil.WaitFor(c.t, "all downloads stand still", func() bool { return countBlockedStreams(c.server) == n })
	c.firstStreamIDToCapture.Store(c.nextStreamID)
}

// nextDataFrame waits for the next DATA frame on a stream that is not stalled.
func (c *manualFlowControlClient) nextDataFrame(description string) *http2.DataFrame {
	c.t.Helper()
	select {
	case d, ok := <-c.dataFrames:
		if ok {
			return d
		}
	case <-time.After(testutil.WaitLimit):
	}
	c.t.Fatalf("did not receive %s", description)
	return nil
}

// TestStalledStreamsLeaveConnWindowForOthers uses a client that, like ztunnel,
// returns no stream or connection credit for downloads that its application
// does not read. It verifies that small responses still get through beside
// stalled downloads, and that a download resumes when it is read.
// This client returns credit only for a whole response, which must fit the reserve.
func TestStalledStreamsLeaveConnWindowForOthers(t *testing.T) {
	const stalled, response = 7, 2000
	for _, windows := range []struct {
		name               string
		stream, connection uint32
	}{
		{"ztunnel's", 4 << 20, 16 << 20},
		{"smaller", 1 << 20, 4 << 20},
	} {
		t.Run(windows.name, func(t *testing.T) {
			c := newManualFlowControlClient(t, windows.stream, windows.connection)
			c.startStalledDownloads(stalled)
			for i := range 100 {
				c.sendRequest(fmt.Sprint("/", response))
				for !c.nextDataFrame(fmt.Sprintf("the end of answer %d", i)).StreamEnded() {
				}
				c.failTestOnError(c.framer.WriteWindowUpdate(0, response)) // the response was read
			}
			was := c.bytesReceivedOnFirstStream.Load()
			// The first download was read. The others compete for the connection's credit.
			c.failTestOnError(c.framer.WriteWindowUpdate(0, 2*stalled*windows.stream))
			c.failTestOnError(c.framer.WriteWindowUpdate(1, windows.stream))
			testutil.WaitFor(t, "the download that is read goes on", func() bool {
				return c.bytesReceivedOnFirstStream.Load() > was
			})
		})
	}
}

// An autoFlowControlClient is an HTTP/2 test client that sends WINDOW_UPDATE
// frames as ztunnel's HTTP/2 library, Rust's h2, does. It updates a stream or
// connection window once it has read half as many bytes as remain in that
// window.
type autoFlowControlClient struct {
	*manualFlowControlClient
	windowLeft, pendingWindowUpdateBytes map[uint32]int // by stream ID; 0 is the connection
	unreadStreams                        map[uint32]bool
}

// startReading returns a wrapper for the test client c that behaves like a
// normal client on new streams: it reads their data and sends WINDOW_UPDATE
// frames. The argument stream is the initial stream window. Streams that are
// already open stay unread. They must have received all the data that they can
// before this call.
func (c *manualFlowControlClient) startReading(stream uint32) *autoFlowControlClient {
	r := &autoFlowControlClient{
		manualFlowControlClient:  c,
		windowLeft:               map[uint32]int{0: int(connSendWindow(c.server))},
		pendingWindowUpdateBytes: map[uint32]int{},
		unreadStreams:            map[uint32]bool{},
	}
	for id := c.nextStreamID; id < c.nextStreamID+200; id += 2 {
		r.windowLeft[id] = int(stream)
	}
	return r
}

func (c *autoFlowControlClient) nextDataFrame(description string) *http2.DataFrame {
	c.t.Helper()
	f := c.manualFlowControlClient.nextDataFrame(description)
	for _, on := range []uint32{0, f.StreamID} {
		if c.windowLeft[on] -= int(f.Length); c.unreadStreams[f.StreamID] {
			continue
		}
		if c.pendingWindowUpdateBytes[on] += int(f.Length); c.pendingWindowUpdateBytes[on] >= c.windowLeft[on]/2 {
			c.failTestOnError(c.framer.WriteWindowUpdate(on, uint32(c.pendingWindowUpdateBytes[on])))
			c.windowLeft[on] += c.pendingWindowUpdateBytes[on]
			c.pendingWindowUpdateBytes[on] = 0
		}
	}
	return f
}

func TestDownloadCompletesDespiteStalledStreams(t *testing.T) {
	const stream, connection, size = 4 << 20, 16 << 20, 20 << 20
	for stalled := 2; stalled <= 5; stalled++ {
		c := newManualFlowControlClient(t, stream, connection)
		c.startStalledDownloads(stalled)
		r := c.startReading(stream)
		c.sendRequest(fmt.Sprint("/", size))
		for got := 0; got < size; {
			got += int(r.nextDataFrame(fmt.Sprintf("more than %d bytes beside %d stalled streams", got, stalled)).Length)
		}
	}
}

// TestRequestsContinueDespiteStalledStreams verifies that tunnels with
// request-response traffic keep working while unread downloads occupy much of
// the connection's send window. This must hold even if the client reads more
// than a megabyte before it sends a stream WINDOW_UPDATE.
func TestRequestsContinueDespiteStalledStreams(t *testing.T) {
	const stream, connection, clients = 4 << 20, 16 << 20, 2
	each := 1_600_000
	if testing.Short() {
		each /= 4
	}
	for _, of := range []struct{ stalled, nonReading, response int }{
		{10, 0, 2000}, {10, 0, 100_000}, {12, 0, 2000}, {0, 3, 10_000},
	} {
		t.Run(fmt.Sprintf("%d, and %d that only ask; answers of %d bytes", of.stalled, of.nonReading, of.response),
			func(t *testing.T) {
				c := newManualFlowControlClient(t, stream, connection)
				testutil.WaitFor(t, "the server knows the window", func() bool {
					return connSendWindow(c.server) > connection-defaultWindow
				})
				c.startStalledDownloads(of.stalled)
				r := c.startReading(stream)
				// Responses left; bytes of the current one.
				left, got := map[uint32]int{}, map[uint32]int{}
				sendByte := func(id uint32) { c.failTestOnError(c.framer.WriteData(id, false, []byte("?"))) }
				for range of.nonReading {
					id := c.sendRequest(fmt.Sprint("/talk/", of.response))
					r.unreadStreams[id] = true
					sendByte(id)
				}
				for range clients {
					id := c.sendRequest(fmt.Sprint("/talk/", of.response))
					left[id] = each / of.response
					sendByte(id)
				}
				for len(left) > 0 {
					f := r.nextDataFrame(fmt.Sprintf("an answer; to come: %v", left))
					id := f.StreamID
					if got[id] += int(f.Length); got[id] < of.response {
						continue
					}
					got[id] = 0
					if left[id] == 1 {
						delete(left, id)
						continue
					}
					if !r.unreadStreams[id] {
						left[id]--
					}
					sendByte(id)
				}
			})
	}
}

func connSendWindow(c *Conn) int64 {
	c.writer.mu.Lock()
	defer c.writer.mu.Unlock()
	return c.writer.connSendWindow
}

// countBlockedStreams returns the number of streams on c that are blocked by
// flow control.
func countBlockedStreams(c *Conn) int {
	c.writer.mu.Lock()
	defer c.writer.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.writer.shareWaiters
	for _, s := range c.streams {
		if s.send.window <= 0 {
			n++
		}
	}
	return n
}
