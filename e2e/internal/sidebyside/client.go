package sidebyside

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// A Client simulates a client pod. It opens HBONE tunnels, over one or more
// connections, to one of the two compared proxies (Envoy or gowaypoint).
type Client struct {
	proxySide     *ProxyUnderTest
	pool          hbonepeer.Pool
	lastLocalPort atomic.Int32
}

// Client returns a new HBONE client that connects to the proxy of ut. Its
// connections are closed when the test ends.
func (ut *ProxyUnderTest) Client() *Client {
	c := &Client{proxySide: ut}
	d := tls.Dialer{
		NetDialer: &net.Dialer{LocalAddr: &net.TCPAddr{IP: ut.loopbackAddr(1).AsSlice()}},
		Config:    ut.clientIdentity.TLSConfig("spiffe://cluster.local/ns/default/sa/waypoint"),
	}
	c.pool.Dial = func() (net.Conn, error) {
		conn, err := d.Dial("tcp", ut.config.HBONEAddress())
		if err == nil {
			// A port fits in int32.
			c.lastLocalPort.Store(int32(conn.LocalAddr().(*net.TCPAddr).Port))
		}
		return conn, err
	}
	ut.t.Cleanup(c.pool.Close)
	return c
}

// LastLocalPort returns the local port of the client's most recent connection.
// Tests use it to find the client's entries in a log.
func (c *Client) LastLocalPort() int { return int(c.lastLocalPort.Load()) }

// userAgentHeader is sent with each CONNECT request, so that access log formats
// that print request headers have a value to print.
var userAgentHeader = [2]string{"user-agent", "Go-http-client/2.0"}

// OpenTunnel opens a CONNECT tunnel to authority.
func (c *Client) OpenTunnel(authority string) (net.Conn, error) {
	s, err := c.pool.Connect(authority, userAgentHeader)
	if err != nil {
		return nil, err
	}
	return hbonepeer.Tunnel{Stream: s}, nil
}

// NewHTTPClient returns an HTTP client whose connections are tunnels to
// authority. If h2 is true, the client uses HTTP/2 with prior knowledge.
func (c *Client) NewHTTPClient(authority string, h2 bool) *http.Client {
	client := hbonepeer.NewHTTPClient(func(context.Context) (net.Conn, error) { return c.OpenTunnel(authority) }, h2)
	c.proxySide.t.Cleanup(client.CloseIdleConnections)
	return client
}
