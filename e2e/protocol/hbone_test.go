package protocol

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// startStrictHBONEPod starts a pod on addr that accepts every CONNECT and
// relays each tunnel to app over a TCP connection. It counts the accepted HBONE
// connections in connections.
func startStrictHBONEPod(t *testing.T, addr string, config *tls.Config, connections *atomic.Int64, app func(net.Conn)) {
	t.Helper()
	config = config.Clone()
	config.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
		connections.Add(1)
		return nil, nil
	}
	go hbonepeer.Serve(listenHBONE(t, addr, config), func(s *hbonepeer.Stream, _ string) {
		if s.Respond(http.StatusOK) == nil {
			relayTunnelToBackend(s, app)
		}
	})
}

// listenHBONE returns a pod's TLS listener, which is closed when the test ends.
func listenHBONE(t *testing.T, addr string, config *tls.Config) net.Listener {
	t.Helper()
	l, err := tls.Listen("tcp", addr, config)
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// relayTunnelToBackend passes one end of a new TCP connection to app and relays
// the other end to the tunnel s.
func relayTunnelToBackend(s *hbonepeer.Stream, app func(net.Conn)) {
	if socket, err := (hbonepeer.Tunnel{Stream: s}).Socket(); err == nil {
		app(socket)
	}
}

// dialHBONE opens the HBONE connection of a well-behaved client. The test fails
// if the proxy exceeds a flow-control window.
func (e *proxyTestEnv) dialHBONE(opts ...hbonepeer.Option) *hbonepeer.Conn {
	e.t.Helper()
	raw, err := e.dialTLS()
	testutil.NoError(e.t, err)
	c, err := hbonepeer.NewClientConn(raw, opts...)
	testutil.NoError(e.t, err)
	e.t.Cleanup(func() {
		if err := c.Err(); errors.Is(err, hbonepeer.ErrFlowControl) {
			e.t.Error(err)
		}
		c.Close()
	})
	return c
}

// openTunnel opens a tunnel to the service on c, waiting for a free stream if
// necessary.
func (e *proxyTestEnv) openTunnel(c *hbonepeer.Conn) (hbonepeer.Tunnel, error) {
	return c.OpenTunnel(e.config.Authority(), defaultTimeout)
}

// openTunnelSocket returns a TCP connection whose other end is relayed through
// a new tunnel to the service.
func (e *proxyTestEnv) openTunnelSocket(c *hbonepeer.Conn) (*net.TCPConn, error) {
	t, err := e.openTunnel(c)
	if err != nil {
		return nil, err
	}
	return t.Socket()
}

// newStartFuncForLightweightPod returns a function that starts a pod. To save
// memory, the pod serves requests directly on its tunnels, without an HTTP
// server or a socket per tunnel, and has small windows.
func newStartFuncForLightweightPod(t *testing.T) func(string, *tls.Config) {
	return func(addr string, config *tls.Config) {
		go hbonepeer.Serve(listenHBONE(t, addr, config), func(s *hbonepeer.Stream, _ string) {
			if s.Respond(http.StatusOK) == nil {
				serveHTTP1OnTunnel(t, hbonepeer.Tunnel{Stream: s})
			}
		}, hbonepeer.WithStreamWindow(64<<10))
	}
}

// serveHTTP1OnTunnel serves the HTTP/1.1 requests that arrive on tunnel.
func serveHTTP1OnTunnel(t *testing.T, tunnel hbonepeer.Tunnel) {
	defer func() { _ = tunnel.Close() }()
	r := bufio.NewReaderSize(tunnel, 512)
	for {
		req, err := http.ReadRequest(r)
		if err != nil {
			return // the proxy closed the tunnel
		}
		switch req.URL.Path {
		case "/download":
			_, err := fmt.Fprintf(tunnel, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", largeBodySize)
			if err == nil {
				_ = writeLargePatternBody(tunnel) // fails when the test ends
			}
			return
		case "/deaf":
			<-t.Context().Done()
			return
		}
		if _, err := io.WriteString(tunnel, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nsmall"); err != nil {
			return
		}
	}
}
