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
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestScriptedRequestEventOrder verifies the order and timing of events during
// a request, by running the test scripts in testdata/scripts/*.txt. The
// client and the endpoints are connected through tunnels, as in a mesh. They do
// not use hbonepeer, because scripts also send what ztunnel would not, such as
// ordinary requests on the HBONE port.
//
// Each test case starts with configuration lines, as described at
// [TestScriptedHTTP1Connections]. Each following line is one action. WHO is
// "client", "endpoint", "mirror" (the endpoint of the mirror cluster "m") or
// "failover" (the endpoint that "cluster failover-endpoint" adds).
//
//	client METHOD PATH [NAME:VALUE …] […]  send request headers; a final "…" means a body follows
//	endpoint STATUS [NAME:VALUE …] […]     send response headers for the last request
//	WHO sends TEXT                         send body data; x*70000 repeats a character
//	WHO ends [NAME:VALUE …]                end the body, with trailers
//	WHO writes TEXT                        send raw bytes; "|" is CRLF
//	WHO resets [REFUSED_STREAM]            reset the request
//	WHO closes, WHO resets-connection      half-close or reset the connection
//	WHO resets-socket                      send what ztunnel makes of a TCP reset
//	dial accept|refused|DURATION           accept, reject or delay new upstream tunnels
//	fail-writes KIND                       fail writes to a client on the HBONE port; KIND
//	                                       is headers, data, flush or end-stream
//	wait DURATION                          advance the clock
//	push [FILTER, …]                       activate a filter chain with these filters
//	push no-chain, push tcp                remove the chain, or replace it with a TCP proxy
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
//   - "print record" adds the whole telemetry record.
//   - "print telemetry" adds the route metrics, the tap and the failure log.
//   - "print no-endpoint" omits the endpoint's events, which can race with a
//     reset.
func TestScriptedRequestEventOrder(t *testing.T) {
	golden.RunScripts(t, "testdata/scripts/*.txt", runTestScriptSection)
}

func runTestScriptSection(t *testing.T, section string) string {
	sr := &testScriptRunner{
		testEnv:          newTestEnv(t),
		startTime:        time.Now(),
		done:             make(chan struct{}),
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
		if word == "#" || (sr.proxy == nil && sr.applyConfigLine(word, rest)) {
			continue
		}
		if sr.proxy == nil {
			sr.startProxy()
		}
		before := elapsedTruncatedTo100ms(sr.startTime)
		sr.runStep(word, rest)
		synctest.Wait()
		out.WriteString(sr.formatEvents(before))
	}
	out.WriteString("  counters:" + formatCounters("", &sr.proxy.Stats) + sr.formatClusterCounters("c", "") +
		sr.formatClusterCounters("m", "mirror.") + sr.formatTelemetryCounts() + "\n")
	sr.close()
	return out.String()
}

// A testScriptRunner runs a test script in which a simulated client and
// simulated endpoints exchange data through the proxy, one step at a time.
type testScriptRunner struct {
	*testEnv
	proxy         *Proxy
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

func (sr *testScriptRunner) ChainForNewRequest() *compiled.Chain { return sr.activeChain.Load() }

func (sr *testScriptRunner) RecheckChain() (*compiled.Chain, recheck.Decision) {
	return sr.ChainForNewRequest(), recheck.Decision{}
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

func (sr *testScriptRunner) pushClusters() {
	mirrorCluster := &compiled.Cluster{
		Name:            "m",
		CircuitBreakers: sr.cluster.CircuitBreakers,
		Protocol:        sr.cluster.Protocol,
		Endpoints: []*compiled.Endpoint{
			addHBONETunnelToEndpoint(&compiled.Endpoint{
				Key:         "m",
				DisplayName: "m",
				Address:     netip.MustParseAddrPort(mirrorAddress),
				Weight:      1,
			}),
		},
	}
	sr.proxy.Clusters.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": sr.cluster, "m": mirrorCluster}})
}

// startProxy starts the proxy and connects the client.
func (sr *testScriptRunner) startProxy() {
	sr.compileConfiguredRoute()
	sr.proxyEventLog = sr.addPeer("log", nil, nil)
	sr.httpManager.AccessLogs = []filter.AccessLogger{sr}
	sr.chain.Name = "chain"
	sr.activeChain.Store(&sr.chain)
	sr.cluster.AltStatName = "short"
	sr.cluster.Service.Host = "service"
	for _, e := range sr.cluster.Endpoints {
		addHBONETunnelToEndpoint(e)
	}
	if sr.memoryBudget == nil {
		sr.memoryBudget = h2.NewBudget(1 << 30)
	}
	sr.proxy = &Proxy{
		Clusters: cluster.NewManager(cluster.Options{
			Dialer: sr,
			Logger: discardLogger,
			ClientTLS: func(*compiled.ClientTLS, identity.ConnOptions) (*tls.Config, error) {
				return nil, errors.New("no certificate")
			},
		}),
		Logger:           discardLogger,
		MemoryBudget:     sr.memoryBudget,
		RetryBudget:      sr.retryBudget,
		NewRequestID:     func() string { return "new" },
		NewTunnelHandler: sr.newTunnelHandler,
		LookupPeer: func(e *compiled.Endpoint, info *hbone.PeerInfo) *telemetry.Peer {
			if info != nil {
				return &telemetry.Peer{Name: info.Baggage}
			}
			return &telemetry.Peer{Name: "pod of " + e.Key}
		},
	}
	if sr.memoryExhausted {
		sr.proxy.Admit = func(int64) bool { return false }
	}
	if slices.Contains(sr.responseHeadersToPrint, "telemetry") {
		sr.enableTelemetryObservers()
	}
	sr.pushClusters()
	sr.connInfo = filter.Conn{
		ID:         7,
		LocalAddr:  netip.MustParseAddrPort("10.96.0.10:80"),
		RemoteAddr: netip.MustParseAddrPort("10.0.0.9:4321"),
		TLS:        sr.usesTLS,
	}
	if slices.Contains(sr.responseHeadersToPrint, "record") {
		sr.connInfo.StartUnixNanos = time.Now().Add(-time.Second).UnixNano()
		sr.httpManager.LogDetails = telemetry.WantPolicyTime
	}
	local, remote := sr.newInMemoryConnPair()
	sr.proxyConn = h2.NewServer(local, h2.Options{Logger: discardLogger}, sr.serveHBONEStream)
	sr.clientConn = h2.NewClient(remote, h2.Options{})
	sr.serveInBackground(sr.proxyConn)
	sr.serveInBackground(sr.clientConn)
	if sr.onHBONEPort {
		return
	}
	s, err := sr.clientConn.Open()
	if err == nil {
		sr.clientTunnel, err = hbone.Connect(context.Background(), s, "10.96.0.10:80", nil, false)
	}
	testutil.NoError(sr.t, err)
	if sr.clientUsesHTTP2 {
		sr.clientConn = h2.NewClient(sr.clientTunnel, h2.Options{})
		sr.serveInBackground(sr.clientConn)
	} else {
		go sr.addPeer("client", sr.clientTunnel, nil).receiveHTTP1()
	}
	synctest.Wait()
}

// serveInBackground serves the HTTP/2 connection c on a new goroutine. It
// ignores the connection's error, because errors surface on the streams.
func (sr *testScriptRunner) serveInBackground(c *h2.Conn) { go func() { _ = c.Serve() }() }

func (sr *testScriptRunner) newInMemoryConnPair() (local, remote net.Conn) {
	local, remote = net.Pipe()
	sr.mu.Lock()
	defer sr.mu.Unlock()
	sr.remotePipeEnds = append(sr.remotePipeEnds, remote)
	return local, remote
}

// serveHBONEStream is the proxy's handler for a stream of the client's HBONE
// connection.
func (sr *testScriptRunner) serveHBONEStream(s *h2.Stream) {
	if sr.onHBONEPort {
		sr.proxy.ServeStream(failingStream{s, sr}, &sr.connInfo, sr.ChainForNewRequest(), sr)
		return
	}
	_, err := s.ReadHead(&message.Head{})
	if err != nil || s.WriteHead(&message.Head{Status: 200}, false) != nil || s.Flush() != nil {
		return
	}
	c := &DownstreamConn{
		Conn:          s.AsTunnelConn(),
		ConnInfo:      &sr.connInfo,
		ChainResolver: sr,
		IsHTTP2:       sr.clientUsesHTTP2,
		H2Options:     &h2.Options{Logger: discardLogger},
		Prefix:        make([]byte, 3),
	}
	if _, err := io.ReadFull(c.Conn, c.Prefix); err != nil { // as protocol detection does
		return
	}
	if err := sr.proxy.ServeConn(c); errors.Is(err, ErrSuspended) {
		sr.proxyEventLog.recordEvent("the connection is suspended", false)
	}
}

// newTunnelHandler simulates the internal listeners that receive CONNECT
// tunnels. Only the listener named "echo" accepts tunnels, and it echoes their
// data.
func (sr *testScriptRunner) newTunnelHandler(
	x *filter.Exchange, a *TunnelAuthzState, to *compiled.InternalListener,
) TunnelHandler {
	if to.Name != "echo" {
		return nil
	}
	sr.mu.Lock()
	defer sr.mu.Unlock()
	sr.lastTunnelAuthzState = a
	if x.Conn == &sr.connInfo {
		sr.t.Error("want a copy of the connection for the CONNECT, and the original in its authorization state")
	} else if x.Conn.ID != sr.connInfo.ID {
		sr.t.Errorf("connection ID = %v, want %v", x.Conn.ID, sr.connInfo.ID)
	} else if a.HBONEConn != &sr.connInfo {
		sr.t.Error("the authorization state has a copy of the connection, want the original")
	}
	return echoHandler{}
}

type echoHandler struct{}

func (echoHandler) Serve(t message.TransportConn) {
	_, _ = io.Copy(t, t) // the client notices missing data
	_ = t.Close()
}

func (sr *testScriptRunner) addPeer(name string, tunnel message.TransportConn, s *h2.Stream) *scriptedPeer {
	p := &scriptedPeer{name: name, startTime: sr.startTime, tunnel: tunnel, stream: s}
	role, _, _ := strings.Cut(name, " ")
	sr.mu.Lock()
	defer sr.mu.Unlock()
	sr.peers = append(sr.peers, p)
	sr.latestPeerByRole[role] = p
	return p
}

// DialContext connects to the simulated node that hosts all endpoints.
func (sr *testScriptRunner) DialContext(context.Context, string, string) (net.Conn, error) {
	local, remote := sr.newInMemoryConnPair()
	sr.serveInBackground(h2.NewServer(remote, h2.Options{Logger: discardLogger}, sr.serveEndpointTunnel))
	return local, nil
}

// serveEndpointTunnel serves the endpoint's side of an upstream tunnel.
func (sr *testScriptRunner) serveEndpointTunnel(s *h2.Stream) {
	var h message.Head
	if _, err := s.ReadHead(&h); err != nil {
		return
	}
	role := map[string]string{"10.0.0.1:80": "endpoint", mirrorAddress: "mirror", "10.0.0.3:80": "failover"}[h.Authority]
	sr.mu.Lock()
	behavior := sr.upstreamDialBehavior
	sr.mu.Unlock()
	h = message.Head{Status: 200, Fields: parseHeaderFields([]string{"baggage:cart"})}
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
	sr.mu.Lock()
	sr.connCounts[role]++
	name := fmt.Sprint(role, " ", sr.connCounts[role])
	sr.mu.Unlock()
	if tunnel := s.AsTunnelConn(); sr.proxy.Clusters.Get("m").Config().Protocol == compiled.UpstreamHTTP2 {
		_ = h2.NewServer(tunnel, h2.Options{Logger: discardLogger}, func(s *h2.Stream) {
			sr.addPeer(name, tunnel, s).receiveHTTP2()
			<-sr.done
		}).Serve()
	} else {
		sr.addPeer(name, tunnel, nil).receiveHTTP1()
		<-sr.done
	}
}

func (sr *testScriptRunner) runStep(word, rest string) {
	switch word {
	case "wait":
		time.Sleep(mustParseDuration(rest))
	case "dial":
		sr.mu.Lock()
		defer sr.mu.Unlock()
		sr.upstreamDialBehavior = rest
	case "fail-writes":
		sr.mu.Lock()
		defer sr.mu.Unlock()
		sr.writeOperationToFail = rest
	case "push":
		sr.pushConfig(rest)
	case "recheck":
		go sr.applyNewConfigToOpenTraffic()
	case "drain":
		sr.proxy.Draining.Store(true)
	case "suspend":
		sr.proxyConn.SuspendIdle() // the first call only marks idle streams
		sr.proxyConn.SuspendIdle()
	default:
		sr.runPeerStep(word, rest)
	}
}

func (sr *testScriptRunner) runPeerStep(role, line string) {
	begins := role == "client" && sr.clientUsesHTTP2 && line[0] >= 'A' && line[0] <= 'Z'
	if begins {
		s, err := sr.clientConn.Open()
		if err != nil {
			sr.proxyEventLog.recordEvent("the client's connection cannot open a stream", false)
			return
		}
		sr.addPeer(role, sr.clientTunnel, s)
	}
	sr.mu.Lock()
	p := sr.latestPeerByRole[role]
	sr.mu.Unlock()
	if p == nil {
		sr.proxyEventLog.recordEvent("there is no "+role, false)
		return
	}
	go func() {
		p.runCommand(line)
		if begins {
			p.receiveHTTP2()
		}
	}()
}

func (sr *testScriptRunner) pushConfig(spec string) {
	switch spec {
	case "no-chain":
		sr.activeChain.Store(nil)
	case "tcp":
		sr.activeChain.Store(&compiled.Chain{TCP: &compiled.TCPProxy{}})
	case "tls":
		c, e := *sr.cluster, *sr.cluster.Endpoints[0]
		e.Hops = append(slices.Clone(e.Hops), compiled.Hop{TLS: &compiled.ClientTLS{Key: "tls"}})
		sr.cluster = &c
		c.Endpoints = []*compiled.Endpoint{&e}
		sr.pushClusters()
	default:
		next := *sr.httpManager
		next.Filters = nil
		next.RecheckPlan = nil
		for name := range strings.SplitSeq(spec, ", ") {
			if name != "" {
				addTestFilterFromSpec(&next, name)
			}
		}
		sr.activeChain.Store(&compiled.Chain{Name: "new", HTTP: &next})
	}
}

func (sr *testScriptRunner) applyNewConfigToOpenTraffic() {
	sr.proxy.Recheck()
	sr.mu.Lock()
	a := sr.lastTunnelAuthzState
	sr.mu.Unlock()
	if a == nil {
		return
	}
	if r := a.Recheck(sr.ChainForNewRequest().HTTP); r.Action == recheck.Deny {
		sr.proxyEventLog.recordEvent("the tunnel is denied: "+r.PolicyDenial.TerminationDetails, false)
	}
}

// formatEvents formats the events that one step of a test script has caused:
// first those of the endpoints, then those of the client, then the log entries.
// Its argument is the simulated time at which the step began. An event's time
// is printed only if it differs from that.
func (sr *testScriptRunner) formatEvents(before time.Duration) (out string) {
	sr.mu.Lock()
	all := slices.Clone(sr.peers)
	sr.mu.Unlock()
	order := func(p *scriptedPeer) int { return strings.Index("en sp co cl lo", p.name[:2]) }
	slices.SortStableFunc(all, func(a, b *scriptedPeer) int { return order(a) - order(b) })
	for _, p := range all {
		for _, e := range p.takeEvents() {
			if slices.Contains(sr.responseHeadersToPrint, "no-endpoint") && strings.HasPrefix(p.name, "endpoint") {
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
func (sr *testScriptRunner) close() {
	sr.mu.Lock()
	pipes := sr.remotePipeEnds
	sr.mu.Unlock()
	for _, p := range pipes {
		_ = p.Close()
	}
	close(sr.done)
	c, copied := sr.proxy.Clusters.Get("c"), sr.proxy.Clusters.Get("m")
	sr.proxy.Clusters.Close()
	time.Sleep(time.Hour) // let blocked goroutines and timers finish
	synctest.Wait()
	assertAllGaugesAreZero(sr.t, &sr.proxy.Stats)
	assertAllGaugesAreZero(sr.t, &c.Stats)
	assertAllGaugesAreZero(sr.t, &copied.Stats)
	if n := sr.memoryBudget.HeldBytes(); n != 0 {
		sr.t.Errorf("%d bytes are held at the end of the test, want 0", n)
	}
	sr.mu.Lock()
	defer sr.mu.Unlock()
	for _, e := range sr.usedExchanges {
		checkExchangeCleared(sr.t, e)
	}
}
