package waypoint_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
)

// A fakeMeshEnvironment is the environment of a waypoint in these tests. It
// provides a fake control plane with a real ADS stream, a CA, clients with
// certificates, and pods behind HBONE terminators. Pod addresses are virtual,
// and Config.Dialer maps them to loopback sockets.
type fakeMeshEnvironment struct {
	t                 *testing.T
	ca                *testpki.Certificate
	ads               fakeADS
	server            *waypoint.Server
	logger            *slog.Logger // if nil, logs go to the test log
	logDenialReasons  bool         // see Config.LogDenialReasons
	disableFailureLog bool         // see Config.DisableFailureLog

	extensions              []extend.Extension // see Config.Extensions
	podBaggageHeader        string             // baggage header in pods' CONNECT responses
	hboneOptions            []hbonepeer.Option // for clients and pods
	drain                   waypoint.DrainOptions
	connLifetime            compiled.ConnectionLifetime
	drainTime               time.Duration // see Config.DrainTime
	maxTotalRecvWindowBytes int64         // see Config.ReceiveWindowBudgetBytes
	// beforeCertIssuedHook, if non-nil, runs concurrently with the waypoint,
	// which gets its certificate only after the function returns. If it is nil,
	// the waypoint starts with a certificate.
	beforeCertIssuedHook func()
	stopWaypoint         context.CancelFunc
	waypointExitErr      chan error
	nacks                []string // that waitForNACK has received

	hboneAddr             atomic.Pointer[string] // address of the waypoint's HBONE port
	mu                    sync.Mutex
	loopbackAddrByPodAddr map[string]string // "10.244.0.2:15008" → loopback address
}

// defaultGracePeriod is the drain period of tests that are not about draining.
const defaultGracePeriod = 100 * time.Millisecond

func newTestMesh(t *testing.T) *fakeMeshEnvironment {
	m := &fakeMeshEnvironment{
		t:                     t,
		ca:                    testpki.NewCA("test"),
		drain:                 waypoint.DrainOptions{GracePeriod: defaultGracePeriod},
		loopbackAddrByPodAddr: map[string]string{},
		waypointExitErr:       make(chan error, 1),
	}
	// The port must still be free when a test restarts the control plane.
	m.ads.Server = testutil.Must(adstest.Start(testutil.UnusedAddress(t)))
	t.Cleanup(m.ads.Close)
	return m
}

// startWaypoint runs a waypoint against the control plane and waits until it is
// ready. When the test ends, it stops the waypoint and checks for leaks. The
// optional argument replaces the default drain of [defaultGracePeriod].
func (m *fakeMeshEnvironment) startWaypoint(drain ...waypoint.DrainOptions) {
	m.t.Helper()
	if len(drain) > 0 {
		m.drain = drain[0]
	}
	store := identity.NewStore(identity.StoreOptions{})
	cert, key := m.issueCert("spiffe://cluster.local/ns/default/sa/waypoint", time.Hour)
	certify := func() error {
		return errors.Join(store.SetWorkloadCert(cert, key), store.SetTrustAnchors(m.ca.PEM()))
	}
	if m.beforeCertIssuedHook == nil {
		testutil.NoError(m.t, certify())
	}
	level := slog.LevelWarn
	if testing.Verbose() {
		level = slog.LevelDebug
	}
	if m.logger == nil {
		m.logger = slog.New(slog.NewTextHandler(testLogWriter{m.t}, &slog.HandlerOptions{Level: level}))
	}
	config := waypoint.Config{
		Node: &corev3.Node{Id: "waypoint~10.244.0.9~waypoint-1.default~default.svc.cluster.local",
			Metadata: &structpb.Struct{
				Fields: map[string]*structpb.Value{"ISTIO_VERSION": structpb.NewStringValue("1.31.0")}}},
		XDS:     xdsclient.Config{Target: m.ads.Address(), Plaintext: true},
		Secrets: store,
		Listen: func(netip.AddrPort) (net.Listener, error) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err == nil {
				a := l.Addr().String()
				m.hboneAddr.Store(&a)
			}
			return l, err
		},
		Dialer:                   m,
		Drain:                    m.drain,
		DrainTime:                m.drainTime,
		ReceiveWindowBudgetBytes: m.maxTotalRecvWindowBytes,
		Logger:                   m.logger,
		LogDenialReasons:         m.logDenialReasons,
		DisableFailureLog:        m.disableFailureLog,
		ConnectionLifetime:       m.connLifetime,
		Extensions:               m.extensions,
	}
	ctx, stop := context.WithCancel(context.Background())
	m.stopWaypoint = stop
	checkGoroutinesExited := testutil.TrackGoroutines(func() {
		m.server = testutil.Must(waypoint.New(config))
		// Each proxy would collect the heap of all tests, so the collector would
		// never stop while they run in parallel.
		if !testutil.IsIsolated() {
			m.server.DisableForcedGC()
		}
		go func() { m.waypointExitErr <- m.server.Run(ctx) }()
	}, endsWithConfig)
	if m.beforeCertIssuedHook != nil {
		go func() {
			m.beforeCertIssuedHook()
			if err := certify(); err != nil {
				m.t.Error(err)
			}
		}()
	}
	m.t.Cleanup(func() { m.stopAndCheckForLeaks(checkGoroutinesExited) })
	testutil.Eventually(m.t, "readiness", m.server.Ready)
}

// DialContext connects to the loopback socket that the virtual pod address is
// mapped to.
func (m *fakeMeshEnvironment) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	m.mu.Lock()
	real, ok := m.loopbackAddrByPodAddr[address]
	m.mu.Unlock()
	if !ok {
		return nil, fmt.Errorf("connect: no route to host %s", address)
	}
	var d net.Dialer
	return d.DialContext(ctx, network, real)
}

// listen returns a listener for the virtual pod address addr.
func (m *fakeMeshEnvironment) listen(addr string) net.Listener {
	l := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	m.t.Cleanup(func() { _ = l.Close() })
	m.mapPodAddrToLoopback(addr, l.Addr().String())
	return l
}

// startHBONEPod starts a pod's ztunnel at ip:15008, which relays each tunnel to
// app over a socket.
func (m *fakeMeshEnvironment) startHBONEPod(ip string, app func(net.Conn)) *hbonePod {
	config := m.tlsConfig("spiffe://cluster.local/ns/default/sa/helloworld", tls.RequireAndVerifyClientCert)
	var headers [][2]string
	if m.podBaggageHeader != "" {
		headers = [][2]string{{"baggage", m.podBaggageHeader}}
	}
	p := &hbonePod{Listener: m.listen(ip + ":15008")}
	go hbonepeer.Serve(tls.NewListener(p, config), func(s *hbonepeer.Stream, _ string) {
		p.tunnelCount.Add(1)
		if s.Respond(http.StatusOK, headers...) != nil {
			return
		}
		if socket, err := (hbonepeer.Tunnel{Stream: s}).Socket(); err == nil {
			app(socket)
		}
	}, m.hboneOptions...)
	return p
}

// startBackend starts a pod that is the only endpoint of the Service's HTTP port.
func (m *fakeMeshEnvironment) startBackend(app func(net.Conn)) *hbonePod {
	p := m.startHBONEPod(podV1IP, app)
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	return p
}

// startHTTPBackend is like startBackend for an HTTP handler.
func (m *fakeMeshEnvironment) startHTTPBackend(h http.HandlerFunc) *hbonePod {
	return m.startBackend(httpConnHandler(h))
}

// startGRPCCluster runs server at ip, and adds a cluster for it.
func (m *fakeMeshEnvironment) startGRPCCluster(name, ip string, server *grpc.Server) {
	l := m.listen(ip + ":9000")
	go func() { _ = server.Serve(l) }()
	m.t.Cleanup(server.Stop)
	m.ads.Set(&clusterv3.Cluster{
		Name:                 name,
		LoadAssignment:       newLoadAssignment(name, ip, 9000),
		Http2ProtocolOptions: &corev3.Http2ProtocolOptions{}, //nolint:staticcheck // The deprecated form is shorter.
	})
}

// An hbonePod is a pod's HBONE listener, which records what it accepts.
type hbonePod struct {
	net.Listener
	connectionCount, tunnelCount atomic.Int64
	lastSocket                   atomic.Pointer[net.TCPConn]
}

func (p *hbonePod) Accept() (net.Conn, error) {
	c, err := p.Listener.Accept()
	if socket, ok := c.(*net.TCPConn); ok {
		p.connectionCount.Add(1)
		p.lastSocket.Store(socket)
	}
	return c, err
}

func (m *fakeMeshEnvironment) mapPodAddrToLoopback(virtual, real string) {
	m.mu.Lock()
	m.loopbackAddrByPodAddr[virtual] = real
	m.mu.Unlock()
}

// startNonHBONEPod serves h at the virtual pod address addr, without HBONE.
func (m *fakeMeshEnvironment) startNonHBONEPod(addr string, h http.Handler) {
	l := m.listen(addr)
	s := &http.Server{Handler: h}
	go func() { _ = s.Serve(l) }()
	m.t.Cleanup(func() { _ = s.Close() })
}

// httpConnHandler returns a function that serves HTTP/1.1 and h2c on a
// connection in the background, using net/http and the handler h.
func httpConnHandler(h http.Handler) func(net.Conn) {
	p := new(http.Protocols)
	p.SetHTTP1(true)
	p.SetUnencryptedHTTP2(true)
	return func(c net.Conn) {
		l := &singleConnListener{conns: make(chan net.Conn, 1)}
		l.conns <- c
		close(l.conns)
		_ = (&http.Server{Handler: h, Protocols: p}).Serve(l)
	}
}

// A singleConnListener is a net.Listener that hands existing connections to a
// server, until conns is closed.
type singleConnListener struct{ conns chan net.Conn }

func (l *singleConnListener) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l *singleConnListener) Close() error   { return nil }
func (l *singleConnListener) Addr() net.Addr { return &net.TCPAddr{} }

// Certificates.

func (m *fakeMeshEnvironment) issueCert(id string, life time.Duration) (certPEM, keyPEM []byte) {
	template := testpki.WorkloadTemplate(id)
	template.NotBefore = time.Now().Add(-time.Minute)
	template.NotAfter = time.Now().Add(life)
	c := m.ca.Issue(template)
	return c.PEM(), c.KeyPEM()
}

func (m *fakeMeshEnvironment) tlsConfig(id string, auth tls.ClientAuthType) *tls.Config {
	c, k := m.issueCert(id, time.Hour)
	pair, err := tls.X509KeyPair(c, k)
	testutil.NoError(m.t, err)
	return &tls.Config{
		Certificates: []tls.Certificate{pair},
		ClientCAs:    m.ca.Pool(),
		ClientAuth:   auth,
		NextProtos:   []string{"h2"},
		MinVersion:   tls.VersionTLS13,
	}
}

// Control plane.

// A fakeADS is the control plane of a [fakeMeshEnvironment].
type fakeADS struct{ *adstest.Server }

// setResource publishes msg under the given resource name.
func (a fakeADS) setResource(name string, msg proto.Message) {
	r := adstest.Pack(msg)
	r.Name = name
	a.SetResources(r)
}

// getResource decodes the named resource of the control plane into msg.
func (m *fakeMeshEnvironment) getResource(name string, msg proto.Message) {
	m.t.Helper()
	testutil.NoError(m.t, m.ads.Get(testutil.Any(msg).GetTypeUrl(), name).UnmarshalTo(msg))
}

// setEndpoints makes the given HBONE pods the only endpoints of cluster.
func (m *fakeMeshEnvironment) setEndpoints(cluster string, pods ...string) {
	m.t.Helper()
	cla := &endpointv3.ClusterLoadAssignment{ClusterName: cluster, Endpoints: []*endpointv3.LocalityLbEndpoints{{}}}
	for _, p := range pods {
		st, err := structpb.NewStruct(map[string]any{"local": p})
		testutil.NoError(m.t, err)
		cla.Endpoints[0].LbEndpoints = append(cla.Endpoints[0].LbEndpoints, &endpointv3.LbEndpoint{
			Metadata: &corev3.Metadata{
				FilterMetadata: map[string]*structpb.Struct{"envoy.filters.listener.original_dst": st},
			},
			HostIdentifier: &endpointv3.LbEndpoint_Endpoint{Endpoint: &endpointv3.Endpoint{Address: &corev3.Address{
				Address: &corev3.Address_EnvoyInternalAddress{EnvoyInternalAddress: &corev3.EnvoyInternalAddress{
					AddressNameSpecifier: &corev3.EnvoyInternalAddress_ServerListenerName{
						ServerListenerName: "connect_originate",
					},
					EndpointId: p,
				}}}}},
		})
	}
	m.ads.setResource(cluster, cla)
}

// General helpers.

type testLogWriter struct{ t *testing.T }

func (w testLogWriter) Write(p []byte) (int, error) {
	if w.t.Context().Err() == nil {
		w.t.Log(string(bytes.TrimSpace(p)))
	}
	return len(p), nil
}

var errConditionNotMet = errors.New("not yet")
