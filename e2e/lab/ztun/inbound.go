package ztun

import (
	"context"
	"errors"
	"net"
	"net/netip"
)

// InboundPort is where [Capture] leads what comes to a pod from outside of the mesh.
const InboundPort = 15006

// Inbound is a destination's side for clients that are not in the mesh: what they send reaches the application if the policies allow clients without
// an identity.
type Inbound struct {
	Directory *Directory
	// Dial reaches the application; it is given IP:port.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Logf is told of connections that fail.
	Logf func(format string, args ...any)
}

// Serve accepts redirected connections until the listener is closed, then cuts them.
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
	release, err := i.Directory.Admit(Connection{From: remoteIP(conn), To: to}, func() { _ = resetConn(conn) })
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

// remote is the address at the other end.
func remoteIP(conn net.Conn) netip.Addr {
	address, err := netip.ParseAddrPort(conn.RemoteAddr().String())
	if err != nil {
		return netip.Addr{} // a tunnel's
	}
	return address.Addr().Unmap()
}
