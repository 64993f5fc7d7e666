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
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	internalv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/internal_upstream/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/types/known/anypb"
)

// These tests change what protects the way to the endpoints, under connections that are in use.

// tlsPod serves HTTP in plain text and over TLS, at podV1 behind HBONE, or at podV2 without it. It counts the requests with the header "after" that come in plain text.
func (m *testMesh) startTLSPod(id string, behindHBONE bool, h http.Handler) (plain *atomic.Int64) {
	m.t.Helper()
	plain = new(atomic.Int64)
	cfg := m.tlsConfig(id, tls.NoClientCert)
	cfg.NextProtos, cfg.MinVersion = []string{"h2", "http/1.1"}, tls.VersionTLS12 // as far as Envoy's default goes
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
			if t.Handshake() != nil { // the waypoint does not trust us
				_ = c.Close()
				return
			}
			c = t
		}
		httpApp(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if !secure && q.Header.Get("after") != "" {
				plain.Add(1)
			}
			h.ServeHTTP(w, q)
		}))(c)
	}
	if behindHBONE {
		m.startHBONEPod(podV1, app)
		m.setEndpoints(httpCluster, podV1+":5000")
		return plain
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(m.t, err)
	m.t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go app(c)
		}
	}()
	m.mapAddress(podV2+":5000", l.Addr().String())
	m.ads.set(httpCluster, newLoadAssignment(httpCluster, podV2, 5000))
	return plain
}

// originate makes a cluster speak TLS to its endpoints, behind their tunnels.
func (m *testMesh) originateTLS(cluster string, edit func(*tlsv3.UpstreamTlsContext)) {
	m.t.Helper()
	m.ads.mu.Lock()
	var c clusterv3.Cluster
	err := m.ads.resources[xdsclient.TypeCluster][cluster].UnmarshalTo(&c)
	m.ads.mu.Unlock()
	testutil.NoError(m.t, err)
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
	a, err := anypb.New(o)
	testutil.NoError(m.t, err)
	outer.TransportSocket = &corev3.TransportSocket{
		Name: "tls", ConfigType: &corev3.TransportSocket_TypedConfig{TypedConfig: a},
	}
	a, err = anypb.New(&outer)
	testutil.NoError(m.t, err)
	c.TransportSocket.ConfigType = &corev3.TransportSocket_TypedConfig{TypedConfig: a}
	m.ads.set(cluster, &c)
}

// load asks without a pause, from many clients, until stop is called: there is always a busy connection. What is asked after since is set says so.
func startLoad(t *testing.T, c *hboneClient, afterPush *atomic.Bool) (stop func() (failed int64)) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var failed, done atomic.Int64
	for range 8 {
		h := c.http1Client(httpVIP)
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
	testutil.Eventually(t, "the load", func() error {
		if done.Load() < 100 {
			return errNotYet
		}
		return nil
	})
	return func() int64 { cancel(); wg.Wait(); return failed.Load() }
}

// Once TLS is turned on, no request goes out in plain text, however busy the connections are, and none fails for it. What has no end of its own
// ends.
func TestEnablingTLSUnderLoad(t *testing.T) {
	m := newSampleMesh(t, withoutPolicy)
	plain := m.startTLSPod("spiffe://cluster.local/ns/default/sa/helloworld", true,
		http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Upgrade") != "" {
				serveEndlessEcho(w, r)
				return
			}
			time.Sleep(time.Millisecond)
		}))
	m.start(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	c := m.newClient("sleep")
	ws := c.openWebSocket(t, "/hello")
	var afterPush atomic.Bool
	stop := startLoad(t, c, &afterPush)
	m.pushAndWait(t, func() { m.originateTLS(httpCluster, nil) })
	afterPush.Store(true)
	h := c.http1Client(httpVIP)
	for range 200 {
		if s, _ := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 200 {
			t.Errorf("over TLS: %d", s)
		}
	}
	if failed := stop(); failed > 0 {
		t.Errorf("%d requests failed", failed)
	}
	if n := plain.Load(); n > 0 {
		t.Errorf("%d requests in plain text", n)
	}
	if _, err := ws.reader.Read(make([]byte, 1)); err == nil || err == io.EOF {
		t.Errorf("a WebSocket in plain text ended with %v", err)
	}
}

// A TCP session in plain text ends when TLS is turned on.
func TestEnablingTLSEndsPlaintextSessions(t *testing.T) {
	const tcpCluster = "inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"
	m := newSampleMesh(t, withoutPolicy)
	m.startHBONEPod(podV1, serveGreeter)
	m.setEndpoints(tcpCluster, podV1+":9000")
	m.start(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	_, r, line := readGreeting(t, m.newClient("sleep"), tcpVIP)
	if !strings.HasPrefix(line, "220") {
		t.Fatal(line)
	}
	m.pushAndWait(t, func() { m.originateTLS(tcpCluster, nil) })
	if _, err := r.ReadByte(); err == nil || err == io.EOF {
		t.Errorf("it ended with %v", err)
	}
}

// When only the check of the server's name is turned on, connections that were never checked serve no more.
func TestNewSANCheckDiscardsConnections(t *testing.T) {
	m := newSampleMesh(t, withoutPolicy)
	var fooled atomic.Int64
	m.startTLSPod("spiffe://cluster.local/ns/default/sa/impostor", false,
		http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.Header.Get("after") != "" {
				fooled.Add(1)
			}
			time.Sleep(time.Millisecond)
		}))
	m.originateTLS(httpCluster, nil)
	m.start(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	c := m.newClient("sleep")
	var afterPush atomic.Bool
	stop := startLoad(t, c, &afterPush)
	m.pushAndWait(t, func() {
		m.originateTLS(httpCluster, func(o *tlsv3.UpstreamTlsContext) {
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
	h := c.http1Client(httpVIP)
	for range 50 {
		if s, _ := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 503 {
			t.Errorf("%d", s)
		}
	}
	stop()
	if n := fooled.Load(); n > 0 {
		t.Errorf("%d requests went to an impostor", n)
	}
}

// A client certificate that istiod takes back stays in use while the configuration names it: a review of istiod's rights may have failed for a moment.
func TestRemovedSecretStaysInUse(t *testing.T) {
	m := newSampleMesh(t, withoutPolicy)
	m.startTLSPod("spiffe://cluster.local/ns/default/sa/helloworld", true,
		http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Connection", "close") // each request needs the certificate
		}))
	const name = "kubernetes://client"
	cert, key := m.issueCert("spiffe://cluster.local/ns/default/sa/client", time.Hour)
	inline := func(b []byte) *corev3.DataSource {
		return &corev3.DataSource{Specifier: &corev3.DataSource_InlineBytes{InlineBytes: b}}
	}
	m.ads.set(name, &tlsv3.Secret{
		Name: name, Type: &tlsv3.Secret_TlsCertificate{
			TlsCertificate: &tlsv3.TlsCertificate{CertificateChain: inline(cert), PrivateKey: inline(key)},
		},
	})
	m.originateTLS(httpCluster, func(o *tlsv3.UpstreamTlsContext) {
		o.CommonTlsContext.TlsCertificateSdsSecretConfigs = []*tlsv3.SdsSecretConfig{
			{Name: name, SdsConfig: &corev3.ConfigSource{
				ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}}}},
		}
	})
	m.start(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	h := m.newClient("sleep").http1Client(httpVIP)
	testutil.Eventually(t, "the secret", func() error {
		if s, _ := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 200 {
			return errNotYet
		}
		return nil
	})
	before := m.ads.ackCount(xdsclient.TypeSecret)
	m.ads.removeAll(xdsclient.TypeSecret)
	testutil.Eventually(t, "istiod takes it back", func() error {
		if m.ads.ackCount(xdsclient.TypeSecret) == before {
			return errNotYet
		}
		return nil
	})
	if s, body := doRequest(t, h, "GET", "http://helloworld/hello", ""); s != 200 {
		t.Errorf("%d %s", s, body)
	}
}
