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

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
)

// A pipeConn is one end of an in-memory connection. Unlike a net.Pipe, it
// supports half-close.
type pipeConn struct {
	net.Conn
	in  *io.PipeReader
	out *io.PipeWriter
}

func newPipePair() (*pipeConn, *pipeConn) {
	a, b := net.Pipe()
	toA, fromB := io.Pipe()
	toB, fromA := io.Pipe()
	return &pipeConn{a, toA, fromA}, &pipeConn{b, toB, fromB}
}

func (c *pipeConn) Read(p []byte) (int, error)  { return c.in.Read(p) }
func (c *pipeConn) Write(p []byte) (int, error) { return c.out.Write(p) }
func (c *pipeConn) CloseWrite() error           { return c.out.Close() }
func (c *pipeConn) Close() error {
	_, _, _ = c.in.Close(), c.out.Close(), c.Conn.Close()
	return nil
}

// An echoServerFixture is a test fake with three roles for a TCP session. As
// the upstream dialer, it connects to an echo server that closes when its
// client closes. It also acts as the session's network filter and as its access
// log, and counts the calls that it receives.
type echoServerFixture struct {
	dialCount, reportCount int
	deniesConnections      bool
	lastAccessLogRecord    telemetry.Record
	logCount               int
}

func (f *echoServerFixture) DialContext(_ context.Context, _, address string) (net.Conn, error) {
	if address == "10.0.0.3:80" { // this server fails after its first read
		local, remote := newPipePair()
		go func() {
			_, _ = remote.Read(make([]byte, 4))
			_ = remote.out.CloseWithError(io.ErrUnexpectedEOF)
		}()
		return local, nil
	}
	if address != "10.0.0.1:80" {
		return nil, errors.New("connection refused")
	}
	f.dialCount++
	local, remote := newPipePair()
	go func() {
		_, _ = io.Copy(remote, remote)
		_ = remote.CloseWrite()
	}()
	return local, nil
}

func (f *echoServerFixture) Name() string { return "gate" }
func (f *echoServerFixture) Connect(*filter.Conn) *filter.Denial {
	if f.deniesConnections {
		return &filter.Denial{TerminationDetails: "denied by policy"}
	}
	return nil
}
func (f *echoServerFixture) ReportInterval() time.Duration { return 25 * time.Second }
func (f *echoServerFixture) ReportTCPSession(*telemetry.Record, filter.TCPSessionPhase) {
	f.reportCount++
}
func (f *echoServerFixture) Log(r *telemetry.Record) {
	f.lastAccessLogRecord = *r
	f.logCount++
}

// newTestCluster returns a cluster with the given endpoints that allows one
// connection.
func newTestCluster(name string, addresses ...string) *compiled.Cluster {
	c := &compiled.Cluster{
		Name:            name,
		CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1, MaxPending: 1, MaxRequests: 1},
	}
	for _, a := range addresses {
		c.Endpoints = append(c.Endpoints, &compiled.Endpoint{
			Key:     a,
			Address: netip.MustParseAddrPort(a),
			Weight:  1,
			Hops:    []compiled.Hop{{Dial: a}},
		})
	}
	return c
}

func (f *echoServerFixture) newEnv() *Proxy {
	m := cluster.NewManager(cluster.Options{Dialer: f, Logger: slog.New(slog.DiscardHandler)})
	m.Update(&compiled.Config{
		Clusters: map[string]*compiled.Cluster{
			"c": newTestCluster("c", "10.0.0.1:80"), "breaks": newTestCluster("breaks", "10.0.0.3:80"),
			"empty": newTestCluster("empty"), "closed": newTestCluster("closed", "10.0.0.2:80"),
			"full": newTestCluster("full", "10.0.0.1:80"),
		},
	})
	return &Proxy{
		Clusters:   m,
		LookupPeer: func(*compiled.Endpoint, *hbone.PeerInfo) *telemetry.Peer { return nil },
	}
}

// TestAccessLogRecordsHowSessionEnded verifies each way in which a session can
// end, and the resulting log record. The client sends four bytes and reads
// their echo.
func TestAccessLogRecordsHowSessionEnded(t *testing.T) {
	checkEcho := func(t *testing.T, client *pipeConn) {
		t.Helper()
		word := make([]byte, 4)
		if _, err := client.Write([]byte("word")); err != nil {
			t.Error(err)
		}
		if _, err := io.ReadFull(client, word); err != nil || string(word) != "word" {
			t.Errorf(`the client received %q, %v, want "word"`, word, err)
		}
	}
	toServer := []compiled.WeightedCluster{{Name: "c"}}
	for _, tt := range []struct {
		name   string
		chain  *compiled.Chain
		denies bool
		// If nil, the client only waits.
		client  func(*testing.T, *pipeConn, *echoServerFixture, *Session)
		details string
		flag    telemetry.Flag
		lasts   time.Duration
		bytes   uint64
		reports int // at the start, every 25 s and at the end
	}{
		{
			name: "the client ends, and hears the rest",
			chain: &compiled.Chain{
				TCP: &compiled.TCPProxy{Clusters: toServer, IdleTimeout: time.Hour, MaxDuration: time.Hour},
			},
			bytes:   4,
			reports: 2,
			client: func(t *testing.T, c *pipeConn, _ *echoServerFixture, _ *Session) {
				go func() {
					_, _ = c.Write([]byte("word"))
					_ = c.CloseWrite()
				}()
				if received, err := io.ReadAll(c); string(received) != "word" || err != nil {
					t.Errorf(`the client received %q, %v, want "word"`, received, err)
				}
			},
		},
		{
			name:    "idle",
			chain:   &compiled.Chain{TCP: &compiled.TCPProxy{Clusters: toServer, IdleTimeout: time.Minute}},
			details: "tcp_session_idle_timeout",
			lasts:   time.Minute,
			reports: 4,
		},
		{
			name: "idle after a word",
			chain: &compiled.Chain{
				TCP: &compiled.TCPProxy{Clusters: toServer, IdleTimeout: time.Minute},
			},
			details: "tcp_session_idle_timeout",
			lasts:   90 * time.Second,
			bytes:   4,
			reports: 5,
			client: func(t *testing.T, c *pipeConn, _ *echoServerFixture, _ *Session) {
				time.Sleep(30 * time.Second)
				checkEcho(t, c)
			},
		},
		{
			name: "too long",
			chain: &compiled.Chain{
				TCP: &compiled.TCPProxy{Clusters: toServer, MaxDuration: time.Minute},
			},
			details: "max_connection_duration",
			flag:    telemetry.FlagDurationTimeout,
			lasts:   time.Minute,
			bytes:   4,
			reports: 4,
			client:  func(t *testing.T, c *pipeConn, _ *echoServerFixture, _ *Session) { checkEcho(t, c) },
		},
		{
			name:    "policy denies it",
			chain:   &compiled.Chain{TCP: &compiled.TCPProxy{Clusters: toServer}},
			denies:  true,
			details: "denied by policy",
			reports: 1,
		},
		{
			name: "no such cluster",
			chain: &compiled.Chain{
				TCP: &compiled.TCPProxy{Clusters: []compiled.WeightedCluster{{Name: "gone"}}},
			},
			flag:    telemetry.FlagNoClusterFound,
			reports: 1,
		},
		{
			name: "no endpoint",
			chain: &compiled.Chain{
				TCP: &compiled.TCPProxy{Clusters: []compiled.WeightedCluster{{Name: "empty"}}},
			},
			flag:    telemetry.FlagNoHealthyUpstream,
			reports: 1,
		},
		{
			name: "nobody listens",
			chain: &compiled.Chain{
				TCP: &compiled.TCPProxy{Clusters: []compiled.WeightedCluster{{Name: "closed"}}},
			},
			flag:    telemetry.FlagUpstreamConnectionFailure,
			reports: 1,
		},
		{
			name: "too many connections",
			chain: &compiled.Chain{
				TCP: &compiled.TCPProxy{Clusters: []compiled.WeightedCluster{{Name: "full"}}},
			},
			flag:    telemetry.FlagUpstreamOverflow,
			reports: 1,
		},
		{
			name: "a refused chain",
			chain: &compiled.Chain{
				TCP:       &compiled.TCPProxy{Clusters: toServer},
				ConfigErr: io.ErrUnexpectedEOF,
			},
			details: "config_refused",
			flag:    telemetry.FlagNoFilterConfigFound,
			reports: 1,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &echoServerFixture{deniesConnections: tt.denies}
				env := f.newEnv()
				m := env.Clusters
				defer m.Close()
				m.Get("full").Hosts()[0].TryBeginTCPSession()
				tt.chain.NetworkFilters = []filter.NetworkFilter{f}
				tt.chain.TCP.AccessLogs = []filter.AccessLogger{f}
				local, client := newPipePair()
				s := env.NewSession(hbone.FromNetConn(local), &filter.Conn{},
					filterChainResolverFunc(func() *compiled.Chain { return tt.chain }))
				done := make(chan struct{})
				go func() {
					defer close(done)
					s.Serve(nil)
				}()
				if tt.client != nil {
					tt.client(t, client, f, s)
				}
				<-done
				if n, err := client.Read(make([]byte, 1)); err == nil {
					t.Errorf("the client read %d bytes after the end, want an error", n)
				}
				r := &f.lastAccessLogRecord
				lasted, _ := r.Duration.Get()
				if f.logCount != 1 {
					t.Errorf("access log records = %d, want 1", f.logCount)
				}
				if got := r.ConnectionTerminationDetails; got != tt.details {
					t.Errorf("termination details = %q, want %q", got, tt.details)
				}
				if tt.flag != telemetry.FlagNone && !r.Flags.Has(tt.flag) {
					t.Errorf("flags = %v, want them to include %v", r.Flags, tt.flag)
				}
				if lasted != tt.lasts {
					t.Errorf("duration = %v, want %v", lasted, tt.lasts)
				}
				if r.BytesReceived != r.BytesSent {
					t.Errorf("received %d bytes and sent %d, want equal counts", r.BytesReceived, r.BytesSent)
				}
				if r.BytesReceived < tt.bytes {
					t.Errorf("BytesReceived = %d, want at least %d", r.BytesReceived, tt.bytes)
				}
				if (tt.bytes == 0) != (r.BytesSent == 0) {
					t.Errorf("BytesSent = %d, want nonzero = %v", r.BytesSent, tt.bytes != 0)
				}
				reached := tt.reports > 1
				if f.reportCount != tt.reports || (f.dialCount == 1) != reached {
					t.Errorf("got %d reports and %d dials, want %v reports and dialed = %v",
						f.reportCount, f.dialCount, tt.reports, reached)
				}
				st := &env.Stats
				if got := st.ActiveSessions.Load(); got != 0 {
					t.Errorf("ActiveSessions = %d, want 0", got)
				}
				if denied, failed := st.Denied.Load(), st.Failed.Load(); (denied+failed == 0) != reached {
					t.Errorf("Denied = %d and Failed = %d, want success = %v", denied, failed, reached)
				}
				if got := m.Get("c").Stats.ConnectionsActive.Load(); got != 0 {
					t.Errorf("the cluster's ConnectionsActive = %d, want 0", got)
				}
				if got := st.TotalSessions.Load(); got != 1 {
					t.Errorf("TotalSessions = %d, want 1", got)
				}
			})
		})
	}
}

func TestClustersArePickedByWeight(t *testing.T) {
	for _, tt := range []struct{ a, b, fewest, most int }{{0, 5, 0, 0}, {5, 0, 1000, 1000}, {1, 3, 150, 350}} {
		tcp := &compiled.TCPProxy{
			Clusters: []compiled.WeightedCluster{
				{Name: "a", Weight: uint32(tt.a)}, {Name: "b", Weight: uint32(tt.b)},
			},
			TotalWeight: uint32(tt.a + tt.b),
		}
		n := 0
		for range 1000 {
			if pickWeightedCluster(tcp) == "a" {
				n++
			}
		}
		if n < tt.fewest || n > tt.most {
			t.Errorf("weights %d and %d: the first cluster got %d of 1000 picks, want %v to %v",
				tt.a, tt.b, n, tt.fewest, tt.most)
		}
	}
	if got := pickWeightedCluster(&compiled.TCPProxy{}); got != "" {
		t.Errorf(`pickWeightedCluster() without clusters = %q, want ""`, got)
	}
}

// TestInspectedBytesReachServer verifies that the bytes read during protocol
// detection are forwarded to the server.
func TestInspectedBytesReachServer(t *testing.T) {
	env := (&echoServerFixture{}).newEnv()
	defer env.Clusters.Close()
	local, client := newPipePair()
	received := make(chan string, 1)
	go func() {
		_, _ = client.Write([]byte("first "))
		_, _ = client.Write([]byte("second"))
		_ = client.CloseWrite()
		b, _ := io.ReadAll(client)
		received <- string(b)
	}()
	down := hbone.FromNetConn(local)
	in := sniff.NewInspector(down, 0)
	testutil.NoError(t, in.WaitForData())
	s := env.NewSession(down, &filter.Conn{}, filterChainResolverFunc(func() *compiled.Chain {
		return &compiled.Chain{TCP: &compiled.TCPProxy{Clusters: []compiled.WeightedCluster{{Name: "c"}}}}
	}))
	s.Serve(in)
	if got := <-received; got != "first second" {
		t.Errorf(`server received %q, want "first second"`, got)
	}
}

// A fakeExtAuthzFilter is a network filter that, like ext_authz, makes each
// connection wait for the decision of an external service.
type fakeExtAuthzFilter struct {
	name      string
	denial    *filter.Denial
	callCount int
}

func (a *fakeExtAuthzFilter) Name() string { return a.name }
func (a *fakeExtAuthzFilter) Connect(c *filter.Conn) *filter.Denial {
	if !slices.Contains(c.PassedChecks, a.name) {
		c.PendingChecks = append(c.PendingChecks,
			filter.PendingCheck{DeduplicationKey: a.name,
				CallService: func(context.Context) *filter.Denial {
					a.callCount++
					return a.denial
				}})
	}
	return nil
}

// TestSessionWaitsForDeferredAuthzChecks verifies that a TCP session starts
// only after every external authorization service has allowed it. If the SNI
// arrives after the session has started and requires another service's
// decision, the session is closed.
func TestSessionWaitsForDeferredAuthzChecks(t *testing.T) {
	for _, result := range []*filter.Denial{nil, {TerminationDetails: "said no"}} {
		env := (&echoServerFixture{}).newEnv()
		local, _ := newPipePair()
		first, second := &fakeExtAuthzFilter{name: "first"}, &fakeExtAuthzFilter{name: "second", denial: result}
		chain := &compiled.Chain{TCP: &compiled.TCPProxy{}, NetworkFilters: []filter.NetworkFilter{first, second}}
		s := env.NewSession(hbone.FromNetConn(local), &filter.Conn{},
			filterChainResolverFunc(func() *compiled.Chain { return chain }))
		s.Serve(nil) // if admitted, it fails with no cluster
		begun := env.Stats.Failed.Load() == 1
		if begun != (result == nil) {
			t.Errorf("denial %v: started = %t, want %t", result, begun, result == nil)
		}
		if n := env.Stats.Denied.Load(); begun == (n == 1) {
			t.Errorf("denial %v: Denied = %d with started = %t, want either a start or one denial", result, n, begun)
		}
		if first.callCount != 1 {
			t.Errorf("denial %v: checks by the first filter = %d, want 1", result, first.callCount)
		}
		if second.callCount != 1 {
			t.Errorf("denial %v: checks by the second filter = %d, want 1", result, second.callCount)
		}
		if result == nil {
			if d := s.runFilters(chain); d != nil {
				t.Errorf("runFilters() with the same checks = %+v, want no denial", d)
			}
			if d := s.runFilters(&compiled.Chain{TCP: &compiled.TCPProxy{},
				NetworkFilters: []filter.NetworkFilter{&fakeExtAuthzFilter{name: "third"}}}); d == nil ||
				d.TerminationDetails != "policy_changed" {
				t.Errorf("runFilters() with a new check = %+v, want policy_changed", d)
			}
		}
		env.Clusters.Close()
	}
}

// TestInvalidClientHelloRejectedOnlyIfPolicyUsesSNI verifies that an unparsable
// ClientHello is rejected only if a policy matches on the server name.
func TestInvalidClientHelloRejectedOnlyIfPolicyUsesSNI(t *testing.T) {
	for _, reads := range []bool{false, true} {
		s := (&Proxy{}).NewSession(nil, &filter.Conn{UnreadableHello: true}, nil)
		if d := s.runFilters(&compiled.Chain{TCP: &compiled.TCPProxy{}, ReadsServerName: reads}); (d != nil) != reads {
			t.Errorf("ReadsServerName = %t: denial = %+v, want a denial only if true", reads, d)
		}
	}
}

// TestUpstreamErrorIsLoggedAsFailure verifies that an upstream error while the
// client is still sending is recorded as an endpoint failure.
func TestUpstreamErrorIsLoggedAsFailure(t *testing.T) {
	w := &echoServerFixture{}
	env := w.newEnv()
	defer env.Clusters.Close()
	local, client := newPipePair()
	go func() { _, _ = client.Write([]byte("word")) }()
	env.NewSession(hbone.FromNetConn(local), &filter.Conn{}, filterChainResolverFunc(func() *compiled.Chain {
		return &compiled.Chain{
			TCP: &compiled.TCPProxy{
				Clusters:   []compiled.WeightedCluster{{Name: "breaks"}},
				AccessLogs: []filter.AccessLogger{w},
			},
		}
	})).Serve(nil)
	f := w.lastAccessLogRecord.Failure
	if f == nil {
		t.Fatal("no failure was logged, want EndpointReset")
	}
	if f.Cause != failures.EndpointReset {
		t.Errorf("cause = %v, want %v", f.Cause, failures.EndpointReset)
	}
	if flags := w.lastAccessLogRecord.Flags; !flags.Has(telemetry.FlagUpstreamConnectionTermination) {
		t.Errorf("flags = %v, want them to include UC", flags)
	}
}
