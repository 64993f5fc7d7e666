//go:build alone

package protocol

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// overloadMaxMemoryBytes is the maximum anonymous memory, in bytes, that the
// proxy may use with GOMEMLIMIT=64MiB under any load. It is 90% of the limit.
const overloadMaxMemoryBytes = 64 << 20 * 9 / 10

// TestOverloadStaysWithinMemoryLimit overloads a proxy that has 64 MiB. One
// client exhausts each source of memory use that docs/concepts/memory.md lists.
// The test verifies that the proxy stays within its limit, and that a client
// with another address and identity is still served. Afterward, the first
// client must be served again.
func TestOverloadStaysWithinMemoryLimit(t *testing.T) {
	for _, tc := range []struct {
		name     string
		port     testmesh.PortProtocol
		overload func(e *proxyTestEnv) error
	}{
		{
			"clients that read slowly", testmesh.HTTP,
			func(n *proxyTestEnv) error { return n.openManyTunnels(2000, true, slowDownloader("/download")) },
		},
		{
			"pods that read slowly", testmesh.HTTP,
			func(n *proxyTestEnv) error { return n.openManyTunnels(2000, true, uploadToStalledPod) },
		},
		{
			"requests that nobody reads", testmesh.HTTP,
			func(n *proxyTestEnv) error { return n.openManyTunnels(9000, false, sendRequestThatHangs) },
		},
		{
			"unfinished handshakes", testmesh.HTTP,
			func(n *proxyTestEnv) error { return n.openStalledHandshakes(5000) },
		},
		{"silent connections", testmesh.HTTP, func(n *proxyTestEnv) error { return n.openIdleTLSConns(5000) }},
		{
			"TCP sessions with a slow client", testmesh.TCP,
			func(n *proxyTestEnv) error { return n.openManyTunnels(2000, true, slowDownloader("/download")) },
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			n := startEnvWithPortProtocol(t, waypointUnderTest(t), tc.port,
				newStartFuncForLightweightPod(t),
				removeRBACFilters, "GOMEMLIMIT=64MiB")
			memory := watchMemory(t, n)
			stopOtherClient := n.startClientWithOtherIdentity(t)
			n.during("overload", func(t *testing.T, n *proxyTestEnv) {
				testutil.NoError(t, tc.overload(n))
				time.Sleep(3 * time.Second) // observe the steady state
				requests, failed, worst := stopOtherClient()
				t.Logf("the other client sent %d requests; %d failed, and the slowest took %v",
					requests, len(failed), worst)
				if len(failed)*100 > requests {
					t.Errorf("%d of another client's %d requests failed, want at most 1%%: %v",
						len(failed), requests, failed[0])
				}
			})
			n.awaitRecovery("/small")
			if peak := memory(); peak > overloadMaxMemoryBytes {
				t.Errorf("peak memory = %.1f MB, want at most %.1f MB", float64(peak)/1e6, overloadMaxMemoryBytes/1e6)
			}
		})
	}
}

// startClientWithOtherIdentity starts a client with a separate address and
// identity that continuously sends small requests. Each request uses a new
// tunnel, and every tenth request uses a new connection. The returned function
// stops the client and returns its request count, its errors and its highest
// latency.
func (e *proxyTestEnv) startClientWithOtherIdentity(
	t *testing.T,
) (stop func() (requests int, failed []error, worst time.Duration)) {
	t.Helper()
	id, err := e.ca.Issue("default", "other")
	testutil.NoError(t, err)
	from := &net.TCPAddr{IP: e.config.PodIP.Next().Next().AsSlice()}
	config := id.TLSConfig("")
	sendOne := func(h *hbonepeer.Conn) error {
		c, err := e.openTunnel(h)
		if err != nil {
			return fmt.Errorf("tunnel: %w", err)
		}
		defer c.Close() //nolint:errcheck // only the response matters
		return roundTripSmallRequest(c)
	}
	ended, done := make(chan struct{}), make(chan struct{})
	var requests int
	var failed []error
	var worst time.Duration
	go func() {
		defer close(done)
		var h *hbonepeer.Conn
		for ; ; requests++ {
			select {
			case <-ended:
				return
			case <-time.After(10 * time.Millisecond):
			}
			began := time.Now()
			if h == nil || requests%10 == 0 {
				if h != nil {
					h.Close()
				}
				d := tls.Dialer{NetDialer: &net.Dialer{Timeout: defaultTimeout, LocalAddr: from}, Config: config}
				raw, err := d.DialContext(t.Context(), "tcp", e.config.HBONEAddress())
				if err != nil {
					failed = append(failed, fmt.Errorf("connection: %w", err))
					h = nil
					continue
				}
				if h, err = hbonepeer.NewClientConn(raw); err != nil {
					failed = append(failed, err)
					h = nil
					continue
				}
			}
			if err := sendOne(h); err != nil {
				failed = append(failed, err)
			}
			worst = max(worst, time.Since(began))
		}
	}()
	return func() (int, []error, time.Duration) {
		close(ended)
		<-done
		return requests, failed, worst
	}
}

// openManyTunnels opens count tunnels, 90 per connection, and calls useTunnel
// for each in a new goroutine. If startTogether is true, all calls start after
// the last tunnel has opened; otherwise each starts as soon as its tunnel is
// open. Rejected tunnels are not retried.
func (e *proxyTestEnv) openManyTunnels(count int, startTogether bool, useTunnel func(hbonepeer.Tunnel)) error {
	const perConn = 90
	var mu sync.Mutex
	var all []hbonepeer.Tunnel
	var g errgroup.Group
	g.SetLimit(8)
	for from := 0; from < count; from += perConn {
		// With ztunnel's windows, the test would have to buffer hundreds of megabytes.
		h := e.dialHBONE(hbonepeer.WithStreamWindow(16 << 10))
		g.Go(func() error {
			for range min(perConn, count-from) {
				if c, err := e.openTunnel(h); err == nil {
					if !startTogether {
						go useTunnel(c)
					}
					mu.Lock()
					all = append(all, c)
					mu.Unlock()
				}
			}
			return nil
		})
	}
	err := g.Wait()
	e.t.Logf("%d of %d tunnels are open", len(all), count)
	for _, c := range all {
		if startTogether {
			go useTunnel(c)
		}
	}
	return err
}

// slowDownloader returns a function that requests a large body at path and
// reads 1 KiB of it per second.
func slowDownloader(path string) func(hbonepeer.Tunnel) {
	return func(c hbonepeer.Tunnel) {
		if beginLargeTransfer(c, path) != nil {
			return // the proxy rejected the tunnel
		}
		for p := make([]byte, 1<<10); ; time.Sleep(time.Second) {
			if _, err := c.Read(p); err != nil {
				return
			}
		}
	}
}

// uploadToStalledPod sends a large request body that the pod does not read.
func uploadToStalledPod(c hbonepeer.Tunnel) {
	if beginLargeTransfer(c, "/deaf") == nil {
		_ = writeLargePatternBody(c) // blocks until the test ends
	}
}

// sendRequestThatHangs sends a request to which the pod never responds and
// whose body the pod does not read.
func sendRequestThatHangs(c hbonepeer.Tunnel) {
	// The proxy may reject the request.
	_, _ = io.WriteString(c, "POST /deaf HTTP/1.1\r\nHost: helloworld\r\nContent-Length: 1000\r\n\r\n0123456789")
}

// openStalledHandshakes opens count connections that send a TLS ClientHello and
// never read the server's reply.
func (e *proxyTestEnv) openStalledHandshakes(count int) error {
	hello, err := clientHello(e.clientTLS)
	if err != nil {
		return err
	}
	return e.openHBONEPortConns(count, func(c net.Conn) error {
		_, err := c.Write(hello)
		return err
	})
}

// openIdleTLSConns opens count connections that complete the TLS handshake and
// then send nothing.
func (e *proxyTestEnv) openIdleTLSConns(count int) error {
	return e.openHBONEPortConns(count, func(c net.Conn) error {
		return tls.Client(c, e.clientTLS).HandshakeContext(e.t.Context())
	})
}

// openHBONEPortConns opens count TCP connections to the HBONE port and calls
// onConnect for each. It does not reopen connections that the proxy closes.
func (e *proxyTestEnv) openHBONEPortConns(count int, onConnect func(net.Conn) error) error {
	var mu sync.Mutex
	var all []net.Conn
	e.t.Cleanup(func() {
		for _, c := range all {
			_ = c.Close()
		}
	})
	var g errgroup.Group
	g.SetLimit(16)
	for range count {
		g.Go(func() error {
			c, err := (&net.Dialer{Timeout: defaultTimeout}).DialContext(e.t.Context(), "tcp", e.config.HBONEAddress())
			if err != nil {
				return err
			}
			mu.Lock()
			all = append(all, c)
			mu.Unlock()
			_ = c.SetDeadline(time.Now().Add(defaultTimeout))
			_ = onConnect(c) // the proxy may have closed the connection
			return nil
		})
	}
	return g.Wait()
}

// clientHello returns the raw TLS ClientHello that a client with config sends.
func clientHello(config *tls.Config) ([]byte, error) {
	near, far := net.Pipe()
	defer near.Close() //nolint:errcheck // closing a pipe cannot fail
	go func() {
		_ = tls.Client(far, config).Handshake()
		_ = far.Close()
	}()
	b := make([]byte, 16<<10)
	k, err := near.Read(b)
	if k == 0 {
		return nil, errors.Join(err, errors.New("the TLS client sent no ClientHello"))
	}
	return b[:k], nil
}
