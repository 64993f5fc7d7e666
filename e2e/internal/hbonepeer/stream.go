package hbonepeer

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// Stream is a tunnel. One goroutine may read while another writes.
type Stream struct {
	conn *Conn
	id   uint32

	// Conn.mu guards these.
	ready           sync.Cond // something has come
	status          string
	responseHeaders []hpack.HeaderField // beside it
	recvBuf         bytes.Buffer
	remoteClosed    bool // by the other side
	localClosed     bool // by this one
	err             error
	recvWindow      receiveWindow
	sendWindow      int64
}

// ResetError is a tunnel that the other side has reset.
type ResetError struct{ Code http2.ErrCode }

func (e *ResetError) Error() string { return "reset by the other side: " + e.Code.String() }

// ErrFull is what Connect says when the connection has as many tunnels as a ztunnel opens on one, or takes no more.
var ErrConnFull = errors.New("peer: the connection takes no more tunnels")

// stream adds one. Callers hold mu.
func (c *Conn) newStream(id uint32) *Stream {
	s := &Stream{conn: c, id: id, recvWindow: receiveWindow{available: StreamWindow}, sendWindow: c.initialSendWindow}
	s.ready.L = &c.mu
	c.streams[id] = s
	return s
}

// StatusError is an answer to a CONNECT that is no tunnel.
type StatusError int

func (e StatusError) Error() string { return fmt.Sprintf("CONNECT was answered with %d", int(e)) }

// Connect opens a tunnel and waits for its answer, however long that takes.
func (c *Conn) Connect(authority string, headers ...[2]string) (*Stream, error) {
	s, err := c.Open(authority, headers...)
	if err != nil {
		return nil, err
	}
	return s, s.AwaitResponse()
}

// Open asks for a tunnel.
func (c *Conn) Open(authority string, headers ...[2]string) (*Stream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.err != nil:
		return nil, c.err
	case c.goAwayReceived || len(c.streams) >= MaxTunnels:
		return nil, ErrConnFull
	}
	s := c.newStream(c.nextStreamID)
	c.nextStreamID += 2
	c.headerBlock.Reset()
	for _, f := range append([][2]string{{":method", "CONNECT"}, {":authority", authority}}, headers...) {
		_ = c.hpackEncoder.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]}) // into memory
	}
	from := len(c.outBuf)
	if err := c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: s.id, BlockFragment: c.headerBlock.Bytes(),
		EndHeaders: true}); err != nil {
		return nil, err
	}
	if c.HeadersDelay > 0 {
		if len(c.delayedHeaders) == 0 {
			time.AfterFunc(c.HeadersDelay, c.flushDelayedHeaders)
		}
		c.delayedHeaders = append(c.delayedHeaders, c.outBuf[from:]...)
		c.outBuf = c.outBuf[:from]
	}
	return s, nil
}

// sendHeads puts the heads that Busy has held up into the output.
func (c *Conn) flushDelayedHeaders() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.outBuf = append(c.outBuf, c.delayedHeaders...)
	c.delayedHeaders = nil
	c.changed.Broadcast()
}

// Answered waits for the answer to an opened tunnel: a [StatusError] if it is none.
func (s *Stream) AwaitResponse() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for s.status == "" && s.err == nil {
		s.ready.Wait()
	}
	if s.status == "" {
		return fmt.Errorf("CONNECT: %w", s.err)
	}
	if status, err := strconv.Atoi(s.status); err != nil || status != http.StatusOK {
		s.resetLocked(http2.ErrCodeCancel)
		return StatusError(status)
	}
	return nil
}

// Field returns a field of the answer; "": it has none of that name. It is for tunnels that are [Stream.Answered].
func (s *Stream) ResponseHeader(name string) string {
	for _, f := range s.responseHeaders {
		if f.Name == name {
			return f.Value
		}
	}
	return ""
}

// Answer answers a pod's tunnel. Any status but 200 ends it.
func (s *Stream) Respond(status int) error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.err != nil {
		return s.err
	}
	s.conn.headerBlock.Reset()
	_ = s.conn.hpackEncoder.WriteField(hpack.HeaderField{Name: ":status", Value: strconv.Itoa(status)}) // into memory
	err := s.conn.framer.WriteHeaders(http2.HeadersFrameParam{
		StreamID: s.id, BlockFragment: s.conn.headerBlock.Bytes(), EndHeaders: true, EndStream: status != http.StatusOK,
	})
	if status != http.StatusOK {
		s.localClosed = true
		s.resetLocked(http2.ErrCodeNo)
	}
	return err
}

// Ended tells whether the other side has ended its direction.
func (s *Stream) RemoteClosed() bool {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.remoteClosed
}

// Unread is how many bytes have come that nobody has read.
func (s *Stream) Unread() int {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	return s.recvBuf.Len()
}

// Read implements io.Reader. What it takes is what the other side gets credit for.
func (s *Stream) Read(p []byte) (int, error) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for s.recvBuf.Len() == 0 {
		switch {
		case s.remoteClosed:
			return 0, io.EOF
		case s.err != nil:
			return 0, s.err
		}
		s.ready.Wait()
	}
	n, _ := s.recvBuf.Read(p)
	return n, s.conn.returnCredit(s, int64(n))
}

// Write implements io.Writer.
func (s *Stream) Write(p []byte) (n int, err error) {
	c := s.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	for n < len(p) {
		for s.err == nil && !s.localClosed && (s.sendWindow <= 0 || c.sendWindow <= 0 || len(c.outBuf) >= outputLimit) {
			c.changed.Wait()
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

// CloseWrite ends this side.
func (s *Stream) CloseWrite() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if s.err != nil || s.localClosed {
		return s.err
	}
	s.localClosed = true
	if s.remoteClosed {
		delete(s.conn.streams, s.id)
	}
	return s.conn.framer.WriteData(s.id, true, nil)
}

// Reset gives the tunnel up.
func (s *Stream) Reset(code http2.ErrCode) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	s.resetLocked(code)
}

// reset also gives up what has come and is not read: as far as the connection is concerned, it is.
func (s *Stream) resetLocked(code http2.ErrCode) {
	if s.conn.streams[s.id] != nil {
		_ = s.conn.framer.WriteRSTStream(s.id, code) // into memory
		s.abortLocked(fmt.Errorf("reset by this side: %v", code))
	}
	if n := s.recvBuf.Len(); n > 0 {
		s.recvBuf.Reset()
		_ = s.conn.returnCredit(nil, int64(n)) // into memory
	}
}

// gone ends a tunnel in both directions. What has come before can still be read, as with Rust's h2.
func (s *Stream) abortLocked(err error) {
	if s.err == nil && (!s.remoteClosed || !s.localClosed) {
		s.err = err
	}
	delete(s.conn.streams, s.id)
	s.ready.Broadcast()
	s.conn.changed.Broadcast()
}

// end notes the end of the other side. Callers hold mu.
func (s *Stream) markRemoteClosed() {
	s.remoteClosed = true
	if s.localClosed {
		delete(s.conn.streams, s.id) // makes room for another tunnel
	}
}
