package tunnel

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/tcpproxy"
)

// Recheck applies the active configuration to open TCP sessions, in-flight
// requests and HBONE connections. It runs no filter and calls no service.
func (s *Server) Recheck() {
	s.recheckMu.Lock()
	defer s.recheckMu.Unlock()
	for session := range s.openTCPSessions.Range {
		session.(*tcpproxy.Session).Recheck()
	}
	s.HTTPEnv.Recheck()
	for _, p := range s.boundPorts() {
		if chain := p.ChainForNewRequest(); chain != nil {
			p.drainDeadline(chain)
		}
		p.drainUntrustedClients()
	}
}

// A tunnelConfigView describes how one version of the configuration applies to
// an open tunnel: which filter chains serve it, and whether it must be drained
// or closed. It is immutable.
type tunnelConfigView struct {
	config *compiled.Config
	// connectChain serves CONNECT requests, and chain serves the tunnel's
	// destination. Either is nil if the configuration has none.
	connectChain, destinationChain *compiled.Chain
	// recheckResult applies to everything that is in flight in the tunnel.
	recheckResult recheck.Result

	// The following fields concern new HTTP requests in the tunnel.

	// rejectsNewRequests is true if the tunnel accepts no more requests.
	rejectsNewRequests bool
	// mustRerunNetworkFilters is true if the tunnel must first pass a network
	// filter that was added or changed.
	mustRerunNetworkFilters bool
	// drainDeadline, if not nil, is when the tunnel stops accepting requests
	// because a guard for CONNECT requests was added or changed.
	drainDeadline *time.Time
}

// Current implements [exchange.ChainResolver] and [tcpproxy.ChainResolver].
func (c *tunneledConn) Current() (*compiled.Chain, recheck.Result) {
	v := c.currentConfigView()
	return v.destinationChain, v.recheckResult
}

// ForNewRequest implements [exchange.ChainResolver].
func (c *tunneledConn) ChainForNewRequest() *compiled.Chain {
	v := c.currentConfigView()
	if v.mustRerunNetworkFilters {
		v = c.rerunNetworkFilters()
	}
	if v.rejectsNewRequests || v.drainDeadline != nil && !time.Now().Before(*v.drainDeadline) {
		return nil
	}
	return v.destinationChain
}

// currentConfigView returns the filter chains that serve the tunnel under the
// active configuration, and whether the tunnel must be drained or closed. It
// never waits for an external service.
func (c *tunneledConn) currentConfigView() *tunnelConfigView {
	if v := c.configView.Load(); v != nil && v.config == c.server.ActiveConfig.Load() {
		return v
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	p, last := c.server.ActiveConfig.Load(), c.configView.Load()
	if last != nil && last.config == p {
		return last
	}
	v := &c.initialConfigView
	if last != nil {
		v = new(tunnelConfigView)
	}
	v.connectChain = c.connectRecheckState.ChainResolver.ChainForNewRequest()
	if d := p.InternalListeners[c.listenerName]; d != nil && d.ConfigErr == nil {
		if leaf := d.Lookup(c.authority, c.connInfo.LocalAddr); leaf != nil {
			v.destinationChain = p.ServingChain(leaf.ForProtocol(c.protocol))
		}
	}
	if last != nil && last.connectChain == v.connectChain && last.destinationChain == v.destinationChain {
		*v = *last
	} else {
		c.recheckAgainstChainsLocked(v)
	}
	v.config = p
	c.configView.Store(v)
	return v
}

// recheckAgainstChainsLocked determines whether the tunnel must be drained or
// closed, and stores the result in v. It compares the filter chains in v with
// the filters that originally allowed the tunnel.
func (c *tunneledConn) recheckAgainstChainsLocked(v *tunnelConfigView) {
	if v.connectChain == nil || v.connectChain.ConfigErr != nil {
		v.recheckResult, v.rejectsNewRequests = recheck.Result{Action: recheck.Drain}, true
		return
	}
	network := recheck.CheckConnection(c.connectRecheckState.NetworkFilterPlan, v.connectChain.NetworkPlan, c.connectRecheckState.Conn)
	if c.mustRecheckNetworkFilters(v) {
		network = network.MoreSevere(recheck.CheckConnection(c.passedNetworkFilters,
			v.destinationChain.NetworkPlan, &c.connInfo))
	}
	request := c.connectRecheckState.Recheck(v.connectChain.HTTP)
	v.recheckResult = network.MoreSevere(request)
	v.rejectsNewRequests = v.recheckResult.Action == recheck.Deny
	v.mustRerunNetworkFilters = !v.rejectsNewRequests && network.Action == recheck.Drain
	if request.Action == recheck.Drain {
		v.drainDeadline = new(c.connectRecheckState.ChainResolver.(*listenerPort).drainDeadline(v.connectChain))
	}
}

// mustRecheckNetworkFilters reports whether the tunnel itself must check the
// network filters in v again after a configuration push. That is the case for a
// tunnel that carries HTTP. For other tunnels, the TCP session performs the
// check.
func (c *tunneledConn) mustRecheckNetworkFilters(v *tunnelConfigView) bool {
	return c.carriesHTTP && v.destinationChain != nil && v.destinationChain.HTTP != nil &&
		v.destinationChain.ConfigErr == nil
}

// rerunNetworkFilters checks an open tunnel against network filters that a push
// has changed, before the tunnel serves a new request. It returns the tunnel's
// updated state. An external service that has already allowed the tunnel is not
// called again.
//
// Only new requests wait here. The filters run on copies of the connection,
// because in-flight requests are still reading the original.
func (c *tunneledConn) rerunNetworkFilters() *tunnelConfigView {
	c.networkFiltersMu.Lock()
	defer c.networkFiltersMu.Unlock()
	for {
		v := c.currentConfigView()
		if !v.mustRerunNetworkFilters {
			return v
		}
		outer, allowed := runFiltersOnConnCopy(c.connectRecheckState.Conn, c.connectRecheckState.NetworkFilterPlan, v.connectChain)
		inside := &c.connInfo
		if allowed && c.mustRecheckNetworkFilters(v) {
			inside, allowed = runFiltersOnConnCopy(&c.connInfo, c.passedNetworkFilters, v.destinationChain)
		}
		next := &tunnelConfigView{config: v.config, connectChain: v.connectChain, destinationChain: v.destinationChain}
		c.mu.Lock()
		if allowed {
			c.connectRecheckState.Conn, c.connectRecheckState.NetworkFilterPlan = outer, v.connectChain.NetworkPlan
			if c.mustRecheckNetworkFilters(v) {
				c.connInfo.PassedExternalCheckKeys, c.passedNetworkFilters = inside.PassedExternalCheckKeys,
					v.destinationChain.NetworkPlan
			}
			c.recheckAgainstChainsLocked(next)
			if !inside.State.Equal(&c.connInfo.State) {
				// The client must reconnect before HTTP filters see the new
				// state.
				next.recheckResult = next.recheckResult.MoreSevere(recheck.Result{Action: recheck.Drain})
			}
		} else {
			next.recheckResult, next.rejectsNewRequests = v.recheckResult, true
		}
		c.configView.Store(next)
		c.mu.Unlock()
	}
}

// runFiltersOnConnCopy runs the network filters of chain on a copy of conn. It
// returns the copy and reports whether the filters allow the connection. The
// second argument lists the filters that have already allowed conn. If chain
// has the same non-RBAC filters, it runs nothing and returns conn itself.
func runFiltersOnConnCopy(
	conn *filter.Conn, passed *recheck.AccessFilters, chain *compiled.Chain,
) (_ *filter.Conn, allowed bool) {
	if recheck.HaveSameNonRBACFilters(passed, chain.NetworkPlan) {
		return conn, true
	}
	clone := conn.Clone()
	clone.PassedNetworkFilters = true
	return clone, runNetworkFilters(nopResetNotifier{}, chain, clone) == nil
}

// drainDeadline returns the time at which older tunnels stop accepting requests
// after a change to the non-RBAC filters for CONNECT requests. That is the time
// of the change plus the drain time. The port remembers the time of the change,
// because an idle tunnel is not checked until its next request.
func (p *listenerPort) drainDeadline(chain *compiled.Chain) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if chain.ConfigErr == nil && !recheck.HaveSameNonRBACFilters(p.connectAccessFilters, chain.HTTP.RecheckPlan) {
		p.connectAccessFilters, p.connectFiltersChangedAt = chain.HTTP.RecheckPlan, time.Now()
	}
	return p.connectFiltersChangedAt.Add(p.server.DrainTime)
}

// drainUntrustedClients drains the HBONE connections whose handshake would fail
// under the listener's current TLS settings.
func (p *listenerPort) drainUntrustedClients() {
	l := p.currentListener()
	if l == nil || l.TLS == nil {
		return
	}
	ctx, err := p.server.TLSContexts.Server(l.TLS.Key, l.TLS.Context)
	if err != nil || ctx.Ready() != nil {
		// Without usable settings no client could reconnect, so draining would
		// only cause an outage. A secret's arrival triggers the next recheck.
		return
	}
	settings := ctx.VerifySettings()
	for _, c := range p.acceptor.Conns() {
		client := c.UserData.(*hboneClient)
		if client.lastVerifiedTLSSettings == settings {
			continue
		}
		client.lastVerifiedTLSSettings = settings
		if err := ctx.ReverifyOpenConnection(c.TLS, client.connectedAt); err != nil {
			p.server.Log.Warn(
				"draining an HBONE connection because the listener's TLS settings no longer accept the client",
				"remote", client.RemoteAddrString, "identity", client.PeerURISAN, "error", err)
			c.H2().Shutdown(p.server.DrainTime)
		}
	}
}
