package tunnel

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// newAcceptor returns the acceptor for the port's HBONE connections. Its
// callbacks use the configuration that is active when they are called.
func (s *listeningSocket) newAcceptor() *hbone.Acceptor {
	return &hbone.Acceptor{
		TLSConfig:          s.tlsConfig,
		H2Options:          s.h2Options,
		OnOpen:             s.onConnOpened,
		OnClose:            s.server.OnConnClose,
		Handler:            s.serveConnect,
		ShouldRejectStream: s.shouldRejectTunnel,
		OnHandshakeError:   s.server.OnHandshakeError,
		OnError: func(c *hbone.Conn, err error) {
			s.server.logConnError(&c.UserData.(*hboneClient).Conn, err)
		},
		OnTunnelsReleased: s.server.Releaser.NoteReleased,
		ConnLimit:         &s.server.ConnLimit,
		PendingConns:      &s.server.PendingConns,
		Logger:            s.server.Log,
	}
}

// currentListener returns the port's listener in the active configuration. If
// the listener has been removed, it returns the last one that the port had.
func (s *listeningSocket) currentListener() *compiled.Listener {
	for _, l := range s.server.ActiveConfig.Load().Listeners {
		if slices.Contains(l.Addresses, s.addr) {
			return l
		}
	}
	return s.lastListener.Load()
}

func (s *listeningSocket) tlsConfig() (*tls.Config, error) {
	l := s.currentListener()
	switch {
	case l == nil:
		return nil, fmt.Errorf("the listener for address %s was removed", s.addr)
	case l.ConfigErr != nil:
		return nil, fmt.Errorf("listener %q: %w", l.Name, l.ConfigErr)
	case l.TLS == nil:
		return nil, fmt.Errorf("listener %q has no TLS context, but HBONE requires mTLS to identify clients", l.Name)
	}
	contexts := s.server.TLSContexts
	ctx, err := contexts.Server(l.TLS.Key, l.TLS.Context)
	if err != nil {
		return nil, fmt.Errorf("listener %q: %w", l.Name, err)
	}
	if err := contexts.WaitForSecrets(ctx); err != nil {
		return nil, fmt.Errorf("listener %q is waiting for its certificates: %w", l.Name, err)
	}
	return ctx.Config(), nil
}

func (s *listeningSocket) h2Options() h2.Options {
	chain := s.ChainForNewRequest()
	if chain == nil {
		return s.server.HTTP2Options
	}
	o := chain.HTTP.HTTP2Options(s.server.HTTP2Options, s.server.ConnLifetime)
	// Allow at least 100 streams. ztunnel ignores the limit, and streams beyond
	// it would hang in its pool.
	o.MaxConcurrentStreams = max(o.MaxConcurrentStreams, 100)
	return o
}

// An hboneClient describes the peer of an HBONE connection. It is stored in
// [hbone.Conn.UserData].
type hboneClient struct {
	filter.Conn
	connectedAt time.Time
	// verifiedWith identifies the TLS settings that the client was last
	// verified against after a push. It is guarded by Server.recheckMu.
	verifiedWith identity.ClientVerificationSettings
}

// onConnOpened stores the addresses and TLS identities of c in c.UserData, for
// use by all CONNECT requests on the connection.
func (s *listeningSocket) onConnOpened(c *hbone.Conn) {
	if s.server.OnConnOpen != nil {
		s.server.OnConnOpen()
	}
	remote := hbone.AddrPort(c.RemoteAddr)
	info := &hboneClient{
		connectedAt: time.Now(),
		Conn: filter.Conn{
			ID:               s.server.newConnID(),
			LocalAddr:        hbone.AddrPort(c.LocalAddr),
			RemoteAddr:       remote,
			RemoteAddrString: remote.String(),
			TLS:              true,
			// Policies and logs must see the name in lower case, as in Envoy.
			ServerName: sniff.LowercaseSNI(c.TLS.ServerName),
			Handshake:  &telemetry.TLS{State: &c.TLS},
		},
	}
	if l := s.currentListener(); l != nil && l.TLS != nil {
		info.ListenerName = l.Name
		if ctx, err := s.server.TLSContexts.Server(l.TLS.Key, l.TLS.Context); err == nil {
			peer := ctx.AuthenticatedPeer(&c.TLS)
			info.PeerURISAN = peer.URISAN
			info.LocalURISAN = peer.LocalURISAN
			info.PeerSubject = peer.Subject
			info.PeerDNSSANs = peer.DNSSANs
			info.Handshake.PeerURISANs = strings.Join(peer.URISANs, ",")
		}
	}
	info.ClientInFlight = s.server.Evictor.InFlight(info.PeerURISAN)
	c.UserData = info
}

// serveConnect serves one stream of an HBONE connection, which is normally a
// CONNECT request.
func (s *listeningSocket) serveConnect(st *h2.Stream, c *hbone.Conn) {
	chain := s.ChainForNewRequest()
	if chain == nil {
		st.Reset(message.InternalError) // no filter chain can serve the stream
		return
	}
	info := &c.UserData.(*hboneClient).Conn
	// Network filters may write filter state, so each CONNECT needs a copy.
	if len(chain.NetworkFilters) > 0 {
		info = info.Clone()
		if d := runNetworkFilters(st, chain, info); d != nil {
			d.WaitCloseDelay(st)
			st.Reset(message.ConnectError)
			return
		}
	}
	s.server.HTTPProxy.ServeStream(st, info, chain, s)
}

// ChainForNewRequest implements [exchange.ChainResolver]. It returns the filter
// chain for CONNECT requests on the port, or nil if there is none.
func (s *listeningSocket) ChainForNewRequest() *compiled.Chain {
	l := s.currentListener()
	if l == nil || l.ConfigErr != nil {
		return nil
	}
	if chain := s.server.ActiveConfig.Load().ServingChain(l.Chain); chain != nil && chain.HTTP != nil {
		return chain
	}
	return nil
}

// RecheckChain implements [exchange.ChainResolver].
func (s *listeningSocket) RecheckChain() (*compiled.Chain, recheck.Decision) {
	return s.ChainForNewRequest(), recheck.Decision{}
}

// shouldRejectTunnel decides whether to reject a new tunnel on the HBONE
// connection c while the proxy is overloaded. The proxy is overloaded when
// received but unread data has reached its memory limit. This is the closest
// equivalent to Envoy's overload manager.
//
// It accepts the tunnels of light clients, and counts and logs a rejection.
// The new tunnel is then reset with REFUSED_STREAM, so the client can retry.
func (s *listeningSocket) shouldRejectTunnel(c *hbone.Conn) (reject bool) {
	info := &c.UserData.(*hboneClient).Conn
	if s.server.Evictor.IsLightClient(info.AddInFlight(0)) {
		return false
	}
	s.server.RejectedTunnels.Add(1)
	chain := s.ChainForNewRequest()
	if chain == nil {
		return true
	}
	r := telemetry.Record{
		Start:               time.Now(),
		Protocol:            telemetry.HTTP2,
		Method:              http.MethodConnect,
		FilterChain:         chain.Name,
		ResponseCodeDetails: "overload",
	}
	info.FillRecord(&r)
	r.Flags.Set(telemetry.FlagOverloadManagerTerminated)
	s.server.FailureLog.Diagnose(&diagnosis.Facts{Record: &r, Cause: failures.Overload})
	for _, to := range chain.HTTP.AccessLogs {
		to.Log(&r)
	}
	return true
}

// listConnections returns all HBONE connections, for [memory.Evictor].
func (s *Server) listConnections() (all []memory.Conn) {
	for _, a := range s.Acceptors() {
		for _, c := range a.Conns() {
			info := &c.UserData.(*hboneClient).Conn
			all = append(all, memory.Conn{
				ClientIdentity: info.PeerURISAN,
				TunnelShedder:  c.HTTP2Conn(),
			})
		}
	}
	return all
}
