package waypoint_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	_ "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"
)

// A fakeMeshEnvironment is the environment of a waypoint in these tests. It
// provides a scripted control plane with a real ADS stream, a CA, clients with
// certificates, and pods behind HBONE terminators. Pod addresses are virtual,
// and Config.Dialer maps them to loopback sockets.
type fakeMeshEnvironment struct {
	t                 *testing.T
	ca                *testpki.Certificate
	ads               *fakeADS
	server            *waypoint.Server
	logger            *slog.Logger // if nil, logs go to the test log
	logDenialReasons  bool         // see Config.LogDenialReasons
	disableFailureLog bool         // see Config.DisableFailureLog

	extensions              []extend.Extension // see Config.Extensions
	podBaggageHeader        string             // baggage header in pods' CONNECT responses
	podOptions              h2.Options         // for the pods' HBONE connections
	connLifetime            compiled.ConnectionLifetime
	drainTime               time.Duration // see Config.DrainTime
	maxTotalRecvWindowBytes int64         // see Config.ReceiveWindowBudgetBytes
	// beforeCertIssuedHook, if non-nil, runs concurrently with the waypoint,
	// which gets its certificate only after the function returns. If it is nil,
	// the waypoint starts with a certificate.
	beforeCertIssuedHook func()
	stopWaypoint         context.CancelFunc
	waypointExitErr      chan error

	hboneAddr             atomic.Pointer[string] // address of the waypoint's HBONE port
	mu                    sync.Mutex
	loopbackAddrByPodAddr map[string]string // "10.244.0.2:15008" → loopback address
}

func newTestMesh(t *testing.T) *fakeMeshEnvironment {
	m := &fakeMeshEnvironment{
		t:                     t,
		ca:                    testpki.NewCA("test"),
		loopbackAddrByPodAddr: map[string]string{},
		waypointExitErr:       make(chan error, 1),
	}
	m.ads = newFakeADS(t)
	return m
}

// startWaypoint runs a waypoint against the control plane and waits until it is
// ready.
func (m *fakeMeshEnvironment) startWaypoint(drain waypoint.DrainOptions) {
	m.t.Helper()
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
	s, err := waypoint.New(waypoint.Config{
		Node: &corev3.Node{Id: "waypoint~10.244.0.9~waypoint-1.default~default.svc.cluster.local",
			Metadata: &structpb.Struct{
				Fields: map[string]*structpb.Value{"ISTIO_VERSION": structpb.NewStringValue("1.31.0")}}},
		XDS:     xdsclient.Config{Target: m.ads.addr, Plaintext: true},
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
		Drain:                    drain,
		DrainTime:                m.drainTime,
		ReceiveWindowBudgetBytes: m.maxTotalRecvWindowBytes,
		Logger:                   m.logger,
		LogDenialReasons:         m.logDenialReasons,
		DisableFailureLog:        m.disableFailureLog,
		ConnectionLifetime:       m.connLifetime,
		Extensions:               m.extensions,
	})
	testutil.NoError(m.t, err)
	m.server = s
	ctx, stop := context.WithCancel(context.Background())
	m.stopWaypoint = stop
	go func() { m.waypointExitErr <- s.Run(ctx) }()
	if m.beforeCertIssuedHook != nil {
		go func() {
			m.beforeCertIssuedHook()
			if err := certify(); err != nil {
				m.t.Error(err)
			}
		}()
	}
	m.t.Cleanup(func() {
		stop()
		select {
		case err := <-m.waypointExitErr:
			if err != nil {
				m.t.Errorf("the server failed: %v", err)
			}
		case <-time.After(testutil.WaitLimit):
			m.t.Error("the server did not exit after being stopped")
		}
	})
	testutil.Eventually(m.t, "ready", func() error { return s.Ready() })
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

// startHBONEPod starts an HBONE terminator at ip:15008 and calls app for each
// tunnel. Like ztunnel, the terminator connects to the application over a
// socket.
func (m *fakeMeshEnvironment) startHBONEPod(ip string, app func(net.Conn)) *hbonePod {
	m.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(m.t, err)
	cfg := m.tlsConfig("spiffe://cluster.local/ns/default/sa/helloworld", tls.RequireAndVerifyClientCert)
	p := &hbonePod{}
	a := &hbone.Acceptor{
		TLSConfig: func() (*tls.Config, error) { return cfg, nil },
		H2Options: func() h2.Options { return m.podOptions },
		OnOpen:    func(*hbone.Conn) { p.connectionCount.Add(1) },
		Logger:    slog.Default(),
		Handler: func(s *h2.Stream, _ *hbone.Conn) {
			var h message.Head
			if _, err := s.ReadHead(&h); err != nil {
				return
			}
			p.tunnelCount.Add(1)
			ok := message.Head{Status: 200}
			if m.podBaggageHeader != "" {
				ok.Fields.Set(header.Baggage, m.podBaggageHeader)
			}
			if s.WriteHead(&ok, false) != nil || s.Flush() != nil {
				return
			}
			connectTunnelToApp(s.AsTunnelConn(), app)
		},
	}
	ctx, cancel := context.WithCancel(context.Background())
	m.t.Cleanup(cancel)
	go func() { _ = a.Serve(ctx, podListener{l, p}) }()
	p.acceptor = a
	m.mapPodAddrToLoopback(ip+":15008", l.Addr().String())
	return p
}

type hbonePod struct {
	acceptor                     *hbone.Acceptor
	connectionCount, tunnelCount atomic.Int64
	lastSocket                   atomic.Pointer[net.TCPConn]
}

// A podListener records the socket that its pod accepted last.
type podListener struct {
	net.Listener
	pod *hbonePod
}

func (l podListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if socket, ok := c.(*net.TCPConn); ok {
		l.pod.lastSocket.Store(socket)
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
	m.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(m.t, err)
	s := &http.Server{Handler: h}
	go func() { _ = s.Serve(l) }()
	m.t.Cleanup(func() { _ = s.Close() })
	m.mapPodAddrToLoopback(addr, l.Addr().String())
}

// connectTunnelToApp connects the tunnel t to app over a TCP connection, and
// propagates half-closes.
func connectTunnelToApp(t message.TransportConn, app func(net.Conn)) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return
	}
	defer func() { _ = l.Close() }()
	go func() {
		if c, err := l.Accept(); err == nil {
			app(c)
		}
	}()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return
	}
	tcp := c.(*net.TCPConn)
	t.OnReset(func(*message.ResetError) {
		_ = tcp.SetLinger(0)
		_ = tcp.Close()
	})
	done := make(chan struct{})
	go func() {
		defer close(done)
		if _, err := copyWithSmallBuffer(tcp, t); err == nil {
			_ = tcp.CloseWrite()
		}
	}()
	if _, err := copyWithSmallBuffer(t, tcp); err != nil {
		t.Reset(message.Cancel)
	} else {
		_ = t.CloseWrite()
	}
	<-done
	_ = tcp.Close()
}

// httpConnHandler returns a function that serves HTTP/1.1 and h2c on a
// connection, using net/http and the handler h.
func httpConnHandler(h http.Handler) func(net.Conn) {
	p := new(http.Protocols)
	p.SetHTTP1(true)
	p.SetUnencryptedHTTP2(true)
	return func(c net.Conn) {
		l := &singleConnListener{conns: make(chan net.Conn, 1)}
		l.conns <- c
		_ = (&http.Server{Handler: h, Protocols: p}).Serve(l)
	}
}

// A singleConnListener is a net.Listener that hands one existing connection to
// an HTTP server. Accept never returns an error, because the server owns the
// goroutine that serves the connection.
type singleConnListener struct{ conns chan net.Conn }

func (l *singleConnListener) Accept() (net.Conn, error) { return <-l.conns, nil }
func (l *singleConnListener) Close() error              { return nil }
func (l *singleConnListener) Addr() net.Addr            { return &net.TCPAddr{} }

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

// A fakeADS is a control plane that serves resources over delta ADS. It sends
// all matching resources of a type on subscription, and then sends changes.
type fakeADS struct {
	discoveryv3.UnimplementedAggregatedDiscoveryServiceServer
	t    *testing.T
	addr string

	server *grpc.Server

	mu                   sync.Mutex
	resources            map[string]map[string]*anypb.Any // type → name → resource
	resourcesChanged     chan struct{}                    // closed when resources changes
	sentUpTo             chan struct{}                    // the value of resourcesChanged for the last responses
	unanswered           map[string]bool                  // nonces without an ACK or NACK
	ackCounts            map[string]int
	nacks                []string
	withheldResourceName string // resource that is not sent to subscribers
}

func newFakeADS(t *testing.T) *fakeADS {
	// The port must still be free when restart is called.
	l, err := net.Listen("tcp", testutil.UnusedAddress(t))
	testutil.NoError(t, err)
	a := &fakeADS{
		t:                t,
		addr:             l.Addr().String(),
		resources:        map[string]map[string]*anypb.Any{},
		resourcesChanged: make(chan struct{}),
		ackCounts:        map[string]int{},
	}
	a.serve(l)
	t.Cleanup(func() { a.server.Stop() })
	return a
}

func (a *fakeADS) serve(l net.Listener) {
	s := grpc.NewServer()
	a.server = s
	discoveryv3.RegisterAggregatedDiscoveryServiceServer(s, a)
	go func() { _ = s.Serve(l) }()
}

// stop shuts down the control plane. A later call to restart serves again at
// the same address.
func (a *fakeADS) stop() { a.server.Stop() }

func (a *fakeADS) restart() {
	a.t.Helper()
	l, err := net.Listen("tcp", a.addr)
	testutil.NoError(a.t, err)
	a.serve(l)
}

// publishResourcesFromFile publishes the resources in the JSON file at path.
func (a *fakeADS) publishResourcesFromFile(path string) {
	a.t.Helper()
	b, err := os.ReadFile(path)
	testutil.NoError(a.t, err)
	var file struct {
		TypeURL   string            `json:"type_url"`
		Resources []json.RawMessage `json:"resources"`
	}
	testutil.NoError(a.t, json.Unmarshal(b, &file))
	for _, raw := range file.Resources {
		var r anypb.Any
		testutil.NoError(a.t, protojson.Unmarshal(raw, &r))
		m, err := r.UnmarshalNew()
		testutil.NoError(a.t, err)
		a.setResource(resourceName(m), m)
	}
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

func resourceName(m proto.Message) string {
	switch r := m.(type) {
	case interface{ GetClusterName() string }:
		return r.GetClusterName()
	case interface{ GetName() string }:
		return r.GetName()
	}
	return ""
}

// setResource publishes m under the given resource name.
func (a *fakeADS) setResource(name string, m proto.Message) {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	testutil.NoError(a.t, err)
	a.setEncodedResource(name, "type.googleapis.com/"+string(m.ProtoReflect().Descriptor().FullName()), b)
}

func (a *fakeADS) setEncodedResource(name, typeURL string, b []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.resources[typeURL] == nil {
		a.resources[typeURL] = map[string]*anypb.Any{}
	}
	a.resources[typeURL][name] = &anypb.Any{TypeUrl: typeURL, Value: b}
	close(a.resourcesChanged)
	a.resourcesChanged = make(chan struct{})
}

// removeAllOfType removes all resources of a type and returns them.
func (a *fakeADS) removeAllOfType(typeURL string) map[string]*anypb.Any {
	a.mu.Lock()
	defer a.mu.Unlock()
	was := a.resources[typeURL]
	a.resources[typeURL] = nil
	close(a.resourcesChanged)
	a.resourcesChanged = make(chan struct{})
	return was
}

// restoreAllOfType publishes the result of removeAllOfType again in one update,
// so that the proxy never applies only a part of it.
func (a *fakeADS) restoreAllOfType(typeURL string, resources map[string]*anypb.Any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.resources[typeURL] = resources
	close(a.resourcesChanged)
	a.resourcesChanged = make(chan struct{})
}

// removeResource deletes the named resource and notifies subscribers.
func (a *fakeADS) removeResource(typeURL, name string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.resources[typeURL], name)
	close(a.resourcesChanged)
	a.resourcesChanged = make(chan struct{})
}

// withholdResource makes the fake control plane stop sending the named
// resource, which is either a cluster's endpoints or an extension
// configuration.
func (a *fakeADS) withholdResource(cluster string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.withheldResourceName = cluster
}

// ackCount returns the number of responses of the given type that the proxy has
// acknowledged.
func (a *fakeADS) ackCount(typeURL string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ackCounts[typeURL]
}

// synced reports whether the proxy has received and answered every change.
func (a *fakeADS) synced() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.sentUpTo == a.resourcesChanged && len(a.unanswered) == 0
}

func (a *fakeADS) DeltaAggregatedResources(
	stream discoveryv3.AggregatedDiscoveryService_DeltaAggregatedResourcesServer,
) error {
	type watch struct {
		wildcard bool
		names    map[string]bool
		sent     map[string]string
		first    bool
	}
	watches := map[string]*watch{}
	requests := make(chan *discoveryv3.DeltaDiscoveryRequest)
	go func() {
		defer close(requests)
		for {
			r, err := stream.Recv()
			if err != nil {
				return
			}
			requests <- r
		}
	}()
	nonce := 0
	unanswered := map[string]bool{}
	for {
		a.mu.Lock()
		changed := a.resourcesChanged
		a.sentUpTo = changed
		a.unanswered = unanswered
		order := []string{
			xdsclient.TypeCluster, xdsclient.TypeEndpoint, xdsclient.TypeListener, xdsclient.TypeRoute,
			xdsclient.TypeSecret, xdsclient.TypeExtensionConfig, xdsclient.TypeWorkload,
		}
		var out []*discoveryv3.DeltaDiscoveryResponse
		for _, typ := range order {
			w := watches[typ]
			if w == nil {
				continue
			}
			resp := &discoveryv3.DeltaDiscoveryResponse{TypeUrl: typ}
			for name, r := range a.resources[typ] {
				if (w.wildcard || w.names[name]) && w.sent[name] != string(r.GetValue()) &&
					(w.wildcard || name != a.withheldResourceName) {
					w.sent[name] = string(r.GetValue())
					resp.Resources = append(resp.Resources, &discoveryv3.Resource{Name: name, Resource: r})
				}
			}
			// For an unknown service, istiod sends an empty assignment.
			if typ == xdsclient.TypeEndpoint {
				for name := range w.names {
					if _, ok := w.sent[name]; !ok && a.resources[typ][name] == nil {
						w.sent[name] = ""
						empty := testutil.Any(&endpointv3.ClusterLoadAssignment{ClusterName: name})
						resp.Resources = append(resp.Resources, &discoveryv3.Resource{Name: name, Resource: empty})
					}
				}
			}
			for name, v := range w.sent {
				if v != "" && a.resources[typ][name] == nil {
					delete(w.sent, name)
					resp.RemovedResources = append(resp.RemovedResources, name)
				}
			}
			if w.first || len(resp.Resources)+len(resp.RemovedResources) > 0 {
				w.first = false
				nonce++
				resp.Nonce = fmt.Sprint(nonce)
				unanswered[resp.Nonce] = true
				out = append(out, resp)
			}
		}
		a.mu.Unlock()
		for _, r := range out {
			if err := stream.Send(r); err != nil {
				return err
			}
		}
		select {
		case <-stream.Context().Done():
			return nil
		case <-changed:
		case r, ok := <-requests:
			if !ok {
				return nil
			}
			w := watches[r.GetTypeUrl()]
			if w == nil {
				w = &watch{
					names:    map[string]bool{},
					sent:     map[string]string{},
					first:    true,
					wildcard: len(r.GetResourceNamesSubscribe()) == 0,
				}
				watches[r.GetTypeUrl()] = w
			}
			for _, n := range r.GetResourceNamesSubscribe() {
				if n == "*" {
					w.wildcard = true
				}
				w.names[n] = true
			}
			for _, n := range r.GetResourceNamesUnsubscribe() {
				delete(w.names, n)
				delete(w.sent, n)
			}
			a.mu.Lock()
			a.sentUpTo = nil // the request may subscribe to more
			delete(unanswered, r.GetResponseNonce())
			if e := r.GetErrorDetail(); e != nil {
				a.nacks = append(a.nacks, e.GetMessage())
			} else if r.GetResponseNonce() != "" {
				a.ackCounts[r.GetTypeUrl()]++
			}
			a.mu.Unlock()
		}
	}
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

// copyWithSmallBuffer is like [io.Copy] with an 8 KiB buffer. Test pods share
// the heap with the proxy, so their buffers count against memory limits.
func copyWithSmallBuffer(dst io.Writer, src io.Reader) (int64, error) {
	// The wrappers hide ReadFrom and WriteTo, which allocate their own buffers.
	return io.CopyBuffer(struct{ io.Writer }{dst}, struct{ io.Reader }{src}, make([]byte, 8<<10))
}
