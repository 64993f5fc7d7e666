package xdsclient

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/envoyproxy/go-control-plane/pkg/cache/types"
	"github.com/envoyproxy/go-control-plane/pkg/cache/v3"
	"github.com/envoyproxy/go-control-plane/pkg/resource/v3"
	serverv3 "github.com/envoyproxy/go-control-plane/pkg/server/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/adstest"
)

// A testADSServer is go-control-plane's delta ADS server with TLS and a token
// check. These tests do not use [adstest.Server], because they verify that the
// client works with an independent implementation of the protocol.
type testADSServer struct {
	cache  cache.SnapshotCache
	nodeID string

	mu       sync.Mutex
	token    string
	requests []string // as formatted by formatRequest
	version  int
}

func newControlPlane() *testADSServer {
	return &testADSServer{
		cache:  cache.NewSnapshotCache(true, cache.IDHash{}, nil),
		token:  "secret",
		nodeID: "waypoint~10.0.0.1~w.ns~ns.svc.cluster.local",
	}
}

// serve starts the control plane on addr. It returns the address, and a
// function that stops the server abruptly.
func (s *testADSServer) serve(t *testing.T, p *testPKI, addr string) (string, func()) {
	l := testutil.Must(net.Listen("tcp", addr))
	return l.Addr().String(), adstest.ServeScriptOn(t, l, s.script(t), p.serverTLS())
}

func (s *testADSServer) script(t *testing.T) adstest.Script {
	return serverv3.NewServer(t.Context(), s.cache, serverv3.CallbackFuncs{
		DeltaStreamOpenFunc: func(ctx context.Context, _ int64, _ string) error {
			s.mu.Lock()
			defer s.mu.Unlock()
			if got := callerMetadata(ctx, "authorization"); got != "Bearer "+s.token {
				return status.Errorf(codes.Unauthenticated, "token %q", got)
			}
			if callerMetadata(ctx, "clusterid") != "Kubernetes" {
				return status.Error(codes.Unauthenticated, "no clusterid")
			}
			return nil
		},
		StreamDeltaRequestFunc: func(_ context.Context, _ int64, r *discoveryv3.DeltaDiscoveryRequest) error {
			s.mu.Lock()
			defer s.mu.Unlock()
			line := formatRequest(r)
			if r.GetResponseNonce() != "" {
				line = strings.Replace(line, " "+r.GetResponseNonce(), "", 1)
			}
			s.requests = append(s.requests, line)
			return nil
		},
	}).DeltaAggregatedResources
}

// setSnapshot publishes the given clusters, a ClusterLoadAssignment for each of
// them, and the given listeners.
func (s *testADSServer) setSnapshot(t *testing.T, clusters []*clusterv3.Cluster, listeners ...*listenerv3.Listener) {
	t.Helper()
	s.mu.Lock()
	s.version++
	version := fmt.Sprint(s.version)
	s.mu.Unlock()
	all := map[resource.Type][]types.Resource{}
	for _, c := range clusters {
		all[resource.ClusterType] = append(all[resource.ClusterType], c)
		all[resource.EndpointType] = append(all[resource.EndpointType],
			&endpointv3.ClusterLoadAssignment{ClusterName: c.GetName()})
	}
	for _, l := range listeners {
		all[resource.ListenerType] = append(all[resource.ListenerType], l)
	}
	snapshot, err := cache.NewSnapshot(version, all)
	testutil.NoError(t, err)
	testutil.NoError(t, s.cache.SetSnapshot(context.Background(), s.nodeID, snapshot))
}

func (s *testADSServer) sawRequest(line string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.requests {
		if r == line {
			return true
		}
	}
	return false
}

func withToken(token *func() (string, error)) func(*Config) {
	return func(cfg *Config) {
		cfg.Token = func() (string, error) { return (*token)() }
		cfg.Metadata = map[string]string{"ClusterID": "Kubernetes"}
	}
}

func validTokenSource() *func() (string, error) {
	f := func() (string, error) { return "secret", nil }
	return &f
}

func TestUpdatesFromGoControlPlane(t *testing.T) {
	p, cp := newTestPKI(), newControlPlane()
	addr, _ := cp.serve(t, p, "127.0.0.1:0")
	cp.setSnapshot(t, []*clusterv3.Cluster{edsCluster("a"), edsCluster("b")}, newListener("l1"), newListener("l2"))
	c, h, _ := startClient(t, p, addr, withToken(validTokenSource()))

	testutil.WaitFor(t, "clusters, endpoints and listeners arrive", func() bool {
		return h.acceptedNames(TypeCluster) == "a b" && h.acceptedNames(TypeEndpoint) == "a b" &&
			h.acceptedNames(TypeListener) == "l1 l2"
	})
	testutil.WaitFor(t, "all is acknowledged", func() bool {
		return cp.sawRequest("send CDS ACK") && cp.sawRequest("send EDS ACK") && cp.sawRequest("send LDS ACK")
	})
	if !cp.sawRequest("send CDS node=" + cp.nodeID) {
		t.Errorf("requests = %q, want a CDS request with the node", cp.requests)
	}
	status := c.Status()
	if !status.Connected {
		t.Error("Connected = false, want true")
	}
	if status.Since.IsZero() {
		t.Error("Since is zero, want the time of the connection")
	}
	if status.Streams != 1 {
		t.Errorf("Streams = %d, want 1", status.Streams)
	}
	if status.Failures != 0 {
		t.Errorf("Failures = %d, want 0", status.Failures)
	}
	if status.BytesReceived == 0 {
		t.Error("BytesReceived = 0, want at least 1")
	}
	if status.BytesSent == 0 {
		t.Error("BytesSent = 0, want at least 1")
	}

	// The handler receives the change to one cluster and the removal of
	// another.
	changed := edsCluster("a")
	changed.AltStatName = "changed"
	cp.setSnapshot(t, []*clusterv3.Cluster{changed, edsCluster("c")}, newListener("l1"))
	testutil.WaitFor(t, "the change arrives", func() bool {
		return h.acceptedNames(TypeCluster) == "a c" && h.acceptedNames(TypeEndpoint) == "a c" &&
			h.acceptedNames(TypeListener) == "l1"
	})
	r, ok := c.Get(TypeCluster, "a")
	if !ok {
		t.Fatal("a is not in the cache")
	}
	m, err := r.Message()
	if err != nil || m.(*clusterv3.Cluster).GetAltStatName() != "changed" {
		t.Errorf("cached cluster = %v, %v, want the changed version", m, err)
	}
	if _, ok := c.Get(TypeEndpoint, "b"); ok {
		t.Error("the endpoints of b are still in the cache")
	}

	// An invalid listener is rejected by name. The valid one is applied, and
	// the stream stays open.
	cp.setSnapshot(t, []*clusterv3.Cluster{changed, edsCluster("c")}, &listenerv3.Listener{Name: "l1"},
		newListener("l3"))
	testutil.WaitFor(t, "the NACK", func() bool {
		return cp.sawRequest("send LDS NACK\n     Error adding/updating listener(s) l1: address: missing")
	})
	if got := h.acceptedNames(TypeListener); got != "l1 l3" {
		t.Errorf(`accepted listeners = %q, want "l1 l3"`, got)
	}
	s := c.Snapshot(TypeListener)
	if len(s.Entries) != 2 {
		t.Fatalf("Entries = %+v, want two", s.Entries)
	}
	if s.Rejected != 1 {
		t.Errorf("Rejected = %d, want 1", s.Rejected)
	}
	if s.Entries[0].Failure == nil {
		t.Error("Entries[0].Failure = nil, want the rejection")
	}
	if s.Entries[0].Accepted == nil {
		t.Error("Entries[0].Accepted = nil, want the last accepted version")
	}
	if s.Entries[1].Failure != nil {
		t.Errorf("Entries[1].Failure = %+v, want nil", s.Entries[1].Failure)
	}
	if got := c.Status().Streams; got != 1 {
		t.Errorf("Streams = %d, want 1", got)
	}
}

// TestReconnectAfterServerRestart verifies that the configuration stays active
// while the server is down, and that only the changes are applied when it
// returns at the same address.
func TestReconnectAfterServerRestart(t *testing.T) {
	p, cp := newTestPKI(), newControlPlane()
	addr, stop := cp.serve(t, p, testutil.UnusedAddress(t))
	cp.setSnapshot(t, []*clusterv3.Cluster{edsCluster("a"), edsCluster("b")}, newListener("l1"))
	c, h, lines := startClient(t, p, addr, withToken(validTokenSource()))
	testutil.WaitFor(t, "first configuration", func() bool {
		return h.acceptedNames(TypeEndpoint) == "a b" && h.acceptedNames(TypeListener) == "l1"
	})

	stop()
	testutil.WaitFor(t, "failures are counted", func() bool {
		return c.Status().Failures >= 3 && !c.Status().Connected
	})
	if got := h.acceptedNames(TypeCluster); got != "a b" {
		t.Errorf(`accepted clusters during the outage = %q, want "a b"`, got)
	}
	before := h.updateLog()
	cp.setSnapshot(t, []*clusterv3.Cluster{edsCluster("a"), edsCluster("c")}, newListener("l1"))
	cp.serve(t, p, addr)
	testutil.WaitFor(t, "second configuration", func() bool {
		return h.acceptedNames(TypeCluster) == "a c" && h.acceptedNames(TypeEndpoint) == "a c"
	})
	if got := strings.TrimPrefix(h.updateLog(), before); strings.Contains(got, "+a") || strings.Contains(got, "+l1") {
		t.Errorf("unchanged resources were applied again:%s", got)
	}
	if n := lines.Count("failed to get configuration"); n != 1 {
		t.Errorf("the outage was logged %d times, want 1", n)
	}
}

// TestRecycledConnectionIsNotAFailure simulates istiod's maximum connection
// age, with 200 ms instead of 30 minutes. Reconnecting must neither reapply
// resources nor be logged as a failure.
func TestRecycledConnectionIsNotAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, cp := newTestPKI(), newControlPlane()
		l := bufconn.Listen(1 << 16)
		adstest.ServeScriptOn(t, l, cp.script(t), p.serverTLS(), grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionAge:      200 * time.Millisecond,
			MaxConnectionAgeGrace: 50 * time.Millisecond,
		}))
		cp.setSnapshot(t, []*clusterv3.Cluster{edsCluster("a")}, newListener("l1"))
		c, h, lines := startClient(t, p, "192.0.2.1:15012", func(cfg *Config) {
			withToken(validTokenSource())(cfg)
			dial := func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }
			cfg.extraDialOptions = []grpc.DialOption{grpc.WithContextDialer(dial)}
		})
		testutil.WaitFor(t, "three streams", func() bool { return c.Status().Streams >= 3 && c.Status().Connected })
		cp.setSnapshot(t, []*clusterv3.Cluster{edsCluster("a"), edsCluster("b")}, newListener("l1"))
		testutil.WaitFor(t, "a change on a later stream", func() bool {
			return h.acceptedNames(TypeCluster) == "a b" && h.acceptedNames(TypeEndpoint) == "a b"
		})
		if n := strings.Count(h.updateLog(), "+a"); n != 2 { // once as a cluster, once as endpoints
			t.Errorf("a was applied %d times, want 2:\n%s", n, h.updateLog())
		}
		if n := lines.Count("failed to get configuration"); n != 0 {
			t.Errorf("recycling was logged as a failure %d times, want 0", n)
		}
	})
}

// TestTokenAndRootsAreReloaded verifies that the client connects once an
// initially invalid token and root certificate are replaced, as happens after a
// rotation.
func TestTokenAndRootsAreReloaded(t *testing.T) {
	p, cp := newTestPKI(), newControlPlane()
	addr, _ := cp.serve(t, p, "127.0.0.1:0")
	cp.setSnapshot(t, []*clusterv3.Cluster{edsCluster("a")}, newListener("l1"))

	var mu sync.Mutex
	token, tokenErr, roots := "", errors.New("no such file"), newTestPKI().roots
	get := func() (string, error) {
		mu.Lock()
		defer mu.Unlock()
		return token, tokenErr
	}
	c, h, lines := startClient(t, p, addr, func(cfg *Config) {
		withToken(&get)(cfg)
		cfg.RootCAs = newThreadSafeRootCAGetter(&mu, &roots)
	})
	step := func(reason string, next func()) {
		t.Helper()
		testutil.WaitFor(t, reason, func() bool { return strings.Contains(c.Status().LastError, reason) })
		mu.Lock()
		next()
		mu.Unlock()
	}
	step("reading the token: no such file", func() { tokenErr = nil })
	step("the token is empty", func() { token = "stale\n" })
	step("certificate signed by unknown authority", func() { roots = p.roots })
	step(`Unauthenticated: token "Bearer stale"`, func() { token = "secret" })
	testutil.WaitFor(t, "configuration", func() bool {
		return h.acceptedNames(TypeCluster) == "a" && c.Status().Connected
	})
	if n := lines.Count("failed to get configuration"); n != 4 {
		t.Errorf("logged %d failures, want 4 distinct reasons", n)
	}
}
