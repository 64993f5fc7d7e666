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
	c  *Conn
	id uint32

	// Conn.mu guards these.
	ready  sync.Cond // something has come
	status string
	fields []hpack.HeaderField // beside it
	bytes  bytes.Buffer
	ended  bool // by the other side
	closed bool // by this one
	err    error
	in     credit
	window int64
}

// ResetError is a tunnel that the other side has reset.
type ResetError struct{ Code http2.ErrCode }

func (e *ResetError) Error() string { return "reset by the other side: " + e.Code.String() }

// ErrFull is what Connect says when the connection has as many tunnels as a ztunnel opens on one, or takes no more.
var ErrFull = errors.New("peer: the connection takes no more tunnels")

// stream adds one. Callers hold mu.
func (c *Conn) stream(id uint32) *Stream {
	s := &Stream{c: c, id: id, in: credit{window: StreamWindow}, window: c.initial}
	s.ready.L = &c.mu
	c.streams[id] = s
	return s
}

// StatusError is an answer to a CONNECT that is no tunnel.
type StatusError int

func (e StatusError) Error() string { return fmt.Sprintf("CONNECT was answered with %d", int(e)) }

// Connect opens a tunnel and waits for its answer, however long that takes.
func (c *Conn) Connect(authority string, fields ...[2]string) (*Stream, error) {
	s, err := c.Open(authority, fields...)
	if err != nil {
		return nil, err
	}
	return s, s.Answered()
}

// Open asks for a tunnel.
func (c *Conn) Open(authority string, fields ...[2]string) (*Stream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.err != nil:
		return nil, c.err
	case c.away || len(c.streams) >= MaxTunnels:
		return nil, ErrFull
	}
	s := c.stream(c.next)
	c.next += 2
	c.block.Reset()
	for _, f := range append([][2]string{{":method", "CONNECT"}, {":authority", authority}}, fields...) {
		_ = c.enc.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]}) // into memory
	}
	from := len(c.out)
	if err := c.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: s.id, BlockFragment: c.block.Bytes(), EndHeaders: true}); err != nil {
		return nil, err
	}
	if c.Busy > 0 {
		if len(c.heads) == 0 {
			time.AfterFunc(c.Busy, c.sendHeads)
		}
		c.heads = append(c.heads, c.out[from:]...)
		c.out = c.out[:from]
	}
	return s, nil
}

// sendHeads puts the heads that Busy has held up into the output.
func (c *Conn) sendHeads() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.out = append(c.out, c.heads...)
	c.heads = nil
	c.changed.Broadcast()
}

// Answered waits for the answer to an opened tunnel: a [StatusError] if it is none.
func (s *Stream) Answered() error {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	for s.status == "" && s.err == nil {
		s.ready.Wait()
	}
	if s.status == "" {
		return fmt.Errorf("CONNECT: %w", s.err)
	}
	if status, err := strconv.Atoi(s.status); err != nil || status != http.StatusOK {
		s.reset(http2.ErrCodeCancel)
		return StatusError(status)
	}
	return nil
}

// Field returns a field of the answer; "": it has none of that name. It is for tunnels that are [Stream.Answered].
func (s *Stream) Field(name string) string {
	for _, f := range s.fields {
		if f.Name == name {
			return f.Value
		}
	}
	return ""
}

// Answer answers a pod's tunnel. Any status but 200 ends it.
func (s *Stream) Answer(status int) error {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	if s.err != nil {
		return s.err
	}
	s.c.block.Reset()
	_ = s.c.enc.WriteField(hpack.HeaderField{Name: ":status", Value: strconv.Itoa(status)}) // into memory
	err := s.c.fr.WriteHeaders(http2.HeadersFrameParam{StreamID: s.id, BlockFragment: s.c.block.Bytes(), EndHeaders: true, EndStream: status != http.StatusOK})
	if status != http.StatusOK {
		s.closed = true
		s.reset(http2.ErrCodeNo)
	}
	return err
}

// Ended tells whether the other side has ended its direction.
func (s *Stream) Ended() bool {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	return s.ended
}

// Unread is how many bytes have come that nobody has read.
func (s *Stream) Unread() int {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	return s.bytes.Len()
}

// Read implements io.Reader. What it takes is what the other side gets credit for.
func (s *Stream) Read(p []byte) (int, error) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	for s.bytes.Len() == 0 {
		switch {
		case s.ended:
			return 0, io.EOF
		case s.err != nil:
			return 0, s.err
		}
		s.ready.Wait()
	}
	n, _ := s.bytes.Read(p)
	return n, s.c.took(s, int64(n))
}

// Write implements io.Writer.
func (s *Stream) Write(p []byte) (n int, err error) {
	c := s.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for n < len(p) {
		for s.err == nil && !s.closed && (s.window <= 0 || c.window <= 0 || len(c.out) >= outputLimit) {
			c.changed.Wait()
		}
		switch {
		case s.err != nil:
			return n, s.err
		case s.closed:
			return n, io.ErrClosedPipe
		}
		k := min(int64(len(p)-n), s.window, c.window, int64(c.frame))
		if err := c.fr.WriteData(s.id, false, p[n:n+int(k)]); err != nil {
			return n, err
		}
		s.window -= k
		c.window -= k
		n += int(k)
	}
	return n, nil
}

// CloseWrite ends this side.
func (s *Stream) CloseWrite() error {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	if s.err != nil || s.closed {
		return s.err
	}
	s.closed = true
	if s.ended {
		delete(s.c.streams, s.id)
	}
	return s.c.fr.WriteData(s.id, true, nil)
}

// Reset gives the tunnel up.
func (s *Stream) Reset(code http2.ErrCode) {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	s.reset(code)
}

// reset also gives up what has come and is not read: as far as the connection is concerned, it is.
func (s *Stream) reset(code http2.ErrCode) {
	if s.c.streams[s.id] != nil {
		_ = s.c.fr.WriteRSTStream(s.id, code) // into memory
		s.gone(fmt.Errorf("reset by this side: %v", code))
	}
	if n := s.bytes.Len(); n > 0 {
		s.bytes.Reset()
		_ = s.c.took(nil, int64(n)) // into memory
	}
}

// gone ends a tunnel in both directions. What has come before can still be read, as with Rust's h2.
func (s *Stream) gone(err error) {
	if s.err == nil && (!s.ended || !s.closed) {
		s.err = err
	}
	delete(s.c.streams, s.id)
	s.ready.Broadcast()
	s.c.changed.Broadcast()
}

// end notes the end of the other side. Callers hold mu.
func (s *Stream) end() {
	s.ended = true
	if s.closed {
		delete(s.c.streams, s.id) // makes room for another tunnel
	}
}
