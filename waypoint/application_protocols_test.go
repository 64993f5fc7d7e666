package waypoint_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/interop"
	testgrpc "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/status"
)

const grpcClusterName = "inbound-vip|6000|http|helloworld.default.svc.cluster.local"

// grpcConn returns a gRPC client connection that runs over a tunnel to
// authority.
func (c *hboneClient) grpcConn(authority string) *grpc.ClientConn {
	c.mesh.t.Helper()
	cc, err := grpc.NewClient("passthrough:///"+authority, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return c.openTunnel(authority) }))
	testutil.NoError(c.mesh.t, err)
	c.mesh.t.Cleanup(func() { _ = cc.Close() })
	return cc
}

// grpcInteropApp starts gRPC's interop test server and returns a function that
// forwards a connection to that server.
func grpcInteropApp(t *testing.T) func(net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	s := grpc.NewServer()
	testgrpc.RegisterTestServiceServer(s, interop.NewTestServer())
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return func(c net.Conn) { // Relay the bytes to the server's socket.
		up, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(up, c)
			_ = up.(*net.TCPConn).CloseWrite()
		}()
		_, _ = io.Copy(c, up)
		_ = c.Close()
	}
}

// TestGRPCInterop runs gRPC's interop test cases through the proxy, using
// gRPC's own client and server. They cover unary calls, all kinds of streaming,
// metadata, status codes and cancellation.
func TestGRPCInterop(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, grpcInteropApp(t))
	m.setEndpoints(grpcClusterName, podV1IP+":6000")
	m.startWaypoint()
	cc := m.newHBONEClient("sleep").grpcConn(grpcServiceAddr)
	tc := testgrpc.NewTestServiceClient(cc)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// On failure, these functions print the reason to standard error and exit
	// the process.
	interop.DoEmptyUnaryCall(ctx, tc)
	interop.DoLargeUnaryCall(ctx, tc)
	interop.DoClientStreaming(ctx, tc)
	interop.DoServerStreaming(ctx, tc)
	interop.DoPingPong(ctx, tc)
	interop.DoEmptyStream(ctx, tc)
	// DoTimeoutOnSleepingServer is omitted. Both client and server watch its 1
	// ms deadline. If the server is faster, it resets the stream, which a proxy
	// must report as UNAVAILABLE.
	interop.DoCancelAfterBegin(ctx, tc)
	interop.DoCancelAfterFirstResponse(ctx, tc)
	interop.DoCustomMetadata(ctx, tc)
	interop.DoStatusCodeAndMessage(ctx, tc)
	interop.DoSpecialStatusMessage(ctx, tc)
	interop.DoUnimplementedMethod(ctx, cc)
}

// TestGRPCLocalReplies verifies that a denied gRPC request gets HTTP status 200
// with grpc-status 7 (PERMISSION_DENIED), and that an unreachable backend
// causes grpc-status 14 (UNAVAILABLE).
func TestGRPCLocalReplies(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t) // the sample policy denies POST
	m.setEndpoints(grpcClusterName, podV1IP+":6000")
	m.startWaypoint()
	tc := testgrpc.NewTestServiceClient(m.newHBONEClient("sleep").grpcConn(grpcServiceAddr))
	_, err := tc.EmptyCall(context.Background(), &testgrpc.Empty{})
	if status.Code(err) != codes.PermissionDenied || !strings.Contains(err.Error(), "RBAC: access denied") {
		t.Errorf(`EmptyCall() = %v, want PermissionDenied with "RBAC: access denied"`, err)
	}
	m.editMainListener(removeRBACFilters)
	testutil.Eventually(t, "UNAVAILABLE", func() error {
		// Nothing listens at the pod.
		_, err := tc.EmptyCall(context.Background(), &testgrpc.Empty{})
		if status.Code(err) != codes.Unavailable {
			return fmt.Errorf("dead backend: %w", err)
		}
		return nil
	})
}

// TestWebSocketUpgrade verifies that the proxy forwards a WebSocket handshake
// and then relays data in both directions until the client closes the
// connection.
func TestWebSocketUpgrade(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	left := make(chan struct{})
	echo := func(c net.Conn) {
		r := bufio.NewReader(c)
		req, err := http.ReadRequest(r)
		if err != nil || req.Header.Get("Upgrade") != "websocket" || req.Header.Get("Sec-Websocket-Key") != "k" {
			fmt.Fprint(c, "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
			return
		}
		fmt.Fprint(c,
			"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: "+
				"Upgrade\r\nSec-WebSocket-Accept: a\r\n\r\n")
		_, _ = io.Copy(c, r)
		_ = c.Close()
		close(left)
	}
	m.startHBONEPod(podV1IP, echo)
	m.setEndpoints("inbound-vip|5000|http|helloworld.default.svc.cluster.local", podV1IP+":5000")
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(conn,
		"GET /hello HTTP/1.1\r\nHost: helloworld:5000\r\nConnection: Upgrade\r\nUpgrade: "+
			"websocket\r\nSec-WebSocket-Key: k\r\n\r\n")
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, nil)
	testutil.NoError(t, err)
	_ = resp.Body.Close() // a 101 response has no body
	if want := http.StatusSwitchingProtocols; resp.StatusCode != want {
		t.Fatalf("status = %d, want %d", resp.StatusCode, want)
	}
	if got := resp.Header.Get("Upgrade"); got != "websocket" {
		t.Fatalf(`Upgrade = %q, want "websocket"`, got)
	}
	if got := resp.Header.Get("Sec-Websocket-Accept"); got != "a" {
		t.Fatalf(`Sec-Websocket-Accept = %q, want "a"`, got)
	}
	for i := range 5 {
		line := fmt.Sprintf("frame %d\n", i)
		_, err := io.WriteString(conn, line)
		testutil.NoError(t, err)
		if got, err := r.ReadString('\n'); got != line {
			t.Fatalf("echo = %q, %v, want %q", got, err, line)
		}
	}
	testutil.NoError(t, conn.CloseWrite())
	if _, err := r.ReadByte(); !errors.Is(err, io.EOF) {
		t.Errorf("ReadByte() after the close = %v, want EOF", err)
	}
	select {
	case <-left:
	case <-time.After(testutil.WaitLimit):
		t.Error("the backend's connection is still open after the client closed, want it closed")
	}
}

// TestServerHalfClosesWebSocket verifies that a server that closes its side of
// a WebSocket first, as RFC 6455, section 7.1.1 recommends, still receives the
// client's remaining data and a clean close.
func TestServerHalfClosesWebSocket(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	last := make(chan string, 1)
	m.startBackend(func(c net.Conn) {
		r := bufio.NewReader(c)
		if _, err := http.ReadRequest(r); err != nil {
			return // on a busy machine, the proxy probes the pod with an empty tunnel
		}
		fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\nclose")
		_ = c.(interface{ CloseWrite() error }).CloseWrite() // an error shows at the client
		b, err := io.ReadAll(r)
		last <- fmt.Sprintf("%s %v", b, err)
	})
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(conn, "GET /hello HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	if b, err := io.ReadAll(conn); err != nil || !strings.HasSuffix(string(b), "\r\n\r\nclose") {
		t.Fatalf(`ReadAll() = %q, %v, want the response headers followed by "close"`, b, err)
	}
	_, err = io.WriteString(conn, "closed")
	testutil.NoError(t, err)
	testutil.NoError(t, conn.CloseWrite())
	if got, want := <-last, "closed <nil>"; got != want {
		t.Errorf("the server got %q, want %q", got, want)
	}
}

func TestUnknownUpgradeIsRejected(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHelloPods()
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(conn, "GET /hello HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: irc\r\n\r\n")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusForbidden {
		t.Errorf("status = %d, want 403", resp.StatusCode)
	}
}

// TestDirectResponseWithoutBody verifies that a direct response with status 204
// has no body, even if the route configures one.
func TestDirectResponseWithoutBody(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		for _, v := range h.GetRouteConfig().GetVirtualHosts() {
			for _, r := range v.GetRoutes() {
				r.Action = &routev3.Route_DirectResponse{
					DirectResponse: &routev3.DirectResponseAction{Status: http.StatusNoContent,
						Body: &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: "a body"}}},
				}
			}
		}
	}))
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	for name, c := range map[string]*http.Client{
		"HTTP/1.1": c.http1Client(httpServiceAddr), "HTTP/2": c.http2Client(httpServiceAddr),
	} {
		resp, err := c.Get("http://helloworld:5000/hello")
		testutil.NoError(t, err)
		b, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close() // already read to the end
		if err != nil {
			t.Errorf("%s: reading the body: %v", name, err)
			continue
		}
		if resp.StatusCode != http.StatusNoContent {
			t.Errorf("%s: status = %d, want %d", name, resp.StatusCode, http.StatusNoContent)
		}
		if len(b) > 0 {
			t.Errorf("%s: body = %q, want none", name, b)
		}
		if got := resp.Header.Get("Content-Length"); got != "" {
			t.Errorf("%s: Content-Length = %q, want none", name, got)
		}
	}
}

// TestPipelinedResponsesArriveInOrder verifies that pipelined HTTP/1.1 requests
// get their responses in order.
func TestPipelinedResponsesArriveInOrder(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHelloPods()
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	const n = 20
	var all strings.Builder
	for i := range n {
		fmt.Fprintf(&all, "GET /hello/%d HTTP/1.1\r\nHost: helloworld\r\n\r\n", i)
	}
	_, err = io.WriteString(conn, all.String())
	testutil.NoError(t, err)
	r := bufio.NewReader(conn)
	for i := range n {
		resp, err := http.ReadResponse(r, nil)
		testutil.NoError(t, err)
		b, err := io.ReadAll(resp.Body)
		testutil.NoError(t, err)
		_ = resp.Body.Close()
		if !strings.Contains(string(b), fmt.Sprintf("GET /hello/%d\n", i)) {
			t.Fatalf("response %d = %q, want the echo of GET /hello/%v", i, b, i)
		}
	}
}

// TestUpstreamConnectionsAreReused verifies that upstream connections are
// reused, and that tunnels to the same pod share one HBONE connection.
func TestUpstreamConnectionsAreReused(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	p := m.startHBONEPod(podV1IP, httpConnHandler(helloHandler("v1")))
	m.setEndpoints("inbound-vip|5000|http|helloworld.default.svc.cluster.local", podV1IP+":5000")
	m.startWaypoint()
	client := m.newHBONEClient("sleep")
	c := client.singleTunnelClient(t)
	for range 50 {
		if s, _ := doRequest(t, c, "GET", "http://helloworld:5000/hello", ""); s != 200 {
			t.Fatalf("GET status = %v, want 200", s)
		}
	}
	if p.tunnelCount.Load() != 1 || p.connectionCount.Load() != 1 {
		t.Errorf("50 sequential requests used %d tunnels on %d connections, want 1 and 1",
			p.tunnelCount.Load(), p.connectionCount.Load())
	}
	c = client.http1Client(httpServiceAddr)
	var failed atomic.Int64
	done := make(chan struct{})
	for range 60 {
		go func() {
			defer func() { done <- struct{}{} }()
			if s, _ := doRequest(t, c, "GET", "http://helloworld:5000/hello", ""); s != 200 {
				failed.Add(1)
			}
		}()
	}
	for range 60 {
		<-done
	}
	if failed.Load() > 0 || p.connectionCount.Load() != 1 {
		t.Errorf("got %d failures and %d connections, want 0 and 1", failed.Load(), p.connectionCount.Load())
	}
}

// TestResponseHeadersDoNotWaitForBody verifies that response headers are
// forwarded before the body arrives. The body may be delayed for a long time,
// as with server-sent events or a watch.
func TestResponseHeadersDoNotWaitForBody(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	release := make(chan struct{})
	m.startHTTPBackend(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusOK)
		_ = http.NewResponseController(w).Flush() // an error shows at the client
		<-release
		fmt.Fprint(w, "an event")
	})
	m.startWaypoint()
	// The client has a timeout.
	resp, err := m.newHBONEClient("sleep").http1Client(httpServiceAddr).Get("http://helloworld:5000/hello")
	testutil.NoError(t, err)
	close(release)
	body, err := io.ReadAll(resp.Body)
	if err := errors.Join(err, resp.Body.Close()); err != nil || string(body) != "an event" {
		t.Errorf(`body = %q, %v, want "an event"`, body, err)
	}
}
