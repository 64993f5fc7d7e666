package waypoint_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	bufferv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/buffer/v3"
	decompressorv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/decompressor/v3"
)

// startSlowBackendMesh starts a waypoint with the buffer budget of a pod with the
// given memory limit. The backend reads a request for /hello/slow, sends the
// response headers, and keeps the response open, like a streaming inference API.
func startSlowBackendMesh(t *testing.T, podMiB int64, configure func(*fakeMeshEnvironment)) *fakeMeshEnvironment {
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.maxTotalRecvWindowBytes = podMiB << 20 / 4
	m.disableFailureLog = true
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		if _, _ = io.Copy(io.Discard, r.Body); r.URL.Path == "/hello/slow" {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	})
	configure(m)
	m.startWaypoint()
	return m
}

func withBufferFilter(m *fakeMeshEnvironment) {
	m.prependHTTPFilter("buffer", filtertest.ParseJSON(m.t, &bufferv3.Buffer{}, `{"max_request_bytes": 1048576}`))
}

// postAndReadStatus sends a request in a new tunnel, which it leaves open.
func postAndReadStatus(t *testing.T, c *hboneClient, path, headers string, body []byte) int {
	conn, err := c.openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	go func() {
		fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nhost: helloworld\r\n%scontent-length: %d\r\n\r\n%s",
			path, headers, len(body), body)
	}()
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	testutil.NoError(t, err)
	t.Cleanup(func() {
		_ = conn.Close()
		_ = resp.Body.Close()
	})
	return resp.StatusCode
}

// A request body is no longer needed once the response has started.
func TestForwardedBodyIsReleasedDuringLongResponse(t *testing.T) {
	for _, size := range []int{50_000, 600_000} {
		t.Run(strconv.Itoa(size), func(t *testing.T) {
			m := startSlowBackendMesh(t, 128, withBufferFilter)
			var c *hboneClient
			for i := range 12_000_000 / size {
				if i%50 == 0 {
					c = m.newHBONEClient("sleep")
				}
				if status := postAndReadStatus(t, c, "/hello/slow", "", make([]byte, size)); status != 200 {
					t.Fatalf("request %d got %d: %d KiB are reserved for %d KiB of bodies that were already forwarded",
						i+1, status, m.server.BufferBudget().HeldBytes()>>10, i*size>>10)
				}
			}
			waitForHeldBytes(t, m, 0, 0)
		})
	}
}

// waitForHeldBytes waits until the proxy has read all that it was sent, and has
// reserved between least and most bytes.
func waitForHeldBytes(t *testing.T, m *fakeMeshEnvironment, least, most int64) {
	t.Helper()
	testutil.Eventually(t, "the reserved memory to settle", func() error {
		budget := m.server.BufferBudget()
		if held := budget.HeldBytes(); held < least || held > most || budget.QueuedBytes() > 0 {
			return fmt.Errorf("%d bytes are reserved, want %d to %d", held, least, most)
		}
		return nil
	})
}

// startUploads sends n requests from the client "other", each but its last
// byte.
func startUploads(t *testing.T, m *fakeMeshEnvironment, n, size int) (conns []net.Conn) {
	c := m.newHBONEClient("other")
	for range n {
		conn, err := c.openTunnel(httpServiceAddr)
		testutil.NoError(t, err)
		fmt.Fprintf(conn, "POST /hello HTTP/1.1\r\nhost: helloworld\r\ncontent-length: %d\r\n\r\n%s",
			size+1, make([]byte, size))
		conns = append(conns, conn)
	}
	return conns
}

// With the chart's memory limit, one client can have 54 MB of uploads buffered.
func TestHeldMemoryFollowsTheUploads(t *testing.T) {
	const uploads, size = 90, 600_000
	m := startSlowBackendMesh(t, 1024, withBufferFilter)
	conns := startUploads(t, m, uploads, size)
	waitForHeldBytes(t, m, uploads*size, uploads*size*11/10)
	for _, conn := range conns {
		fmt.Fprint(conn, "x")
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		testutil.NoError(t, err)
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Fatalf("an upload got %d, want 200", resp.StatusCode)
		}
	}
	waitForHeldBytes(t, m, 0, 0)
}

// One client's unfinished uploads must not fail the requests of another, and
// the first client is served again once it has given them up.
func TestOneClientCannotUseAllHeldMemory(t *testing.T) {
	const held = 16 << 20 // in a 128Mi pod
	m := startSlowBackendMesh(t, 128, withBufferFilter)
	conns := slices.Concat(
		startUploads(t, m, 40, 600_000),
		startUploads(t, m, 90, 60_000),
		startUploads(t, m, 90, 3000),
	)
	waitForHeldBytes(t, m, held/2, held/4*3)
	c := m.newHBONEClient("sleep")
	for _, size := range []int{40_000, 900_000} {
		if status := postAndReadStatus(t, c, "/hello", "", make([]byte, size)); status != 200 {
			t.Errorf("a POST of %d bytes got %d, want 200", size, status)
		}
	}
	if status := postAndReadStatus(t, c, "/hello", "cookie: a="+strings.Repeat("x", 20_000)+"\r\n", nil); status != 200 {
		t.Errorf("a request with a 20 KB cookie and no body got %d, want 200", status)
	}

	for _, conn := range conns {
		_ = conn.Close()
	}
	waitForHeldBytes(t, m, 0, 0)
	if status := postAndReadStatus(t, m.newHBONEClient("other"), "/hello", "", make([]byte, 900_000)); status != 200 {
		t.Errorf("after its uploads ended, the first client got %d, want 200", status)
	}
}

// The default streaming encoder of the common Go library declares an 8 MiB
// window, which RFC 9659 requires decoders to support.
func TestOneZstdRequestFitsInIdleProxy(t *testing.T) {
	t.Parallel()
	m := startSlowBackendMesh(t, 128, func(m *fakeMeshEnvironment) {
		m.prependHTTPFilter("zstd", filtertest.ParseJSON(t, &decompressorv3.Decompressor{}, `{"decompressor_library": {"name": "z",
			"typed_config": {"@type": "type.googleapis.com/envoy.extensions.compression.zstd.decompressor.v3.Zstd"}}}`))
	})
	var body bytes.Buffer
	w, err := zstd.NewWriter(&body)
	testutil.NoError(t, err)
	for i := range 20_000 {
		fmt.Fprintln(w, "item", i*i)
	}
	testutil.NoError(t, w.Close())
	if status := postAndReadStatus(t, m.newHBONEClient("sleep"), "/hello", "content-encoding: zstd\r\n", body.Bytes()); status != 200 {
		t.Errorf("a body of %d bytes got %d, want 200", body.Len(), status)
	}
}
