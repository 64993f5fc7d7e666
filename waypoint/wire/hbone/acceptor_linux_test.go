package hbone

import (
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestNoHandshakeForClientThatHasLeft(t *testing.T) {
	l := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	c := asSocket(testutil.Must(net.Dial("tcp", l.Addr().String())))
	t.Cleanup(func() { _ = c.Close() })
	testutil.Must(c.Write([]byte("a ClientHello")))
	testutil.NoError(t, c.CloseWrite())
	testutil.WaitFor(t, "the FIN has arrived", func() bool { return c.tcpInfo().State == unix.BPF_TCP_FIN_WAIT2 })
	a := &Acceptor{
		TLSConfig: func() (*tls.Config, error) {
			t.Error("a handshake began, want none")
			return nil, errors.ErrUnsupported
		},
		Logger: slog.New(slog.DiscardHandler),
	}
	go func() { _ = a.Serve(t.Context(), l) }()
	testutil.WaitFor(t, "the connection is counted", func() bool { return a.Stats.HandshakeFailed.Load() == 1 })
}
