package main

import (
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"time"
)

// A tunnelListener handles CONNECT requests and presents each tunnel as an
// accepted connection to an inner server.
type tunnelListener struct{ conns chan net.Conn }

func (l *tunnelListener) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodConnect {
		http.NotFound(w, r)
		return
	}
	w.WriteHeader(http.StatusOK)
	c := &downstreamConn{
		responseWriter:        w,
		flush:                 w.(http.Flusher).Flush,
		receivedChunks:        make(chan []byte),
		readDeadlineExpiredCh: make(chan struct{}),
		closed:                make(chan struct{}),
	}
	c.flush()
	if uris := r.TLS.PeerCertificates[0].URIs; len(uris) == 1 {
		c.principal = uris[0].String()
	}
	l.conns <- c
	c.readLoop(r.Body)
	<-c.closed
}

func (l *tunnelListener) Accept() (net.Conn, error) { return <-l.conns, nil }
func (l *tunnelListener) Close() error              { return nil }
func (l *tunnelListener) Addr() net.Addr            { return placeholderAddr{} }

// A downstreamConn is the server side of a tunnel. net/http reads in the
// background while a handler runs, and interrupts that read by setting a
// deadline in the past. Read therefore waits on a channel and not on the stream
// itself.
type downstreamConn struct {
	responseWriter io.Writer
	flush          func()
	principal      string

	receivedChunks chan []byte // data from readLoop; closed at EOF
	unreadBytes    []byte
	closed         chan struct{}
	closeOnce      sync.Once

	mu                    sync.Mutex
	readDeadlineExpiredCh chan struct{} // closed while the deadline has expired
	deadlineExpired       bool
}

// readLoop sends the data it reads from body to c.receivedChunks. It alternates
// between two buffers, filling one while Read consumes the other.
func (c *downstreamConn) readLoop(body io.Reader) {
	defer close(c.receivedChunks)
	for bufs := [2][]byte{make([]byte, 4096), make([]byte, 4096)}; ; bufs[0], bufs[1] = bufs[1], bufs[0] {
		n, err := body.Read(bufs[0])
		if n > 0 {
			select {
			case c.receivedChunks <- bufs[0][:n]:
			case <-c.closed:
				return
			}
		}
		if err != nil {
			return
		}
	}
}

func (c *downstreamConn) Read(p []byte) (int, error) {
	if len(c.unreadBytes) == 0 {
		c.mu.Lock()
		past := c.readDeadlineExpiredCh
		c.mu.Unlock()
		select {
		case chunk, ok := <-c.receivedChunks:
			if !ok {
				return 0, io.EOF
			}
			c.unreadBytes = chunk
		case <-past:
			return 0, os.ErrDeadlineExceeded
		}
	}
	n := copy(p, c.unreadBytes)
	c.unreadBytes = c.unreadBytes[n:]
	return n, nil
}

func (c *downstreamConn) Write(p []byte) (int, error) {
	n, err := c.responseWriter.Write(p)
	if err == nil {
		c.flush()
	}
	return n, err
}

func (c *downstreamConn) Close() error {
	c.closeOnce.Do(func() { close(c.closed) })
	return nil
}

func (c *downstreamConn) SetReadDeadline(t time.Time) error {
	late := !t.IsZero() && !t.After(time.Now()) // net/http sets no future deadline here
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case late && !c.deadlineExpired:
		close(c.readDeadlineExpiredCh)
	case !late && c.deadlineExpired:
		c.readDeadlineExpiredCh = make(chan struct{})
	}
	c.deadlineExpired = late
	return nil
}

func (c *downstreamConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *downstreamConn) SetWriteDeadline(time.Time) error { return nil }
func (c *downstreamConn) LocalAddr() net.Addr              { return placeholderAddr{} }
func (c *downstreamConn) RemoteAddr() net.Addr             { return placeholderAddr{} }

// An upstreamConn is a tunnel to the pod. It does not support deadlines,
// because http.Transport sets none.
type upstreamConn struct {
	io.ReadCloser
	requestBodyWriter io.WriteCloser
}

func (c *upstreamConn) Write(p []byte) (int, error) { return c.requestBodyWriter.Write(p) }

func (c *upstreamConn) Close() error {
	_ = c.requestBodyWriter.Close() // closing a pipe never fails
	return c.ReadCloser.Close()
}

func (c *upstreamConn) SetDeadline(time.Time) error      { return nil }
func (c *upstreamConn) SetReadDeadline(time.Time) error  { return nil }
func (c *upstreamConn) SetWriteDeadline(time.Time) error { return nil }
func (c *upstreamConn) LocalAddr() net.Addr              { return placeholderAddr{} }
func (c *upstreamConn) RemoteAddr() net.Addr             { return placeholderAddr{} }

type placeholderAddr struct{}

func (placeholderAddr) Network() string { return "hbone" }
func (placeholderAddr) String() string  { return "127.0.0.1:0" }
