package testutil

import (
	"net"
	"testing"
)

// ClosedAddress returns an address on 127.0.0.1 that refuses connections until
// the test ends. The port stays bound, so no other program can listen on it.
func ClosedAddress(t testing.TB) string {
	t.Helper()
	// The port is the local end of an open connection. A socket that is only
	// bound would do on Linux, but BSD systems ignore attempts to connect to
	// it.
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}}
	c, err := d.DialContext(t.Context(), "tcp", l.Addr().String())
	NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c.LocalAddr().String()
}
