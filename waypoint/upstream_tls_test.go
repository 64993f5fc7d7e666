package waypoint_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	internalv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/internal_upstream/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// The tests in this file change the TLS settings for endpoints while upstream
// connections are in use.

// startTLSPod starts a test backend that serves the HTTP handler h on one port,
// both in plaintext and over TLS. Its certificate has the identity id. If
// behindHBONE is true, the backend is reached through an HBONE tunnel at
// podV1IP. Otherwise it is reached directly at podV2IP.
//
// The result counts the plaintext requests that have a header named "after".
// The tests add that header to requests that they send after a configuration
// push.
func (m *fakeMeshEnvironment) startTLSPod(id string, behindHBONE bool, h http.Handler) (plain *atomic.Int64) {
	m.t.Helper()
	plain = new(atomic.Int64)
	cfg := m.tlsConfig(id, tls.NoClientCert)
	// Envoy's default maximum version.
	cfg.NextProtos = []string{"h2", "http/1.1"}
	cfg.MinVersion = tls.VersionTLS12
	app := func(c net.Conn) {
		r := bufio.NewReader(c)
		first, err := r.Peek(1)
		if err != nil {
			return
		}
		secure := first[0] == 0x16
		c = &peekedConn{c, r}
		if secure {
			t := tls.Server(c, cfg)
			if t.Handshake() != nil { // the waypoint does not trust this pod
				_ = c.Close()
				return
			}
			c = t
		}
		httpConnHandler(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if !secure && q.Header.Get("after") != "" {
				plain.Add(1)
			}
			h.ServeHTTP(w, q)
		}))(c)
	}
	if behindHBONE {
		m.startBackend(app)
		return plain
	}
	m.mapPodAddrToLoopback(podV2IP+":5000", acceptAll(m.t, app))
	m.ads.Set(newLoadAssignment(httpClusterName, podV2IP, 5000))
	return plain
}

// enableUpstreamTLS configures cluster to use TLS to its endpoints, inside
// their tunnels. If edit is non-nil, it modifies the TLS context.
func (m *fakeMeshEnvironment) enableUpstreamTLS(cluster string, edit func(*tlsv3.UpstreamTlsContext)) {
	m.t.Helper()
	var c clusterv3.Cluster
	m.getResource(cluster, &c)
	var outer internalv3.InternalUpstreamTransport
	testutil.NoError(m.t, c.GetTransportSocket().GetTypedConfig().UnmarshalTo(&outer))
	o := &tlsv3.UpstreamTlsContext{CommonTlsContext: &tlsv3.CommonTlsContext{
		ValidationContextType: &tlsv3.CommonTlsContext_ValidationContext{
			ValidationContext: &tlsv3.CertificateValidationContext{
				TrustedCa: &corev3.DataSource{Specifier: &corev3.DataSource_InlineBytes{InlineBytes: m.ca.PEM()}}},
		}}}
	if edit != nil {
		edit(o)
	}
	a := testutil.Any(o)
	outer.TransportSocket = &corev3.TransportSocket{
		Name:       "tls",
		ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: a},
	}
	a = testutil.Any(&outer)
	c.TransportSocket.ConfigType = &corev3.TransportSocket_TypedConfig{TypedConfig: a}
	m.ads.Set(&c)
}

// startRequestLoad sends requests continuously from several clients, so that
// some connection is always busy. Requests sent after afterPush is set carry an
// "after" header. The returned function stops the load and returns the number
// of failed requests.
func startRequestLoad(t *testing.T, c *hboneClient, afterPush *atomic.Bool) (stop func() (failed int64)) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var failed, done atomic.Int64
	for range 8 {
		h := c.http1Client(httpServiceAddr)
		wg.Go(func() {
			for ctx.Err() == nil {
				r, err := http.NewRequest(http.MethodGet, "http://helloworld/hello", http.NoBody)
				if err != nil {
					panic(err)
				}
				if afterPush.Load() {
					r.Header.Set("after", "1")
				}
				resp, err := h.Do(r)
				if err == nil {
					_, _ = io.Copy(io.Discard, resp.Body)
					_ = resp.Body.Close()
				}
				if err != nil || resp.StatusCode != http.StatusOK {
					failed.Add(1)
				}
				done.Add(1)
			}
		})
	}
	testutil.WaitFor(t, "the first 100 requests", func() bool { return done.Load() >= 100 })
	return func() int64 {
		cancel()
		wg.Wait()
		return failed.Load()
	}
}

// TestEnablingTLSUnderLoadStopsPlaintext verifies that no request is sent in
// plaintext after TLS is enabled, however busy the connections are, and that no
// request fails because of the change. Long-lived plaintext streams such as
// WebSockets must be reset.
func TestEnablingTLSUnderLoadStopsPlaintext(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters)
	plain := m.startTLSPod("spiffe://cluster.local/ns/default/sa/helloworld", true,
		http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Upgrade") != "" {
				serveEndlessEcho(w, r)
				return
			}
			time.Sleep(time.Millisecond)
		}))
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	ws := c.openWebSocket(t, "/hello")
	var afterPush atomic.Bool
	stop := startRequestLoad(t, c, &afterPush)
	m.pushConfigAndWait(t, func() { m.enableUpstreamTLS(httpClusterName, nil) })
	afterPush.Store(true)
	h := c.http1Client(httpServiceAddr)
	for range testutil.Scaled(200) {
		if s, _ := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 200 {
			t.Errorf("GET status over TLS = %d, want 200", s)
		}
	}
	if failed := stop(); failed > 0 {
		t.Errorf("%d requests failed, want 0", failed)
	}
	if n := plain.Load(); n > 0 {
		t.Errorf("%d requests were sent in plaintext, want 0", n)
	}
	if _, err := ws.reader.Read(make([]byte, 1)); err == nil || err == io.EOF {
		t.Errorf("the plaintext WebSocket ended with %v, want a reset", err)
	}
}

// TestEnablingTLSEndsPlaintextSessions verifies that a plaintext TCP session is
// reset when TLS is enabled for its cluster.
func TestEnablingTLSEndsPlaintextSessions(t *testing.T) {
	t.Parallel()
	const tcpCluster = "inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, serveServerFirstProtocol)
	m.setEndpoints(tcpCluster, podV1IP+":9000")
	m.startWaypoint()
	_, r, line := dialAndReadServerGreeting(t, m.newHBONEClient("sleep"), tcpServiceAddr)
	if !strings.HasPrefix(line, "220") {
		t.Fatalf("greeting = %q, want 220", line)
	}
	m.pushConfigAndWait(t, func() { m.enableUpstreamTLS(tcpCluster, nil) })
	if _, err := r.ReadByte(); err == nil || err == io.EOF {
		t.Errorf("the plaintext session ended with %v, want a reset", err)
	}
}

// TestNewSANCheckDiscardsConnections verifies that existing TLS connections are
// no longer used after a push that only adds a check of the server's name.
func TestNewSANCheckDiscardsConnections(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters)
	var fooled atomic.Int64
	m.startTLSPod("spiffe://cluster.local/ns/default/sa/impostor", false,
		http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.Header.Get("after") != "" {
				fooled.Add(1)
			}
			time.Sleep(time.Millisecond)
		}))
	m.enableUpstreamTLS(httpClusterName, nil)
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	var afterPush atomic.Bool
	stop := startRequestLoad(t, c, &afterPush)
	m.pushConfigAndWait(t, func() {
		m.enableUpstreamTLS(httpClusterName, func(o *tlsv3.UpstreamTlsContext) {
			o.GetCommonTlsContext().GetValidationContext().MatchTypedSubjectAltNames = []*tlsv3.SubjectAltNameMatcher{{
				SanType: tlsv3.SubjectAltNameMatcher_URI,
				Matcher: &matcherv3.StringMatcher{
					MatchPattern: &matcherv3.StringMatcher_Exact{
						Exact: "spiffe://cluster.local/ns/default/sa/helloworld",
					},
				}}}
		})
	})
	afterPush.Store(true)
	h := c.http1Client(httpServiceAddr)
	for range testutil.Scaled(50) {
		if s, _ := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 503 {
			t.Errorf("GET status = %d, want 503", s)
		}
	}
	stop()
	if n := fooled.Load(); n > 0 {
		t.Errorf("%d requests reached a server with the wrong SAN, want 0", n)
	}
}

// TestRemovedSecretStaysInUse verifies that a client certificate that istiod
// removes stays in use while the configuration refers to it. istiod may have
// removed it only because an access review failed temporarily.
func TestRemovedSecretStaysInUse(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startTLSPod("spiffe://cluster.local/ns/default/sa/helloworld", true,
		http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Connection", "close") // each request needs the certificate
		}))
	const name = "kubernetes://client"
	cert, key := m.issueCert("spiffe://cluster.local/ns/default/sa/client", time.Hour)
	inline := func(b []byte) *corev3.DataSource {
		return &corev3.DataSource{Specifier: &corev3.DataSource_InlineBytes{InlineBytes: b}}
	}
	m.ads.Set(&tlsv3.Secret{
		Name: name,
		Type: &tlsv3.Secret_TlsCertificate{
			TlsCertificate: &tlsv3.TlsCertificate{CertificateChain: inline(cert), PrivateKey: inline(key)},
		},
	})
	m.enableUpstreamTLS(httpClusterName, func(o *tlsv3.UpstreamTlsContext) {
		o.CommonTlsContext.TlsCertificateSdsSecretConfigs = []*tlsv3.SdsSecretConfig{
			{
				Name: name,
				SdsConfig: &corev3.ConfigSource{
					ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}}},
			},
		}
	})
	m.startWaypoint()
	h := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	testutil.Eventually(t, "the secret", func() error {
		if s, _ := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 200 {
			return errConditionNotMet
		}
		return nil
	})
	before := m.server.XDSClient().Status().Responses
	m.ads.Remove(xdsclient.TypeSecret, "*")
	testutil.WaitFor(t, "the proxy to acknowledge the removal", func() bool {
		return m.server.XDSClient().Status().Responses > before && m.ads.AllResponsesAcknowledged()
	})
	if len(m.ads.NACKs) > 0 {
		t.Errorf("the proxy rejected an update: %s", <-m.ads.NACKs)
	}
	if s, body := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 200 {
		t.Errorf("GET response = %d %s, want 200", s, body)
	}
}
