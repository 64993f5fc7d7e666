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
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/sniff"
)

// newAcceptor makes what serves the HBONE connections of a port. Each question is answered by the configuration in force at that time.
func (p *port) newAcceptor() *hbone.Acceptor {
	return &hbone.Acceptor{
		TLSConfig: p.tlsConfig, H2Options: p.h2Options, OnOpen: p.onConnOpened, Handler: p.serveConnect,
		ShouldShed:       p.shouldShed,
		OnHandshakeError: p.server.OnHandshakeError, OnParked: p.server.GC.RecordParked, Limit: &p.server.ConnLimit,
		PendingConns: &p.server.PendingConns, Logger: p.server.Log,
	}
}

// now is the listener that the Program in force has for the port, or the last that it had.
func (p *port) currentListener() *compiled.Listener {
	for _, l := range p.server.ActiveConfig.Load().Listeners {
		if slices.Contains(l.Addresses, p.addr) {
			return l
		}
	}
	return p.lastListener.Load()
}

func (p *port) tlsConfig() (*tls.Config, error) {
	l := p.currentListener()
	switch {
	case l == nil:
		return nil, fmt.Errorf("the listener for address %s was removed", p.addr)
	case l.ConfigErr != nil:
		return nil, fmt.Errorf("listener %q: %w", l.Name, l.ConfigErr)
	case l.TLS == nil:
		return nil, fmt.Errorf("listener %q has no TLS context, but HBONE requires mTLS to identify clients", l.Name)
	}
	contexts := p.server.TLSContexts
	ctx, err := contexts.Server(l.TLS.Key, l.TLS.Context)
	if err != nil {
		return nil, fmt.Errorf("listener %q: %w", l.Name, err)
	}
	if err := contexts.WaitForSecrets(ctx); err != nil {
		return nil, fmt.Errorf("listener %q is waiting for its certificates: %w", l.Name, err)
	}
	return ctx.Config(), nil
}

func (p *port) h2Options() h2.Options {
	chain := p.ForNewRequest()
	if chain == nil {
		return p.server.H2
	}
	o := chain.HTTP.HTTP2Options(p.server.H2, p.server.ConnLifetime)
	// Never fewer than 100: ztunnel does not look at the limit, and streams beyond it would hang in its pool.
	o.MaxConcurrentStreams = max(o.MaxConcurrentStreams, 100)
	return o
}

// A client is the peer of an HBONE connection. It is the connection's Data.
type hboneClient struct {
	filter.Conn
	connectedAt time.Time
	// checked identifies the TLS settings that the client was last verified
	// against after a push. It is guarded by Server.rechecking.
	verifiedSettings identity.VerifySettings
}

// opened notes what a finished handshake proved, for all CONNECT requests of the connection.
func (p *port) onConnOpened(c *hbone.Conn) {
	remote := hbone.AddrPort(c.Remote)
	info := &hboneClient{connectedAt: time.Now(), Conn: filter.Conn{
		ID: p.server.newConnID(), Local: hbone.AddrPort(c.Local), Remote: remote,
		RemoteString: remote.String(), TLS: true,
		RequestedServerName: sniff.LowerServerName(c.TLS.ServerName), // a policy on it, and the log, see it as Envoy has it
		Handshake:           &telemetry.TLS{State: &c.TLS},
	}}
	if l := p.currentListener(); l != nil && l.TLS != nil {
		info.Listener = l.Name
		if ctx, err := p.server.TLSContexts.Server(l.TLS.Key, l.TLS.Context); err == nil {
			peer := ctx.Peer(&c.TLS)
			info.PeerURISAN, info.LocalURISAN, info.PeerSubject, info.PeerDNSSANs = peer.URISAN, peer.LocalURISAN,
				peer.Subject, peer.DNSSANs
			info.Handshake.PeerURISANs = strings.Join(peer.URISANs, ",")
		}
	}
	c.Data = info
}

// connect serves one stream of an HBONE connection: a CONNECT, most likely.
func (p *port) serveConnect(st *h2.Stream, c *hbone.Conn) {
	chain := p.ForNewRequest()
	if chain == nil {
		st.Reset(message.InternalError) // there is nothing to serve it with
		return
	}
	info := &c.Data.(*hboneClient).Conn
	if len(chain.NetworkFilters) > 0 { // they may write filter state, of which each CONNECT has its own
		info = info.Clone()
		if d := runNetworkFilters(st, chain, info); d != nil {
			d.WaitDelay(st)
			st.Reset(message.ConnectError)
			return
		}
	}
	p.server.Exchange.ServeStream(st, info, chain, p)
}

// Now implements [exchange.Chains]: it returns the chain of the CONNECT requests that come to the port, nil if there is none.
func (p *port) ForNewRequest() *compiled.Chain {
	l := p.currentListener()
	if l == nil || l.ConfigErr != nil {
		return nil
	}
	if chain := p.server.ActiveConfig.Load().ServingChain(l.Chain); chain != nil && chain.HTTP != nil {
		return chain
	}
	return nil
}

// Current implements [exchange.Chains].
func (p *port) Current() (*compiled.Chain, recheck.Result) {
	return p.ForNewRequest(), recheck.Result{}
}

// overloaded tells whether a new tunnel is refused while the budget for what waits to be read is used up: the nearest thing that a
// waypoint has to Envoy's overload manager. Others have to make room for a client that has few. Who is refused is told that it may ask again
// (REFUSED_STREAM), counted and logged.
func (p *port) shouldShed(c *hbone.Conn) (reject bool) {
	info := &c.Data.(*hboneClient).Conn
	if p.server.FairShare.EvictFor(info.Remote) {
		return false
	}
	p.server.ShedTunnels.Add(1)
	chain := p.ForNewRequest()
	if chain == nil {
		return true
	}
	r := telemetry.Record{
		Start: time.Now(), Protocol: telemetry.HTTP2, Method: http.MethodConnect, FilterChain: chain.Name,
		ResponseCodeDetails: "overload",
	}
	info.FillRecord(&r)
	r.Flags.Set(telemetry.FlagOverloadManagerTerminated)
	p.server.FailureLog.Diagnose(&diagnosis.Case{Record: &r, Cause: failures.Overload})
	for _, to := range chain.HTTP.AccessLogs {
		to.Log(&r)
	}
	return true
}

// connections are all HBONE connections, for [memory.FairShare].
func (s *Server) listConnections() (all []memory.Connection) {
	for _, a := range s.Acceptors() {
		for _, c := range a.Conns() {
			info := &c.Data.(*hboneClient).Conn
			all = append(all, memory.Connection{Client: info.PeerURISAN, Remote: info.Remote, Tunnels: c.H2()})
		}
	}
	return all
}
