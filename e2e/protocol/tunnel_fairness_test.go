package protocol

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/machineload"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// largeTransferCount is the number of concurrent large downloads or uploads in
// each test. Four would be enough to fill ztunnel's connection-level
// flow-control window.
const largeTransferCount = 10

// TestDownloadsDoNotBlockOtherTunnels verifies that large downloads do not
// block other tunnels on the same HBONE connection, whether they are unread or
// read at full speed. The client grants flow-control credit only for data that
// has been read.
func TestDownloadsDoNotBlockOtherTunnels(t *testing.T) {
	var bytesMoved atomic.Int64
	app := newTransferBackend(t)
	e := startProxyAndPod(t, waypointUnderTest(t), func(c net.Conn) {
		app(&writeCountingConn{Conn: c, bytesWritten: &bytesMoved})
	})
	target := load.Target{
		Addr:              e.config.HBONEAddress(),
		TLS:               e.clientTLS,
		ConnectAuthority:  e.config.Authority(),
		Host:              "helloworld",
		GrantWindowOnRead: true,
	}
	for name, read := range map[string]bool{"nobody reads them": false, "they flow": true} {
		t.Run(name, func(t *testing.T) {
			c, err := load.Dial(t.Context(), target)
			testutil.NoError(t, err)
			defer c.Close()
			neighbor, err := c.OpenTunnel()
			testutil.NoError(t, err)
			for range largeTransferCount {
				huge, err := c.OpenTunnel()
				testutil.NoError(t, err)
				if read {
					// Runs until the test ends.
					go func() { _ = huge.Do(target.NewGetRequest("/download", largeBodySize)) }()
					continue
				}
				testutil.NoError(t, runWithTimeout(huge.Reset, func() error {
					return huge.DoWithoutReadingBody(target.NewGetRequest("/download", largeBodySize))
				}))
			}
			small := target.NewGetRequest("/small", int64(len("small")))
			sendRequests := func() {
				testutil.NoError(t, runWithTimeout(neighbor.Reset, func() error { return neighbor.Do(small) }))
				other, err := c.OpenTunnel()
				testutil.NoError(t, err)
				testutil.NoError(t, runWithTimeout(other.Reset, func() error { return other.Do(small) }))
				testutil.NoError(t, other.Close())
			}
			if read {
				for range 30 {
					sendRequests()
				}
				return
			}
			sendUntilBackgroundDataStalls(&bytesMoved, sendRequests)
		})
	}
}

// TestUnreadDownloadsDoNotStallKeepAliveClients opens several tunnels on one
// HBONE connection. Some clients start large downloads and never read them. The
// other clients send many keep-alive requests, which must not stall. They send
// enough requests that their tunnels need a flow-control window update from
// ztunnel.
func TestUnreadDownloadsDoNotStallKeepAliveClients(t *testing.T) {
	const clients, requests, late = 8, 5000, time.Second
	e := startProxyAndPod(t, waypointUnderTest(t), newTransferBackend(t))
	machine := machineload.Start(t)
	target := load.Target{
		Addr:              e.config.HBONEAddress(),
		TLS:               e.clientTLS,
		ConnectAuthority:  e.config.Authority(),
		Host:              "helloworld",
		GrantWindowOnRead: true,
	}
	c, err := load.Dial(t.Context(), target)
	testutil.NoError(t, err)
	defer c.Close()
	for range largeTransferCount {
		huge, err := c.OpenTunnel()
		testutil.NoError(t, err)
		testutil.NoError(t, runWithTimeout(huge.Reset, func() error {
			return huge.DoWithoutReadingBody(target.NewGetRequest("/download", largeBodySize))
		}))
	}
	for _, tc := range []struct {
		path   string
		length int64
		each   int
	}{{"/small", int64(len("small")), requests / clients}, {"/page", typicalResponseBytes, 50}} {
		t.Run(tc.path, func(t *testing.T) {
			var g errgroup.Group
			var worst, lateCount atomic.Int64
			for range clients {
				kept, err := c.OpenTunnel()
				testutil.NoError(t, err)
				g.Go(func() error {
					for range tc.each {
						began := time.Now()
						if err := runWithTimeout(kept.Reset, func() error {
							return kept.Do(target.NewGetRequest(tc.path, tc.length))
						}); err != nil {
							return err
						}
						took := time.Since(began)
						if took > late && took > late+machine.MaxDelaySince(began) {
							lateCount.Add(1)
						}
						for old := worst.Load(); int64(took) > old &&
							!worst.CompareAndSwap(old, int64(took)); old = worst.Load() {
						}
					}
					return kept.Close()
				})
			}
			testutil.NoError(t, g.Wait())
			t.Logf("%d requests, the slowest took %v", clients*tc.each, time.Duration(worst.Load()))
			if k := lateCount.Load(); k > 0 {
				t.Errorf("%d requests took more than %v, want none", k, late)
			}
		})
	}
}

// TestUnreadUploadsDoNotBlockOtherTunnels verifies that uploads that the pod
// does not read do not block other requests, from any client, on the proxy's
// connection to that pod. The pod grants flow-control credit only for data that
// its application has read.
func TestUnreadUploadsDoNotBlockOtherTunnels(t *testing.T) {
	stalled := make(chan struct{}, largeTransferCount)
	mux := http.NewServeMux()
	mux.HandleFunc("/small", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "small") })
	mux.HandleFunc("/stall", func(http.ResponseWriter, *http.Request) {
		stalled <- struct{}{}
		<-t.Context().Done()
	})
	var connections atomic.Int64
	e := startEnvWithCustomPod(t, waypointUnderTest(t), func(addr string, config *tls.Config) {
		startStrictHBONEPod(t, addr, config, &connections, backendFromHandler(t, mux))
	}, removeRBACFilters)
	uploads := e.dialHBONE()
	var huge []hbonepeer.Tunnel
	for range largeTransferCount {
		c, err := e.openTunnel(uploads)
		testutil.NoError(t, err)
		testutil.NoError(t, beginLargeTransfer(c, "/stall"))
		<-stalled
		huge = append(huge, c)
	}
	same, err := e.openTunnel(uploads)
	testutil.NoError(t, err)
	another, err := e.openTunnel(e.dialHBONE())
	testutil.NoError(t, err)
	// Open the upstream tunnel now. A tunnel that is needed while the
	// connection's output is full would get another connection.
	testutil.NoError(t, roundTripSmallRequest(same))
	var sent atomic.Int64
	for _, c := range huge {
		go func() {
			for {
				k, err := c.Write(bodyPattern)
				if sent.Add(int64(k)); err != nil {
					return // the test has ended
				}
			}
		}()
	}
	sendUntilBackgroundDataStalls(&sent, func() {
		for _, c := range []hbonepeer.Tunnel{same, another} {
			testutil.NoError(t, roundTripSmallRequest(c))
		}
	})
	if got := connections.Load(); got != 1 {
		t.Errorf("the proxy opened %d connections to the pod, want one shared by all requests", got)
	}
}

// sendUntilBackgroundDataStalls calls sendRequests repeatedly until the
// background transfers, whose progress is counted in bytesMoved, have made no
// progress for 100 consecutive calls.
func sendUntilBackgroundDataStalls(bytesMoved *atomic.Int64, sendRequests func()) {
	const own = 4 << 10 // bytes that sendRequests itself may move
	for still := 0; still < 100; still++ {
		before := bytesMoved.Load()
		sendRequests()
		if bytesMoved.Load()-before > own {
			still = 0
		}
	}
}

// runWithTimeout runs operation. If that takes longer than a minute, it calls
// reset to abort the operation's tunnel.
func runWithTimeout(reset func(), operation func() error) error {
	ctx, cancel := context.WithTimeout(context.Background(), 6*defaultTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, reset)()
	if err := operation(); err != nil {
		return fmt.Errorf("request during large transfers: %w", err)
	}
	return nil
}

type writeCountingConn struct {
	net.Conn
	bytesWritten *atomic.Int64
}

func (c *writeCountingConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	c.bytesWritten.Add(int64(n))
	return n, err
}
