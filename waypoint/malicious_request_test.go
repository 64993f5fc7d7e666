package waypoint_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// TestUpgradeRouteUsesNormalizedPath verifies that the route is selected by the
// same normalized path that policies evaluate. This includes the check whether
// an upgrade is allowed, which runs before the filters. For example,
// "/ws/../hello" does not match the prefix "/ws".
func TestUpgradeRouteUsesNormalizedPath(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.UpgradeConfigs = nil
		vh := h.GetRouteConfig().GetVirtualHosts()[0]
		ws := proto.Clone(vh.GetRoutes()[0]).(*routev3.Route)
		ws.Match = &routev3.RouteMatch{PathSpecifier: &routev3.RouteMatch_Prefix{Prefix: "/ws"}}
		ws.GetRoute().UpgradeConfigs = []*routev3.RouteAction_UpgradeConfig{
			{UpgradeType: "websocket", Enabled: wrapperspb.Bool(true)},
		}
		vh.Routes = append([]*routev3.Route{ws}, vh.GetRoutes()...)
	}))
	m.startHelloPods()
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(conn, "GET /ws/../hello HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusForbidden {
		t.Errorf("status = %d, want 403, because the route of /ws must not allow an upgrade of /hello", resp.StatusCode)
	}
}

// dialHTTP2InsideTunnel opens a low-level HTTP/2 connection inside a new tunnel
// to authority. Tests use it to send requests that an ordinary client would not
// send.
func (c *hboneClient) dialHTTP2InsideTunnel(t *testing.T, authority string) *h2.Conn {
	t.Helper()
	raw, err := c.openTunnel(authority)
	testutil.NoError(t, err)
	conn := h2.NewClient(raw, h2.Options{})
	go func() { _ = conn.Serve() }()
	t.Cleanup(func() { conn.Close(nil) })
	return conn
}

// TestUnforwardableRequestGetsError verifies that a request whose headers
// cannot be written to the endpoint gets an error. The proxy must not wait for
// a response, because the endpoint never received the request.
func TestUnforwardableRequestGetsError(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHelloPods()
	m.setEndpoints("inbound-vip|6000|http|helloworld.default.svc.cluster.local", podV1IP+":6000")
	m.startWaypoint()
	c := m.newHBONEClient("sleep")

	t.Run("a path that is invalid in HTTP/1.1", func(t *testing.T) {
		s, err := c.dialHTTP2InsideTunnel(t, httpServiceAddr).Open()
		testutil.NoError(t, err)
		testutil.NoError(t, s.WriteHead(&message.Head{
			Method:    "GET",
			Scheme:    "http",
			Authority: "helloworld:5000",
			Path:      "/hello\xff",
		}, true))
		expectErrorStatusOrReset(t, s)
	})
	t.Run("an upgrade to an HTTP/2 endpoint without extended CONNECT", func(t *testing.T) {
		conn, err := c.openTunnel(grpcServiceAddr)
		testutil.NoError(t, err)
		fmt.Fprint(conn, "GET /hello HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		_ = conn.SetReadDeadline(time.Now().Add(testutil.WaitLimit))
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		testutil.NoError(t, err)
		defer func() { _ = resp.Body.Close() }()
		if resp.StatusCode < 400 {
			t.Errorf("status = %d, want 400 or higher", resp.StatusCode)
		}
	})
}

func expectErrorStatusOrReset(t *testing.T, s *h2.Stream) {
	t.Helper()
	timer := time.AfterFunc(testutil.WaitLimit, func() { s.Reset(message.Cancel) })
	defer timer.Stop()
	var h message.Head
	_, err := s.ReadHead(&h)
	var r *message.ResetError
	if errors.As(err, &r) && r.ResetByPeer {
		return
	}
	testutil.NoError(t, err)
	if h.Status < 400 {
		t.Errorf("status = %d, want 400 or higher", h.Status)
	}
}

// TestLeadingEmptyLineUsesHTTPChain verifies that a request preceded by an
// empty line is still detected as HTTP. HTTP servers skip the empty line, so
// HTTP policies and routes must apply to the request.
func TestLeadingEmptyLineUsesHTTPChain(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t)
	m.startHelloPods()
	m.startHBONEPod(podV1IP, httpConnHandler(helloHandler("v1")))
	m.setEndpoints("inbound-vip|7000|http|helloworld.default.svc.cluster.local", podV1IP+":7000")
	m.setEndpoints("inbound-vip|7000|tcp|helloworld.default.svc.cluster.local", podV1IP+":7000")
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(protocolSniffingServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(conn, "\r\nPOST /hello HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
	_ = conn.SetReadDeadline(time.Now().Add(testutil.WaitLimit))
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode != http.StatusForbidden || resp.Header.Get("Server") != "istio-envoy" {
		t.Errorf("status and server = %d, %q, want 403 from the HTTP chain", resp.StatusCode, resp.Header.Get("Server"))
	}
}

// TestRequestHeadersTimeout verifies that the proxy responds with 408 and
// closes the connection if the request headers take longer than
// request_headers_timeout. Idle time between two requests does not count toward
// the timeout.
func TestRequestHeadersTimeout(t *testing.T) {
	t.Parallel()
	// Complete headers arrive within this time, even on a busy machine.
	const timeout = time.Second
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.RequestHeadersTimeout = durationpb.New(timeout)
	}))
	m.startHelloPods()
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	r := bufio.NewReader(conn)
	for range 2 {
		fmt.Fprint(conn, "GET /hello HTTP/1.1\r\nHost: a\r\n\r\n")
		resp, err := http.ReadResponse(r, nil)
		testutil.NoError(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		_ = resp.Body.Close()
		testutil.NoError(t, err)
		time.Sleep(timeout + timeout/5)
	}
	fmt.Fprint(conn, "GET /hello HTTP/1.1\r\nHost: a\r\nX: ")
	type result struct {
		resp *http.Response
		err  error
	}
	ended := make(chan result, 1)
	go func() {
		resp, err := http.ReadResponse(r, nil)
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
		}
		ended <- result{resp, err}
	}()
	deadline := time.After(testutil.WaitLimit)
	for {
		select {
		case a := <-ended:
			testutil.NoError(t, a.err)
			if a.resp.StatusCode != http.StatusRequestTimeout || !a.resp.Close {
				t.Errorf("%d, close %v, want 408 and the connection's end", a.resp.StatusCode, a.resp.Close)
			}
			return
		case <-time.After(timeout / 10):
			fmt.Fprint(conn, "a") // keep the headers trickling in
		case <-deadline:
			t.Fatal("the request is still open, want a 408")
		}
	}
}
