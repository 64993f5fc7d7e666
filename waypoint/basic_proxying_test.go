package waypoint_test

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	"golang.org/x/net/http2"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
)

// These are the IP addresses and ports in the sample xDS configuration that the
// tests use. The configuration has one Service with four ports, a pod behind
// HBONE (podV1IP) and a plaintext pod (podV2IP).
const (
	sampleServiceIP             = "10.96.244.186"
	httpServiceAddr             = sampleServiceIP + ":5000"
	grpcServiceAddr             = sampleServiceIP + ":6000"
	protocolSniffingServiceAddr = sampleServiceIP + ":7000"
	tcpServiceAddr              = sampleServiceIP + ":9000"
	podV1IP                     = "10.244.0.2"
	podV2IP                     = "10.244.0.3"
)

// sampleConfig is parsed only once, because hundreds of tests use it. They must
// not modify it.
var sampleConfig = sync.OnceValue(func() []proto.Message {
	return adstest.ReadFiles("config/testdata/cds.json", "config/testdata/eds.json", "config/testdata/lds.json")
})

// newSampleMesh returns a test mesh with configuration recorded from a real
// istiod: a GET-only policy and an HTTPRoute for /hello. It applies each edit
// to the main_internal listener.
func newSampleMesh(t *testing.T, edit ...func(*listenerv3.Listener)) *fakeMeshEnvironment {
	m := newTestMesh(t)
	m.ads.Set(sampleConfig()...)
	if len(edit) > 0 {
		m.editMainListener(edit...)
	}
	return m
}

// editMainListener calls each of the given functions on the main_internal
// listener, and then pushes the modified listener to the waypoint.
func (m *fakeMeshEnvironment) editMainListener(edit ...func(*listenerv3.Listener)) {
	m.t.Helper()
	m.editListener("main_internal", edit...)
}

func (m *fakeMeshEnvironment) editListener(name string, edit ...func(*listenerv3.Listener)) {
	m.t.Helper()
	var l listenerv3.Listener
	m.getResource(name, &l)
	for _, e := range edit {
		e(&l)
	}
	m.ads.Set(&l)
}

// disableRouteTimeouts disables the timeouts of all routes in l. Transferring
// 100 MB takes longer than their 5 seconds under the race detector.
func disableRouteTimeouts(l *listenerv3.Listener) {
	for _, c := range l.GetFilterChains() {
		for _, f := range c.GetFilters() {
			var h hcmv3.HttpConnectionManager
			if !f.GetTypedConfig().MessageIs(&h) || f.GetTypedConfig().UnmarshalTo(&h) != nil {
				continue
			}
			for _, vh := range h.GetRouteConfig().GetVirtualHosts() {
				for _, r := range vh.GetRoutes() {
					if a := r.GetRoute(); a != nil {
						a.Timeout = durationpb.New(0)
					}
				}
			}
			if a, err := anypb.New(&h); err == nil {
				f.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
			}
		}
	}
}

// removeRBACFilters removes the HTTP and network RBAC filters from l.
func removeRBACFilters(l *listenerv3.Listener) {
	for _, c := range l.GetFilterChains() {
		var keep []*listenerv3.Filter
		for _, f := range c.GetFilters() {
			if f.GetName() == "envoy.filters.network.rbac" {
				continue
			}
			var h hcmv3.HttpConnectionManager
			if f.GetTypedConfig().MessageIs(&h) && f.GetTypedConfig().UnmarshalTo(&h) == nil {
				var filters []*hcmv3.HttpFilter
				for _, hf := range h.GetHttpFilters() {
					if hf.GetName() != "envoy.filters.http.rbac" {
						filters = append(filters, hf)
					}
				}
				h.HttpFilters = filters
				if a, err := anypb.New(&h); err == nil {
					f.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
				}
			}
			keep = append(keep, f)
		}
		c.Filters = keep
	}
}

func helloHandler(version string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		for _, h := range []string{
			"X-Request-Id", "X-Forwarded-Proto", "X-Forwarded-For", "X-Forwarded-Client-Cert", "X-Envoy-Original-Path",
		} {
			w.Header().Set("Seen-"+h, r.Header.Get(h))
		}
		fmt.Fprintf(w, "Hello version: %s, %s %s\n", version, r.Method, r.URL)
	}
}

func (m *fakeMeshEnvironment) startHelloPods() {
	m.startHBONEPod(podV1IP, httpConnHandler(helloHandler("v1")))
	m.startNonHBONEPod(podV2IP+":5000", helloHandler("v2"))
}

// TestPolicyAllowsOnlyGETRequests verifies an authorization policy that allows
// only GET. GET requests reach both backend pods, one over HBONE and one over
// plain TCP. All other methods are denied with the same response as in Envoy.
func TestPolicyAllowsOnlyGETRequests(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t)
	m.startHelloPods()
	m.startWaypoint()
	c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	seen := map[string]bool{}
	for range 40 {
		status, body := doRequest(t, c, "GET", "http://helloworld:5000/hello", "")
		if status != 200 || !strings.HasPrefix(body, "Hello version: v") {
			t.Fatalf("GET response = %d %q, want 200 with a greeting", status, body)
		}
		seen[body[:17]] = true
	}
	if len(seen) != 2 {
		t.Errorf("responding versions = %v, want both", seen)
	}
	for _, method := range []string{"POST", "PUT", "DELETE", "PATCH", "OPTIONS"} {
		status, body := doRequest(t, c, method, "http://helloworld:5000/hello", "x")
		if status != 403 || body != "RBAC: access denied" {
			t.Errorf(`%s response = %d %q, want 403 "RBAC: access denied"`, method, status, body)
		}
	}
	resp, err := c.Head("http://helloworld:5000/hello")
	testutil.NoError(t, err)
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusForbidden {
		t.Errorf("HEAD status = %d, want 403", resp.StatusCode)
	}
	if status, _ := doRequest(t, c, "GET", "http://helloworld:5000/nowhere", ""); status != 404 {
		t.Errorf("status without a route = %d, want 404", status)
	}
	if status, _ := doRequest(t, c, "POST", "http://helloworld:5000/nowhere", ""); status != 403 {
		t.Errorf("POST to a path without a route = %d, want 403 from the policy", status)
	}
}

func TestHeaderAndPathSanitizing(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t)
	m.startHelloPods()
	m.startWaypoint()
	c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	req, err := http.NewRequest(http.MethodGet, "http://helloworld:5000/hello/./a/../b?q=1", nil)
	testutil.NoError(t, err)
	req.Header.Set("X-Forwarded-Client-Cert", "By=liar")
	req.Header.Set("X-Envoy-Original-Path", "/shop/hello")
	resp, err := c.Do(req)
	testutil.NoError(t, err)
	body, err := io.ReadAll(resp.Body)
	testutil.NoError(t, err)
	_ = resp.Body.Close()
	if !strings.HasSuffix(string(body), "GET /hello/b?q=1\n") {
		t.Errorf("response = %q, want the normalized path /hello/b?q=1", body)
	}
	for h, want := range map[string]string{"Server": "istio-envoy", "Seen-X-Forwarded-Proto": "http",
		"Seen-X-Forwarded-For":         "",
		"Seen-X-Forwarded-Client-Cert": "", "Seen-X-Envoy-Original-Path": "/shop/hello",
		"X-Envoy-Decorator-Operation": "helloworld.default.svc.cluster.local:5000/*"} {
		if got := resp.Header.Get(h); got != want {
			t.Errorf("header %s = %q, want %q", h, got, want)
		}
	}
	for _, h := range []string{"Date", "X-Envoy-Upstream-Service-Time", "Seen-X-Request-Id"} {
		if resp.Header.Get(h) == "" {
			t.Errorf("header %s is missing", h)
		}
	}
}

// TestConnectToUnknownDestinationFails verifies that a CONNECT request without
// a matching destination fails in one of Envoy's two ways: with status 503, or
// with a reset after status 200.
func TestConnectToUnknownDestinationFails(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t)
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	for _, authority := range []string{
		"10.1.2.3:5000", "helloworld.default.svc:5000", "10.1.2.3", "10.1.2.3:http", "[::ffff:10.96.244.186]:5000",
	} {
		_, err := c.openTunnel(authority)
		if !errors.Is(err, hbonepeer.StatusError(503)) {
			t.Errorf("CONNECT %s error = %v, want status 503", authority, err)
		}
	}
	// These are sniffed first, and then no filter chain matches.
	for _, authority := range []string{sampleServiceIP + ":1", sampleServiceIP + ":0"} {
		conn, err := c.openTunnel(authority)
		if err != nil {
			t.Errorf("CONNECT %s failed: %v", authority, err)
			continue
		}
		_, err = io.WriteString(conn, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		testutil.NoError(t, err)
		_, err = conn.Read(make([]byte, 1))
		var reset *hbonepeer.ResetError
		if !errors.As(err, &reset) || reset.Code != http2.ErrCodeConnect {
			t.Errorf("Read() from %s: error = %v, want a reset with CONNECT_ERROR", authority, err)
		}
	}
	// ztunnel sends only CONNECT, so this request needs another client.
	plain := h2.NewClient(m.dialTLS("sleep", *m.hboneAddr.Load()), h2.Options{})
	go func() { _ = plain.Serve() }()
	defer plain.Close(nil)
	s, err := plain.Open()
	testutil.NoError(t, err)
	testutil.NoError(t, s.WriteHead(&message.Head{Method: "GET", Scheme: "https", Authority: "a", Path: "/"}, true))
	var h message.Head
	_, err = s.ReadHead(&h)
	testutil.NoError(t, err)
	if h.Status != 404 {
		t.Errorf("status of a request other than CONNECT = %d, want 404", h.Status)
	}
}

// TestServerFirstProtocolIsProxied verifies that the client of a TCP port
// receives the greeting of a server-first protocol, and that half-closes are
// propagated in order.
func TestServerFirstProtocolIsProxied(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, serveServerFirstProtocol)
	m.mapPodAddrToLoopback(podV2IP+":9000", acceptAll(t, serveServerFirstProtocol))
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	for range 8 {
		conn, err := c.openTunnel(tcpServiceAddr)
		testutil.NoError(t, err)
		r := bufio.NewReader(conn)
		line, err := r.ReadString('\n')
		testutil.NoError(t, err)
		if line != "220 who are you?\n" {
			t.Fatalf(`greeting = %q, want "220 who are you?"`, line)
		}
		_, err = io.WriteString(conn, "me\n")
		testutil.NoError(t, err)
		testutil.NoError(t, conn.CloseWrite())
		rest, err := io.ReadAll(r)
		testutil.NoError(t, err)
		if string(rest) != "hello me\nbye\n" {
			t.Fatalf(`rest of the session = %q, want "hello me" and "bye"`, rest)
		}
	}
}

// serveServerFirstProtocol implements a server-first protocol on c. It sends a
// greeting, replies to each line, and sends "bye" when the client closes its
// side.
func serveServerFirstProtocol(c net.Conn) {
	fmt.Fprint(c, "220 who are you?\n")
	r := bufio.NewReader(c)
	for {
		line, err := r.ReadString('\n')
		if err != nil {
			break
		}
		fmt.Fprint(c, "hello "+line)
	}
	fmt.Fprint(c, "bye\n")
	_ = c.Close()
}

// TestDeniedTCPNeverReachesBackend verifies that a denied TCP session opens no
// upstream connection. For a policy with only HTTP rules, istiod gives the TCP
// chain an empty ALLOW policy, which denies all clients.
func TestDeniedTCPNeverReachesBackend(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t)
	p := m.startHBONEPod(podV1IP, serveServerFirstProtocol)
	m.startWaypoint()
	// The reset follows the 200 so closely that the client may see either one.
	if conn, err := m.newHBONEClient("sleep").openTunnel(tcpServiceAddr); err == nil {
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			t.Error("Read() on a denied session returned data, want an error")
		}
	}
	if n := p.tunnelCount.Load(); n != 0 {
		t.Errorf("the backend got %d tunnels, want 0", n)
	}
}

// TestProtocolSniffingSelectsHTTPOrTCP verifies that a port without a declared
// protocol serves HTTP clients as HTTP and all other clients as TCP.
func TestProtocolSniffingSelectsHTTPOrTCP(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, func(c net.Conn) {
		r := bufio.NewReader(c)
		b, err := r.Peek(4)
		if err != nil {
			return
		}
		if string(b) == "ping" {
			fmt.Fprint(c, "pong")
			_ = c.Close()
			return
		}
		httpConnHandler(helloHandler("v1"))(&peekedConn{c, r})
	})
	for _, p := range []string{"http", "tcp"} {
		m.setEndpoints("inbound-vip|7000|"+p+"|helloworld.default.svc.cluster.local", podV1IP+":7000")
	}
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	status, body := doRequest(t, c.http1Client(protocolSniffingServiceAddr), "GET", "http://helloworld:7000/x",
		"")
	if status != 200 || !strings.Contains(body, "GET /x") {
		t.Errorf("HTTP/1.1 response = %d %q, want 200 with the echoed request", status, body)
	}
	if status, body := doRequest(t, c.http2Client(protocolSniffingServiceAddr), "GET", "http://helloworld:7000/x",
		""); status != 200 ||
		!strings.Contains(body, "GET /x") {
		t.Errorf("HTTP/2 response = %d %q, want 200 with the echoed request", status, body)
	}
	for range 4 {
		conn, err := c.openTunnel(protocolSniffingServiceAddr)
		testutil.NoError(t, err)
		_, err = io.WriteString(conn, "ping")
		testutil.NoError(t, err)
		if b, _ := io.ReadAll(conn); string(b) != "pong" {
			t.Errorf(`TCP reply = %q, want "pong"`, b)
		}
	}
}

type peekedConn struct {
	net.Conn
	r *bufio.Reader
}

func (p *peekedConn) Read(b []byte) (int, error) { return p.r.Read(b) }

// TestPolicyChangeAppliesToNextRequest verifies that a changed policy applies
// to the next request on a keep-alive connection.
func TestPolicyChangeAppliesToNextRequest(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t)
	m.startHelloPods()
	m.startWaypoint()
	c := m.newHBONEClient("sleep").singleTunnelClient(t)
	post := func() int {
		s, _ := doRequest(t, c, "POST", "http://helloworld:5000/hello", "")
		return s
	}
	if s := post(); s != 403 {
		t.Fatalf("POST status before the policy change = %d, want 403", s)
	}
	m.pushConfigAndWait(t, func() { m.editMainListener(removeRBACFilters) })
	if s := post(); s != 200 {
		t.Errorf("POST status after the policy change = %d, want 200", s)
	}
}

// TestLargeBodiesArriveIntact verifies that 100 MB bodies arrive intact in both
// directions.
func TestLargeBodiesArriveIntact(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	size := int64(100 << 20)
	if testing.Short() {
		size = 16 << 20 // four times the largest window
	}
	h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			sum := sha256.New()
			n, _ := io.Copy(sum, r.Body)
			fmt.Fprintf(w, "%d %x", n, sum.Sum(nil))
			return
		}
		_, _ = io.CopyN(w, bytePatternReader{}, size)
	})
	m.startHBONEPod(podV1IP, httpConnHandler(h))
	m.startNonHBONEPod(podV2IP+":5000", h)
	m.startWaypoint()
	c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	c.Timeout = time.Minute
	sum := sha256.New()
	_, err := io.CopyN(sum, bytePatternReader{}, size)
	testutil.NoError(t, err)
	want := fmt.Sprintf("%d %x", size, sum.Sum(nil))
	for range 2 {
		resp, err := c.Post("http://helloworld:5000/hello", "application/octet-stream",
			io.LimitReader(bytePatternReader{}, size))
		testutil.NoError(t, err)
		got, err := io.ReadAll(resp.Body)
		testutil.NoError(t, err)
		_ = resp.Body.Close()
		if string(got) != want {
			t.Errorf("upload: %s, want %s", got, want)
		}
		resp, err = c.Get("http://helloworld:5000/hello")
		testutil.NoError(t, err)
		down := sha256.New()
		n, err := io.Copy(down, resp.Body)
		testutil.NoError(t, err)
		_ = resp.Body.Close()
		if got := fmt.Sprintf("%d %x", n, down.Sum(nil)); got != want {
			t.Errorf("download: %s, want %s", got, want)
		}
	}
}

// A bytePatternReader is an io.Reader that endlessly repeats a fixed block of
// varying bytes. Tests use it to generate large bodies.
type bytePatternReader struct{}

// repeatingBodyPattern is the data that a bytePatternReader repeats.
var repeatingBodyPattern = func() (b [32 << 10]byte) {
	for i := range b {
		b[i] = byte(i * 7)
	}
	return b
}()

func (bytePatternReader) Read(p []byte) (int, error) { return copy(p, repeatingBodyPattern[:]), nil }

// TestPolicyChangeEndsTCPSession verifies that an open TCP session is reset
// when a new policy denies it. Envoy would keep the session open.
func TestPolicyChangeEndsTCPSession(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, serveServerFirstProtocol)
	m.setEndpoints("inbound-vip|9000|tcp|helloworld.default.svc.cluster.local", podV1IP+":9000")
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(tcpServiceAddr)
	testutil.NoError(t, err)
	r := bufio.NewReader(conn)
	if line, err := r.ReadString('\n'); line != "220 who are you?\n" {
		t.Fatalf(`greeting = %q, %v, want "220 who are you?"`, line, err)
	}
	m.ads.Set(adstest.ReadFiles("config/testdata/lds.json")...) // restores the policy
	ended := make(chan error, 1)
	go func() {
		_, err := r.ReadByte()
		ended <- err
	}()
	select {
	case err := <-ended:
		if _, ok := errors.AsType[*hbonepeer.ResetError](err); !ok {
			t.Errorf("the session ended with %v, want a reset", err)
		}
	case <-time.After(testutil.WaitLimit):
		t.Error("the session is still open after the policy change, want it reset")
	}
}
