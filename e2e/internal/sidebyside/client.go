package sidebyside

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
)

// Client is an HBONE connection of the side's client pod, or several.
type Client struct {
	side     *Side
	pool     hbonepeer.Pool
	lastPort atomic.Int32
}

// Client returns a new client.
func (s *Side) Client() *Client {
	c := &Client{side: s}
	d := tls.Dialer{
		NetDialer: &net.Dialer{LocalAddr: &net.TCPAddr{IP: s.addr(1).AsSlice()}},
		Config:    s.clientIdentity.TLSConfig("spiffe://cluster.local/ns/default/sa/waypoint"),
	}
	c.pool.Dial = func() (net.Conn, error) {
		conn, err := d.Dial("tcp", s.config.Address())
		if err == nil {
			c.lastPort.Store(int32(conn.LocalAddr().(*net.TCPAddr).Port)) //nolint:gosec // a port
		}
		return conn, err
	}
	s.t.Cleanup(c.pool.Close)
	return c
}

// Port is the client's port of the connection that was made last: what tells one client from another in a log.
func (c *Client) Port() int { return int(c.lastPort.Load()) }

// agent is a field of each CONNECT, for logs that show fields.
var userAgentHeader = [2]string{"user-agent", "Go-http-client/2.0"}

// Tunnel opens a CONNECT to authority.
func (c *Client) Tunnel(authority string) (net.Conn, error) {
	s, err := c.pool.Connect(authority, userAgentHeader)
	if err != nil {
		return nil, err
	}
	return hbonepeer.Tunnel{Stream: s}, nil
}

// HTTP returns a client whose connections are tunnels to authority. h2 is HTTP/2 by prior knowledge.
func (c *Client) HTTP(authority string, h2 bool) *http.Client {
	client := hbonepeer.NewHTTPClient(func(context.Context) (net.Conn, error) { return c.Tunnel(authority) }, h2)
	c.side.t.Cleanup(client.CloseIdleConnections)
	return client
}
