package protocol

import (
	"bufio"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// earlyDataObservationPeriod is how long a pod waits to confirm that no
// premature data arrives.
const earlyDataObservationPeriod = 200 * time.Millisecond

// TestEarlyDataWaitsForUpgrade verifies that data sent after an upgrade request
// reaches the pod only once the pod has accepted the upgrade (CVE-2025-64763).
// Otherwise, a pod that does not support upgrades would treat the data as a
// request that no policy has checked.
func TestEarlyDataWaitsForUpgrade(t *testing.T) {
	const smuggled = "GET /smuggled HTTP/1.1\r\nHost: helloworld\r\n\r\n"
	for name, tc := range map[string]struct {
		response, wantData string
	}{
		"agreed": {
			"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n",
			smuggled,
		},
		"refused": {"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno", ""},
	} {
		t.Run(name, func(t *testing.T) {
			got := make(chan string, 4)
			e := startProxyAndPod(t, waypointUnderTest(t), func(c net.Conn) {
				defer func() { _ = c.Close() }() // best-effort cleanup
				r := bufio.NewReader(c)
				req, err := http.ReadRequest(r)
				if err != nil {
					got <- "no request: " + err.Error()
					return
				}
				if req.URL.Path != "/upgrade" {
					got <- req.URL.Path
					return
				}
				_ = c.SetReadDeadline(time.Now().Add(earlyDataObservationPeriod))
				if b, err := r.ReadByte(); !errors.Is(err, os.ErrDeadlineExceeded) {
					got <- "too early: " + string(b)
					return
				}
				_, _ = io.WriteString(c, tc.response) // the client detects a failure
				_ = c.SetReadDeadline(time.Now().Add(defaultTimeout))
				rest := make([]byte, len(tc.wantData))
				_, err = io.ReadFull(r, rest)
				got <- string(rest)
				if err != nil {
					got <- err.Error()
				}
			})
			c, err := e.openTunnel(e.dialHBONE())
			testutil.NoError(t, err)
			_, err = io.WriteString(c,
				"GET /upgrade HTTP/1.1\r\nHost: helloworld\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"+
					smuggled)
			testutil.NoError(t, err)
			if g := <-got; g != tc.wantData {
				t.Errorf("the pod received %q, want %q", g, tc.wantData)
			}
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			testutil.NoError(t, err)
			_ = resp.Body.Close() // only the status is checked
			if want := tc.response[9:12]; resp.Status[:3] != want {
				t.Errorf("status %s, want %s", resp.Status, want)
			}
		})
	}
}

// TestEarlyDataWaitsForConnectResponse verifies that the proxy sends no data
// after its own CONNECT until the pod has responded with 200, however much the
// client has already sent.
func TestEarlyDataWaitsForConnectResponse(t *testing.T) {
	var early, tunnels atomic.Int64
	app := newTransferBackend(t)
	e := startEnvWithCustomPod(t, waypointUnderTest(t), func(addr string, config *tls.Config) {
		go hbonepeer.Serve(listenHBONE(t, addr, config), func(s *hbonepeer.Stream, _ string) {
			time.Sleep(earlyDataObservationPeriod)
			if s.UnreadBytes() > 0 {
				early.Add(1)
			}
			tunnels.Add(1)
			if s.Respond(http.StatusOK) == nil {
				relayTunnelToBackend(s, app)
			}
		})
	}, removeRBACFilters)
	c, err := e.openTunnel(e.dialHBONE())
	testutil.NoError(t, err)
	testutil.NoError(t, roundTripSmallRequest(c))
	if early.Load() > 0 || tunnels.Load() == 0 {
		t.Errorf("%d of %d tunnels received data before the pod's response, want none of at least one",
			early.Load(), tunnels.Load())
	}
}
