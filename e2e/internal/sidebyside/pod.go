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

// A Pod is a destination workload. It terminates HBONE and passes each tunnel
// to an application.
type Pod struct {
	proxySide   *ProxyUnderTest
	serveTunnel func(*ProxyUnderTest, *Conn)

	// ConnectRejectStatus, if not zero, makes the pod reject CONNECT requests
	// with this status instead of accepting them.
	ConnectRejectStatus atomic.Int32
}

func startPod(t testing.TB, ut *ProxyUnderTest, config *tls.Config, serve func(*ProxyUnderTest, *Conn)) *Pod {
	t.Helper()
	p := &Pod{proxySide: ut, serveTunnel: serve}
	l, err := net.Listen("tcp", ut.loopbackAddr(2).String()+":15008")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go ServeHBONE(l, config, http.HandlerFunc(p.handleConnect))
	return p
}

// ServeHBONE accepts HBONE connections on l and passes their CONNECT requests
// to h. It returns when l is closed.
func ServeHBONE(l net.Listener, config *tls.Config, h http.Handler) {
	for {
		raw, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			c := tls.Server(raw, config)
			if c.Handshake() != nil { // the proxy logs the failure
				_ = c.Close()
				return
			}
			(&http2.Server{}).ServeConn(c, &http2.ServeConnOpts{Handler: h})
		}()
	}
}

func (p *Pod) handleConnect(w http.ResponseWriter, r *http.Request) {
	if status := p.ConnectRejectStatus.Load(); status != 0 || r.Method != http.MethodConnect {
		w.WriteHeader(max(int(status), http.StatusMethodNotAllowed))
		return
	}
	AcceptTunnel(w, r, func(c *Conn) { p.serveTunnel(p.proxySide, c) })
}

// A Conn is a tunnel from the proxy, as seen by the pod's application.
type Conn struct {
	*bufio.Reader
	shouldResetTunnelOnClose bool

	mu             sync.Mutex          // held during writes
	responseWriter http.ResponseWriter // nil after the tunnel has closed
}

// AcceptTunnel responds to a CONNECT request with 200 and passes the tunnel to
// serve. The tunnel is closed when serve returns.
func AcceptTunnel(w http.ResponseWriter, r *http.Request, serve func(*Conn)) {
	w.WriteHeader(http.StatusOK)
	_ = http.NewResponseController(w).Flush() // an error surfaces in later I/O
	c := &Conn{Reader: bufio.NewReader(r.Body), responseWriter: w}
	serve(c)
	c.mu.Lock()
	c.responseWriter = nil
	c.mu.Unlock()
	if c.shouldResetTunnelOnClose {
		panic(http.ErrAbortHandler) // makes net/http reset the stream
	}
}

// Write writes b to the tunnel and flushes it. An http2.Server can still write
// after ServeConn has returned. Such a write fails with net.ErrClosed.
func (c *Conn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.responseWriter == nil {
		return 0, net.ErrClosed
	}
	n, err := c.responseWriter.Write(b)
	if err == nil {
		err = http.NewResponseController(c.responseWriter).Flush()
	}
	return n, err
}

// ResetTunnelInsteadOfClosing makes the pod reset the tunnel, instead of
// closing it normally, when the application returns.
func (c *Conn) ResetTunnelInsteadOfClosing() { c.shouldResetTunnelOnClose = true }

// AsNetConn returns the tunnel as a net.Conn for use by net/http and http2
// servers. Closing that connection has no effect. The tunnel is closed when the
// application returns.
func (c *Conn) AsNetConn() net.Conn { return netConnAdapter{c} }

type netConnAdapter struct{ *Conn }

func (netConnAdapter) Close() error                     { return nil }
func (netConnAdapter) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (netConnAdapter) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (netConnAdapter) SetDeadline(time.Time) error      { return nil }
func (netConnAdapter) SetReadDeadline(time.Time) error  { return nil }
func (netConnAdapter) SetWriteDeadline(time.Time) error { return nil }

// ServeHTTP1 reads HTTP/1.1 requests from the tunnel and calls f for each,
// until the peer closes the tunnel or f returns false. f writes the response
// and may read the request body. Any unread part of the body is discarded
// afterward.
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
