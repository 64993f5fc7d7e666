package sidebyside

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// Pod is a destination: an HBONE terminator, and an application behind it.
type Pod struct {
	side  *Side
	serve func(*Side, *Conn)

	// Refuse answers the next CONNECTs with this status rather than 200; 0: it does not.
	RejectStatus atomic.Int32
}

func startPod(t testing.TB, s *Side, config *tls.Config, serve func(*Side, *Conn)) *Pod {
	t.Helper()
	p := &Pod{side: s, serve: serve}
	l, err := net.Listen("tcp", s.addr(2).String()+":15008")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go ServeHBONE(l, config, http.HandlerFunc(p.handleConnect))
	return p
}

// ServeHBONE gives h the CONNECTs that come to l, until that is closed.
func ServeHBONE(l net.Listener, config *tls.Config, h http.Handler) {
	for {
		raw, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			c := tls.Server(raw, config)
			if c.Handshake() != nil { // the proxy's log tells
				_ = c.Close()
				return
			}
			(&http2.Server{}).ServeConn(c, &http2.ServeConnOpts{Handler: h})
		}()
	}
}

func (p *Pod) handleConnect(w http.ResponseWriter, r *http.Request) {
	if status := p.RejectStatus.Load(); status != 0 || r.Method != http.MethodConnect {
		w.WriteHeader(max(int(status), http.StatusMethodNotAllowed))
		return
	}
	AcceptTunnel(w, r, func(c *Conn) { p.serve(p.side, c) })
}

// Conn is a tunnel as the application sees it: a connection of a proxy's.
type Conn struct {
	*bufio.Reader
	resetOnReturn bool

	mu sync.Mutex          // held while something is written
	w  http.ResponseWriter // nil: the tunnel has ended
}

// Accept answers a CONNECT with 200, and gives the tunnel to serve. It ends when serve returns.
func AcceptTunnel(w http.ResponseWriter, r *http.Request, serve func(*Conn)) {
	w.WriteHeader(http.StatusOK)
	_ = http.NewResponseController(w).Flush() // an error shows in what follows
	c := &Conn{Reader: bufio.NewReader(r.Body), w: w}
	serve(c)
	c.mu.Lock()
	c.w = nil
	c.mu.Unlock()
	if c.resetOnReturn {
		panic(http.ErrAbortHandler) // net/http's way to reset a stream
	}
}

// Write sends at once. A server of package http2 still writes when it has returned: that gets an error, as on a closed connection.
func (c *Conn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.w == nil {
		return 0, net.ErrClosed
	}
	n, err := c.w.Write(b)
	if err == nil {
		err = http.NewResponseController(c.w).Flush()
	}
	return n, err
}

// Reset makes the tunnel end with a reset when the application returns.
func (c *Conn) Reset() { c.resetOnReturn = true }

// Socket is the tunnel as servers of packages net/http and http2 want it. It ends when who serves it returns.
func (c *Conn) Socket() net.Conn { return netConnAdapter{c} }

type netConnAdapter struct{ *Conn }

func (netConnAdapter) Close() error                     { return nil }
func (netConnAdapter) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (netConnAdapter) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (netConnAdapter) SetDeadline(time.Time) error      { return nil }
func (netConnAdapter) SetReadDeadline(time.Time) error  { return nil }
func (netConnAdapter) SetWriteDeadline(time.Time) error { return nil }

// ServeHTTP1 answers HTTP/1.1 requests on the connection, one after the other, until the other side ends or f returns false. f gets
// the request, whose body it may read; what it leaves is read after it.
func (c *Conn) ServeHTTP1(f func(r *http.Request) bool) {
	for {
		r, err := http.ReadRequest(c.Reader)
		if err != nil {
			return
		}
		more := f(r)
		if !more {
			return
		}
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			return
		}
	}
}
