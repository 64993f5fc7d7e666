// Package node implements the demo's data plane around the waypoint. A
// [Network] maps virtual addresses to loopback. A [Client] node acts as the
// ztunnel and pods that send requests, and a [DestinationZtunnel] node acts as
// the ztunnel and pods that receive them. All traffic between the nodes and the
// waypoint uses real sockets and real TLS.
package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

// A Network maps the virtual addresses of pods and of the waypoint to loopback
// sockets, and makes connections appear to originate from the calling pod's
// address. It provides the Dialer and Listen fields of waypoint.Config. It is
// safe for concurrent use.
type Network struct {
	mu                  sync.Mutex
	socketByVirtualAddr map[netip.AddrPort]string // port 0 matches any port
	dialerPods          map[string]netip.Addr     // keyed by the dialer's loopback address
	sourceIPAdded       chan struct{}             // closed and replaced on each new source
}

// NewNetwork returns a Network that has no routes.
func NewNetwork() *Network {
	return &Network{
		socketByVirtualAddr: map[netip.AddrPort]string{},
		dialerPods:          map[string]netip.Addr{},
		sourceIPAdded:       make(chan struct{}),
	}
}

// SetRoute maps a virtual pod address to the real address of a socket. Port 0
// in the virtual address matches all ports. An empty socket address removes the
// mapping.
func (n *Network) SetRoute(virtual netip.AddrPort, socket string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if socket == "" {
		delete(n.socketByVirtualAddr, virtual)
		return
	}
	n.socketByVirtualAddr[virtual] = socket
}

// Route returns the address of the socket that was set for virtual, or "".
func (n *Network) Route(virtual netip.AddrPort) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.socketByVirtualAddr[virtual]
}

// DialContext connects to the socket that the virtual address maps to. A
// loopback address is dialed directly.
func (n *Network) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	a, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	var d net.Dialer
	if a.Addr().IsLoopback() {
		return d.DialContext(ctx, network, address)
	}
	n.mu.Lock()
	socket, ok := n.socketByVirtualAddr[a]
	if !ok {
		socket, ok = n.socketByVirtualAddr[netip.AddrPortFrom(a.Addr(), 0)]
	}
	n.mu.Unlock()
	if !ok {
		return nil, fmt.Errorf("connect: no route to host %s", address)
	}
	return d.DialContext(ctx, network, socket)
}

// DialFrom connects to address on behalf of a pod, so that the accepting side
// sees source as the remote IP.
func (n *Network) DialFrom(ctx context.Context, source netip.Addr, address string) (net.Conn, error) {
	c, err := n.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	n.dialerPods[c.LocalAddr().String()] = source
	close(n.sourceIPAdded)
	n.sourceIPAdded = make(chan struct{})
	n.mu.Unlock()
	return c, nil
}

// ListenFuncFor returns a listen function for the pod with the virtual IP
// address host. That function listens on a free loopback port, and routes
// connections for the requested port of host to it.
func (n *Network) ListenFuncFor(host netip.Addr) func(netip.AddrPort) (net.Listener, error) {
	return func(a netip.AddrPort) (net.Listener, error) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		n.SetRoute(netip.AddrPortFrom(host, a.Port()), l.Addr().String())
		return &virtualListener{l, n}, nil
	}
}

type virtualListener struct {
	net.Listener
	network *Network
}

func (l *virtualListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &virtualConn{Conn: c, network: l.network}, nil
}

// A virtualConn is an accepted connection whose RemoteAddr is the calling pod's
// virtual address. The address is looked up on first use, because the
// connection may be accepted before the dialer has registered its local
// address.
type virtualConn struct {
	net.Conn
	network *Network
	once    sync.Once
	remote  net.Addr
}

// sourceLookupTimeout is how long RemoteAddr waits for the dialer to register
// its pod address. Registration takes microseconds, so only connections from
// outside the Network wait this long.
const sourceLookupTimeout = 500 * time.Millisecond

func (c *virtualConn) RemoteAddr() net.Addr {
	c.once.Do(func() {
		c.remote = c.Conn.RemoteAddr()
		real := c.remote.String()
		timeout := time.After(sourceLookupTimeout)
		for {
			c.network.mu.Lock()
			source, ok := c.network.dialerPods[real]
			delete(c.network.dialerPods, real)
			sourceAdded := c.network.sourceIPAdded
			c.network.mu.Unlock()
			if ok {
				port := c.remote.(*net.TCPAddr).AddrPort().Port()
				c.remote = net.TCPAddrFromAddrPort(netip.AddrPortFrom(source, port))
				return
			}
			select {
			case <-sourceAdded:
			case <-timeout:
				return
			}
		}
	})
	return c.remote
}
