package waypoint_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	extprocv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_proc/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"golang.org/x/net/http2"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
)

const (
	httpFilterChainName = "inbound-vip|5000|http|helloworld.default.svc.cluster.local"
	httpClusterName     = httpFilterChainName
)

// editHTTPConnManager returns a function that modifies a listener. That
// function calls the argument edit on the HTTP connection manager of the filter
// chain named httpFilterChainName.
func editHTTPConnManager(edit func(*hcmv3.HttpConnectionManager)) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		for _, c := range l.GetFilterChains() {
			if c.GetName() != httpFilterChainName {
				continue
			}
			for _, f := range c.GetFilters() {
				var h hcmv3.HttpConnectionManager
				if !f.GetTypedConfig().MessageIs(&h) || f.GetTypedConfig().UnmarshalTo(&h) != nil {
					continue
				}
				edit(&h)
				if a, err := anypb.New(&h); err == nil {
					f.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
				}
			}
		}
	}
}

func (m *fakeMeshEnvironment) waitForNACK(t *testing.T, words ...string) {
	t.Helper()
	testutil.Eventually(t, "a NACK with "+strings.Join(words, ", "), func() error {
		for len(m.ads.NACKs) > 0 {
			m.nacks = append(m.nacks, <-m.ads.NACKs)
		}
		for _, n := range m.nacks {
			all := true
			for _, w := range words {
				all = all && strings.Contains(n, w)
			}
			if all {
				return nil
			}
		}
		return fmt.Errorf("nacks: %q", m.nacks)
	})
}

// TestInvalidResourceAffectsOnlyItsService verifies that an error in one
// resource is reported with the resource's name and field, and that the other
// services keep working.
func TestInvalidResourceAffectsOnlyItsService(t *testing.T) {
	t.Parallel()
	healthy := func(t *testing.T, m *fakeMeshEnvironment) {
		t.Helper()
		conn, err := m.newHBONEClient("sleep").openTunnel(tcpServiceAddr)
		testutil.NoError(t, err)
		defer func() { _ = conn.Close() }()
		if line, err := bufio.NewReader(conn).ReadString('\n'); line != "220 who are you?\n" {
			t.Errorf("greeting of the TCP service = %q, %v, want 220", line, err)
		}
	}
	start := func(t *testing.T, edit ...func(*listenerv3.Listener)) *fakeMeshEnvironment {
		m := newSampleMesh(t, append(edit, removeRBACFilters)...)
		m.startHBONEPod(podV1IP, serveServerFirstProtocol)
		m.setEndpoints("inbound-vip|9000|tcp|helloworld.default.svc.cluster.local", podV1IP+":9000")
		m.startWaypoint()
		return m
	}
	get := func(t *testing.T, m *fakeMeshEnvironment) (int, string) {
		return doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), "GET",
			"http://helloworld:5000/hello", "")
	}

	t.Run("unknown filter", func(t *testing.T) {
		m := start(t, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			processor := testutil.Any(&extprocv3.ExternalProcessor{})
			h.HttpFilters = append([]*hcmv3.HttpFilter{
				{Name: "my.processor", ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: processor}},
			}, h.HttpFilters...)
		}))
		if s, body := get(t, m); s != 500 || !strings.Contains(body, "does not support the configuration") {
			t.Errorf("response with an unknown filter = %d %q, want 500 for unsupported configuration", s, body)
		}
		found := false
		for _, r := range m.server.ConfigReport().FailClosedResources {
			found = found ||
				(strings.Contains(r.KindAndName, httpFilterChainName) && strings.Contains(r.Reason, "my.processor"))
		}
		if !found {
			t.Errorf("fail-closed resources = %v, want the invalid one listed",
				m.server.ConfigReport().FailClosedResources)
		}
		healthy(t, m)
	})

	t.Run("broken regex", func(t *testing.T) {
		m := start(t)
		m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			h.GetRouteConfig().VirtualHosts[0].Routes[0].Match = &routev3.RouteMatch{
				PathSpecifier: &routev3.RouteMatch_SafeRegex{SafeRegex: &matcherv3.RegexMatcher{Regex: "(["}}}
		}))
		m.waitForNACK(t, "main_internal", "regex")
		healthy(t, m)
	})

	t.Run("invalid address", func(t *testing.T) {
		m := start(t)
		m.ads.Set(&clusterv3.Cluster{Name: "bad",
			ClusterDiscoveryType: &clusterv3.Cluster_Type{Type: clusterv3.Cluster_STATIC},
			LoadAssignment:       newLoadAssignment("bad", "300.1.2.3", 80)})
		m.waitForNACK(t, "bad", "address")
		healthy(t, m)
	})

	t.Run("truncated protobuf", func(t *testing.T) {
		m := start(t)
		whole := m.ads.Get(xdsclient.TypeCluster, httpClusterName).GetValue()
		m.ads.SetResources(adstest.PackBytes(xdsclient.TypeCluster, httpClusterName, whole[:len(whole)-3]))
		m.waitForNACK(t, httpClusterName)
		healthy(t, m)
		// The previous cluster is still active. Its pod responds, but not with
		// HTTP.
		if s, _ := get(t, m); s != 502 {
			t.Errorf("GET status = %d, want 502", s)
		}
	})
}

// TestMalformedRequestsNeverReachBackend verifies that malformed requests get
// an error response and never reach the backend.
func TestMalformedRequestsNeverReachBackend(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	var reached atomic.Int64
	m.startHBONEPod(podV1IP,
		httpConnHandler(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { reached.Add(1) })))
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	for name, tc := range map[string]struct {
		raw  string
		want int
	}{
		"CL and TE": {
			"POST /hello HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400,
		},
		"two CL": {
			"POST /hello HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\nabc", 400,
		},
		"TE gzip":             {"POST /hello HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip\r\n\r\n", 501},
		"bare LF":             {"GET /hello HTTP/1.1\nHost: a\n\n", 400},
		"obs-fold":            {"GET /hello HTTP/1.1\r\nHost: a\r\nX: a\r\n b\r\n\r\n", 400},
		"space before colon":  {"GET /hello HTTP/1.1\r\nHost: a\r\nX : a\r\n\r\n", 400},
		"two hosts":           {"GET /hello HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400},
		"NUL":                 {"GET /hello HTTP/1.1\r\nHost: a\r\nX: a\x00b\r\n\r\n", 400},
		"HTTP/1.0":            {"GET /hello HTTP/1.0\r\nHost: a\r\n\r\n", 426},
		"encoded NUL in path": {"GET /hello%00 HTTP/1.1\r\nHost: a\r\n\r\n", 400},
		"no host":             {"GET /hello HTTP/1.1\r\n\r\n", 400},
		"too large": {
			"GET /hello HTTP/1.1\r\nHost: a\r\nX: " + strings.Repeat("a", 70<<10) + "\r\n\r\n", 431,
		},
	} {
		conn, err := c.openTunnel(httpServiceAddr)
		testutil.NoError(t, err)
		// The proxy may respond and reset the tunnel before a large request is written.
		_, _ = io.WriteString(conn, tc.raw)
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Errorf("%s: reading the response: %v", name, err)
			continue
		}
		_ = resp.Body.Close()
		if resp.StatusCode != tc.want {
			t.Errorf("%s: status = %d, want %d", name, resp.StatusCode, tc.want)
		}
		_ = conn.Close()
	}
	if n := reached.Load(); n != 0 {
		t.Errorf("%d malformed requests reached the backend, want 0", n)
	}
}

// startChunkedUpload starts the waypoint and a pod, and sends the first chunk
// of a request body. It returns the tunnel once the pod has received the
// request.
func (m *fakeMeshEnvironment) startChunkedUpload(t *testing.T) hbonepeer.Tunnel {
	t.Helper()
	var forwarded atomic.Bool
	m.startHTTPBackend(func(_ http.ResponseWriter, r *http.Request) {
		forwarded.Store(true)
		_, _ = io.Copy(io.Discard, r.Body)
	})
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	_, err = io.WriteString(conn, "POST /hello HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n")
	testutil.NoError(t, err)
	testutil.WaitFor(t, "the request to reach the pod", forwarded.Load)
	return conn
}

// TestMalformedRequestBodyGets400 verifies that a framing error in the middle
// of a request body gets status 400, even though the request has already been
// forwarded.
func TestMalformedRequestBodyGets400(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	conn := m.startChunkedUpload(t)
	_, err := io.WriteString(conn, "zz\r\n")
	testutil.NoError(t, err)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	testutil.NoError(t, err)
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusBadRequest {
		t.Errorf("status = %d, want 400", resp.StatusCode)
	}
}

// TestTruncatedRequestCountsAsClientDisconnect verifies that a client that
// closes its connection in the middle of a request is treated as disconnected.
// It gets no response, and the endpoint is not blamed.
func TestTruncatedRequestCountsAsClientDisconnect(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	conn := m.startChunkedUpload(t)
	testutil.NoError(t, conn.CloseWrite())
	if b, _ := io.ReadAll(conn); len(b) > 0 {
		t.Errorf("the client received %q, want no response", b)
	}
}

// TestBackendFailureIsRetriedOrReported verifies the handling of a backend that
// fails before it responds. The proxy retries the request if nothing was sent,
// and otherwise sends a local reply.
func TestBackendFailureIsRetriedOrReported(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		// With istiod's value of 5, one retry in 64 picks the dead endpoint again.
		route := h.GetRouteConfig().GetVirtualHosts()[0].GetRoutes()[0].GetRoute()
		route.RetryPolicy.HostSelectionRetryMaxAttempts = 64
	}))
	m.setEndpoints(httpClusterName, podV1IP+":5000") // no pod listens there yet
	m.startWaypoint()
	c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	s, body := doRequest(t, c, "GET", "http://helloworld:5000/hello", "")
	if s != 503 ||
		!strings.HasPrefix(body,
			"upstream connect error or disconnect/reset before headers. retried and the latest reset reason: "+
				"remote connection failure") {
		t.Errorf("response without endpoints listening = %d %q, want 503 for a connection failure", s, body)
	}

	var broken atomic.Int64
	m.startHBONEPod(podV1IP, func(c net.Conn) {
		if r, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			_, _ = io.Copy(io.Discard, r.Body) // otherwise Close resets the connection
			broken.Add(1)
			_ = c.Close()
		}
	})
	if s, body := doRequest(t, c, "POST", "http://helloworld:5000/hello", "x"); s != 503 ||
		!strings.Contains(body, "connection termination") {
		t.Errorf("response after the backend closed = %d %q, want 503 for connection termination", s, body)
	}
	if n := broken.Load(); n != 1 {
		t.Errorf("a possibly processed request was sent %d times, want 1", n)
	}

	// If one of two endpoints is down, clients see no errors.
	m.startHBONEPod(podV2IP, httpConnHandler(helloHandler("v2")))
	m.setEndpoints(httpClusterName, "10.244.0.99:5000", podV2IP+":5000")
	testutil.Eventually(t, "both endpoints to be added", func() error {
		if n := len(m.server.Clusters().Get(httpClusterName).Hosts()); n != 2 {
			return fmt.Errorf("got %d endpoints, want 2", n)
		}
		return nil
	})
	for range 20 {
		if s, body := doRequest(t, c, "POST", "http://helloworld:5000/hello", "x"); s != 200 {
			t.Fatalf("response with one dead endpoint = %d %q, want 200", s, body)
		}
	}
}

// TestTruncatedResponseIsVisibleToClient verifies that a response that the
// upstream cuts short does not look complete to the client.
func TestTruncatedResponseIsVisibleToClient(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startBackend(func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n")
			_ = c.Close()
		}
	})
	m.startWaypoint()
	resp, err := m.newHBONEClient("sleep").http1Client(httpServiceAddr).Get("http://helloworld:5000/hello")
	if err != nil {
		return // the reset arrived before the headers
	}
	defer func() { _ = resp.Body.Close() }()
	if b, err := io.ReadAll(resp.Body); err == nil {
		t.Errorf("ReadAll() of a truncated body = %q, nil, want an error", b)
	}
}

// TestRouteTimeout verifies that a route's timeout is enforced and that a
// client cannot override it with a header.
func TestRouteTimeout(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, func(l *listenerv3.Listener) {
		removeRBACFilters(l)
		editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			for _, v := range h.GetRouteConfig().GetVirtualHosts() {
				for _, r := range v.GetRoutes() {
					r.GetRoute().Timeout = durationpb.New(200 * time.Millisecond)
				}
			}
		})(l)
	})
	m.startHBONEPod(podV1IP,
		httpConnHandler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })))
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.startWaypoint()
	req, err := http.NewRequest(http.MethodGet, "http://helloworld:5000/hello", nil)
	testutil.NoError(t, err)
	req.Header.Set("X-Envoy-Upstream-Rq-Timeout-Ms", "3600000")
	resp, err := m.newHBONEClient("sleep").http1Client(httpServiceAddr).Do(req)
	testutil.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	b, _ := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusGatewayTimeout || string(b) != "upstream request timeout" {
		t.Errorf(`response = %d %q, want 504 "upstream request timeout"`, resp.StatusCode, b)
	}
}

// TestClientResetCancelsUpstream verifies that the upstream request is canceled
// when the client resets its tunnel.
func TestClientResetCancelsUpstream(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	began, ended := make(chan struct{}), make(chan struct{})
	m.startHTTPBackend(func(_ http.ResponseWriter, r *http.Request) {
		close(began)
		<-r.Context().Done()
		close(ended)
	})
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(conn, "GET /hello HTTP/1.1\r\nHost: a\r\n\r\n")
	<-began
	conn.Reset(http2.ErrCodeCancel)
	select {
	case <-ended:
	case <-time.After(testutil.WaitLimit):
		t.Error("the backend's request is still running after the client's reset, want it canceled")
	}
}

func newLoadAssignment(name, addr string, port uint32) *endpointv3.ClusterLoadAssignment {
	return &endpointv3.ClusterLoadAssignment{ClusterName: name,
		Endpoints: []*endpointv3.LocalityLbEndpoints{{LbEndpoints: []*endpointv3.LbEndpoint{{
			HostIdentifier: &endpointv3.LbEndpoint_Endpoint{
				Endpoint: &endpointv3.Endpoint{
					Address: &corev3.Address{
						Address: &corev3.Address_SocketAddress{SocketAddress: &corev3.SocketAddress{
							Address:       addr,
							PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: port},
						}},
					},
				},
			},
		}}}}}
}
