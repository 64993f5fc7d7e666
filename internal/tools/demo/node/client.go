package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/shared/hboneclient"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/ca"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A Client is the demo's client node. Like ztunnel, it opens tunnels through
// the waypoint with the certificate of the calling pod, and uses separate
// connections for each pod. It is safe for concurrent use.
type Client struct {
	ca      *ca.CA
	network *Network

	mu    sync.Mutex
	conns map[hboneConnPoolKey]*h2.Conn
}

type hboneConnPoolKey struct {
	sourceServiceAccount manifests.ServiceAccount
	ip                   netip.Addr
	waypoint             netip.AddrPort
}

// NewClient returns a client node that obtains certificates from authority and
// dials through network.
func NewClient(authority *ca.CA, network *Network) *Client {
	return &Client{ca: authority, network: network, conns: map[hboneConnPoolKey]*h2.Conn{}}
}

// OpenTunnel opens an HBONE tunnel from the given client pod to target, which
// is a VIP:port, through the waypoint at the given address. The waypoint's
// certificate must have the given identity. It returns the socket of the pod's
// application.
func (c *Client) OpenTunnel(
	ctx context.Context, from *manifests.Pod, waypoint netip.AddrPort, identity, target string,
) (net.Conn, error) {
	k := hboneConnPoolKey{from.ServiceAccount, from.IP, waypoint}
	for try := 0; ; try++ {
		conn, err := c.connFor(ctx, k, identity)
		if err != nil {
			return nil, fmt.Errorf("cannot connect to the waypoint: %w", err)
		}
		stream, err := conn.Open()
		if err != nil { // closed, or at its stream limit
			c.removeConn(k, conn)
			if try == 0 {
				continue
			}
			return nil, err
		}
		headers := []header.Field{{Name: "forwarded", Value: fmt.Sprintf("for=%q", netip.AddrPortFrom(from.IP, 0))}}
		t, err := hbone.Connect(ctx, stream, target, headers, false)
		if err != nil {
			return nil, err
		}
		app, node, err := socketPair()
		if err != nil {
			t.Reset(message.Cancel)
			return nil, err
		}
		go relay(t, node, message.Cancel)
		return app, nil
	}
}

func (c *Client) connFor(ctx context.Context, k hboneConnPoolKey, identity string) (*h2.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if conn := c.conns[k]; conn != nil && conn.CanOpenStream() {
		return conn, nil
	}
	cert, err := c.ca.Issue(k.sourceServiceAccount.Principal())
	if err != nil {
		return nil, err
	}
	raw, err := c.network.DialFrom(ctx, k.ip, k.waypoint.String())
	if err != nil {
		return nil, err
	}
	conn, err := hboneclient.Connect(ctx, raw, cert, c.ca.RootCertPool(), identity)
	if err != nil {
		return nil, err
	}
	c.conns[k] = conn
	return conn, nil
}

func (c *Client) removeConn(k hboneConnPoolKey, conn *h2.Conn) {
	c.mu.Lock()
	if c.conns[k] == conn {
		delete(c.conns, k)
	}
	c.mu.Unlock()
}

// Close closes all connections to the waypoint.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		_ = conn.Transport().Close() // like ztunnel, without a GOAWAY
	}
	clear(c.conns)
}
