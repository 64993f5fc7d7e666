package tcpproxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
)

// mesh has a client and pods in tunnels, in memory and in simulated time. A test changes its configuration, and then begins the session.
type mesh struct {
	t       *testing.T
	env     *Env
	tcp     *compiled.TCP
	cluster *compiled.Cluster
	chain   atomic.Pointer[compiled.Chain]
	info    filter.Conn
	hello   *time.Duration // for how long it is watched for; nil: it is not
	began   time.Time
	over    chan struct{}
	session *Session
	client  *party

	mu      sync.Mutex
	opens   map[string]time.Duration // after how long a pod's tunnel does; less than nothing: it is refused
	asked   []string                 // pods
	server  *party
	pipes   []net.Conn
	records []telemetry.Record
}

// party is a client or a server. It notes what it gets.
type party struct {
	message.Conn
	mu    sync.Mutex
	got   []byte
	ended string
}

func listen(c message.Conn) *party {
	p := &party{Conn: c}
	c.OnReset(func(why *message.ResetError) { p.end(http2.ErrCode(why.Code).String()) })
	go func() {
		if _, err := io.Copy(writer(p.note), c); err == nil {
			p.end("end")
		}
	}()
	return p
}

type writer func([]byte)

func (w writer) Write(b []byte) (int, error) { w(b); return len(b), nil }

func (p *party) note(b []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.got = append(p.got, b...)
}

func (p *party) end(how string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ended = "<" + how + ">"
}

func (p *party) say(text string) {
	go fmt.Fprint(p, text)
	synctest.Wait()
}

// heard is all that the party has got, and how that has ended.
func (p *party) heard() string {
	if p == nil {
		return "<no connection>"
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return string(p.got) + p.ended
}

// pod is an endpoint behind a tunnel.
func pod(n int, priority uint32) *compiled.Endpoint {
	a := fmt.Sprintf("10.0.0.%d:80", n)
	return &compiled.Endpoint{Key: a, Display: "pod" + fmt.Sprint(n), Address: netip.MustParseAddrPort(a), Weight: 1, Priority: priority,
		Hops: []compiled.Hop{{Dial: "node"}, {Connect: &compiled.Connect{Authority: a, Told: true}}}}
}

// inMesh runs a test, after which nothing may be counted any more.
func inMesh(t *testing.T, do func(m *mesh)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		m := &mesh{t: t, began: time.Now(), over: make(chan struct{}), opens: map[string]time.Duration{}, cluster: to("c")}
		m.cluster.Endpoints, m.cluster.LB.Policy = []*compiled.Endpoint{pod(1, 0)}, compiled.RoundRobin
		m.tcp = &compiled.TCP{Clusters: []compiled.WeightedCluster{{Name: "c"}}, Logs: []filter.AccessLog{m}}
		m.chain.Store(&compiled.Chain{Name: "chain", TCP: m.tcp})
		m.info = filter.Conn{ID: 7, Local: netip.MustParseAddrPort("10.96.0.10:80"), Remote: netip.MustParseAddrPort("10.0.0.9:4321")}
		m.env = &Env{Clusters: cluster.NewManager(cluster.Options{Dialer: m, Logger: slog.New(slog.DiscardHandler)}), Peer: func(e *compiled.Endpoint, told *hbone.Told) *telemetry.Peer {
			if told != nil {
				return &telemetry.Peer{Name: told.Baggage}
			}
			return &telemetry.Peer{Name: e.Display}
		}}
		defer func() {
			close(m.over)
			m.mu.Lock()
			for _, p := range m.pipes {
				_ = p.Close()
			}
			m.mu.Unlock()
			c := m.env.Clusters.Get("c")
			m.env.Clusters.Close()
			if time.Sleep(time.Hour); m.env.Stats.Active.Load() != 0 || c.Stats.ConnectionsActive.Load() != 0 || c.Stats.RequestsActive.Load() != 0 {
				t.Errorf("when all is over: %d sessions, %d connections", m.env.Stats.Active.Load(), c.Stats.ConnectionsActive.Load())
			}
		}()
		do(m)
	})
}

// serve returns a connection to a server of tunnels. delay says after how long it opens one.
func (m *mesh) serve(delay func(authority string) time.Duration, inside func(message.Conn)) net.Conn {
	ours, theirs := net.Pipe()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pipes = append(m.pipes, theirs)
	go func() {
		_ = h2.NewServer(theirs, h2.Options{}, func(s *h2.Stream) {
			var h message.Head
			if _, err := s.ReadHead(&h); err != nil {
				return
			}
			d := delay(h.Authority)
			time.Sleep(d)
			h = message.Head{Status: map[bool]int{false: 200, true: 503}[d < 0]}
			h.Fields.AppendID(header.Baggage, "told")
			_, _ = s.WriteHead(&h, d < 0), s.Flush() // a reset that comes at once shows inside
			if d >= 0 {
				inside(s.Tunnel())
				<-m.over // what becomes of the tunnel is the session's doing alone
			}
		}).Serve()
	}()
	return ours
}

// DialContext connects to the node of the pods.
func (m *mesh) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	if address != "node" {
		return nil, errors.New("no way to " + address)
	}
	return m.serve(func(authority string) time.Duration {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.asked = append(m.asked, authority)
		return m.opens[authority]
	}, func(c message.Conn) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.server = listen(c)
	}), nil
}

func (m *mesh) Log(r *telemetry.Record) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.records = append(m.records, *r)
}

func (m *mesh) push() {
	next := *m.cluster
	m.env.Clusters.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"c": &next}})
}

// filters puts a chain with these in force.
func (m *mesh) filters(list ...filter.Network) *compiled.Chain {
	c := &compiled.Chain{Name: "chain", TCP: m.tcp, Network: list, NetworkPlan: planOf(list...)}
	m.chain.Store(c)
	return c
}

// begin connects the client, and returns when nothing happens any more.
func (m *mesh) begin() {
	m.push()
	c := h2.NewClient(m.serve(func(string) time.Duration { return 0 }, func(down message.Conn) {
		m.session = m.env.New(down, &m.info, chainFunc(m.chain.Load))
		var o *sniff.Opening
		if m.hello != nil {
			o = sniff.Open(down, time.Millisecond)
			m.session.WatchHello(*m.hello)
		}
		m.session.Serve(o)
	}), h2.Options{})
	go func() { _ = c.Serve() }()
	s, err := c.Open()
	if err != nil {
		m.t.Fatal(err)
	}
	// A reset may overtake each of these, and is noted next.
	_ = s.WriteHead(&message.Head{Method: "CONNECT", Authority: "a:80"}, false)
	_ = s.Flush()
	_, _ = s.ReadHead(&message.Head{})
	m.client = listen(s.Tunnel())
	synctest.Wait()
}

// want says what both sides have got so far, and what the log has: "" while the session lasts.
func (m *mesh) want(client, server, log string) {
	m.t.Helper()
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	got := ""
	for _, r := range m.records {
		lasted, _ := r.Duration.Get()
		got += strings.TrimSpace(fmt.Sprint("after ", lasted, " ", r.Flags, " ", r.ConnectionTerminationDetails))
		if f := r.Failure; f != nil {
			got += strings.TrimRight(fmt.Sprint(", ", f.Cause, " ", f.Setting, f.Said), " ")
		}
	}
	if m.client.heard() != client || m.server.heard() != server || got != log {
		m.t.Errorf("the client has %.80q, the server %.80q, the log %q; want %.80q, %.80q, %q", m.client.heard(), m.server.heard(), got, client, server, log)
	}
}

// gate is a function as a filter.
type gate func(*filter.Conn) *filter.Denial

func (gate) Name() string                            { return "gate" }
func (g gate) Connect(c *filter.Conn) *filter.Denial { return g(c) }

const (
	reset  = "<CONNECT_ERROR>"
	nobody = "<no connection>"
)
