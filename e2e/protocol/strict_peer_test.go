package protocol

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/e2e/internal/hbonepeer"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Both ends of HBONE are package peer, as strict as a ztunnel. Where a test needs thousands of tunnels there are leaner ones: crowd_test.go.

// strictPod answers CONNECT and carries each tunnel to app over a TCP connection. It counts the connections that come.
func startStrictPod(t *testing.T, addr string, config *tls.Config, connections *atomic.Int64, app func(net.Conn)) {
	t.Helper()
	serveHBONE(t, addr, config, connections, func(s *hbonepeer.Stream, _ string) {
		if s.Respond(http.StatusOK) == nil {
			bridgeToApp(s, app)
		}
	})
}

// servePeers gives handler each tunnel that comes to addr.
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
					return // the proxy has gone
				}
				select {
				case <-t.Context().Done():
				case <-c.Done():
				}
				c.Close()
			}()
		}
	}()
	t.Cleanup(func() { _ = l.Close(); <-done })
}

// carry gives app one end of a TCP connection, whose other end is the tunnel.
func bridgeToApp(s *hbonepeer.Stream, app func(net.Conn)) {
	near, far, err := socketPair()
	if err != nil {
		s.Reset(http2.ErrCodeConnect)
		return
	}
	go app(far)
	relay(near, s)
}

// join copies both ways, half-closes and resets included, until both ways have ended.
func relay(c *net.TCPConn, s *hbonepeer.Stream) {
	in := make(chan struct{})
	go func() {
		defer close(in)
		if _, err := io.Copy(c, struct{ io.Reader }{s}); err != nil {
			_ = c.SetLinger(0) // the other end must not take it for an end
			_ = c.Close()
			return
		}
		_ = c.CloseWrite() // the other end may have gone
	}()
	if _, err := io.Copy(struct{ io.Writer }{s}, struct{ io.Reader }{c}); err != nil {
		s.Reset(http2.ErrCodeCancel)
	}
	_ = s.CloseWrite() // as above
	<-in
	_ = c.Close() // both ways have ended
}

// hboneConn is an HBONE connection of an honest client. A proxy that sends more than it may fails the test.
func (n *testEnv) dialHBONE() *hbonepeer.Conn {
	n.t.Helper()
	raw, err := n.dialTLS()
	testutil.NoError(n.t, err)
	c, err := hbonepeer.NewClientConn(raw)
	testutil.NoError(n.t, err)
	n.t.Cleanup(func() {
		if err := c.Err(); errors.Is(err, hbonepeer.ErrFlowControl) {
			n.t.Error(err)
		}
		c.Close()
	})
	return c
}

// tunnel is a client's, as package message has them: what is done in it can be done in leaner ones, too.
type clientTunnel struct{ hbonepeer.Tunnel }

func (t clientTunnel) Reset(code message.ResetCode) { t.Stream.Reset(http2.ErrCode(code)) }

// OnReset calls nobody: a reset shows in reading.
func (clientTunnel) OnReset(func(*message.ResetError)) {}

// tunnel opens one to the service.
func (n *testEnv) openTunnel(c *hbonepeer.Conn) (t clientTunnel, err error) {
	ctx, cancel := context.WithTimeout(n.t.Context(), defaultTimeout)
	defer cancel()
	for {
		s, err := c.Open(n.config.Authority())
		if err == nil {
			defer context.AfterFunc(ctx, func() { s.Reset(http2.ErrCodeCancel) })()
			return clientTunnel{hbonepeer.Tunnel{Stream: s}}, s.AwaitResponse()
		}
		// A tunnel counts until both sides have ended it.
		if !errors.Is(err, hbonepeer.ErrConnFull) || c.GoAwayReceived() || ctx.Err() != nil {
			return t, err
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// socket is a TCP connection whose other end is a tunnel to the service.
func (n *testEnv) openTunnelSocket(c *hbonepeer.Conn) (*net.TCPConn, error) {
	t, err := n.openTunnel(c)
	if err != nil {
		return nil, err
	}
	near, far, err := socketPair()
	if err != nil {
		t.Reset(message.Cancel)
		return nil, err
	}
	go relay(near, t.Stream)
	return far, nil
}
