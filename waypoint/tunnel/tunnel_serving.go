// Package tunnel serves traffic that arrives over HBONE. A client's ztunnel
// opens an HBONE connection, and sends one CONNECT request on it for each
// connection that the client makes.
//
//	listening_sockets.go        binds one socket for each address of a listener
//	hbone_connections.go       handles TLS and the client's identity, and serves each
//	                CONNECT as an ordinary HTTP exchange
//	tunnel_serving.go       selects the service, protocol and filter chain of a tunnel,
//	                and passes it to package exchange or package tcpproxy
//	config_recheck.go      applies a configuration push to open tunnels and connections
//	idle_tunnel_suspension.go       suspends a tunnel whose client has not sent data yet
//	server_first_protocol.go  detects that such a client is waiting for the server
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

// Options holds the dependencies and settings of a [Server].
type Options struct {
	ActiveConfig *atomic.Pointer[compiled.Config]
	// HTTPProxy serves all HTTP requests, including CONNECT. New sets its
	// NewTunnelHandler field.
	HTTPProxy       *exchange.HTTPProxy
	TCPProxyEnv     *tcpproxy.SharedSessionState
	HTTP2Options    h2.Options // base options for downstream HTTP/2
	TLSContexts     *identity.ContextCache
	MemoryReclaimer *memory.FreeMemoryReleaser
	FailureLog      *diagnosis.Log
	Log             *slog.Logger

	// Listen binds a listener address from the configuration.
	Listen func(netip.AddrPort) (net.Listener, error)
	// OnHandshakeError is called for each connection whose TLS handshake fails.
	OnHandshakeError func(remote net.Addr, err error)
	// ConnLifetime limits the lifetime of HBONE connections whose listener sets
	// no limit.
	ConnLifetime compiled.ConnectionLifetime
	// NewConnGoAwayDelay is how long newly accepted connections are served
	// before they receive a GOAWAY, after their listener has been removed.
	NewConnGoAwayDelay time.Duration
	// DrainTime is how long connections and tunnels may continue after a push
	// has removed their listener, rejected their client or changed one of their
	// guards. If it is zero, [recheck.DefaultDrainTime] applies.
	DrainTime time.Duration
}

// A Server listens on the ports of the active configuration, and serves the
// tunnels that clients open on them.
type Server struct {
	Options
	// TunnelEvictor evicts tunnels in favor of clients that have fewer of them.
	TunnelEvictor *memory.FairTunnelEvictor
	// OverloadRejectedTunnels counts the tunnels that were rejected because no
	// other tunnel could be evicted.
	OverloadRejectedTunnels atomic.Uint64
	ConnLimit               hbone.ConnLimit          // shared by all ports
	PendingConns            hbone.PendingConnLimiter // connections without a stream, on all ports

	mu          sync.Mutex
	portsByAddr map[netip.AddrPort]*listeningSocket
	acceptors   []*hbone.Acceptor // includes closed ports that are draining
	closed      bool

	openTCPSessions             sync.Map // set of open *tcpproxy.Session
	serverFirstProtocolDetector serverFirstProtocolDetector
	recheckMu                   sync.Mutex
	lastConnID                  atomic.Uint64
}

// New returns a Server that is not listening yet; see
// [Server.SyncListeningSockets].
func New(o Options) *Server {
	o.DrainTime = cmp.Or(o.DrainTime, recheck.DefaultDrainTime)
	s := &Server{Options: o, portsByAddr: map[netip.AddrPort]*listeningSocket{}}
	s.TunnelEvictor = memory.NewFairShare(s.listConnections)
	o.HTTPProxy.NewTunnelHandler = s.newTunnelHandler
	return s
}

// newConnID returns a unique ID for an HBONE connection or a tunneled
// connection.
func (s *Server) newConnID() uint64 { return s.lastConnID.Add(1) }

// newTunnelHandler returns the handler for the traffic inside the tunnel that a
// CONNECT request opens. It is called before the CONNECT response is sent. It
// returns nil if it can already tell that no filter chain matches the
// destination, and the client then gets a 503.
//
// If the choice of filter chain depends on protocol detection, the proxy must
// send the 200 first. If no chain matches after that, it resets the tunnel.
// Envoy behaves the same way in both cases.
func (s *Server) newTunnelHandler(
	x *filter.Exchange, a *exchange.TunnelAuthzState, to *compiled.InternalListener,
) exchange.ConnectTunnelHandler {
	if to.ConfigErr != nil {
		return nil // the exchange reports the reason
	}
	c := &tunneledConn{server: s, authzStateOfCONNECT: a, listenerName: to.Name, internalListener: to}
	in := &c.connInfo
	in.ID, in.ClientWorkload, in.TunnelStartUnixNanos = s.newConnID(), x.Conn.ClientWorkload, x.Record.Start.UnixNano()
	in.ListenerName, in.BufferLimit = to.Name, to.BufferLimit
	x.Conn.FilterState.CopyEntriesForUpstreamConn(&x.State, &in.FilterState)
	// Restore the addresses as the original_dst listener filter does.
	if to.RestoresOriginalDst {
		in.LocalAddr = originalDst(&in.FilterState)
		if text, ok := in.FilterState.Get(filter.OriginalDstRemoteKey); ok {
			if a, err := netip.ParseAddrPort(text); err == nil {
				in.RemoteAddr = a
			}
		}
	}
	c.authority, _ = in.FilterState.Get(filter.AuthorityKey)
	c.filterChainsByProtocol = to.Lookup(c.authority, in.LocalAddr)
	if c.filterChainsByProtocol == nil && (!in.LocalAddr.IsValid() || !to.InspectsHTTP(in.LocalAddr.Port())) {
		logMissingFilterChain(in, to, nil) // the exchange writes the failure log
		return nil
	}
	return c
}

// originalDst returns the destination of a CONNECT request from filter state,
// as the original_dst listener filter does. As in Envoy, the result is invalid
// for a hostname, a missing or invalid port, or an IPv4-mapped address.
func originalDst(state *filter.FilterStateMap) netip.AddrPort {
	text, _ := state.Get(filter.OriginalDstLocalKey)
	a, err := netip.ParseAddrPort(text)
	if err != nil || a.Addr().Is4In6() || a.Addr().Zone() != "" || !hasCanonicalPort(text) {
		return netip.AddrPort{}
	}
	return a
}

// hasCanonicalPort reports whether the port of the address text has no leading
// zeros. netip accepts "080", but another parser may interpret it differently.
func hasCanonicalPort(text string) bool {
	port := text[strings.LastIndexByte(text, ':')+1:]
	return port == "0" || port[0] != '0'
}

// A tunneledConn is the connection inside a tunnel. It keeps the information
// needed to look up its filter chain again after a configuration change.
type tunneledConn struct {
	server                 *Server
	authzStateOfCONNECT    *exchange.TunnelAuthzState
	connInfo               filter.Conn
	listenerName           string
	authority              string
	protocol               compiled.SniffedProtocol
	clientSentDataOrClosed atomic.Bool
	httpConn               exchange.DownstreamConn // used only for HTTP

	// internalListener and filterChainsByProtocol are the results of routing
	// the CONNECT request. Serve clears them.
	internalListener       *compiled.InternalListener
	filterChainsByProtocol *compiled.ProtocolMatch

	carriesHTTP bool // set before the first view is computed

	// networkFiltersMu is held while changed network filters see the tunnel,
	// which may involve calling a service. It is taken before mu.
	networkFiltersMu sync.Mutex
	// mu is held while a view is computed. It guards admission and
	// networkFiltersAtAdmission.
	mu sync.Mutex
	// The network filters that an HTTP tunnel has passed.
	networkFiltersAtAdmission *recheck.AccessControlFilterList
	// nil until it is first needed.
	resolvedConfig atomic.Pointer[tunnelConfigSnapshot]
	// Saves an allocation while no push arrives.
	initialConfigSnapshot tunnelConfigSnapshot
}

// Serve implements [exchange.ConnectTunnelHandler].
func (c *tunneledConn) Serve(t message.TransportConn) {
	s, to, leaf := c.server, c.internalListener, c.filterChainsByProtocol
	// A long-lived tunnel must not keep an old configuration alive.
	c.internalListener, c.filterChainsByProtocol = nil, nil
	port := c.connInfo.LocalAddr.Port()
	var o *sniff.Inspector
	// Skip protocol detection if the chain does not depend on the protocol.
	// Envoy inspects in that case too, which delays server-first protocols.
	if to.InspectsHTTP(port) && (leaf == nil || leaf.Chain == nil) {
		o = sniff.NewInspector(t, to.InspectTimeout)
		if leaf != nil {
			s.serverFirstProtocolDetector.watchSilentClient(s, c, leaf.ForProtocol(compiled.HTTP11))
		}
		var err error
		c.protocol, err = o.DetectProtocol()
		c.clientSentDataOrClosed.Store(true)
		if err != nil && !canServeAsTCPAfterSniffError(err, to) {
			t.Reset(resetCodeForSniffError(err))
			return
		}
	}
	var chain *compiled.Chain
	if leaf != nil {
		chain = s.ActiveConfig.Load().ServingChain(leaf.ForProtocol(c.protocol))
	}
	if chain == nil {
		logMissingFilterChain(&c.connInfo, to, s.FailureLog)
		t.Reset(message.ConnectError)
		return
	}
	switch {
	case chain.HTTP != nil:
		s.serveHTTP(t, c, chain, o.BufferedBytes())
	case chain.TCP != nil || chain.ConfigErr != nil:
		session := s.TCPProxyEnv.NewSession(t, &c.connInfo, c)
		if to.InspectsTLS(port) {
			if o == nil {
				o = sniff.NewInspector(t, to.InspectTimeout)
			}
			// If only logs need the server name, read it as the ClientHello
			// passes through instead of waiting for it.
			if !chain.ReadsServerName {
				session.EnableTLSClientHelloInspection(to.InspectTimeout)
			} else if err := c.readClientHello(o); err != nil {
				if !canServeAsTCPAfterSniffError(err, to) {
					t.Reset(resetCodeForSniffError(err))
					return
				}
				// Policies are evaluated again if a ClientHello arrives later.
				session.EnableTLSClientHelloInspection(to.InspectTimeout)
			}
		}
		s.openTCPSessions.Store(session, nil)
		defer s.openTCPSessions.Delete(session)
		session.ProxyUntilClosed(o)
	default:
		t.Reset(message.ConnectError)
	}
}

// canServeAsTCPAfterSniffError reports whether a connection can still be served
// after protocol detection has failed with err. If so, the connection is
// treated as opaque TCP, which is neither HTTP nor TLS.
func canServeAsTCPAfterSniffError(err error, to *compiled.InternalListener) bool {
	return to.ContinueOnTimeout && errors.Is(err, sniff.ErrTimeout)
}

// resetCodeForSniffError returns the reset code for a tunnel whose inspection
// failed with err. A client that simply closed the connection gets NO_ERROR.
func resetCodeForSniffError(err error) message.ResetCode {
	if errors.Is(err, io.EOF) {
		return message.NoError
	}
	return message.ConnectError
}

// readClientHello reads the client's TLS ClientHello and stores its server name
// in c.connInfo.
func (c *tunneledConn) readClientHello(o *sniff.Inspector) error {
	h, err := o.ReadClientHello()
	c.connInfo.RequestedServerName, c.connInfo.UnreadableClientHello = h.ServerName,
		h.DetectionResult == sniff.UnreadableHello
	return err
}

// runNetworkFilters runs the network filters of chain on the given connection,
// and then calls the external services that they require, such as ext_authz. It
// returns the first denial, or nil if the connection is allowed. A reset of the
// tunnel t cancels those calls.
func runNetworkFilters(t resetNotifier, chain *compiled.Chain, info *filter.Conn) *filter.Denial {
	info.LastAuthzDecision, info.PendingExtAuthzChecks = telemetry.Authz{}, nil
	info.Metadata.Reset()
	for _, f := range chain.NetworkFilters {
		if d := f.Connect(info); d != nil {
			return d
		}
	}
	checks := info.PendingExtAuthzChecks
	if info.PendingExtAuthzChecks = nil; len(checks) == 0 {
		return nil
	}
	if d := filter.RunDeferredExtAuthzChecks(t, checks); d != nil {
		return d
	}
	for _, q := range checks {
		info.PassedExtAuthzCheckKeys = append(info.PassedExtAuthzCheckKeys, q.DeduplicationKey)
	}
	return nil
}

// A resetNotifier reports that the peer of a connection has reset it.
type resetNotifier interface {
	OnReset(f func(*message.ResetError))
}

// noopStreamResetNotifier is a reset notifier that never fires. It is passed to
// network filters that run again on a connection that is already serving HTTP
// requests. The real connection cannot be passed, because its only OnReset
// callback is in use by the HTTP codec.
type noopStreamResetNotifier struct{}

func (noopStreamResetNotifier) OnReset(func(*message.ResetError)) {}

func (s *Server) serveHTTP(t message.TransportConn, c *tunneledConn, chain *compiled.Chain, prefix []byte) {
	if d := runNetworkFilters(t, chain, &c.connInfo); d != nil {
		if d.Cause != failures.Unknown {
			s.FailureLog.Diagnose(&diagnosis.FailedRequestInfo{
				TelemetryRecord: newConnTelemetryRecord(&c.connInfo, time.Now()), Cause: d.Cause,
				DetailMessage: d.Reason,
			})
		} else {
			r := newConnTelemetryRecord(&c.connInfo, time.Now())
			r.Authz, r.FilterChain = c.connInfo.LastAuthzDecision, chain.Name
			s.FailureLog.Finish(r)
		}
		d.WaitCloseDelay(t)
		t.Reset(message.ConnectError)
		return
	}
	c.connInfo.HasPassedAllNetworkFilters, c.httpConn.Conn = true, t
	c.carriesHTTP, c.networkFiltersAtAdmission = true, chain.NetworkPlan
	if chain.HTTP.Codec == hcmv3.HttpConnectionManager_AUTO && c.protocol == compiled.NotSniffed && len(prefix) == 0 {
		s.serverFirstProtocolDetector.watchSilentClient(s, c, chain)
		if c.awaitDataOrSuspend() {
			return
		}
	}
	s.serveWithHTTPCodec(c, chain.HTTP.Codec, prefix)
}

// serveWithHTTPCodec determines the client's HTTP version and serves its
// requests.
func (s *Server) serveWithHTTPCodec(c *tunneledConn, codec hcmv3.HttpConnectionManager_CodecType, prefix []byte) {
	t, isH2 := c.httpConn.Conn, c.protocol == compiled.H2C
	switch {
	case codec == hcmv3.HttpConnectionManager_HTTP2:
		isH2 = true
	case codec == hcmv3.HttpConnectionManager_HTTP1:
		isH2 = false
	case c.protocol == compiled.NotSniffed:
		// With codec_type AUTO on a port without protocol detection, the codec
		// itself looks for the HTTP/2 preface.
		buf := firstReadPool.Get().(*[firstReadSize]byte)
		defer firstReadPool.Put(buf) // the codec has copied the bytes by then
		var err error
		isH2, prefix, err = sniffPreface(t, buf[:0])
		c.clientSentDataOrClosed.Store(true)
		if err != nil {
			_ = t.Close() // the client closed without a request
			return
		}
	}
	c.httpConn = exchange.DownstreamConn{
		Conn: t, ConnInfo: &c.connInfo, ChainResolver: c, AlreadyReadBytes: prefix, IsHTTP2: isH2,
		H2Options: &s.HTTP2Options,
	}
	err := s.HTTPProxy.ServeConn(&c.httpConn)
	if err != nil && !errors.Is(err, exchange.ErrIdleConnReleasedGoroutine) &&
		s.Log.Enabled(context.Background(), slog.LevelDebug) {
		s.Log.Debug("tunneled connection closed with an error", "local", c.connInfo.LocalAddr.String(), "remote",
			c.connInfo.RemoteAddr.String(), "error", err)
	}
}

// firstReadSize is the size of the first read from a tunnel. It is small
// because idle tunnels block in that read.
const firstReadSize = 64

var firstReadPool = sync.Pool{New: func() any { return new([firstReadSize]byte) }}

// sniffPreface reads the first bytes of t into buf, and reports whether they
// are the HTTP/2 connection preface. It also returns the bytes that it read.
func sniffPreface(t message.TransportConn, buf []byte) (isH2 bool, read []byte, err error) {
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

// newConnTelemetryRecord returns a telemetry record for a connection that ended
// before any request or TCP session started.
func newConnTelemetryRecord(in *filter.Conn, now time.Time) *telemetry.Record {
	r := &telemetry.Record{Start: now}
	in.FillTelemetryRecord(r)
	return r
}

// logMissingFilterChain reports a tunnel without a matching filter chain to the
// listener's access logs and to the failure log. log may be nil.
func logMissingFilterChain(in *filter.Conn, to *compiled.InternalListener, log *diagnosis.Log) {
	r := newConnTelemetryRecord(in, time.Now())
	r.ResponseCodeDetails, r.NoChain = "filter_chain_not_found", true
	r.Flags.Set(telemetry.FlagNoRouteFound)
	log.Diagnose(&diagnosis.FailedRequestInfo{
		TelemetryRecord: r, Cause: failures.NoService, TunnelDst: in.LocalAddr, Listener: to,
	})
	for _, l := range to.AccessLogs {
		l.Log(r)
	}
}
