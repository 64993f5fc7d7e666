package ztun

import (
	"errors"
	"io"
	"net"

	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// A tunnelConn is a tunnel as an application sees it.
type tunnelConn struct {
	hbonepeer.Tunnel
	authority string
}

// Read treats a reset without an error as EOF, because ztunnel forwards it as a half-close.
func (t tunnelConn) Read(p []byte) (int, error) {
	n, err := t.Tunnel.Read(p)
	if reset, ok := errors.AsType[*hbonepeer.ResetError](err); ok && !reset.IsAbort() {
		err = io.EOF
	}
	return n, err
}

func (t tunnelConn) LocalAddr() net.Addr  { return tunnelAddr("tunnel") }
func (t tunnelConn) RemoteAddr() net.Addr { return tunnelAddr(t.authority) }

type tunnelAddr string

func (tunnelAddr) Network() string  { return "hbone" }
func (a tunnelAddr) String() string { return string(a) }
