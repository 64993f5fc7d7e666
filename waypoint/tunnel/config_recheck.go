package tunnel

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/tcpproxy"
)

// EnforceConfigOnOpenConnections checks all open TCP sessions, in-flight
// requests and HBONE connections against the active configuration. It drains or
// closes those that the configuration no longer allows. It does not run filters
// again or call external services.
func (s *Server) EnforceConfigOnOpenConnections() {
	s.recheckMu.Lock()
	defer s.recheckMu.Unlock()
	for session := range s.openTCPSessions.Range {
		session.(*tcpproxy.Session).Recheck()
	}
	s.HTTPProxy.RecheckInFlightRequests()
	for _, p := range s.boundPorts() {
		if chain := p.ChainForNewRequest(); chain != nil {
			p.drainDeadline(chain)
		}
		p.drainConnsFailingNewTLSConfig()
	}
}

// A tunnelConfigSnapshot describes how one version of the configuration applies
// to an open tunnel: which filter chains serve it, and whether it must be
// drained or closed. It is immutable.
type tunnelConfigSnapshot struct {
	config *compiled.Config
	// connectChain serves CONNECT requests, and chain serves the tunnel's
	// destination. Either is nil if the configuration has none.
	connectChain, destinationChain *compiled.Chain
	// decisionForActiveRequests applies to everything that is in flight in the
	// tunnel.
	decisionForActiveRequests recheck.Decision

	// The following fields concern new HTTP requests in the tunnel.

	// shouldRejectNewRequests is true if the tunnel accepts no more requests.
	shouldRejectNewRequests bool
	// haveNetworkFiltersChanged is true if the tunnel must first pass a network
	// filter that was added or changed.
	haveNetworkFiltersChanged bool
	// rejectNewRequestsAfter, if not nil, is when the tunnel stops accepting
	// requests because a guard for CONNECT requests was added or changed.
	rejectNewRequestsAfter *time.Time
}

// RecheckFilterChain implements [exchange.FilterChainResolver] and
// [tcpproxy.FilterChainResolver].
func (c *tunneledConn) RecheckFilterChain() (*compiled.Chain, recheck.Decision) {
	v := c.resolveActiveConfig()
	return v.destinationChain, v.decisionForActiveRequests
}

// ChainForNewRequest implements [exchange.FilterChainResolver].
func (c *tunneledConn) ChainForNewRequest() *compiled.Chain {
	v := c.resolveActiveConfig()
	if v.haveNetworkFiltersChanged {
		v = c.rerunNetworkFilters()
	}
	if v.shouldRejectNewRequests || v.rejectNewRequestsAfter != nil && !time.Now().Before(*v.rejectNewRequestsAfter) {
		return nil
	}
	return v.destinationChain
}

// resolveActiveConfig returns how the active configuration applies to this open
// tunnel: which filter chains serve it, and whether it must be drained or
// closed. The result is cached until the next configuration push. The method
// never blocks on an external service.
func (c *tunneledConn) resolveActiveConfig() *tunnelConfigSnapshot {
	if v := c.resolvedConfig.Load(); v != nil && v.config == c.server.ActiveConfig.Load() {
		return v
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	p, last := c.server.ActiveConfig.Load(), c.resolvedConfig.Load()
	if last != nil && last.config == p {
		return last
	}
	v := &c.initialConfigSnapshot
	if last != nil {
		v = new(tunnelConfigSnapshot)
	}
	v.connectChain = c.authzStateOfCONNECT.ChainResolverForCONNECT.ChainForNewRequest()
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

// decideDrainOrCloseLocked decides whether an open tunnel must be drained or
// closed after a configuration push. v holds the tunnel's filter chains in the
// new configuration, and receives the decision. The decision is based on how
// those chains differ from the filters that originally allowed the tunnel.
func (c *tunneledConn) decideDrainOrCloseLocked(v *tunnelConfigSnapshot) {
	if v.connectChain == nil || v.connectChain.ConfigErr != nil {
		v.decisionForActiveRequests, v.shouldRejectNewRequests = recheck.Decision{Action: recheck.Drain}, true
		return
	}
	network := recheck.CheckConnection(c.authzStateOfCONNECT.NetworkFiltersAtAdmission, v.connectChain.NetworkPlan,
		c.authzStateOfCONNECT.HBONEConn)
	if c.shouldRecheckNetworkFilters(v) {
		network = network.StricterOf(recheck.CheckConnection(c.networkFiltersAtAdmission,
			v.destinationChain.NetworkPlan, &c.connInfo))
	}
	request := c.authzStateOfCONNECT.ReauthorizeWithNewConfig(v.connectChain.HTTP)
	v.decisionForActiveRequests = network.StricterOf(request)
	v.shouldRejectNewRequests = v.decisionForActiveRequests.Action == recheck.Deny
	v.haveNetworkFiltersChanged = !v.shouldRejectNewRequests && network.Action == recheck.Drain
	if request.Action == recheck.Drain {
		v.rejectNewRequestsAfter = new(
			c.authzStateOfCONNECT.ChainResolverForCONNECT.(*listeningSocket).drainDeadline(v.connectChain))
	}
}

// shouldRecheckNetworkFilters reports whether c is responsible for checking the
// destination's network filters again after a configuration push. It returns
// true for a tunnel that carries HTTP to a valid HTTP filter chain in v. A
// tunnel that carries plain TCP leaves that check to its [tcpproxy.Session].
func (c *tunneledConn) shouldRecheckNetworkFilters(v *tunnelConfigSnapshot) bool {
	return c.carriesHTTP && v.destinationChain != nil && v.destinationChain.HTTP != nil &&
		v.destinationChain.ConfigErr == nil
}

// rerunNetworkFilters runs network filters again for an open tunnel, if a push
// has changed them. It is called before the tunnel serves a new request, and
// returns the tunnel's filter chains and whether it may continue. An external
// authorization service that has already allowed the tunnel is not called
// again.
//
// Requests that are already in flight do not wait for the filters. They keep
// reading the tunnel's [filter.Conn], so the filters run on copies of it.
func (c *tunneledConn) rerunNetworkFilters() *tunnelConfigSnapshot {
	c.networkFiltersMu.Lock()
	defer c.networkFiltersMu.Unlock()
	for {
		v := c.resolveActiveConfig()
		if !v.haveNetworkFiltersChanged {
			return v
		}
		outer, allowed := reauthorizeWithNetworkFilters(c.authzStateOfCONNECT.HBONEConn,
			c.authzStateOfCONNECT.NetworkFiltersAtAdmission, v.connectChain)
		inside := &c.connInfo
		if allowed && c.shouldRecheckNetworkFilters(v) {
			inside, allowed = reauthorizeWithNetworkFilters(&c.connInfo, c.networkFiltersAtAdmission,
				v.destinationChain)
		}
		next := &tunnelConfigSnapshot{
			config: v.config, connectChain: v.connectChain, destinationChain: v.destinationChain,
		}
		c.mu.Lock()
		if allowed {
			c.authzStateOfCONNECT.HBONEConn, c.authzStateOfCONNECT.NetworkFiltersAtAdmission = outer,
				v.connectChain.NetworkPlan
			if c.shouldRecheckNetworkFilters(v) {
				c.connInfo.PassedExtAuthzCheckKeys, c.networkFiltersAtAdmission = inside.PassedExtAuthzCheckKeys,
					v.destinationChain.NetworkPlan
			}
			c.decideDrainOrCloseLocked(next)
			if !inside.FilterState.Equal(&c.connInfo.FilterState) {
				// The client must reconnect before HTTP filters see the new
				// state.
				next.decisionForActiveRequests = next.decisionForActiveRequests.StricterOf(
					recheck.Decision{Action: recheck.Drain})
			}
		} else {
			next.decisionForActiveRequests, next.shouldRejectNewRequests = v.decisionForActiveRequests, true
		}
		c.resolvedConfig.Store(next)
		c.mu.Unlock()
	}
}

// reauthorizeWithNetworkFilters runs the network filters of chain for an open
// connection, and reports whether they allow it. The filters run on a copy of
// conn, and that copy is returned.
//
// passed lists the filters that the connection has already passed. If chain has
// the same non-RBAC filters as that list, no filter runs, and the result is
// conn itself and true.
func reauthorizeWithNetworkFilters(
	conn *filter.Conn, passed *recheck.AccessControlFilterList, chain *compiled.Chain,
) (_ *filter.Conn, allowed bool) {
	if recheck.FiltersEqualIgnoringRBAC(passed, chain.NetworkPlan) {
		return conn, true
	}
	clone := conn.Clone()
	clone.HasPassedAllNetworkFilters = true
	return clone, runNetworkFilters(noopStreamResetNotifier{}, chain, clone) == nil
}

// drainDeadline returns when tunnels that predate a filter change on this port
// must stop accepting requests. The deadline is the drain time after the last
// change to the non-RBAC filters that handle CONNECT requests.
//
// If the filters of chain differ from those seen in the previous call,
// drainDeadline records the current time as the time of the change. The port
// must store that time because an idle tunnel notices the change only at its
// next request.
func (p *listeningSocket) drainDeadline(chain *compiled.Chain) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	if chain.ConfigErr == nil &&
		!recheck.FiltersEqualIgnoringRBAC(p.authzFiltersForCONNECT, chain.HTTP.RecheckPlan) {
		p.authzFiltersForCONNECT, p.lastNonRBACFilterChangeTime = chain.HTTP.RecheckPlan, time.Now()
	}
	return p.lastNonRBACFilterChangeTime.Add(p.server.DrainTime)
}

// drainConnsFailingNewTLSConfig drains the HBONE connections whose handshake
// would fail under the listener's current TLS settings.
func (p *listeningSocket) drainConnsFailingNewTLSConfig() {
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
