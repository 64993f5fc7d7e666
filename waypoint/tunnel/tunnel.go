// Package tunnel serves what comes in over HBONE. A client's ztunnel opens a connection, and in it a CONNECT for each connection that the client makes.
//
//	ports.go      the sockets, one for each address of a listener
//	accept.go     an HBONE connection: TLS, who the client is, and its streams. Each is a CONNECT, an exchange like any other
//	tunnel.go     what is inside of a CONNECT: to which service, which protocol, which filter chain. That chain makes it requests
//	              (package exchange) or a TCP session (package tcpproxy)
//	recheck.go    how a configuration push affects open tunnels and HBONE connections
//	parked.go     a tunnel whose client has said nothing yet; speakers.go finds out whether it waits for the server
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package tunnel

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/exchange"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
	"github.com/gowaypoint/gowaypoint/waypoint/tcpproxy"
)

// Options are what a Server needs of the rest of the process.
type Options struct {
	ActiveConfig *atomic.Pointer[compiled.Config]
	Exchange     *exchange.Env // for HTTP, the CONNECT of a tunnel included; New sets its Enter
	TCP          *tcpproxy.Env
	H2           h2.Options // what all connections that clients make have in common
	TLSContexts  *identity.ContextCache
	GC           *memory.Reclaimer
	FailureLog   *diagnosis.Log
	Log          *slog.Logger

	// Listen binds an address that the configuration names.
	Listen func(netip.AddrPort) (net.Listener, error)
	// HandshakeFailed is told of connections whose TLS handshake fails.
	OnHandshakeError func(remote net.Addr, err error)
	// Life is that of HBONE connections whose listener sets no limit.
	ConnLifetime compiled.ConnectionLifetime
	// Latecomers is for how long clients may still come to a listener that is gone.
	NewConnGrace time.Duration
	// DrainTime is how long connections and tunnels may continue after a push has
	// removed their listener, rejected their client or changed one of their guards.
	// If it is zero, [recheck.DefaultDrainTime] applies.
	DrainTime time.Duration
}

// Server serves the ports of the configuration in force, and the tunnels that clients open there.
type Server struct {
	Options
	FairShare    *memory.FairShare        // ends tunnels for those of clients that have fewer
	ShedTunnels  atomic.Uint64            // tunnels that were refused, because nobody had to make room
	ConnLimit    hbone.ConnLimit          // of the connections of all ports together
	PendingConns hbone.PendingConnLimiter // connections of all ports that have had no stream yet

	mu          sync.Mutex
	portsByAddr map[netip.AddrPort]*port
	acceptors   []*hbone.Acceptor // those of ports that are closed included: their connections go on for a while
	closed      bool

	sessions    sync.Map // *tcpproxy.Session, those that are open
	serverFirst serverFirstDetector
	recheckMu   sync.Mutex
	lastConnID  atomic.Uint64
}

// New returns a Server that has no port yet; see [Server.Bind].
func New(o Options) *Server {
	o.DrainTime = cmp.Or(o.DrainTime, recheck.DefaultDrainTime)
	s := &Server{Options: o, portsByAddr: map[netip.AddrPort]*port{}}
	s.FairShare = memory.NewFairShare(s.listConnections)
	o.Exchange.NewTunnelHandler = s.newTunnelHandler
	return s
}

// newID returns the number of a connection, be it one of HBONE or one inside of a tunnel.
func (s *Server) newConnID() uint64 { return s.lastConnID.Add(1) }

// enter makes the inside of a CONNECT before it is answered. Envoy's answer to one that leads nowhere has two forms, and this is what
// makes the difference: without sniffing the chain is picked at once and its absence is a 503; with sniffing the 200 comes first
// and a reset follows.
func (s *Server) newTunnelHandler(
	x *filter.Exchange, a *exchange.Admission, to *compiled.InternalListener,
) exchange.TunnelHandler {
	if to.ConfigErr != nil {
		return nil // the exchange says why
	}
	c := &tunneledConn{server: s, admission: a, listenerName: to.Name, internalListener: to}
	in := &c.info
	in.ID, in.Peer, in.TunnelStart = s.newConnID(), x.Conn.Peer, x.Record.Start.UnixNano()
	in.Listener, in.BufferLimit = to.Name, to.BufferLimit
	x.Conn.State.CopyShared(&x.State, &in.State)
	if to.RestoresOriginalDst { // addresses as the listener filter original_dst restores them
		in.Local = originalDst(&in.State)
		if text, ok := in.State.Get(filter.OriginalDstRemoteKey); ok {
			if a, err := netip.ParseAddrPort(text); err == nil {
				in.Remote = a
			}
		}
	}
	c.authority, _ = in.State.Get(filter.AuthorityKey)
	c.protocolMatch = to.Lookup(c.authority, in.Local)
	if c.protocolMatch == nil && (!in.Local.IsValid() || !to.InspectsHTTP(in.Local.Port())) {
		logNoChain(in, to, nil) // the exchange tells the log of failures
		return nil
	}
	return c
}

// target is where a CONNECT wants to go, read from filter state as listener filter original_dst does. A hostname, a missing or
// bad port and an IPv4-mapped address yield nothing, as in Envoy.
func originalDst(state *filter.State) netip.AddrPort {
	text, _ := state.Get(filter.OriginalDstLocalKey)
	a, err := netip.ParseAddrPort(text)
	if err != nil || a.Addr().Is4In6() || a.Addr().Zone() != "" || !hasCanonicalPort(text) {
		return netip.AddrPort{}
	}
	return a
}

// canonicalPort refuses ports that netip reads but that another parser may read otherwise ("080").
func hasCanonicalPort(text string) bool {
	port := text[strings.LastIndexByte(text, ':')+1:]
	return port == "0" || port[0] != '0'
}

// inner is the connection inside a tunnel, and how to find its chain again when the configuration has changed.
type tunneledConn struct {
	server       *Server
	admission    *exchange.Admission // of the CONNECT
	info         filter.Conn
	listenerName string
	authority    string
	protocol     compiled.SniffedProtocol
	clientActive atomic.Bool         // the client has said something, or has left
	httpConn     exchange.Connection // of HTTP

	// What the CONNECT met; until Serve.
	internalListener *compiled.InternalListener
	protocolMatch    *compiled.ProtocolMatch

	carriesHTTP bool // set before the first view is computed

	// admitting is held while changed network filters see the tunnel, which may
	// involve calling a service. It is taken before mu.
	admitMu sync.Mutex
	// mu is held while a view is computed. It guards connect and networkPlan.
	mu          sync.Mutex
	networkPlan *recheck.Plan              // the network filters that an HTTP tunnel has passed
	view        atomic.Pointer[configView] // nil until it is first needed
	firstView   configView                 // saves an allocation while no push arrives
}

// Serve implements [exchange.Inside].
func (c *tunneledConn) Serve(t message.Conn) {
	s, to, leaf := c.server, c.internalListener, c.protocolMatch
	c.internalListener, c.protocolMatch = nil, nil // a configuration that is replaced is not held by the tunnels that it met
	port := c.info.Local.Port()
	var o *sniff.Inspector
	// A chain that does not depend on the protocol needs no sniffing to be chosen. Envoy inspects all the same, and so delays
	// a server that speaks first; ours does not.
	if to.InspectsHTTP(port) && (leaf == nil || leaf.Chain == nil) {
		o = sniff.NewInspector(t, to.InspectTimeout)
		if leaf != nil {
			s.serverFirst.watch(s, c, leaf.ForProtocol(compiled.HTTP11))
		}
		var err error
		c.protocol, err = o.Protocol()
		c.clientActive.Store(true)
		if err != nil && !shouldContinueAfter(err, to) {
			t.Reset(inspectionResetCode(err))
			return
		}
	}
	var chain *compiled.Chain
	if leaf != nil {
		chain = s.ActiveConfig.Load().ServingChain(leaf.ForProtocol(c.protocol))
	}
	if chain == nil {
		logNoChain(&c.info, to, s.FailureLog)
		t.Reset(message.ConnectError)
		return
	}
	switch {
	case chain.HTTP != nil:
		s.serveHTTP(t, c, chain, o.Bytes())
	case chain.TCP != nil || chain.ConfigErr != nil:
		session := s.TCP.NewSession(t, &c.info, c)
		if to.InspectsTLS(port) {
			if o == nil {
				o = sniff.NewInspector(t, to.InspectTimeout)
			}
			// A name that only logs ask for is read when the hello passes: nobody waits for it.
			if !chain.ReadsServerName {
				session.WatchHello(to.InspectTimeout)
			} else if err := c.readClientHello(o); err != nil {
				if !shouldContinueAfter(err, to) {
					t.Reset(inspectionResetCode(err))
					return
				}
				session.WatchHello(to.InspectTimeout) // policy is asked again when a hello comes after all
			}
		}
		s.sessions.Store(session, nil)
		defer s.sessions.Delete(session)
		session.Serve(o)
	default:
		t.Reset(message.ConnectError)
	}
}

// goesOn tells whether a connection whose inspection ended with an error is served all the same, as one that is neither HTTP nor TLS.
func shouldContinueAfter(err error, to *compiled.InternalListener) bool {
	return to.ContinueOnTimeout && errors.Is(err, sniff.ErrTimeout)
}

// unrecognised is how a tunnel ends whose client has not said what it wants: one that has left has done nothing wrong.
func inspectionResetCode(err error) message.ResetCode {
	if errors.Is(err, io.EOF) {
		return message.NoError
	}
	return message.ConnectError
}

// hello notes what the client's TLS hello says.
func (c *tunneledConn) readClientHello(o *sniff.Inspector) error {
	h, err := o.Hello()
	c.info.RequestedServerName, c.info.UnreadableHello = h.ServerName, h.Kind == sniff.Unreadable
	return err
}

// denied tells whether a network filter refuses a connection, or somebody whom one has asked about it; nil: nobody does. The peer of t can end the
// wait for the answer.
func runNetworkFilters(t resetNotifier, chain *compiled.Chain, info *filter.Conn) *filter.Denial {
	info.Authz, info.PendingChecks = telemetry.Authz{}, nil
	info.Metadata.Reset()
	for _, f := range chain.NetworkFilters {
		if d := f.Connect(info); d != nil {
			return d
		}
	}
	checks := info.PendingChecks
	if info.PendingChecks = nil; len(checks) == 0 {
		return nil
	}
	if d := filter.RunChecks(t, checks); d != nil {
		return d
	}
	for _, q := range checks {
		info.PassedChecks = append(info.PassedChecks, q.Key)
	}
	return nil
}

// peer may give up.
type resetNotifier interface {
	OnReset(f func(*message.ResetError))
}

// anybody is the peer of a connection that goes on meanwhile: its codec hears when it ends.
type nopResetNotifier struct{}

func (nopResetNotifier) OnReset(func(*message.ResetError)) {}

func (s *Server) serveHTTP(t message.Conn, c *tunneledConn, chain *compiled.Chain, prefix []byte) {
	if d := runNetworkFilters(t, chain, &c.info); d != nil {
		if d.Cause != failures.Unknown {
			s.FailureLog.Diagnose(&diagnosis.Case{
				Record: newConnRecord(&c.info, time.Now()), Cause: d.Cause, Detail: d.Reason,
			})
		}
		d.WaitDelay(t)
		t.Reset(message.ConnectError)
		return
	}
	c.info.Admitted, c.httpConn.Conn = true, t
	c.carriesHTTP, c.networkPlan = true, chain.NetworkPlan
	if chain.HTTP.Codec == hcmv3.HttpConnectionManager_AUTO && c.protocol == compiled.NotSniffed && len(prefix) == 0 {
		s.serverFirst.watch(s, c, chain)
		if c.awaitOrPark() {
			return
		}
	}
	s.serveCodec(c, chain.HTTP.Codec, prefix)
}

// serveCodec finds out which version of HTTP the client speaks, and serves its requests.
func (s *Server) serveCodec(c *tunneledConn, codec hcmv3.HttpConnectionManager_CodecType, prefix []byte) {
	t, isH2 := c.httpConn.Conn, c.protocol == compiled.H2C
	switch {
	case codec == hcmv3.HttpConnectionManager_HTTP2:
		isH2 = true
	case codec == hcmv3.HttpConnectionManager_HTTP1:
		isH2 = false
	case c.protocol == compiled.NotSniffed:
		// codec_type AUTO on a port that is not sniffed: the HTTP codec itself looks for the preface.
		buf := firstReadPool.Get().(*[firstReadSize]byte)
		defer firstReadPool.Put(buf) // the codec has taken its bytes by then
		var err error
		isH2, prefix, err = sniffPreface(t, buf[:0])
		c.clientActive.Store(true)
		if err != nil {
			_ = t.Close() // the client left without a request
			return
		}
	}
	c.httpConn = exchange.Connection{Conn: t, Info: &c.info, Chains: c, Prefix: prefix, HTTP2: isH2, H2Options: &s.H2}
	err := s.Exchange.ServeConn(&c.httpConn)
	if err != nil && !errors.Is(err, exchange.ErrParked) && s.Log.Enabled(context.Background(), slog.LevelDebug) {
		s.Log.Debug("tunneled connection closed with an error", "local", c.info.Local.String(), "remote",
			c.info.Remote.String(), "error", err)
	}
}

// firstRead is the first read's size: idle tunnels wait in it.
const firstReadSize = 64

var firstReadPool = sync.Pool{New: func() any { return new([firstReadSize]byte) }}

// sniffPreface tells HTTP/2 from HTTP/1.1 by the first bytes, which it reads into buf.
func sniffPreface(t message.Conn, buf []byte) (isH2 bool, read []byte, err error) {
	for {
		n, err := t.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+n]
		k := min(len(buf), len(sniff.HTTP2Preface))
		if k > 0 && string(buf[:k]) != sniff.HTTP2Preface[:k] {
			return false, buf, nil
		}
		if k == len(sniff.HTTP2Preface) {
			return true, buf, nil
		}
		if err != nil {
			return false, buf, err
		}
	}
}

// recordOf is the record of a connection that came to an end before there was a request, or a session.
func newConnRecord(in *filter.Conn, now time.Time) *telemetry.Record {
	r := &telemetry.Record{Start: now}
	in.FillRecord(r)
	return r
}

// logNoChain tells the listener's own log of a tunnel that leads nowhere, and the log of failures, unless that is nil.
func logNoChain(in *filter.Conn, to *compiled.InternalListener, log *diagnosis.Log) {
	r := newConnRecord(in, time.Now())
	r.ResponseCodeDetails, r.NoChain = "filter_chain_not_found", true
	r.Flags.Set(telemetry.FlagNoRouteFound)
	log.Diagnose(&diagnosis.Case{Record: r, Cause: failures.NoService, TunnelDst: in.Local, Listener: to})
	for _, l := range to.AccessLogs {
		l.Log(r)
	}
}
