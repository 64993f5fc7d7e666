package hbone

import (
	"crypto/tls"
	"io"
	"testing"
	"testing/synctest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestTLSInTunnelIsReadableOnlyWithData verifies that a session ticket does not
// make an idle connection look as if the server had written to it.
func TestTLSInTunnelIsReadableOnlyWithData(t *testing.T) {
	cfg := newServerTLSConfig()
	withTestAcceptor(t, func(a *testAcceptor) {
		a.Handler = func(s *h2.Stream, _ *Conn) {
			_ = s.WriteHead(&message.Head{Status: 200}, false)
			_ = s.Flush()
			server := TLSServer(ToNetConn(s.AsTunnelConn()), cfg)
			_, _ = io.Copy(server, server) // until the test closes the connection
		}
	}, func(a *testAcceptor) {
		client := TLSClient(ToNetConn(a.mustOpenTunnel(a.newClient())), &tls.Config{
			InsecureSkipVerify: true,                            // the peer's identity is irrelevant here
			ClientSessionCache: tls.NewLRUClientSessionCache(1), // asks for a ticket
		})
		testutil.NoError(a.t, client.Handshake())
		synctest.Wait()
		if client.CanReadWithoutBlocking() {
			a.t.Error("CanReadWithoutBlocking() without data = true, want false")
		}
		_, err := client.Write([]byte("echo"))
		testutil.NoError(a.t, err)
		synctest.Wait()
		if !client.CanReadWithoutBlocking() {
			a.t.Error("CanReadWithoutBlocking() with data = false, want true")
		}
	})
}
