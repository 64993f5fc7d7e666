package waypoint_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"golang.org/x/net/http2"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// TestIdleTunnelsHoldNoGoroutine verifies that idle tunnels release their
// goroutines and still serve the next request.
func TestIdleTunnelsHoldNoGoroutine(t *testing.T) {
	t.Parallel()
	if testutil.Isolate(t) {
		return
	}
	m := newSampleMesh(t, removeRBACFilters)
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	const n = 50
	var clients []*http.Client
	for range n {
		clients = append(clients, c.singleTunnelClient(t))
	}
	// In a slow round, the first tunnels are suspended before the last one gets
	// its request.
	testutil.Eventually(t, "a goroutine in each tunnel", func() error {
		for _, h := range clients {
			if s, _ := doRequest(t, h, "GET", "http://helloworld:5000/hello", ""); s != 200 {
				t.Fatalf("GET status = %v, want 200", s)
			}
		}
		if got := countHTTP1Goroutines(); got != n {
			return fmt.Errorf("%d goroutines wait for requests in %d tunnels", got, n)
		}
		return nil
	})
	waitForIdleTunnelGoroutinesExit(t)
	for round := range 3 {
		for _, h := range clients {
			s, body := doRequest(t, h, "GET", "http://helloworld:5000/hello", "")
			if s != 200 || !strings.HasPrefix(body, "Hello") {
				t.Fatalf("round %d: response = %d %q, want 200 with a greeting", round, s, body)
			}
		}
		if round == 1 {
			waitForIdleTunnelGoroutinesExit(t)
		}
	}
}

// TestIdleTunnelsKeepConnectionState verifies that an idle (suspended) tunnel
// keeps its state although it releases its goroutine and its HTTP/1.1 codec.
// The connection's limits, its request count and partially received headers
// must survive.
func TestIdleTunnelsKeepConnectionState(t *testing.T) {
	t.Parallel()
	if testutil.Isolate(t) {
		return
	}
	m := newSampleMesh(t, removeRBACFilters)
	m.startHelloPods()
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.CommonHttpProtocolOptions = &corev3.HttpProtocolOptions{
			MaxRequestsPerConnection: wrapperspb.UInt32(2),
			MaxHeadersCount:          wrapperspb.UInt32(5),
		}
	}))
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	const begun = "GET /hello HTTP/1.1\r\nHost: a\r\n"
	cases := []struct {
		before, after string
		status        int
		conn          net.Conn
		in            *bufio.Reader
	}{
		{after: begun + "\r\n", status: 200},
		{before: begun, after: "\r\n", status: 200},
		{after: begun + strings.Repeat("a: b\r\n", 6) + "\r\n", status: 431},
	}
	send := func(i int, text string) (status int, last bool) {
		fmt.Fprint(cases[i].conn, text)
		resp, err := http.ReadResponse(cases[i].in, nil)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		return resp.StatusCode, resp.Close
	}
	for i := range cases {
		conn, err := c.openTunnel(httpServiceAddr)
		testutil.NoError(t, err)
		cases[i].conn = conn
		cases[i].in = bufio.NewReader(conn)
		if status, last := send(i, begun+"\r\n"); status != 200 || last {
			t.Fatalf("first request: status = %d with close = %t, want 200 and false", status, last)
		}
		fmt.Fprint(conn, cases[i].before)
	}
	waitForIdleTunnelGoroutinesExit(t)
	for i, c := range cases {
		if status, last := send(i, c.after); status != c.status || !last {
			t.Errorf("%q, then %q: %d, last %t; want %d, and the last", c.before, c.after, status, last, c.status)
		}
	}
}

// countHTTP1Goroutines returns the number of goroutines in this process that
// are waiting for HTTP/1.1 requests in tunnels.
func countHTTP1Goroutines() int {
	buf := make([]byte, 16<<20)
	return strings.Count(string(buf[:runtime.Stack(buf, true)]), "exchange.(*http1Loop).run")
}

// waitForIdleTunnelGoroutinesExit waits until all HTTP/1.1 tunnels are idle and
// have released their goroutines.
func waitForIdleTunnelGoroutinesExit(t *testing.T) {
	t.Helper()
	testutil.Eventually(t, "idle tunnels without goroutines", func() error {
		if got := countHTTP1Goroutines(); got != 0 {
			return fmt.Errorf("got %d goroutines, want 0", got)
		}
		return nil
	})
}

// TestIdleTunnelDetectsClientDisconnect verifies that an idle tunnel that has
// released its goroutine is still closed when its client disconnects, either
// gracefully or abruptly.
func TestIdleTunnelDetectsClientDisconnect(t *testing.T) {
	t.Parallel()
	if testutil.Isolate(t) {
		return
	}
	m := newSampleMesh(t, removeRBACFilters)
	m.startHelloPods()
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	leave := []func(hbonepeer.Tunnel){
		func(conn hbonepeer.Tunnel) { _ = conn.Close() },
		func(conn hbonepeer.Tunnel) { conn.Reset(http2.ErrCodeCancel) },
	}
	var conns []hbonepeer.Tunnel
	for range leave {
		conn, err := c.openTunnel(httpServiceAddr)
		testutil.NoError(t, err)
		fmt.Fprint(conn, "GET /hello HTTP/1.1\r\nHost: a\r\n\r\n")
		_, err = conn.Read(make([]byte, 1<<10))
		testutil.NoError(t, err)
		conns = append(conns, conn)
	}
	waitForIdleTunnelGoroutinesExit(t)
	for i, conn := range conns {
		leave[i](conn)
		testutil.Within(t, testutil.WaitLimit, func() error {
			if n := m.sumMetric("waypoint_hbone_streams_active "); n != len(conns)-1-i {
				return fmt.Errorf("the proxy has %d open streams, want %d", n, len(conns)-1-i)
			}
			return nil
		})
	}
}

// TestConnectionsCloseWhenServiceLeaves verifies that an HTTP/1.1 client learns
// that it must reconnect before it sends another request.
func TestConnectionsCloseWhenServiceLeaves(t *testing.T) {
	t.Parallel()
	if testutil.Isolate(t) {
		return
	}
	m := newSampleMesh(t, removeRBACFilters)
	arrived, finish := make(chan struct{}, 2), make(chan struct{})
	m.startHTTPBackend(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.RawQuery == "streaming" {
			w.(http.Flusher).Flush()
		}
		if r.URL.RawQuery != "" {
			arrived <- struct{}{}
			<-finish
		}
	}))
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	conns := map[string]connTransport{}
	for _, state := range []string{"unused", "suspended", "idle", "waiting", "streaming"} {
		conns[state] = c.singleTunnelClient(t).Transport.(connTransport)
		_ = conns[state].conn.SetDeadline(time.Now().Add(testutil.WaitLimit))
	}
	send := func(state, query string) {
		fmt.Fprintf(conns[state].conn, "GET /hello%s HTTP/1.1\r\nHost: a\r\n\r\n", query)
	}
	receive := func(state string, wantClose bool) {
		resp, err := http.ReadResponse(conns[state].in, nil)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if resp.StatusCode != http.StatusOK || resp.Close != wantClose {
			t.Errorf("%s: status = %d with close = %t, want 200 and %t", state, resp.StatusCode, resp.Close, wantClose)
		}
	}
	send("suspended", "")
	receive("suspended", false)
	waitForIdleTunnelGoroutinesExit(t)
	m.pushConfigAndWait(t, func() { m.editMainListener(withUnrelatedRouteAdded()) }) // must close nothing
	for _, state := range []string{"waiting", "streaming"} {
		send(state, "?"+state)
		<-arrived
	}
	testutil.Must(conns["streaming"].in.Peek(1))
	send("idle", "")
	receive("idle", false)

	m.pushConfigAndWait(t, func() { m.editMainListener(withSampleServiceRemoved(t)) })
	close(finish)
	receive("waiting", true)
	receive("streaming", false)
	for state, c := range conns {
		if _, err := c.in.ReadByte(); err != io.EOF {
			t.Errorf("%s: ReadByte() = %v, want EOF", state, err)
		}
	}
}
