// Package node is the demo's data plane around the waypoint: a network of virtual addresses on loopback, a client node, which
// is the ztunnel and the pods that call, and a destination node, which is the ztunnel and the pods that are called. Between
// them and the waypoint everything goes over real sockets with real TLS.
package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

// Network leads virtual addresses, those of pods and the waypoint, to loopback sockets, and tells the waypoint which pod is
// behind a connection. It is what [waypoint.Config] takes as Dialer and Listen. It is safe for concurrent use.
type Network struct {
	mu          sync.Mutex
	routes      map[netip.AddrPort]string // port 0: any port
	sourceIPs   map[string]netip.Addr     // by the client's end of a loopback connection
	sourceAdded chan struct{}             // closed and replaced when a source came
}

// NewNetwork makes an empty network.
func NewNetwork() *Network {
	return &Network{
		routes: map[netip.AddrPort]string{}, sourceIPs: map[string]netip.Addr{}, sourceAdded: make(chan struct{}),
	}
}

// Route leads a virtual address to a socket. Port 0 stands for all ports; "" takes the address away.
func (n *Network) SetRoute(virtual netip.AddrPort, socket string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if socket == "" {
		delete(n.routes, virtual)
		return
	}
	n.routes[virtual] = socket
}

// DialContext connects to a virtual address. A loopback address is dialled as it is.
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
	socket, ok := n.routes[a]
	if !ok {
		socket, ok = n.routes[netip.AddrPortFrom(a.Addr(), 0)]
	}
	n.mu.Unlock()
	if !ok {
		return nil, fmt.Errorf("connect: no route to host %s", address)
	}
	return d.DialContext(ctx, network, socket)
}

// DialFrom connects as a pod: the other side sees the pod's address.
func (n *Network) DialFrom(ctx context.Context, source netip.Addr, address string) (net.Conn, error) {
	c, err := n.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	n.sourceIPs[c.LocalAddr().String()] = source
	close(n.sourceAdded)
	n.sourceAdded = make(chan struct{})
	n.mu.Unlock()
	return c, nil
}

// Listen binds a loopback socket for the waypoint's address host.
func (n *Network) Listen(host netip.Addr) func(netip.AddrPort) (net.Listener, error) {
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

// conn shows the pod's address. It is looked up when it is asked for, since a connection may be accepted before its client
// knows its own end.
type virtualConn struct {
	net.Conn
	network *Network
	once    sync.Once
	remote  net.Addr
}

// sourceWait is long beside the microseconds that it takes, and short for somebody who came from elsewhere.
const sourceLookupTimeout = 500 * time.Millisecond

func (c *virtualConn) RemoteAddr() net.Addr {
	c.once.Do(func() {
		c.remote = c.Conn.RemoteAddr()
		real := c.remote.String()
		timeout := time.After(sourceLookupTimeout)
		for {
			c.network.mu.Lock()
			source, ok := c.network.sourceIPs[real]
			delete(c.network.sourceIPs, real)
			sourceAdded := c.network.sourceAdded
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
