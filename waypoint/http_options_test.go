package waypoint_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	casev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/http/header_formatters/preserve_case/v3"
	upstreamv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// editClusterHTTP1Options applies edit to the HTTP/1.1 protocol options of the
// HTTP cluster.
func (m *fakeMeshEnvironment) editClusterHTTP1Options(
	edit func(*upstreamv3.HttpProtocolOptions, *corev3.Http1ProtocolOptions),
) {
	m.t.Helper()
	const name = httpClusterName
	const key = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
	var c clusterv3.Cluster
	m.getResource(name, &c)
	o, h1 := &upstreamv3.HttpProtocolOptions{}, &corev3.Http1ProtocolOptions{}
	if a := c.GetTypedExtensionProtocolOptions()[key]; a != nil {
		testutil.NoError(m.t, a.UnmarshalTo(o))
	}
	if o.CommonHttpProtocolOptions == nil {
		o.CommonHttpProtocolOptions = &corev3.HttpProtocolOptions{}
	}
	o.UpstreamProtocolOptions = &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_{
		ExplicitHttpConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig{
			ProtocolConfig: &upstreamv3.HttpProtocolOptions_ExplicitHttpConfig_HttpProtocolOptions{
				HttpProtocolOptions: h1,
			}},
	}
	edit(o, h1)
	a := testutil.Any(o)
	c.TypedExtensionProtocolOptions = map[string]*anypb.Any{key: a}
	m.ads.Set(&c)
}

// startRawResponsePod starts a pod that replies to each request with the
// literal bytes of response. The returned channel receives the first ten
// request header blocks.
func (m *fakeMeshEnvironment) startRawResponsePod(response string) <-chan string {
	heads := make(chan string, 10)
	m.startBackend(func(c net.Conn) {
		defer func() { _ = c.Close() }()
		r := bufio.NewReader(c)
		for {
			head, err := readRawHeaders(r)
			if err != nil {
				return
			}
			select {
			case heads <- head:
			default:
			}
			if _, err := io.WriteString(c, response); err != nil {
				return
			}
		}
	})
	return heads
}

// readRawHeaders reads an HTTP/1.1 start line and headers from r and returns
// them unparsed.
func readRawHeaders(r *bufio.Reader) (string, error) {
	var b strings.Builder
	for {
		line, err := r.ReadString('\n')
		b.WriteString(line)
		if err != nil || line == "\r\n" {
			return b.String(), err
		}
	}
}

// TestPreserveCaseKeepsHeaderSpelling verifies that preserve_case keeps the
// spelling of header names such as "X-FOO" and "X-bar" in both directions.
func TestPreserveCaseKeepsHeaderSpelling(t *testing.T) {
	t.Parallel()
	a := testutil.Any(&casev3.PreserveCaseFormatterConfig{})
	keep := &corev3.Http1ProtocolOptions_HeaderKeyFormat{
		HeaderFormat: &corev3.Http1ProtocolOptions_HeaderKeyFormat_StatefulFormatter{
			StatefulFormatter: &corev3.TypedExtensionConfig{Name: "preserve_case", TypedConfig: a}},
	}
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.HttpProtocolOptions = &corev3.Http1ProtocolOptions{HeaderKeyFormat: keep}
	}))
	m.editClusterHTTP1Options(
		func(_ *upstreamv3.HttpProtocolOptions, o *corev3.Http1ProtocolOptions) { o.HeaderKeyFormat = keep })
	heads := m.startRawResponsePod("HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX-bar: 1\r\n\r\n")
	m.startWaypoint()
	c, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(c, "GET /hello HTTP/1.1\r\nHOST: a\r\nX-FOO: 1\r\n\r\n")
	got, err := readRawHeaders(bufio.NewReader(c))
	testutil.NoError(t, err)
	// Forwarded headers keep their spelling, and added headers are lower case.
	for _, want := range []string{"\r\nX-bar: 1\r\n", "\r\nContent-Length: 0\r\n", "\r\nserver: "} {
		if !strings.Contains(got, want) {
			t.Errorf("response headers do not contain %q:\n%s", want, got)
		}
	}
	got = <-heads
	for _, want := range []string{"\r\nX-FOO: 1\r\n", "\r\nHOST: a\r\n", "\r\nx-request-id: "} {
		if !strings.Contains(got, want) {
			t.Errorf("request headers do not contain %q:\n%s", want, got)
		}
	}
}

// TestResponseHeaderLimits verifies that response headers have separate limits,
// and that a changed limit applies to the next request.
func TestResponseHeaderLimits(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startRawResponsePod("HTTP/1.1 200 OK\r\nContent-Length: 0\r\nX: " + strings.Repeat("x", 75<<10) +
		strings.Repeat("\r\ny: ", 90) + "\r\n\r\n")
	m.startWaypoint()
	c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	if status, _ := doRequest(t, c, "GET", "http://helloworld:5000/hello", ""); status != 200 {
		t.Errorf("status with 75 KiB of response headers = %d, want 200", status)
	}
	for _, limit := range []struct {
		fields uint32
		want   int
	}{{50, 502}, {200, 200}} {
		m.editClusterHTTP1Options(
			func(o *upstreamv3.HttpProtocolOptions, _ *corev3.Http1ProtocolOptions) {
				o.CommonHttpProtocolOptions.MaxHeadersCount = wrapperspb.UInt32(limit.fields)
			})
		testutil.Eventually(t, fmt.Sprintf("%d with %d fields", limit.want, limit.fields), func() error {
			if status, _ := doRequest(t, c, "GET", "http://helloworld:5000/hello", ""); status != limit.want {
				return errConditionNotMet
			}
			return nil
		})
	}
}

// TestSlowRequestGets408 verifies that a client that does not finish its
// request headers or body in time gets status 408 with "connection: close".
func TestSlowRequestGets408(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.RequestHeadersTimeout = durationpb.New(200 * time.Millisecond)
		h.RequestTimeout = durationpb.New(200 * time.Millisecond)
	}))
	m.startHelloPods()
	m.startWaypoint()
	for name, request := range map[string]string{
		"head":         "GET /hello HTTP/1.1\r\nHost: a\r\nX-Fo",
		"body":         "POST /hello HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\nhalf",
		"chunked body": "POST /hello HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n",
	} {
		t.Run(name, func(t *testing.T) {
			c, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
			testutil.NoError(t, err)
			fmt.Fprint(c, request)
			r := bufio.NewReader(c)
			head, err := readRawHeaders(r)
			if err != nil {
				t.Fatalf("reading the response headers: %v (read %q)", err, head)
			}
			if !strings.HasPrefix(head, "HTTP/1.1 408 ") {
				t.Fatalf("response = %q, want status 408", head)
			}
			if !strings.Contains(head, "\r\nconnection: close\r\n") {
				t.Fatalf("response = %q, want connection: close", head)
			}
			if body, err := io.ReadAll(r); err != nil || !strings.HasPrefix(string(body), "request ") {
				t.Errorf(`body = %q, %v, want the prefix "request "`, body, err)
			}
		})
	}
}

// TestIdleConnectionsAreClosed verifies that both downstream and upstream
// connections are closed after their idle_timeout.
func TestIdleConnectionsAreClosed(t *testing.T) {
	t.Parallel()
	// The requests must arrive within this time.
	const idle = 6 * time.Second
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.CommonHttpProtocolOptions = &corev3.HttpProtocolOptions{IdleTimeout: durationpb.New(idle)}
		h.DrainTimeout = durationpb.New(time.Millisecond)
	}))
	m.editClusterHTTP1Options(func(o *upstreamv3.HttpProtocolOptions, _ *corev3.Http1ProtocolOptions) {
		o.CommonHttpProtocolOptions.IdleTimeout = durationpb.New(time.Second)
	})
	closed := make(chan struct{})
	// A late second request gets a new connection, so this may be called twice.
	signalClosed := sync.OnceFunc(func() { close(closed) })
	m.startBackend(func(c net.Conn) {
		r := bufio.NewReader(c)
		for {
			if _, err := readRawHeaders(r); err != nil {
				break
			}
			// Fails only if the proxy has closed.
			_, _ = io.WriteString(c, "HTTP/1.1 204 OK\r\n\r\n")
		}
		_ = c.Close()
		signalClosed()
	})
	m.startWaypoint()
	c, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	r := bufio.NewReader(c)
	begin := time.Now()
	for range 2 {
		fmt.Fprint(c, "GET /hello HTTP/1.1\r\nHost: a\r\n\r\n")
		if head, err := readRawHeaders(r); err != nil || !strings.HasPrefix(head, "HTTP/1.1 204 ") {
			t.Fatalf("response = %q, %v, want 204", head, err)
		}
	}
	ended := make(chan error, 1)
	go func() {
		_, err := r.ReadByte()
		ended <- err
	}()
	awaitEvent(t, "the upstream connection to close", closed)
	select {
	case err := <-ended:
		if err != io.EOF || time.Since(begin) < idle {
			t.Errorf("the idle connection ended after %v with %v, want EOF after at least %v",
				time.Since(begin), err, idle)
		}
	case <-time.After(testutil.WaitLimit):
		t.Error("the idle client connection is still open, want it closed")
	}
}

// TestMirrorStreamsRequestBody verifies that a request body is mirrored as it
// arrives, and that a mirror that does not read the body does not block the
// original request.
func TestMirrorStreamsRequestBody(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts,
		editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
			for _, v := range h.GetRouteConfig().GetVirtualHosts() {
				for _, r := range v.GetRoutes() {
					if a := r.GetRoute(); a != nil {
						a.RequestMirrorPolicies = []*routev3.RouteAction_RequestMirrorPolicy{{Cluster: "mirror"}}
					}
				}
			}
		}))
	copies := make(chan string, 10)
	m.startNonHBONEPod("10.244.0.9:80", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/hello/stuck" {
			<-r.Context().Done()
			return
		}
		b, err := io.ReadAll(r.Body)
		copies <- fmt.Sprint(r.Host, " ", string(b), " ", err)
	}))
	m.ads.Set(&clusterv3.Cluster{Name: "mirror",
		ClusterDiscoveryType: &clusterv3.Cluster_Type{Type: clusterv3.Cluster_STATIC},
		LoadAssignment:       newLoadAssignment("mirror", "10.244.0.9", 80)})
	m.startHBONEPod(podV1IP,
		httpConnHandler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
		})))
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.startWaypoint()
	c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)

	body, send := io.Pipe()
	go func() {
		for _, part := range []string{"one ", "two ", "three"} {
			time.Sleep(20 * time.Millisecond)
			_, _ = io.WriteString(send, part) // an error also fails the request
		}
		_ = send.Close()
	}()
	resp, err := c.Post("http://helloworld:5000/hello", "", body)
	testutil.NoError(t, err)
	_ = resp.Body.Close()
	select {
	case got := <-copies:
		if got != "helloworld-shadow:5000 one two three <nil>" {
			t.Errorf("mirrored request = %q, want the whole body at helloworld-shadow:5000", got)
		}
	case <-time.After(testutil.WaitLimit):
		t.Fatal("timed out waiting for the mirrored request")
	}
	resp, err = c.Post("http://helloworld:5000/hello/stuck", "", io.LimitReader(bytePatternReader{}, 16<<20))
	testutil.NoError(t, err)
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("status of an upload with a stalled mirror = %s, want 200", resp.Status)
	}
}
