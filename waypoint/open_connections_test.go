package waypoint_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	httprbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	networkrbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// The tests in this file push a configuration while connections are open.
// Existing traffic may continue only if the new configuration would also admit
// it.

// pushConfigAndWait calls edit, which must change the configuration, and waits
// until all of its changes are active.
func (m *fakeMeshEnvironment) pushConfigAndWait(t *testing.T, edit func()) {
	t.Helper()
	before := m.waitForConfigAfter(t, 0)
	edit()
	m.waitForConfigAfter(t, before)
}

// waitForConfigAfter waits until the active configuration is newer than version
// and no update is on its way, and returns its version. A new version alone is
// not enough, because it may have only some of the published resources.
func (m *fakeMeshEnvironment) waitForConfigAfter(t *testing.T, version uint64) (active uint64) {
	t.Helper()
	testutil.Eventually(t, "the new configuration", func() error {
		if !m.ads.AllResponsesAcknowledged() {
			return errors.New("the proxy has not answered every response")
		}
		if !m.server.ConfigSettled() {
			return errors.New("an update is not active yet")
		}
		active = m.server.CompiledConfig().Version
		if active <= version {
			return fmt.Errorf("version %d is still active", active)
		}
		return nil
	})
	return active
}

// denyRules returns RBAC rules that deny requests for path. If path is empty,
// the rules deny all requests and connections.
func denyRules(path string) *rbacv3.RBAC {
	what := &rbacv3.Permission{Rule: &rbacv3.Permission_Any{Any: true}}
	if path != "" {
		what.Rule = &rbacv3.Permission_UrlPath{UrlPath: &matcherv3.PathMatcher{Rule: &matcherv3.PathMatcher_Path{
			Path: &matcherv3.StringMatcher{MatchPattern: &matcherv3.StringMatcher_Exact{Exact: path}}}}}
	}
	return &rbacv3.RBAC{
		Action: rbacv3.RBAC_DENY,
		Policies: map[string]*rbacv3.Policy{"no": {
			Permissions: []*rbacv3.Permission{what},
			Principals:  []*rbacv3.Principal{{Identifier: &rbacv3.Principal_Any{Any: true}}}}},
	}
}

// withDenyPolicyForPath returns a function that modifies a listener so that
// every HTTP connection manager denies requests for the given path.
func withDenyPolicyForPath(t *testing.T, path string) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		for _, c := range l.GetFilterChains() {
			for _, f := range c.GetFilters() {
				var h hcmv3.HttpConnectionManager
				if !f.GetTypedConfig().MessageIs(&h) || f.GetTypedConfig().UnmarshalTo(&h) != nil {
					continue
				}
				h.HttpFilters = append([]*hcmv3.HttpFilter{
					httpFilter(t, "deny", &httprbacv3.RBAC{Rules: denyRules(path)}),
				}, h.HttpFilters...)
				a := testutil.Any(&h)
				f.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
			}
		}
	}
}

// listenerEditDenyingConnections returns a function that modifies a listener so
// that it denies all connections, including those to HTTP filter chains.
func listenerEditDenyingConnections() func(*listenerv3.Listener) {
	a := testutil.Any(&networkrbacv3.RBAC{StatPrefix: "tcp.", Rules: denyRules("")})
	return func(l *listenerv3.Listener) {
		for _, c := range l.GetFilterChains() {
			c.Filters = append([]*listenerv3.Filter{
				{Name: "deny", ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: a}},
			}, c.GetFilters()...)
		}
	}
}

// withSampleServiceRemoved returns a function that removes the sample Service
// from a listener, by replacing the Service's virtual IP with another address.
func withSampleServiceRemoved(t *testing.T) func(*listenerv3.Listener) {
	return func(l *listenerv3.Listener) {
		b, err := protojson.Marshal(l)
		testutil.NoError(t, err)
		testutil.NoError(t, protojson.Unmarshal(bytes.ReplaceAll(b, []byte(sampleServiceIP), []byte("10.96.0.99")), l))
	}
}

// serveEndlessEcho serves requests that last until the client ends them. It
// echoes the data of a WebSocket, and streams any other request's body back as
// the response body.
func serveEndlessEcho(w http.ResponseWriter, r *http.Request) {
	c := http.NewResponseController(w)
	if r.Header.Get("Upgrade") != "" {
		conn, _, err := c.Hijack()
		if err != nil {
			return
		}
		_, _ = io.WriteString(conn,
			"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
		_, _ = io.Copy(conn, conn)
		_ = conn.Close()
		return
	}
	_ = c.EnableFullDuplex()
	w.WriteHeader(http.StatusOK)
	_ = c.Flush()
	_, _ = io.Copy(flushingWriter{w, c}, r.Body)
	<-r.Context().Done()
}

type flushingWriter struct {
	io.Writer
	controller *http.ResponseController
}

func (f flushingWriter) Write(p []byte) (int, error) {
	n, err := f.Writer.Write(p)
	_ = f.controller.Flush()
	return n, err
}

// An echoStream is a long-lived request that returns the data that the client
// writes.
type echoStream struct {
	writer io.Writer
	reader io.Reader
}

func (s echoStream) checkEcho(t *testing.T) {
	t.Helper()
	b := make([]byte, 4)
	_, err := io.WriteString(s.writer, "tick")
	testutil.NoError(t, err)
	_, err = io.ReadFull(s.reader, b)
	testutil.NoError(t, err)
}

// openWebSocket opens a WebSocket to path inside a new tunnel.
func (c *hboneClient) openWebSocket(t *testing.T, path string) echoStream {
	t.Helper()
	conn, err := c.openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	_, err = fmt.Fprintf(conn,
		"GET %s HTTP/1.1\r\nHost: helloworld\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n", path)
	testutil.NoError(t, err)
	r := bufio.NewReader(conn)
	if head, err := readRawHeaders(r); err != nil || !strings.HasPrefix(head, "HTTP/1.1 101") {
		t.Fatalf("upgrade response = %q, %v, want 101", head, err)
	}
	return echoStream{conn, r}
}

// openEchoStream starts a POST request to path whose request and response
// bodies stay open.
func openEchoStream(t *testing.T, c *http.Client, path string) echoStream {
	t.Helper()
	c.Timeout = 0
	body, w := io.Pipe()
	t.Cleanup(func() { _ = w.Close() })
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://helloworld"+path, body)
	testutil.NoError(t, err)
	resp, err := c.Do(r)
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = resp.Body.Close() })
	if resp.StatusCode != http.StatusOK {
		t.Fatalf("status = %v, want 200", resp.Status)
	}
	return echoStream{w, resp.Body}
}

// TestNewPolicyResetsDeniedRequests verifies that a new DENY policy resets the
// in-flight requests that it matches, whether they are active or idle. All
// other requests continue.
func TestNewPolicyResetsDeniedRequests(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startHTTPBackend(serveEndlessEcho)
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	kinds := map[string]func(path string) echoStream{
		"WebSocket": func(path string) echoStream { return c.openWebSocket(t, path) },
		"HTTP/1.1":  func(path string) echoStream { return openEchoStream(t, c.http1Client(httpServiceAddr), path) },
		"HTTP/2":    func(path string) echoStream { return openEchoStream(t, c.http2Client(httpServiceAddr), path) },
	}
	deniedStreams, allowed := map[string]echoStream{}, map[string]echoStream{}
	for kind, begin := range kinds {
		deniedStreams[kind] = begin("/hello/refused")
		allowed[kind] = begin("/hello/allowed")
		deniedStreams[kind].checkEcho(t)
	}
	m.pushConfigAndWait(t, func() { m.editMainListener(withDenyPolicyForPath(t, "/hello/refused")) })
	for kind, s := range deniedStreams {
		ended := make(chan error, 1)
		go func() {
			_, err := s.reader.Read(make([]byte, 1))
			ended <- err
		}()
		select {
		case err := <-ended:
			if err == nil || err == io.EOF {
				t.Errorf("%s ended with %v, want a reset", kind, err)
			}
		case <-time.After(testutil.WaitLimit):
			t.Errorf("%s is still open after a policy denied it, want a reset", kind)
		}
	}
	for _, o := range allowed {
		o.checkEcho(t)
	}
}

// TestDryRunPolicyMeasuresOpenRequests verifies that a stream that is older than a
// dry-run policy appears in its metric once, and stays open.
func TestDryRunPolicyMeasuresOpenRequests(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startHTTPBackend(serveEndlessEcho)
	m.startWaypoint()
	streams := []echoStream{
		m.newHBONEClient("watcher").openWebSocket(t, "/hello/watch"),
		openEchoStream(t, m.newHBONEClient("reader").http2Client(httpServiceAddr), "/hello/read"),
	}
	dryRun := &httprbacv3.RBAC{ShadowRules: denyRules("/hello/watch"), ShadowRulesStatPrefix: "istio_dry_run_deny_"}
	for _, edit := range []func(*listenerv3.Listener){
		editHTTPConnManager(withHTTPFilterPrepended(dryRun)), withUnrelatedRouteAdded(),
	} {
		m.pushConfigAndWait(t, func() { m.editMainListener(edit) })
		testutil.Eventually(t, "the dry-run series", func() error {
			var b strings.Builder
			testutil.NoError(t, m.server.MetricsRegistry().WriteProxy(&b))
			for _, want := range []string{`"denied".*/sa/watcher"} 1\n`, `"allowed".*/sa/reader"} 1\n`} {
				if !regexp.MustCompile(`dry_run_result=` + want).MatchString(b.String()) {
					return fmt.Errorf("no series matches %s", want)
				}
			}
			return nil
		})
		for _, s := range streams {
			s.checkEcho(t)
		}
	}
}

// TestNewPolicyAppliesToOpenTunnels verifies that open tunnels, including
// unused ones, are rechecked before their next request. It covers policies for
// CONNECT requests, for connections to the HBONE port and for connections to an
// HTTP chain, and the removal of the Service.
func TestNewPolicyAppliesToOpenTunnels(t *testing.T) {
	t.Parallel()
	for what, deny := range map[string]func(m *fakeMeshEnvironment){
		"on the CONNECT": func(m *fakeMeshEnvironment) {
			m.editListener("connect_terminate", withDenyPolicyForPath(t, ""))
		},
		"for connections to the port": func(m *fakeMeshEnvironment) {
			m.editListener("connect_terminate", listenerEditDenyingConnections())
		},
		"for connections, in the mesh": func(m *fakeMeshEnvironment) { m.editMainListener(listenerEditDenyingConnections()) },
		"none: the service has left":   func(m *fakeMeshEnvironment) { m.editMainListener(withSampleServiceRemoved(t)) },
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			if testutil.Isolate(t) {
				return
			}
			m := newSampleMesh(t, removeRBACFilters)
			var served atomic.Int64
			m.startHBONEPod(podV1IP,
				httpConnHandler(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { served.Add(1) })))
			m.setEndpoints(httpClusterName, podV1IP+":5000")
			m.startWaypoint()
			c := m.newHBONEClient("sleep")
			clients := map[string]*http.Client{
				"HTTP/1.1": c.http1Client(httpServiceAddr), "HTTP/2": c.http2Client(httpServiceAddr),
			}
			for _, h := range clients {
				if s, _ := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 200 {
					t.Fatalf("GET status = %v, want 200", s)
				}
			}
			silent, err := c.openTunnel(httpServiceAddr) // no data is sent before the push
			testutil.NoError(t, err)
			waitForIdleTunnelGoroutinesExit(t)
			m.pushConfigAndWait(t, func() { deny(m) })
			before := served.Load()
			// The read below reveals an error.
			_, _ = io.WriteString(silent, "GET /hello HTTP/1.1\r\nhost: helloworld\r\nconnection: close\r\n\r\n")
			if response, _ := io.ReadAll(silent); len(response) > 0 {
				t.Errorf("response on the denied tunnel = %q, want none", response)
			}
			for version, h := range clients {
				resp, err := h.Get("http://helloworld/hello")
				if err == nil {
					_ = resp.Body.Close()
					t.Errorf("%s: GET = %s, want an error", version, resp.Status)
				} else if os.IsTimeout(err) {
					t.Errorf("%s: GET failed with %v, want the tunnel to be closed", version, err)
				}
			}
			if n := served.Load() - before; n > 0 {
				t.Errorf("%d requests were served after the denial, want 0", n)
			}
		})
	}
}

// TestHeadersWithUnderscoresAction verifies that
// headers_with_underscores_action applies to HTTP/1.1 and HTTP/2, including in
// tunnels that are already open.
func TestHeadersWithUnderscoresAction(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		for _, h := range []http.Header{r.Header, r.Trailer} {
			for name, values := range h {
				// Trailers that are only announced have no values.
				if strings.Contains(name, "_") && len(values) > 0 {
					fmt.Fprint(w, name, " ")
				}
			}
		}
	})
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	clients := map[string]*http.Client{
		"HTTP/1.1": c.http1Client(httpServiceAddr), "HTTP/2": c.http2Client(httpServiceAddr),
	}
	// send sends a request with an underscore in a header or trailer name, and
	// returns the response's status and body.
	send := func(h *http.Client, trailer bool) string {
		r, err := http.NewRequest(http.MethodPost, "http://helloworld/hello",
			struct{ io.Reader }{strings.NewReader("x")})
		testutil.NoError(t, err)
		if trailer {
			r.Trailer = http.Header{"X_user": {"admin"}}
		} else {
			r.Header["X_user"] = []string{"admin"}
		}
		resp, err := h.Do(r)
		if err != nil {
			return "reset"
		}
		defer func() { _ = resp.Body.Close() }()
		body, err := io.ReadAll(resp.Body)
		testutil.NoError(t, err)
		return fmt.Sprint(resp.StatusCode, " ", strings.ToLower(string(body)))
	}
	set := func(a corev3.HttpProtocolOptions_HeadersWithUnderscoresAction) {
		m.pushConfigAndWait(t, func() {
			m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
				h.CommonHttpProtocolOptions = &corev3.HttpProtocolOptions{HeadersWithUnderscoresAction: a}
			}))
		})
	}
	for _, step := range []struct {
		action corev3.HttpProtocolOptions_HeadersWithUnderscoresAction
		want   map[string]string
	}{
		{corev3.HttpProtocolOptions_ALLOW, map[string]string{"HTTP/1.1": "200 x_user ", "HTTP/2": "200 x_user "}},
		{corev3.HttpProtocolOptions_DROP_HEADER, map[string]string{"HTTP/1.1": "200 ", "HTTP/2": "200 "}},
		{
			corev3.HttpProtocolOptions_REJECT_REQUEST,
			map[string]string{"HTTP/1.1": "400 bad request", "HTTP/2": "reset"},
		},
	} {
		set(step.action)
		for version, h := range clients {
			if got := send(h, false); got != step.want[version] {
				t.Errorf("action %v, %s: result = %q, want %q", step.action, version, got, step.want[version])
			}
			got := send(h, true)
			if version == "HTTP/2" && (got == "200 ") == (step.action == corev3.HttpProtocolOptions_REJECT_REQUEST) {
				// HTTP/1.1 trailers are always dropped.
				t.Errorf("action %v: result with an underscore in a trailer = %q, want a rejection only for REJECT_REQUEST",
					step.action, got)
			}
		}
	}
}

// TestTCPSessionsReleaseResources verifies that a TCP session releases its
// resources, whether the client ends it or the endpoint is unreachable. The
// cluster's circuit breaker must then admit the next session.
func TestTCPSessionsReleaseResources(t *testing.T) {
	t.Parallel()
	const tcpCluster = "inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"
	m := newSampleMesh(t, removeRBACFilters)
	m.setEndpoints(tcpCluster, podV1IP+":9000")
	var c clusterv3.Cluster
	m.getResource(tcpCluster, &c)
	c.CircuitBreakers.Thresholds[0].MaxConnections = wrapperspb.UInt32(1)
	m.ads.Set(&c)
	m.startWaypoint()
	client := m.newHBONEClient("sleep")
	for range 3 { // there is no route to the pod
		if conn, err := client.openTunnel(tcpServiceAddr); err == nil {
			if _, err := conn.Read(make([]byte, 1)); err == nil {
				t.Fatal("Read() returned data, want an error")
			}
		}
	}
	m.startHBONEPod(podV1IP, serveServerFirstProtocol)
	conn, r, line := dialAndReadServerGreeting(t, client, tcpServiceAddr)
	if !strings.HasPrefix(line, "220") {
		t.Fatalf("greeting = %q, want 220", line)
	}
	testutil.NoError(t, conn.CloseWrite())
	_, err := io.ReadAll(r)
	testutil.NoError(t, err)
	client.conn.Close()
	testutil.Within(t, testutil.WaitLimit, m.checkInFlightGaugesZero)
}
