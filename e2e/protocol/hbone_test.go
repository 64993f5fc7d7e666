package protocol

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// The helpers in this file implement both ends of HBONE with [hbonepeer.Conn],
// which is as strict as ztunnel. Tests that need thousands of tunnels use the
// leaner helpers in overload_test.go.

// startStrictHBONEPod starts a pod on addr that accepts every CONNECT and
// relays each tunnel to app over a TCP connection. It counts the accepted HBONE
// connections in connections.
func startStrictHBONEPod(t *testing.T, addr string, config *tls.Config, connections *atomic.Int64, app func(net.Conn)) {
	t.Helper()
	serveHBONE(t, addr, config, connections, func(s *hbonepeer.Stream, _ string) {
		if s.Respond(http.StatusOK) == nil {
			relayTunnelToBackend(s, app)
		}
	})
}

// serveHBONE listens on addr and calls handler for each incoming tunnel. It
// counts the accepted HBONE connections in connections.
func serveHBONE(
	t *testing.T, addr string, config *tls.Config, connections *atomic.Int64, handler func(*hbonepeer.Stream, string),
) {
	t.Helper()
	l, err := tls.Listen("tcp", addr, config)
	testutil.NoError(t, err)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			nc, err := l.Accept()
			if err != nil {
				return // the listener is closed
			}
			connections.Add(1)
			go func() {
				c, err := hbonepeer.NewServerConn(nc, handler)
				if err != nil {
					return // the proxy disconnected
				}
				select {
				case <-t.Context().Done():
				case <-c.Done():
				}
				c.Close()
			}()
		}
	}()
	t.Cleanup(func() {
		_ = l.Close()
		<-done
	})
}

// relayTunnelToBackend passes one end of a new TCP connection to app and relays
// the other end to the tunnel s.
func relayTunnelToBackend(s *hbonepeer.Stream, app func(net.Conn)) {
	near, far, err := socketPair()
	if err != nil {
		s.Reset(http2.ErrCodeConnect)
		return
	}
	go app(far)
	hbonepeer.Tunnel{Stream: s}.Relay(near)
}

// dialHBONE opens the HBONE connection of a well-behaved client. The test fails
// if the proxy exceeds a flow-control window.
func (e *proxyTestEnv) dialHBONE() *hbonepeer.Conn {
	e.t.Helper()
	raw, err := e.dialTLS()
	testutil.NoError(e.t, err)
	c, err := hbonepeer.NewClientConn(raw)
	testutil.NoError(e.t, err)
	e.t.Cleanup(func() {
		if err := c.Err(); errors.Is(err, hbonepeer.ErrFlowControl) {
			e.t.Error(err)
		}
		c.Close()
	})
	return c
}

// A clientTunnel adapts a tunnel of the hbonepeer test client to
// [message.TransportConn], so that the same helpers work on it and on the
// tunnels from openLowMemoryTunnel.
type clientTunnel struct{ hbonepeer.Tunnel }

func (t clientTunnel) Reset(code message.ResetCode) { t.Stream.Reset(http2.ErrCode(code)) }

// OnReset does nothing. A reset is reported as a read error.
func (clientTunnel) OnReset(func(*message.ResetError)) {}

// openTunnel opens a tunnel to the service on c, waiting for a free stream if
// necessary.
func (e *proxyTestEnv) openTunnel(c *hbonepeer.Conn) (t clientTunnel, err error) {
	ctx, cancel := context.WithTimeout(e.t.Context(), defaultTimeout)
	defer cancel()
	for {
		s, err := c.Open(e.config.Authority())
		if err == nil {
			defer context.AfterFunc(ctx, func() { s.Reset(http2.ErrCodeCancel) })()
			return clientTunnel{hbonepeer.Tunnel{Stream: s}}, s.AwaitResponse()
		}
		// A tunnel counts toward the stream limit until both sides have closed
		// it.
		if !errors.Is(err, hbonepeer.ErrConnFull) || c.GoAwayReceived() || ctx.Err() != nil {
			return t, err
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// openTunnelSocket returns a TCP connection whose other end is relayed through
// a new tunnel to the service.
func (e *proxyTestEnv) openTunnelSocket(c *hbonepeer.Conn) (*net.TCPConn, error) {
	t, err := e.openTunnel(c)
	if err != nil {
		return nil, err
	}
	near, far, err := socketPair()
	if err != nil {
		t.Reset(message.Cancel)
		return nil, err
	}
	go t.Relay(near)
	return far, nil
}
