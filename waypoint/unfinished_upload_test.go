package waypoint_test

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestRetryWhileBodyIsArriving has an overloaded backend respond with 503 before
// it has read the body. Like Envoy, the proxy must retry with the bytes that it
// has kept, and then stream the rest.
func TestRetryWhileBodyIsArriving(t *testing.T) {
	retry := editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		for _, host := range h.GetRouteConfig().GetVirtualHosts() {
			for _, r := range host.GetRoutes() {
				r.GetRoute().RetryPolicy = &routev3.RetryPolicy{RetryOn: "5xx"}
			}
		}
	})
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts, retry)
	const clients = 8
	body := make([]byte, 900_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(body)
	// A request's query says how much of the body precedes the 503.
	retried := make(chan struct{})
	var rejected sync.Map
	m.startBackend(func(c net.Conn) {
		defer func() { _ = c.Close() }()
		r, err := http.ReadRequest(bufio.NewReader(c))
		if err != nil {
			return
		}
		if _, isRetry := rejected.LoadOrStore(r.URL.RawQuery, true); !isRetry {
			size, _ := strconv.ParseInt(r.URL.RawQuery, 10, 64)
			_, _ = io.CopyN(io.Discard, r.Body, size/2)
			fmt.Fprint(c, "HTTP/1.1 503 Busy\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")
			_, _ = io.Copy(io.Discard, r.Body)
			return
		}
		retried <- struct{}{}
		got, _ := io.ReadAll(r.Body)
		fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s", len(got), got)
	})
	m.startWaypoint()
	for i := range clients {
		sent := i * i * i * 2500
		conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
		testutil.NoError(t, err)
		go func() {
			fmt.Fprintf(conn, "POST /hello?%d HTTP/1.1\r\nhost: helloworld\r\ncontent-length: %d\r\n\r\n%s",
				sent, len(body), body[:sent])
			select {
			case <-retried:
				_, _ = conn.Write(body[sent:])
			case <-t.Context().Done():
			}
		}()
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		testutil.NoError(t, err)
		got, _ := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		if resp.StatusCode != http.StatusOK || !bytes.Equal(got, body) {
			t.Fatalf("503 after %d bytes: got status %d and %d bytes, want the whole body from a retry",
				sent, resp.StatusCode, len(got))
		}
	}
	if held := m.server.RetryBytes(); held != 0 {
		t.Errorf("%d bytes are reserved after the responses, want 0", held)
	}
}
