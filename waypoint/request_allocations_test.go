//go:build alone && !race

// The race detector makes sync.Pool drop items at random, so these tests count
// allocations only without it.

package waypoint_test

import (
	"bytes"
	"net"
	"runtime"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	simpleGETRequest = "GET /hello HTTP/1.1\r\nHost: helloworld:5000\r\nUser-Agent: curl/8.5.0\r\nAccept: " +
		"*/*\r\n\r\n"
	simpleResponseBodySize = 500
)

var simpleGETResponse = append(
	[]byte("HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 500\r\n"+
		"Date: Mon, 23 Nov 2026 18:00:00 GMT\r\n\r\n"), make([]byte, simpleResponseBodySize)...)

// serveSimpleResponses responds to each request on c with simpleGETResponse. It
// does not allocate per request.
func serveSimpleResponses(c net.Conn) {
	defer func() { _ = c.Close() }()
	buf := make([]byte, 4<<10)
	for have := 0; ; {
		n, err := c.Read(buf[have:])
		if err != nil {
			return
		}
		if have += n; !bytes.HasSuffix(buf[:have], []byte("\r\n\r\n")) {
			continue
		}
		have = 0
		if _, err := c.Write(simpleGETResponse); err != nil {
			return
		}
	}
}

// sendSimpleRequests sends simpleGETRequest on c and reads the response, n
// times. It allocates almost nothing.
func sendSimpleRequests(t *testing.T, c net.Conn, n int) {
	request, buf := []byte(simpleGETRequest), make([]byte, 4<<10)
	for range n {
		if _, err := c.Write(request); err != nil {
			t.Error(err)
			return
		}
		have, end := 0, -1
		for end < 0 || have < end+simpleResponseBodySize {
			k, err := c.Read(buf[have:])
			if err != nil {
				t.Errorf("Read() failed after %q: %v", buf[:have], err)
				return
			}
			have += k
			if i := bytes.Index(buf[:have], []byte("\r\n\r\n")); end < 0 && i >= 0 {
				end = i + 4
				if !bytes.HasPrefix(buf, []byte("HTTP/1.1 200 ")) {
					t.Errorf("response = %q, want 200", buf[:have])
					return
				}
			}
		}
		if have != end+simpleResponseBodySize {
			t.Errorf("the response has %d extra bytes, want 0", have-end-simpleResponseBodySize)
			return
		}
	}
}

// TestAllocationsPerRequest verifies that the proxy's own code makes less than
// one heap allocation per request, on an open tunnel with an established
// upstream connection. It uses configuration from istiod, with metrics, request
// IDs, a policy and retries.
//
// The limits also allow for crypto/tls, which allocates once for each TLS
// record that it reads. With one request at a time, that adds two allocations
// per request, or more if a busy machine splits messages. With concurrent
// requests, records are shared and it adds almost nothing (the measured total
// is 0.4 on two CPUs).
//
// The test client and backend run in the same process. The test measures their
// allocations without the proxy and subtracts them. They read the same number
// of TLS records as the proxy.
func TestAllocationsPerRequest(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	m := newSampleMesh(t, disableRouteTimeouts)
	m.startBackend(serveSimpleResponses)
	m.startWaypoint()

	for _, row := range []struct {
		tunnels int
		limit   float64
	}{{1, 2 + 1}, {50, 2}} { // The batch size depends on the machine.
		proxied := allocsPerRequest(t, m.newHBONEClient("sleep"), httpServiceAddr, row.tunnels)
		direct := allocsPerRequest(t, m.newDirectPodClient(podV1IP), podV1IP+":5000", row.tunnels)
		t.Logf("%d tunnels: %.2f allocations for a request through the waypoint, %.2f beside it", row.tunnels,
			proxied, direct)
		if proxied-direct > row.limit {
			t.Errorf("%d tunnels: got %.2f allocations per request, want at most %.1f",
				row.tunnels, proxied-direct, row.limit)
		}
	}
}

// allocsPerRequest opens the given number of tunnels to authority and sends
// requests on all of them concurrently. It returns the number of allocations
// per request in the whole process.
func allocsPerRequest(t *testing.T, c *hboneClient, authority string, tunnels int) float64 {
	t.Helper()
	const warm, requests = 2000, 20_000
	var conns []net.Conn
	for range tunnels {
		conn, err := c.openTunnel(authority)
		testutil.NoError(t, err)
		conns = append(conns, conn)
	}
	all := func(n int) {
		var wg sync.WaitGroup
		for _, conn := range conns {
			wg.Go(func() { sendSimpleRequests(t, conn, n/tunnels) })
		}
		wg.Wait()
	}
	all(warm)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	all(requests)
	runtime.ReadMemStats(&after)
	for _, conn := range conns {
		_ = conn.Close()
	}
	return float64(after.Mallocs-before.Mallocs) / requests
}

// newDirectPodClient returns a client that connects directly to the HBONE port
// of pod, bypassing the waypoint.
func (m *fakeMeshEnvironment) newDirectPodClient(pod string) *hboneClient {
	m.t.Helper()
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.dialHBONE("sleep", m.loopbackAddrByPodAddr[pod+":15008"])
}
