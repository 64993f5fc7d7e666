package sidebyside

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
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
	go hbonepeer.Serve(tls.NewListener(l, config), p.handleConnect)
	return p
}

func (p *Pod) handleConnect(s *hbonepeer.Stream, _ string) {
	if status := p.ConnectRejectStatus.Load(); status != 0 {
		_ = s.Respond(int(status)) // the proxy may have given up
		return
	}
	AcceptTunnel(s, func(c *Conn) { p.serveTunnel(p.proxySide, c) })
}

// A Conn is a tunnel from the proxy, as seen by the pod's application.
type Conn struct {
	*bufio.Reader
	tunnel hbonepeer.Tunnel
}

// AcceptTunnel responds to a CONNECT request with 200 and passes the tunnel to
// serve. The tunnel is closed when serve returns.
func AcceptTunnel(s *hbonepeer.Stream, serve func(*Conn)) {
	_ = s.Respond(http.StatusOK) // an error surfaces in later I/O
	c := &Conn{Reader: bufio.NewReader(s), tunnel: hbonepeer.Tunnel{Stream: s}}
	serve(c)
	_ = c.tunnel.Close()
}

// Write writes b to the tunnel.
func (c *Conn) Write(b []byte) (int, error) { return c.tunnel.Write(b) }

// ResetTunnel aborts the tunnel with INTERNAL_ERROR.
func (c *Conn) ResetTunnel() { c.tunnel.Reset(http2.ErrCodeInternal) }

// AsNetConn returns the tunnel as a net.Conn for use by net/http and http2
// servers.
func (c *Conn) AsNetConn() net.Conn { return bufferedTunnel{c.tunnel, c.Reader} }

type bufferedTunnel struct {
	net.Conn
	in *bufio.Reader
}

func (t bufferedTunnel) Read(b []byte) (int, error) { return t.in.Read(b) }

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
