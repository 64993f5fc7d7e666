package hbonepeer

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// A Stream is an HBONE tunnel. One goroutine may read from it while another
// writes.
type Stream struct {
	conn *Conn
	id   uint32

	// The connection's mu guards the following fields.
	readableCond   sync.Cond // signals headers, data or an error
	responseStatus string
	headers        []hpack.HeaderField // the peer's, excluding pseudo-headers
	recvBuf        bytes.Buffer
	remoteClosed   bool // the peer has sent END_STREAM
	localClosed    bool // this side has sent END_STREAM
	appClosed      bool // see Tunnel.Close
	err            error
	recvWindow     receiveWindow
	sendWindow     int64
	readDeadline   deadline
	writeDeadline  deadline
}

// A ResetError reports that the peer reset a tunnel.
type ResetError struct{ Code http2.ErrCode }

// IsAbort reports whether ztunnel passes e on as a TCP reset, and not as a close.
func (e *ResetError) IsAbort() bool {
	return e.Code != http2.ErrCodeNo && e.Code != http2.ErrCodeCancel
}

func (e *ResetError) Error() string { return "reset by the peer: " + e.Code.String() }

// ErrConnFull is returned by [Conn.Connect] and [Conn.Open] if the connection
// already has [MaxTunnelsPerConn] tunnels or has received a GOAWAY frame.
var ErrConnFull = errors.New("peer: the connection accepts no more tunnels")

// newStream creates a stream with the given ID and registers it. The caller
// must hold c.mu.
func (c *Conn) newStream(id uint32) *Stream {
	s := &Stream{
		conn:       c,
		id:         id,
		recvWindow: receiveWindow{availableBytes: int64(c.streamWindow)},
		sendWindow: c.initialSendWindow,
	}
	s.readableCond.L = &c.mu
	c.streams[id] = s
	return s
}

// A StatusError is the status code of a CONNECT response other than 200.
type StatusError int

func (e StatusError) Error() string { return fmt.Sprintf("CONNECT failed with status %d", int(e)) }

// Connect opens a tunnel to authority and waits for the response. It has no
// timeout.
func (c *Conn) Connect(authority string, headers ...[2]string) (*Stream, error) {
	s, err := c.Open(authority, headers...)
	if err != nil {
		return nil, err
	}
	return s, s.AwaitResponse()
}

// OpenTunnel is like [Conn.Connect], but waits for a free stream if necessary,
// and gives up after timeout. A tunnel occupies its stream until both sides
// have closed it.
func (c *Conn) OpenTunnel(authority string, timeout time.Duration) (Tunnel, error) {
	deadline := time.Now().Add(timeout)
	s, err := c.Open(authority)
	for errors.Is(err, ErrConnFull) && !c.GoAwayReceived() && time.Now().Before(deadline) {
		time.Sleep(5 * time.Millisecond)
		s, err = c.Open(authority)
	}
	if err != nil {
		return Tunnel{}, err
	}
	late := time.AfterFunc(time.Until(deadline), func() { s.Reset(http2.ErrCodeCancel) })
	defer late.Stop()
	return Tunnel{s}, s.AwaitResponse()
}

// Open sends a CONNECT request for authority with the given headers. It does
// not wait for the response.
func (c *Conn) Open(authority string, headers ...[2]string) (*Stream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.goAwayReceived || len(c.streams) >= MaxTunnelsPerConn:
		return nil, ErrConnFull
	case c.err != nil:
		return nil, c.err
	}
	s := c.newStream(c.nextStreamID)
	c.nextStreamID += 2
	c.encodeHeaders(append([][2]string{{":method", "CONNECT"}, {":authority", authority}}, headers...))
	from := len(c.outBuf)
	if err := c.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      s.id,
		BlockFragment: c.headerBlock.Bytes(),
		EndHeaders:    true,
	}); err != nil {
		return nil, err
	}
	if c.HeadersFrameDelay > 0 {
		if len(c.delayedHeaders) == 0 {
			time.AfterFunc(c.HeadersFrameDelay, c.flushDelayedHeaders)
		}
		c.delayedHeaders = append(c.delayedHeaders, c.outBuf[from:]...)
		c.outBuf = c.outBuf[:from]
	}
	return s, nil
}

// encodeHeaders replaces c.headerBlock with fields. The caller must hold c.mu.
func (c *Conn) encodeHeaders(fields [][2]string) {
	c.headerBlock.Reset()
	for _, f := range fields {
		// Writes to a buffer and cannot fail.
		_ = c.hpackEncoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]})
	}
}

// flushDelayedHeaders moves the HEADERS frames that were delayed by
// [Conn.HeadersFrameDelay] to the output buffer.
func (c *Conn) flushDelayedHeaders() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outBuf = append(c.outBuf, c.delayedHeaders...)
	c.delayedHeaders = nil
	c.sendStateChanged.Broadcast()
}

// AwaitResponse waits for the response to the stream's CONNECT request. It
// returns a [StatusError] if the status is not 200.
func (s *Stream) AwaitResponse() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for s.responseStatus == "" && s.err == nil {
		s.readableCond.Wait()
	}
	if s.responseStatus == "" {
		return fmt.Errorf("CONNECT: %w", s.err)
	}
	if status, err := strconv.Atoi(s.responseStatus); err != nil || status != http.StatusOK {
		s.resetLocked(http2.ErrCodeCancel)
		return StatusError(status)
	}
	return nil
}

// Header returns the value of the named header in the peer's CONNECT request or
// response, or "" if the header is absent. On a client, call it only after
// [Stream.AwaitResponse] has returned.
func (s *Stream) Header(name string) string {
	for _, f := range s.headers {
		if f.Name == name {
			return f.Value
		}
	}
	return ""
}

// Respond sends the response to a CONNECT request on a server connection. Any
// status other than 200 closes the tunnel.
func (s *Stream) Respond(status int, headers ...[2]string) error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.err != nil {
		return s.err
	}
	s.conn.encodeHeaders(append([][2]string{{":status", strconv.Itoa(status)}}, headers...))
	err := s.conn.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID:      s.id,
		BlockFragment: s.conn.headerBlock.Bytes(),
		EndHeaders:    true,
		EndStream:     status != http.StatusOK,
	})
	if status != http.StatusOK {
		s.localClosed = true
		s.resetLocked(http2.ErrCodeNo)
	}
	return err
}

// RemoteClosed reports whether the peer has closed its sending direction.
func (s *Stream) RemoteClosed() bool {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.remoteClosed
}

// Err returns the error that aborted the tunnel, or nil. Unlike Read, it also
// reports a reset that follows the peer's END_STREAM.
func (s *Stream) Err() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.err
}

// UnreadBytes returns the number of bytes that have been received but not yet
// read.
func (s *Stream) UnreadBytes() int {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.recvBuf.Len()
}

// Read implements io.Reader. The flow-control window is replenished only by the
// bytes that Read has returned, so a slow reader slows down the peer.
func (s *Stream) Read(p []byte) (int, error) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for s.recvBuf.Len() == 0 {
		switch {
		case s.appClosed:
			return 0, net.ErrClosed
		case s.remoteClosed:
			return 0, io.EOF
		case s.err != nil:
			return 0, s.err
		case s.readDeadline.passed():
			return 0, os.ErrDeadlineExceeded
		}
		s.readableCond.Wait()
	}
	n, _ := s.recvBuf.Read(p)
	return n, s.conn.sendWindowUpdates(s, int64(n))
}

// Write implements io.Writer.
func (s *Stream) Write(p []byte) (n int, err error) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	for n < len(p) {
		for s.err == nil && !s.localClosed &&
			(s.sendWindow <= 0 || c.sendWindow <= 0 || len(c.outBuf) >= maxOutputBufferBytes) {
			if s.writeDeadline.passed() {
				return n, os.ErrDeadlineExceeded
			}
			c.sendStateChanged.Wait()
		}
		switch {
		case s.err != nil:
			return n, s.err
		case s.localClosed:
			return n, io.ErrClosedPipe
		}
		k := min(int64(len(p)-n), s.sendWindow, c.sendWindow, int64(c.peerMaxFrameSize))
		if err := c.framer.WriteData(s.id, false, p[n:n+int(k)]); err != nil {
			return n, err
		}
		s.sendWindow -= k
		c.sendWindow -= k
		n += int(k)
	}
	return n, nil
}

// CloseWrite closes the sending direction of the tunnel.
func (s *Stream) CloseWrite() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.closeWriteLocked()
}

func (s *Stream) closeWriteLocked() error {
	if s.err != nil || s.localClosed {
		return s.err
	}
	s.localClosed = true
	if s.remoteClosed {
		delete(s.conn.streams, s.id)
	}
	return s.conn.framer.WriteData(s.id, true, nil)
}

// Reset aborts the tunnel by sending RST_STREAM with the given code.
func (s *Stream) Reset(code http2.ErrCode) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.resetLocked(code)
}

// dropCode returns the code with which Rust's h2 resets a stream that ztunnel
// drops after it has ended its own side.
func (c *Conn) dropCode() http2.ErrCode {
	if c.tunnelHandler != nil {
		return http2.ErrCodeNo // the response is complete (RFC 9113, 8.1)
	}
	return http2.ErrCodeCancel
}

// resetLocked aborts the stream with RST_STREAM and the given code. It discards
// unread data and returns those bytes to the connection's flow-control window.
// The caller must hold the connection's mu.
func (s *Stream) resetLocked(code http2.ErrCode) {
	if s.conn.streams[s.id] != nil {
		_ = s.conn.framer.WriteRSTStream(s.id, code) // writes to a buffer and cannot fail
		s.abortLocked(fmt.Errorf("reset by this side: %v", code))
	}
	s.discardUnreadLocked()
}

func (s *Stream) discardUnreadLocked() {
	if n := s.recvBuf.Len(); n > 0 {
		s.recvBuf.Reset()
		_ = s.conn.sendWindowUpdates(nil, int64(n)) // writes to a buffer and cannot fail
	}
}

// abortLocked terminates both directions of the tunnel with err. As in Rust's
// h2, data that was received earlier can still be read.
func (s *Stream) abortLocked(err error) {
	if s.err == nil && (!s.remoteClosed || !s.localClosed) {
		s.err = err
	}
	delete(s.conn.streams, s.id)
	s.readableCond.Broadcast()
	s.conn.sendStateChanged.Broadcast()
}

// markRemoteClosed records that the peer has sent END_STREAM. The caller must
// hold the connection's mu.
func (s *Stream) markRemoteClosed() {
	s.remoteClosed = true
	if s.localClosed {
		delete(s.conn.streams, s.id) // frees a slot for another tunnel
	}
}
