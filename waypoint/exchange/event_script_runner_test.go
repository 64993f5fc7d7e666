package exchange

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// TestScriptedRequestEventOrder verifies the order and timing of events during
// a request, by running the test scripts in testdata/dialogues/*.txt. The
// client and the endpoints are connected through tunnels, as in a mesh.
//
// Each test case starts with configuration lines, as described at
// [TestScriptedHTTP1Connections]. Each following line is one action. WHO is
// "client", "endpoint" or "copy", where "copy" is the endpoint of the mirror
// cluster "m".
//
//	client METHOD PATH [NAME:VALUE …] […]  send request headers; a final "…" means a body follows
//	endpoint STATUS [NAME:VALUE …] […]     send response headers for the last request
//	WHO sends TEXT                         send body data; x*70000 repeats a character
//	WHO ends [NAME:VALUE …]                end the body, with trailers
//	WHO writes TEXT                        send raw bytes; "|" is CRLF
//	WHO resets [REFUSED_STREAM]            reset the request
//	WHO closes, WHO breaks                 half-close or reset the connection
//	tunnels open|refused|DURATION          accept, reject or delay new upstream tunnels
//	fails heads|bodies|flushes|ends        fail such writes to a client on the HBONE port
//	wait DURATION                          advance the clock
//	push [FILTER, …]                       activate a filter chain with these filters;
//	                                       "push nothing" removes the chain
//	push tls                               require TLS to the endpoint
//	recheck                                check in-flight requests against the new chain
//	drain                                  start shutting down the proxy
//	suspend                                release the goroutines of idle connections
//
// Indented lines hold the expected results of an action: the data that each
// side received, and the log entries. Endpoints are numbered by connection. The
// last line lists the counters. The -update flag rewrites these lines. Three
// options change the output:
//
//   - "shows record" adds the whole telemetry record.
//   - "shows watchers" adds the route metrics, the tap and the failure log.
//   - "shows no-endpoint" omits the endpoint's events, which can race with a
//     reset.
func TestScriptedRequestEventOrder(t *testing.T) {
	runScriptFiles(t, "testdata/dialogues/*.txt", runTestScriptSection)
}

func runTestScriptSection(t *testing.T, section string) string {
	d := &testScriptRunner{
		testEnv: newTestEnv(t), startTime: time.Now(), done: make(chan struct{}),
		latestPeerByRole: map[string]*scriptedPeer{},
		connCounts:       map[string]int{},
	}
	var out strings.Builder
	for line := range strings.Lines(section) {
		word, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		if word == "" {
			continue
		}
		out.WriteString(line)
		if word == "#" || d.env == nil && d.applyConfigLine(word, rest) {
			continue
		}
		if d.env == nil {
			d.startProxy()
		}
		before := elapsedTruncatedTo100ms(d.startTime)
		d.runStep(word, rest)
		synctest.Wait()
		out.WriteString(d.formatEvents(before))
	}
	out.WriteString("  counted" + formatCounters("", &d.env.Stats) + d.formatClusterCounters("c", "") +
		d.formatClusterCounters("m", "copy.") + d.formatTelemetryCounts() + "\n")
	d.close()
	if strings.HasSuffix(section, "\n\n") {
		out.WriteString("\n")
	}
	return out.String()
}

// A testScriptRunner runs a test script in which a simulated client and
// simulated endpoints exchange data through the proxy, one step at a time.
type testScriptRunner struct {
	*testEnv
	env           *Proxy
	startTime     time.Time
	done          chan struct{}
	activeChain   atomic.Pointer[compiled.Chain]
	connInfo      filter.Conn
	proxyConn     *h2.Conn              // proxy side of the HBONE connection
	clientTunnel  message.TransportConn // client side of the tunnel
	clientConn    *h2.Conn              // used if the client uses HTTP/2
	proxyEventLog *scriptedPeer
	tapWatcher    *tap.Watcher

	// The following fields are guarded by testEnv.mu.
	peers                []*scriptedPeer
	latestPeerByRole     map[string]*scriptedPeer
	connCounts           map[string]int
	upstreamDialBehavior string
	writeOperationToFail string
	remotePipeEnds       []net.Conn
	usedExchanges        []*exchange
	lastTunnelAuthzState *TunnelAuthzState // of the last CONNECT request
}

func (d *testScriptRunner) ChainForNewRequest() *compiled.Chain { return d.activeChain.Load() }

func (d *testScriptRunner) RecheckChain() (*compiled.Chain, recheck.Decision) {
	return d.ChainForNewRequest(), recheck.Decision{}
}

var discardLogger = slog.New(slog.DiscardHandler)

// addHBONETunnelToEndpoint makes e reachable through an HBONE tunnel, like a
// pod in the mesh, and returns e.
func addHBONETunnelToEndpoint(e *compiled.Endpoint) *compiled.Endpoint {
	e.Hops = []compiled.Hop{
		{Dial: "node"}, {Connect: &compiled.ConnectRequest{Authority: e.Address.String(), WantsPeerInfo: true}},
	}
	return e
}

func (d *testScriptRunner) pushClusters() {
	mirrorCluster := &compiled.Cluster{Name: "m", CircuitBreakers: d.cluster.CircuitBreakers,
		Protocol: d.cluster.Protocol, Endpoints: []*compiled.Endpoint{
			addHBONETunnelToEndpoint(&compiled.Endpoint{
				Key: "m", DisplayName: "m", Address: netip.MustParseAddrPort(mirrorAddress), Weight: 1,
			}),
		}}
	d.env.Clusters.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": d.cluster, "m": mirrorCluster}})
}

// startProxy starts the proxy and connects the client.
func (d *testScriptRunner) startProxy() {
	d.compileConfiguredRoute()
	d.proxyEventLog = d.addPeer("log", nil, nil)
	d.httpManager.AccessLogs, d.chain.Name = []filter.AccessLogger{d}, "chain"
	d.activeChain.Store(&d.chain)
	d.cluster.AltStatName, d.cluster.Service.Host = "short", "service"
	for _, e := range d.cluster.Endpoints {
		addHBONETunnelToEndpoint(e)
	}
	if d.memoryBudget == nil {
		d.memoryBudget = h2.NewBudget(1 << 30)
	}
	d.env = &Proxy{
		Clusters: cluster.NewManager(cluster.Options{Dialer: d, Logger: discardLogger,
			ClientTLS: func(*compiled.ClientTLS, identity.ConnOptions) (*tls.Config, error) {
				return nil, errors.New("no certificate")
			}}),
		Logger: discardLogger, MemoryBudget: d.memoryBudget, NewRequestID: func() string { return "new" },
		NewTunnelHandler: d.newTunnelHandler,
		LookupPeer: func(e *compiled.Endpoint, info *hbone.PeerInfo) *telemetry.Peer {
			if info != nil {
				return &telemetry.Peer{Name: info.Baggage}
			}
			return &telemetry.Peer{Name: "pod of " + e.Key}
		},
	}
	if d.memoryExhausted {
		d.env.Admission = newOutOfMemoryLimiter(&d.env.Stats.Active)
	}
	if slices.Contains(d.responseHeadersToPrint, "watchers") {
		d.enableTelemetryObservers()
	}
	d.pushClusters()
	d.connInfo = filter.Conn{
		ID: 7, LocalAddr: netip.MustParseAddrPort("10.96.0.10:80"),
		RemoteAddr: netip.MustParseAddrPort("10.0.0.9:4321"), TLS: d.usesTLS,
	}
	if slices.Contains(d.responseHeadersToPrint, "record") {
		d.connInfo.StartUnixNanos, d.httpManager.LogDetails = time.Now().Add(-time.Second).UnixNano(),
			telemetry.WantPolicyTime
	}
	local, remote := d.newInMemoryConnPair()
	d.proxyConn = h2.NewServer(local, h2.Options{Logger: discardLogger}, d.serveHBONEStream)
	d.clientConn = h2.NewClient(remote, h2.Options{})
	d.serveInBackground(d.proxyConn)
	d.serveInBackground(d.clientConn)
	if d.onHBONEPort {
		return
	}
	s, err := d.clientConn.Open()
	if err == nil {
		d.clientTunnel, err = hbone.Connect(context.Background(), s, "10.96.0.10:80", nil, false)
	}
	if err != nil {
		d.t.Fatal(err)
	}
	if d.clientUsesHTTP2 {
		d.clientConn = h2.NewClient(d.clientTunnel, h2.Options{})
		d.serveInBackground(d.clientConn)
	} else {
		go d.addPeer("client", d.clientTunnel, nil).receiveHTTP1()
	}
	synctest.Wait()
}

// serveInBackground serves the HTTP/2 connection c on a new goroutine. It
// ignores the connection's error, because errors surface on the streams.
func (d *testScriptRunner) serveInBackground(c *h2.Conn) { go func() { _ = c.Serve() }() }

func (d *testScriptRunner) newInMemoryConnPair() (local, remote net.Conn) {
	local, remote = net.Pipe()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.remotePipeEnds = append(d.remotePipeEnds, remote)
	return local, remote
}

// serveHBONEStream is the proxy's handler for a stream of the client's HBONE
// connection.
func (d *testScriptRunner) serveHBONEStream(s *h2.Stream) {
	if d.onHBONEPort {
		d.env.ServeStream(failingStream{s, d}, &d.connInfo, d.ChainForNewRequest(), d)
		return
	}
	if _, err := s.ReadHead(&message.Head{}); err != nil || s.WriteHead(&message.Head{Status: 200}, false) != nil ||
		s.Flush() != nil {
		return
	}
	c := &DownstreamConn{
		Conn: s.AsTunnelConn(), ConnInfo: &d.connInfo, ChainResolver: d, IsHTTP2: d.clientUsesHTTP2,
		H2Options: &h2.Options{Logger: discardLogger},
		Prefix:    make([]byte, 3),
	}
	if _, err := io.ReadFull(c.Conn, c.Prefix); err != nil { // as protocol detection does
		return
	}
	if err := d.env.ServeConn(c); errors.Is(err, ErrSuspended) {
		d.proxyEventLog.recordEvent("the connection is suspended", false)
	}
}

// newTunnelHandler simulates the internal listeners that receive CONNECT
// tunnels. Only the listener named "echo" accepts tunnels, and it echoes their
// data.
func (d *testScriptRunner) newTunnelHandler(
	x *filter.Exchange, a *TunnelAuthzState, to *compiled.InternalListener,
) TunnelHandler {
	if to.Name != "echo" {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lastTunnelAuthzState = a; x.Conn == &d.connInfo || x.Conn.ID != d.connInfo.ID || a.HBONEConn != &d.connInfo {
		d.t.Error("want a copy of the connection for the CONNECT, and the original in its authorization state")
	}
	return echoHandler{}
}

type echoHandler struct{}

func (echoHandler) Serve(t message.TransportConn) {
	_, _ = io.Copy(t, t) // the client notices missing data
	_ = t.Close()
}

func (d *testScriptRunner) addPeer(name string, tunnel message.TransportConn, s *h2.Stream) *scriptedPeer {
	p := &scriptedPeer{name: name, startTime: d.startTime, tunnel: tunnel, stream: s}
	role, _, _ := strings.Cut(name, " ")
	d.mu.Lock()
	defer d.mu.Unlock()
	d.peers, d.latestPeerByRole[role] = append(d.peers, p), p
	return p
}

// DialContext connects to the simulated node that hosts all endpoints.
func (d *testScriptRunner) DialContext(context.Context, string, string) (net.Conn, error) {
	local, remote := d.newInMemoryConnPair()
	d.serveInBackground(h2.NewServer(remote, h2.Options{Logger: discardLogger}, d.serveEndpointTunnel))
	return local, nil
}

// serveEndpointTunnel serves the endpoint's side of an upstream tunnel.
func (d *testScriptRunner) serveEndpointTunnel(s *h2.Stream) {
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return
	}
	role := map[string]string{"10.0.0.1:80": "endpoint", mirrorAddress: "copy", "10.0.0.3:80": "spare"}[h.Authority]
	d.mu.Lock()
	behavior := d.upstreamDialBehavior
	d.mu.Unlock()
	h = message.Head{Status: 200, Fields: parseHeaderFields([]string{"baggage:told"})}
	if delay, err := time.ParseDuration(behavior); err == nil && role == "endpoint" {
		time.Sleep(delay)
	} else if behavior == "refused" && role == "endpoint" {
		h.Status = 503
	}
	if s.WriteHead(&h, h.Status != 200) != nil || s.Flush() != nil || h.Status != 200 || s.WaitReadable() != nil {
		return
	}
	if n, _ := s.Buffered(); n == 0 { // the tunnel carried no request
		return
	}
	d.mu.Lock()
	d.connCounts[role]++
	name := fmt.Sprint(role, " ", d.connCounts[role])
	d.mu.Unlock()
	if tunnel := s.AsTunnelConn(); d.env.Clusters.Get("m").Config().Protocol == compiled.UpstreamHTTP2 {
		_ = h2.NewServer(tunnel, h2.Options{Logger: discardLogger}, func(s *h2.Stream) {
			d.addPeer(name, tunnel, s).receiveHTTP2()
			<-d.done
		}).Serve()
	} else {
		d.addPeer(name, tunnel, nil).receiveHTTP1()
		<-d.done
	}
}

func (d *testScriptRunner) runStep(word, rest string) {
	switch word {
	case "wait":
		time.Sleep(mustParseDuration(rest))
	case "tunnels":
		d.mu.Lock()
		defer d.mu.Unlock()
		d.upstreamDialBehavior = rest
	case "fails":
		d.mu.Lock()
		defer d.mu.Unlock()
		d.writeOperationToFail = rest
	case "push":
		d.pushConfig(rest)
	case "recheck":
		go d.applyNewConfigToOpenTraffic()
	case "drain":
		d.env.Draining.Store(true)
	case "suspend":
		d.proxyConn.SuspendIdle() // the first call only marks idle streams
		d.proxyConn.SuspendIdle()
	default:
		d.runPeerStep(word, rest)
	}
}

func (d *testScriptRunner) runPeerStep(role, line string) {
	begins := role == "client" && d.clientUsesHTTP2 && line[0] >= 'A' && line[0] <= 'Z'
	if begins {
		s, err := d.clientConn.Open()
		if err != nil {
			d.proxyEventLog.recordEvent("the client's connection takes no more requests", false)
			return
		}
		d.addPeer(role, d.clientTunnel, s)
	}
	d.mu.Lock()
	p := d.latestPeerByRole[role]
	d.mu.Unlock()
	if p == nil {
		d.proxyEventLog.recordEvent("there is no "+role, false)
		return
	}
	go func() {
		if p.runCommand(line); begins {
			p.receiveHTTP2()
		}
	}()
}

func (d *testScriptRunner) pushConfig(spec string) {
	switch spec {
	case "nothing":
		d.activeChain.Store(nil)
	case "tcp":
		d.activeChain.Store(&compiled.Chain{TCP: &compiled.TCPProxy{}})
	case "tls":
		c, e := *d.cluster, *d.cluster.Endpoints[0]
		e.Hops = append(slices.Clone(e.Hops), compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}})
		c.Endpoints, d.cluster = []*compiled.Endpoint{&e}, &c
		d.pushClusters()
	default:
		next := *d.httpManager
		next.Filters, next.RecheckPlan = nil, nil
		for name := range strings.SplitSeq(spec, ", ") {
			if name != "" {
				addTestFilterFromSpec(&next, name)
			}
		}
		d.activeChain.Store(&compiled.Chain{Name: "new", HTTP: &next})
	}
}

func (d *testScriptRunner) applyNewConfigToOpenTraffic() {
	d.env.Recheck()
	d.mu.Lock()
	a := d.lastTunnelAuthzState
	d.mu.Unlock()
	if a == nil {
		return
	}
	if r := a.Recheck(d.ChainForNewRequest().HTTP); r.Action == recheck.Deny {
		d.proxyEventLog.recordEvent("the tunnel is denied: "+r.PolicyDenial.TerminationDetails, false)
	}
}

// formatEvents formats the events that one step of a test script has caused:
// first those of the endpoints, then those of the client, then the log entries.
// Its argument is the simulated time at which the step began. An event's time
// is printed only if it differs from that.
func (d *testScriptRunner) formatEvents(before time.Duration) (out string) {
	d.mu.Lock()
	all := slices.Clone(d.peers)
	d.mu.Unlock()
	order := func(p *scriptedPeer) int { return strings.Index("en sp co cl lo", p.name[:2]) }
	slices.SortStableFunc(all, func(a, b *scriptedPeer) int { return order(a) - order(b) })
	for _, p := range all {
		for _, e := range p.takeEvents() {
			if slices.Contains(d.responseHeadersToPrint, "no-endpoint") && strings.HasPrefix(p.name, "endpoint") {
				continue
			}
			if out += "  "; e.sinceStart != before {
				out += fmt.Sprint("at ", e.sinceStart, " ")
			}
			out += p.name + ": " + e.text + "\n"
		}
	}
	return out
}

// close closes all connections, and checks that their requests left no
// counters, reservations or data behind.
func (d *testScriptRunner) close() {
	d.mu.Lock()
	pipes := d.remotePipeEnds
	d.mu.Unlock()
	for _, p := range pipes {
		_ = p.Close()
	}
	close(d.done)
	c, copied := d.env.Clusters.Get("c"), d.env.Clusters.Get("m")
	d.env.Clusters.Close()
	time.Sleep(time.Hour) // let blocked goroutines and timers finish
	synctest.Wait()
	assertAllGaugesAreZero(d.t, &d.env.Stats)
	assertAllGaugesAreZero(d.t, &c.Stats)
	assertAllGaugesAreZero(d.t, &copied.Stats)
	if n := d.memoryBudget.HeldBytes(); n != 0 {
		d.t.Errorf("%d bytes are held at the end of the test, want 0", n)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.usedExchanges {
		checkExchangeCleared(d.t, e)
	}
}

// newOutOfMemoryLimiter returns a load shedding check that rejects every
// request, as if the proxy were out of memory. The check keeps rejecting
// requests only until the test's simulated clock advances.
func newOutOfMemoryLimiter(inFlight *atomic.Int64) *memory.AdmissionLimiter {
	limit := debug.SetMemoryLimit(-1) // NewMonitor changes the process limit
	defer debug.SetMemoryLimit(limit)
	m := memory.NewMonitor(memory.Options{LimitBytes: 64 << 10})
	var other atomic.Int64
	first := m.NewAdmissionLimiter(1, &other)
	// This call triggers the garbage collection, so that the next call does
	// not.
	first.Admit(other.Add(1), netip.AddrPort{})
	return m.NewAdmissionLimiter(1, inFlight)
}
