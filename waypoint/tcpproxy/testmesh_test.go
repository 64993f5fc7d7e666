package tcpproxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A testMesh simulates a client and pods that are connected by tunnels, in
// memory and with a simulated clock. A test adjusts its configuration and then
// calls startSession.
type testMesh struct {
	t                  *testing.T
	env                *Proxy
	tcpProxyConfig     *compiled.TCPProxy
	cluster            *compiled.Cluster
	chain              atomic.Pointer[compiled.Chain]
	connInfo           filter.Conn
	clientHelloTimeout *time.Duration // nil if the ClientHello is not inspected
	startTime          time.Time
	done               chan struct{}
	session            *Session
	client             *testPeer

	mu sync.Mutex
	// tunnelDelays maps a pod to the time that its tunnel takes to open. A
	// negative value rejects the tunnel.
	tunnelDelays     map[string]time.Duration
	dialedPods       []string
	server           *testPeer
	pipes            []net.Conn
	accessLogRecords []telemetry.Record
}

// A testPeer is a client or a server that records the data that it receives.
type testPeer struct {
	*hbonepeer.Stream
	received testutil.Buffer
}

func newTestPeer(s *hbonepeer.Stream) *testPeer {
	p := &testPeer{Stream: s}
	go func() { _, _ = io.Copy(&p.received, s) }() // transcript reports how it ended
	return p
}

func (p *testPeer) send(text string) {
	go fmt.Fprint(p, text)
	synctest.Wait()
}

// transcript returns all data that p has received, followed by a marker for how
// the connection ended.
func (p *testPeer) transcript() string {
	if p == nil {
		return "<no connection>"
	}
	if reset, ok := errors.AsType[*hbonepeer.ResetError](p.Err()); ok {
		return p.received.String() + "<" + reset.Code.String() + ">"
	}
	if p.RemoteClosed() {
		return p.received.String() + "<end>"
	}
	return p.received.String()
}

// newPodEndpoint returns an endpoint that is reached through a tunnel.
func newPodEndpoint(n int, priority uint32) *compiled.Endpoint {
	a := fmt.Sprintf("10.0.0.%d:80", n)
	return &compiled.Endpoint{
		Key:         a,
		DisplayName: "pod" + fmt.Sprint(n),
		Address:     netip.MustParseAddrPort(a),
		Weight:      1,
		Priority:    priority,
		Hops:        []compiled.Hop{{Dial: "node"}, {Connect: &compiled.ConnectRequest{Authority: a, WantsPeerInfo: true}}},
	}
}

// withTestMesh runs do with a new mesh, and then checks that no session or
// connection is still counted as active.
func withTestMesh(t *testing.T, do func(m *testMesh)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		m := &testMesh{
			t:            t,
			startTime:    time.Now(),
			done:         make(chan struct{}),
			tunnelDelays: map[string]time.Duration{},
			cluster:      newTestCluster("c"),
		}
		m.cluster.Endpoints = []*compiled.Endpoint{newPodEndpoint(1, 0)}
		m.cluster.LB.Policy = compiled.RoundRobin
		m.tcpProxyConfig = &compiled.TCPProxy{
			Clusters:   []compiled.WeightedCluster{{Name: "c"}},
			AccessLogs: []filter.AccessLogger{m},
		}
		m.chain.Store(&compiled.Chain{Name: "chain", TCP: m.tcpProxyConfig})
		m.connInfo = filter.Conn{
			ID:         7,
			LocalAddr:  netip.MustParseAddrPort("10.96.0.10:80"),
			RemoteAddr: netip.MustParseAddrPort("10.0.0.9:4321"),
		}
		m.env = &Proxy{
			Clusters: cluster.NewManager(cluster.Options{Dialer: m, Logger: slog.New(slog.DiscardHandler)}),
			LookupPeer: func(e *compiled.Endpoint, info *hbone.PeerInfo) *telemetry.Peer {
				if info != nil {
					return &telemetry.Peer{Name: info.Baggage}
				}
				return &telemetry.Peer{Name: e.DisplayName}
			},
		}
		defer func() {
			close(m.done)
			m.mu.Lock()
			for _, p := range m.pipes {
				_ = p.Close()
			}
			m.mu.Unlock()
			c := m.env.Clusters.Get("c")
			m.env.Clusters.Close()
			time.Sleep(time.Hour)
			if m.env.Stats.ActiveSessions.Load() != 0 ||
				c.Stats.ConnectionsActive.Load() != 0 {
				t.Errorf("%d sessions and %d connections remain at the end of the test, want none",
					m.env.Stats.ActiveSessions.Load(), c.Stats.ConnectionsActive.Load())
			} else if c.Stats.RequestsActive.Load() != 0 {
				t.Errorf("%d requests remain at the end of the test, want none", c.Stats.RequestsActive.Load())
			}
		}()
		do(m)
	})
}

// pipe returns the ends of a connection that is closed when the test ends.
func (m *testMesh) pipe() (local, remote net.Conn) {
	local, remote = net.Pipe()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pipes = append(m.pipes, remote)
	return local, remote
}

// DialContext connects to the simulated node that hosts the pods.
func (m *testMesh) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	if address != "node" {
		return nil, errors.New("no way to " + address)
	}
	local, remote := m.pipe()
	go func() { _, _ = hbonepeer.NewServerConn(remote, m.acceptTunnel) }() // the proxy reports a failure
	return local, nil
}

// acceptTunnel serves a tunnel from the proxy to a pod.
func (m *testMesh) acceptTunnel(s *hbonepeer.Stream, authority string) {
	m.mu.Lock()
	m.dialedPods = append(m.dialedPods, authority)
	delay := m.tunnelDelays[authority]
	m.mu.Unlock()
	if delay < 0 {
		_ = s.Respond(http.StatusServiceUnavailable, [2]string{"baggage", "told"})
		return
	}
	time.Sleep(delay)
	_ = s.Respond(http.StatusOK, [2]string{"baggage", "told"}) // the transcript shows an early reset
	m.mu.Lock()
	defer m.mu.Unlock()
	m.server = newTestPeer(s)
}

func (m *testMesh) Log(r *telemetry.Record) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.accessLogRecords = append(m.accessLogRecords, *r)
}

func (m *testMesh) pushCluster() {
	next := *m.cluster
	m.env.Clusters.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": &next}})
}

// setFilters activates a chain with the given network filters, and returns it.
func (m *testMesh) setFilters(list ...filter.NetworkFilter) *compiled.Chain {
	c := &compiled.Chain{
		Name:           "chain",
		TCP:            m.tcpProxyConfig,
		NetworkFilters: list,
		NetworkPlan:    accessFiltersFor(list...),
	}
	m.chain.Store(c)
	return c
}

// startSession connects the client, and returns when all goroutines are
// blocked.
func (m *testMesh) startSession() {
	m.pushCluster()
	local, remote := m.pipe()
	go func() { _ = h2.NewServer(remote, h2.Options{}, m.serveSession).Serve() }()
	client := testutil.Must(hbonepeer.NewClientConn(local))
	m.client = newTestPeer(testutil.Must(client.Open("a:80")))
	synctest.Wait()
}

// serveSession accepts the client's tunnel, as the proxy's HBONE port does.
func (m *testMesh) serveSession(s *h2.Stream) {
	if _, err := s.ReadHead(&message.Head{}); err != nil {
		return
	}
	_ = s.WriteHead(&message.Head{Status: http.StatusOK}, false) // the session sees any error
	_ = s.Flush()
	down := s.AsTunnelConn()
	m.session = m.env.NewSession(down, &m.connInfo, filterChainResolverFunc(m.chain.Load))
	var in *sniff.Inspector
	if m.clientHelloTimeout != nil {
		in = sniff.NewInspector(down, time.Millisecond)
		m.session.InspectTLS(*m.clientHelloTimeout)
	}
	m.session.Serve(in)
	<-m.done // only the session may end the tunnel
}

// checkTranscriptsAndAccessLog verifies the data that the client and the server
// have received so far, and the access log entry, which is empty while the
// session is open.
func (m *testMesh) checkTranscriptsAndAccessLog(client, server, log string) {
	m.t.Helper()
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	got := ""
	for _, r := range m.accessLogRecords {
		lasted, _ := r.Duration.Get()
		got += strings.TrimSpace(fmt.Sprint("after ", lasted, " ", r.Flags, " ", r.ConnectionTerminationDetails))
		if f := r.Failure; f != nil {
			got += strings.TrimRight(fmt.Sprint(", ", f.Cause, " ", f.Setting, f.Said), " ")
		}
	}
	if got := m.client.transcript(); got != client {
		m.t.Errorf("client transcript = %.80q, want %.80q", got, client)
	}
	if got := m.server.transcript(); got != server {
		m.t.Errorf("server transcript = %.80q, want %.80q", got, server)
	}
	if got != log {
		m.t.Errorf("access log = %q, want %q", got, log)
	}
}

// networkFilterFunc adapts a function to [filter.NetworkFilter].
type networkFilterFunc func(*filter.Conn) *filter.Denial

func (networkFilterFunc) Name() string                            { return "gate" }
func (f networkFilterFunc) Connect(c *filter.Conn) *filter.Denial { return f(c) }

const (
	resetTranscriptText  = "<CONNECT_ERROR>"
	noConnTranscriptText = "<no connection>"
)
