package tcpproxy

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
)

// end is one end of a connection in memory. Unlike those of net.Pipe it can end one direction alone.
type end struct {
	net.Conn
	in  *io.PipeReader
	out *io.PipeWriter
}

func pair() (*end, *end) {
	a, b := net.Pipe()
	toA, fromB := io.Pipe()
	toB, fromA := io.Pipe()
	return &end{a, toA, fromA}, &end{b, toB, fromB}
}

func (e *end) Read(p []byte) (int, error)  { return e.in.Read(p) }
func (e *end) Write(p []byte) (int, error) { return e.out.Write(p) }
func (e *end) CloseWrite() error           { return e.out.Close() }
func (e *end) Close() error {
	_, _, _ = e.in.Close(), e.out.Close(), e.Conn.Close()
	return nil
}

// world has a server that says what it hears, and ends when its client has. It is the chain's filter, too, and its log.
type world struct {
	dialled, reports int
	denies           bool
	last             telemetry.Record
	logged           int
}

func (w *world) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	if address == "10.0.0.3:80" { // whose server breaks off when it has heard something
		here, there := pair()
		go func() {
			_, _ = there.Read(make([]byte, 4))
			_ = there.out.CloseWithError(io.ErrUnexpectedEOF)
		}()
		return here, nil
	}
	if address != "10.0.0.1:80" {
		return nil, errors.New("connection refused")
	}
	w.dialled++
	here, there := pair()
	go func() {
		_, _ = io.Copy(there, there)
		_ = there.CloseWrite()
	}()
	return here, nil
}

func (w *world) Name() string { return "gate" }
func (w *world) Connect(*filter.Conn) *filter.Denial {
	if w.denies {
		return &filter.Denial{Details: "denied by policy"}
	}
	return nil
}
func (w *world) Interval() time.Duration                { return 25 * time.Second }
func (w *world) Report(*telemetry.Record, filter.Phase) { w.reports++ }
func (w *world) Log(r *telemetry.Record)                { w.last, w.logged = *r, w.logged+1 }

// to is a cluster that takes one connection.
func to(name string, addresses ...string) *compiled.Cluster {
	c := &compiled.Cluster{Name: name, Limits: compiled.CircuitBreakers{MaxConnections: 1, MaxPending: 1, MaxRequests: 1}}
	for _, a := range addresses {
		c.Endpoints = append(c.Endpoints, &compiled.Endpoint{Key: a, Address: netip.MustParseAddrPort(a), Weight: 1, Hops: []compiled.Hop{{Dial: a}}})
	}
	return c
}

func (w *world) env() *Env {
	m := cluster.NewManager(cluster.Options{Dialer: w, Logger: slog.New(slog.DiscardHandler)})
	m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"c": to("c", "10.0.0.1:80"), "breaks": to("breaks", "10.0.0.3:80"), "empty": to("empty"), "closed": to("closed", "10.0.0.2:80"), "full": to("full", "10.0.0.1:80")}})
	return &Env{Clusters: m, Peer: func(*compiled.Endpoint, *hbone.Told) *telemetry.Peer { return nil }}
}

// How sessions end, and what the log says of them. The client sends a word of four bytes and hears it again.
func TestSessions(t *testing.T) {
	say := func(t *testing.T, client *end) {
		t.Helper()
		word := make([]byte, 4)
		if _, err := client.Write([]byte("word")); err != nil {
			t.Error(err)
		}
		if _, err := io.ReadFull(client, word); err != nil || string(word) != "word" {
			t.Errorf("the client hears %q, %v", word, err)
		}
	}
	toServer := []compiled.WeightedCluster{{Name: "c"}}
	for _, tt := range []struct {
		name    string
		chain   compiled.Chain
		denies  bool
		client  func(*testing.T, *end, *world, *Session) // nil: it waits for the end
		details string
		flag    telemetry.Flag
		lasts   time.Duration
		bytes   uint64
		reports int // at the beginning, each 25 s, and at the end
	}{
		{name: "the client ends, and hears the rest", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: toServer, IdleTimeout: time.Hour, MaxDuration: time.Hour}}, bytes: 4, reports: 2,
			client: func(t *testing.T, c *end, _ *world, _ *Session) {
				go func() {
					_, _ = c.Write([]byte("word"))
					_ = c.CloseWrite()
				}()
				if heard, err := io.ReadAll(c); string(heard) != "word" || err != nil {
					t.Errorf("the client hears %q, %v", heard, err)
				}
			}},
		{name: "idle", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: toServer, IdleTimeout: time.Minute}}, details: "tcp_session_idle_timeout", lasts: time.Minute, reports: 4},
		{name: "idle after a word", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: toServer, IdleTimeout: time.Minute}}, details: "tcp_session_idle_timeout", lasts: 90 * time.Second, bytes: 4, reports: 5,
			client: func(t *testing.T, c *end, _ *world, _ *Session) {
				time.Sleep(30 * time.Second)
				say(t, c)
			}},
		{name: "too long", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: toServer, MaxDuration: time.Minute}}, details: "max_connection_duration", flag: telemetry.FlagDurationTimeout, lasts: time.Minute, bytes: 4, reports: 4, client: func(t *testing.T, c *end, _ *world, _ *Session) { say(t, c) }},
		{name: "policy denies it", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: toServer}}, denies: true, details: "denied by policy", reports: 1},
		{name: "no such cluster", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: []compiled.WeightedCluster{{Name: "gone"}}}}, flag: telemetry.FlagNoClusterFound, reports: 1},
		{name: "no endpoint", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: []compiled.WeightedCluster{{Name: "empty"}}}}, flag: telemetry.FlagNoHealthyUpstream, reports: 1},
		{name: "nobody listens", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: []compiled.WeightedCluster{{Name: "closed"}}}}, flag: telemetry.FlagUpstreamConnectionFailure, reports: 1},
		{name: "too many connections", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: []compiled.WeightedCluster{{Name: "full"}}}}, flag: telemetry.FlagUpstreamOverflow, reports: 1},
		{name: "a refused chain", chain: compiled.Chain{TCP: &compiled.TCP{Clusters: toServer}, Refused: io.ErrUnexpectedEOF}, details: "config_refused", flag: telemetry.FlagNoFilterConfigFound, reports: 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &world{denies: tt.denies}
				env := w.env()
				m := env.Clusters
				defer m.Close()
				m.Get("full").Hosts()[0].TryBeginSession()
				tt.chain.Network, tt.chain.TCP.Logs = []filter.Network{w}, []filter.AccessLog{w}
				here, client := pair()
				s := env.New(hbone.FromNetConn(here), &filter.Conn{}, chainFunc(func() *compiled.Chain { return &tt.chain }))
				over := make(chan struct{})
				go func() {
					defer close(over)
					s.Serve(nil)
				}()
				if tt.client != nil {
					tt.client(t, client, w, s)
				}
				<-over
				if n, err := client.Read(make([]byte, 1)); err == nil {
					t.Errorf("the client hears %d bytes after the end", n)
				}
				r := &w.last
				lasted, _ := r.Duration.Get()
				if w.logged != 1 || r.ConnectionTerminationDetails != tt.details || tt.flag != telemetry.FlagNone && !r.Flags.Has(tt.flag) || lasted != tt.lasts {
					t.Errorf("logged %d times: %q, flags %v, after %v", w.logged, r.ConnectionTerminationDetails, r.Flags, lasted)
				}
				if r.BytesReceived != r.BytesSent || r.BytesReceived < tt.bytes || (tt.bytes == 0) != (r.BytesSent == 0) {
					t.Errorf("received %d bytes, sent %d", r.BytesReceived, r.BytesSent)
				}
				reached := tt.reports > 1
				if w.reports != tt.reports || (w.dialled == 1) != reached {
					t.Errorf("%d reports, %d connections to the server", w.reports, w.dialled)
				}
				if st := &env.Stats; st.Sessions.Load() != 1 || st.Active.Load() != 0 || (st.Denied.Load()+st.Failed.Load() == 0) != reached || m.Get("c").Stats.ConnectionsActive.Load() != 0 {
					t.Errorf("active %d, denied %d, failed %d, connections %d", st.Active.Load(), st.Denied.Load(), st.Failed.Load(), m.Get("c").Stats.ConnectionsActive.Load())
				}
			})
		})
	}
}

// A session goes to one of several clusters, by their weights.
func TestWeights(t *testing.T) {
	for _, tt := range []struct{ a, b, fewest, most int }{{0, 5, 0, 0}, {5, 0, 1000, 1000}, {1, 3, 150, 350}} {
		tcp := &compiled.TCP{Clusters: []compiled.WeightedCluster{{Name: "a", Weight: uint32(tt.a)}, {Name: "b", Weight: uint32(tt.b)}}, TotalWeight: uint32(tt.a + tt.b)}
		n := 0
		for range 1000 {
			if choose(tcp) == "a" {
				n++
			}
		}
		if n < tt.fewest || n > tt.most {
			t.Errorf("weights %d and %d: %d of 1000 go to the first", tt.a, tt.b, n)
		}
	}
	if got := choose(&compiled.TCP{}); got != "" {
		t.Errorf("without clusters: %q", got)
	}
}

// What was read off a connection to recognise it reaches the server, too.
func TestOpeningReachesTheServer(t *testing.T) {
	env := (&world{}).env()
	defer env.Clusters.Close()
	here, client := pair()
	heard := make(chan string, 1)
	go func() {
		_, _ = client.Write([]byte("first "))
		_, _ = client.Write([]byte("second"))
		_ = client.CloseWrite()
		b, _ := io.ReadAll(client)
		heard <- string(b)
	}()
	down := hbone.FromNetConn(here)
	o := sniff.Open(down, 0)
	if err := o.Begin(); err != nil {
		t.Fatal(err)
	}
	s := env.New(down, &filter.Conn{}, chainFunc(func() *compiled.Chain {
		return &compiled.Chain{TCP: &compiled.TCP{Clusters: []compiled.WeightedCluster{{Name: "c"}}}}
	}))
	s.Serve(o)
	if got := <-heard; got != "first second" {
		t.Errorf("%q", got)
	}
}

// asks is a filter that has somebody asked about each connection.
type asks struct {
	who    string
	answer *filter.Denial
	asked  int
}

func (a *asks) Name() string { return a.who }
func (a *asks) Connect(c *filter.Conn) *filter.Denial {
	if !slices.Contains(c.Answered, a.who) {
		c.Questions = append(c.Questions, filter.Question{Key: a.who, Ask: func(context.Context) *filter.Denial {
			a.asked++
			return a.answer
		}})
	}
	return nil
}

// A session begins when every service has allowed it. If a late server name
// selects another service, the session is closed.
func TestQuestions(t *testing.T) {
	for _, answer := range []*filter.Denial{nil, {Details: "said no"}} {
		env := (&world{}).env()
		here, _ := pair()
		first, second := &asks{who: "first"}, &asks{who: "second", answer: answer}
		chain := &compiled.Chain{TCP: &compiled.TCP{}, Network: []filter.Network{first, second}}
		s := env.New(hbone.FromNetConn(here), &filter.Conn{}, chainFunc(func() *compiled.Chain { return chain }))
		s.Serve(nil) // to no cluster, if it begins
		if begun := env.Stats.Failed.Load() == 1; begun != (answer == nil) || begun == (env.Stats.Denied.Load() == 1) || first.asked != 1 || second.asked != 1 {
			t.Errorf("%v: begun %t, asked %d and %d times", answer, begun, first.asked, second.asked)
		}
		if answer == nil {
			if d := s.denied(chain); d != nil {
				t.Errorf("the same questions once more: %+v", d)
			}
			if d := s.denied(&compiled.Chain{TCP: &compiled.TCP{}, Network: []filter.Network{&asks{who: "third"}}}); d == nil || d.Details != "policy_changed" {
				t.Errorf("a new question: %+v", d)
			}
		}
		env.Clusters.Close()
	}
}

// A policy about the name in a TLS hello refuses a hello that cannot be read; others do not mind.
func TestUnreadableHello(t *testing.T) {
	for _, reads := range []bool{false, true} {
		s := (&Env{}).New(nil, &filter.Conn{UnreadableHello: true}, nil)
		if d := s.denied(&compiled.Chain{TCP: &compiled.TCP{}, ReadsServerName: reads}); (d != nil) != reads {
			t.Errorf("a policy asks for the name: %t, %+v", reads, d)
		}
	}
}

// A server that breaks off while its client has more to say has failed, and the log of failures says so.
func TestServerBreaksOff(t *testing.T) {
	w := &world{}
	env := w.env()
	defer env.Clusters.Close()
	here, client := pair()
	go func() { _, _ = client.Write([]byte("word")) }()
	env.New(hbone.FromNetConn(here), &filter.Conn{}, chainFunc(func() *compiled.Chain {
		return &compiled.Chain{TCP: &compiled.TCP{Clusters: []compiled.WeightedCluster{{Name: "breaks"}}, Logs: []filter.AccessLog{w}}}
	})).Serve(nil)
	if f := w.last.Failure; f == nil || f.Cause != failures.EndpointReset || !w.last.Flags.Has(telemetry.FlagUpstreamConnectionTermination) {
		t.Errorf("%+v, flags %v", f, w.last.Flags)
	}
}
