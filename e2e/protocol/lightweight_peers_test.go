package protocol

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func (e *proxyTestEnv) openLowMemoryTunnel(c *h2.Conn) (message.TransportConn, error) {
	s, err := c.Open()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(e.t.Context(), defaultTimeout)
	defer cancel()
	return hbone.Connect(ctx, s, e.config.Authority(), nil, false)
}

// newStartFuncForLightweightPod returns a function that starts a pod. To save
// memory, the pod serves requests directly on its tunnels, without an HTTP
// server or a socket per tunnel.
func newStartFuncForLightweightPod(t *testing.T) func(string, *tls.Config) {
	return func(addr string, config *tls.Config) {
		l, err := net.Listen("tcp", addr)
		testutil.NoError(t, err)
		a := &hbone.Acceptor{
			TLSConfig: func() (*tls.Config, error) { return config, nil },
			// Like ztunnel, allow any number of resets.
			H2Options: func() h2.Options { return h2.Options{AbuseLimits: h2.Limits{MaxStreamResetBurst: 1 << 30}} },
			Handler: func(s *h2.Stream, _ *hbone.Conn) {
				var h message.Head
				if _, err := s.ReadHead(&h); err != nil {
					return // the proxy disconnected
				}
				if s.WriteHead(&message.Head{Status: http.StatusOK}, false) == nil && s.Flush() == nil {
					serveHTTP1OnTunnel(t, s.AsTunnelConn())
				}
			},
			Logger: slog.New(slog.DiscardHandler), // the client side reports any resets
		}
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		go func() {
			defer close(done)
			_ = a.Serve(ctx, l) // returns after cancel
		}()
		t.Cleanup(func() {
			cancel()
			<-done
			a.Close()
		})
	}
}

// serveHTTP1OnTunnel serves the HTTP/1.1 requests that arrive on tunnel.
func serveHTTP1OnTunnel(t *testing.T, tunnel message.TransportConn) {
	defer tunnel.Reset(message.Cancel) // no effect after a graceful close
	r := bufio.NewReaderSize(tunnel, 512)
	for {
		req, err := http.ReadRequest(r)
		if err != nil {
			_ = tunnel.Close() // the proxy closed the tunnel
			return
		}
		switch req.URL.Path {
		case "/download":
			_, err := fmt.Fprintf(tunnel, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n", largeBodySize)
			if err == nil {
				_ = writeLargePatternBody(tunnel) // fails when the test ends
			}
			return
		case "/deaf":
			gone := make(chan struct{})
			tunnel.OnReset(func(*message.ResetError) { close(gone) })
			select {
			case <-gone:
			case <-t.Context().Done():
			}
			return
		}
		if _, err := io.WriteString(tunnel, "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nsmall"); err != nil {
			return
		}
	}
}
