package ztun

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// InboundPort is the port to which [CaptureTraffic] redirects connections that
// reach a pod from outside the mesh.
const InboundPort = 15006

// Inbound is the part of a simulated ztunnel that accepts connections from
// clients outside the mesh. It forwards them to the application if the policies
// allow clients without an identity.
type Inbound struct {
	MeshConfig *MeshConfigStore
	// Dial connects to the application at address, an IP:port.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Logf logs failed connections.
	Logf func(format string, args ...any)
}

// Serve accepts redirected connections until listener is closed, and then
// closes them.
func (i *Inbound) Serve(listener net.Listener) error {
	return acceptLoop(listener, func(ctx context.Context, conn net.Conn) {
		if err := i.serve(ctx, conn); err != nil && ctx.Err() == nil {
			i.Logf("from %v: %v", conn.RemoteAddr(), err)
		}
	})
}

func (i *Inbound) serve(ctx context.Context, conn net.Conn) error {
	to, err := originalDestination(conn)
	if err != nil {
		return errors.Join(err, resetConn(conn))
	}
	release, err := i.MeshConfig.AuthorizeAndWatchConn(ConnInfoForAuthz{SourceIP: remoteIP(conn), Destination: to},
		func() { _ = resetConn(conn) })
	if err != nil {
		return errors.Join(err, resetConn(conn))
	}
	defer release()
	application, err := i.Dial(ctx, to.String())
	if err != nil {
		return errors.Join(err, resetConn(conn))
	}
	relay(application, conn)
	return nil
}

// remoteIP returns the IP address of the peer of conn.
func remoteIP(conn net.Conn) netip.Addr {
	address, err := netip.ParseAddrPort(conn.RemoteAddr().String())
	if err != nil {
		return netip.Addr{} // a tunnel has no remote IP
	}
	return address.Addr().Unmap()
}
