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
func (s *Server) ApplyConfigToOpenTraffic() {
	s.recheckMu.Lock()
	defer s.recheckMu.Unlock()
	for session := range s.openTCPSessions.Range {
		session.(*tcpproxy.Session).Recheck()
	}
	s.HTTPEnv.RecheckInFlightRequests()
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
type resolvedTunnelConfig struct {
	config *compiled.Config
	// connectChain serves CONNECT requests, and chain serves the tunnel's
	// destination. Either is nil if the configuration has none.
	connectChain, destinationChain *compiled.Chain
	// recheckResult applies to everything that is in flight in the tunnel.
	inFlightTrafficDecision recheck.Decision

	// The following fields concern new HTTP requests in the tunnel.

	// rejectsNewRequests is true if the tunnel accepts no more requests.
	closedToNewRequests bool
	// mustRerunNetworkFilters is true if the tunnel must first pass a network
	// filter that was added or changed.
	mustRerunNetworkFilters bool
	// drainDeadline, if not nil, is when the tunnel stops accepting requests
	// because a guard for CONNECT requests was added or changed.
	stopAcceptingRequestsAt *time.Time
}

// Current implements [exchange.ChainResolver] and [tcpproxy.ChainResolver].
func (c *tunneledConn) ChainAndRecheckResult() (*compiled.Chain, recheck.Decision) {
	v := c.resolveActiveConfig()
	return v.destinationChain, v.inFlightTrafficDecision
}

// ForNewRequest implements [exchange.ChainResolver].
func (c *tunneledConn) ChainForNewRequest() *compiled.Chain {
	v := c.resolveActiveConfig()
	if v.mustRerunNetworkFilters {
		v = c.rerunNetworkFilters()
	}
	if v.closedToNewRequests || v.stopAcceptingRequestsAt != nil && !time.Now().Before(*v.stopAcceptingRequestsAt) {
		return nil
	}
	return v.destinationChain
}

// currentConfigView returns the filter chains that serve the tunnel under the
// active configuration, and whether the tunnel must be drained or closed. It
// never waits for an external service.
func (c *tunneledConn) resolveActiveConfig() *resolvedTunnelConfig {
	if v := c.resolvedConfig.Load(); v != nil && v.config == c.server.ActiveConfig.Load() {
		return v
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	p, last := c.server.ActiveConfig.Load(), c.resolvedConfig.Load()
	if last != nil && last.config == p {
		return last
	}
	v := &c.preallocatedResolvedConfig
	if last != nil {
		v = new(resolvedTunnelConfig)
	}
	v.connectChain = c.connectRequestAuthzState.ConnectChainResolver.ChainForNewRequest()
	if d := p.InternalListeners[c.listenerName]; d != nil && d.ConfigErr == nil {
		if leaf := d.Lookup(c.authority, c.connInfo.LocalAddr); leaf != nil {
			v.destinationChain = p.ServingChain(leaf.ForProtocol(c.protocol))
		}
	}
	if last != nil && last.connectChain == v.connectChain && last.destinationChain == v.destinationChain {
		*v = *last
	} else {
		c.decideDrainOrCloseLocked(v)
	}
	v.config = p
	c.resolvedConfig.Store(v)
	return v
}

// recheckAgainstChainsLocked determines whether the tunnel must be drained or
// closed, and stores the result in v. It compares the filter chains in v with
// the filters that originally allowed the tunnel.
func (c *tunneledConn) decideDrainOrCloseLocked(v *resolvedTunnelConfig) {
	if v.connectChain == nil || v.connectChain.ConfigErr != nil {
		v.inFlightTrafficDecision, v.closedToNewRequests = recheck.Decision{Action: recheck.Drain}, true
		return
	}
	network := recheck.CheckConnection(c.connectRequestAuthzState.PassedNetworkFilters, v.connectChain.NetworkPlan, c.connectRequestAuthzState.Conn)
	if c.checksNetworkFiltersAfterPush(v) {
		network = network.StricterOf(recheck.CheckConnection(c.networkFiltersThatAllowedConn,
			v.destinationChain.NetworkPlan, &c.connInfo))
	}
	request := c.connectRequestAuthzState.CheckAgainstNewConfig(v.connectChain.HTTP)
	v.inFlightTrafficDecision = network.StricterOf(request)
	v.closedToNewRequests = v.inFlightTrafficDecision.Action == recheck.Deny
	v.mustRerunNetworkFilters = !v.closedToNewRequests && network.Action == recheck.Drain
	if request.Action == recheck.Drain {
		v.stopAcceptingRequestsAt = new(c.connectRequestAuthzState.ConnectChainResolver.(*listeningSocket).drainDeadline(v.connectChain))
	}
}

// mustRecheckNetworkFilters reports whether the tunnel itself must check the
// network filters in v again after a configuration push. That is the case for a
// tunnel that carries HTTP. For other tunnels, the TCP session performs the
// check.
func (c *tunneledConn) checksNetworkFiltersAfterPush(v *resolvedTunnelConfig) bool {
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
func (c *tunneledConn) rerunNetworkFilters() *resolvedTunnelConfig {
	c.networkFiltersMu.Lock()
	defer c.networkFiltersMu.Unlock()
	for {
		v := c.resolveActiveConfig()
		if !v.mustRerunNetworkFilters {
			return v
		}
		outer, allowed := runNetworkFiltersOnConnCopy(c.connectRequestAuthzState.Conn, c.connectRequestAuthzState.PassedNetworkFilters, v.connectChain)
		inside := &c.connInfo
		if allowed && c.checksNetworkFiltersAfterPush(v) {
			inside, allowed = runNetworkFiltersOnConnCopy(&c.connInfo, c.networkFiltersThatAllowedConn, v.destinationChain)
		}
		next := &resolvedTunnelConfig{config: v.config, connectChain: v.connectChain, destinationChain: v.destinationChain}
		c.mu.Lock()
		if allowed {
			c.connectRequestAuthzState.Conn, c.connectRequestAuthzState.PassedNetworkFilters = outer, v.connectChain.NetworkPlan
			if c.checksNetworkFiltersAfterPush(v) {
				c.connInfo.PassedExtAuthzCheckKeys, c.networkFiltersThatAllowedConn = inside.PassedExtAuthzCheckKeys,
					v.destinationChain.NetworkPlan
			}
			c.decideDrainOrCloseLocked(next)
			if !inside.FilterState.Equal(&c.connInfo.FilterState) {
				// The client must reconnect before HTTP filters see the new
				// state.
				next.inFlightTrafficDecision = next.inFlightTrafficDecision.StricterOf(recheck.Decision{Action: recheck.Drain})
			}
		} else {
			next.inFlightTrafficDecision, next.closedToNewRequests = v.inFlightTrafficDecision, true
		}
		c.resolvedConfig.Store(next)
		c.mu.Unlock()
	}
}

// runFiltersOnConnCopy runs the network filters of chain on a copy of conn. It
// returns the copy and reports whether the filters allow the connection. The
// second argument lists the filters that have already allowed conn. If chain
// has the same non-RBAC filters, it runs nothing and returns conn itself.
func runNetworkFiltersOnConnCopy(
	conn *filter.Conn, passed *recheck.AccessControlFilters, chain *compiled.Chain,
) (_ *filter.Conn, allowed bool) {
	if recheck.FiltersEqualIgnoringRBAC(passed, chain.NetworkPlan) {
		return conn, true
	}
	clone := conn.Clone()
	clone.AllowedByNetworkFilters = true
	return clone, runNetworkFilters(nopResetNotifier{}, chain, clone) == nil
}

// drainDeadline returns the time at which older tunnels stop accepting requests
// after a change to the non-RBAC filters for CONNECT requests. That is the time
// of the change plus the drain time. The port remembers the time of the change,
// because an idle tunnel is not checked until its next request.
func (p *listeningSocket) drainDeadline(chain *compiled.Chain) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if chain.ConfigErr == nil && !recheck.FiltersEqualIgnoringRBAC(p.connectRequestAuthzFilters, chain.HTTP.RecheckPlan) {
		p.connectRequestAuthzFilters, p.nonRBACFiltersChangedAt = chain.HTTP.RecheckPlan, time.Now()
	}
	return p.nonRBACFiltersChangedAt.Add(p.server.DrainTime)
}

// drainUntrustedClients drains the HBONE connections whose handshake would fail
// under the listener's current TLS settings.
func (p *listeningSocket) drainUntrustedClients() {
	l := p.currentListener()
	if l == nil || l.TLS == nil {
		return
	}
	ctx, err := p.server.TLSContexts.Server(l.TLS.Key, l.TLS.Context)
	if err != nil || ctx.CheckSecretsAvailable() != nil {
		// Without usable settings no client could reconnect, so draining would
		// only cause an outage. A secret's arrival triggers the next recheck.
		return
	}
	settings := ctx.ClientVerificationSettings()
	for _, c := range p.acceptor.Conns() {
		client := c.UserData.(*hboneClient)
		if client.tlsSettingsAtLastVerification == settings {
			continue
		}
		client.tlsSettingsAtLastVerification = settings
		if err := ctx.ReverifyOpenConnection(c.TLS, client.connectedAt); err != nil {
			p.server.Log.Warn(
				"draining an HBONE connection because the listener's TLS settings no longer accept the client",
				"remote", client.RemoteAddrString, "identity", client.PeerURISAN, "error", err)
			c.HTTP2Conn().Shutdown(p.server.DrainTime)
		}
	}
}
