package exchange

import (
	"net/http"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// After a push, package recheck decides whether a request is kept, drained or
// denied. This file applies the result:
//
//   - A denied request that has not been sent upstream gets a 403.
//   - A denied WebSocket, or a denied request whose response has begun, is
//     reset immediately.
//   - Any other request that is not kept may complete. It is reset if it is
//     still in flight after the drain time. It never receives a different
//     response, because the upstream may already have acted on it.

// recheckState holds the state that is needed only to check an in-flight
// request against a new configuration. It is allocated separately to keep the
// exchange's frequently used fields in few cache lines.
type recheckState struct {
	chainResolver          FilterChainResolver // nil if the request is never rechecked
	originalDownstreamConn *filter.Conn        // the original of exchange.connCopy
	requestSnapshots       recheck.SavedRequestAttributes
	// responseStarted is set just before the headers of a response with a body
	// are sent to the client.
	responseStarted atomic.Bool

	// The following fields are guarded by deadlines.mu.

	checkedChain *compiled.Chain // the chain that result applies to
	result       recheck.Decision
	denial       *filter.Denial // the latest denial, for the response and the log
	drainTimer   recheck.DrainTimer
}

// Recheck checks all in-flight requests that have an upstream stream against
// the active configuration, and resets or drains those that it no longer
// allows. Other requests perform this check themselves before their next
// attempt. Recheck does not wait for the network.
func (env *HTTPProxy) RecheckInFlightRequests() {
	for _, e := range env.exchangePool.liveExchanges() {
		if generation, chains := e.reuseCountAndChainResolver(); chains != nil {
			chain, tunnel := chains.ChainAndRecheckResult()
			e.recheckAgainstNewConfig(generation, chain, tunnel, true)
		}
	}
}

// generationAndChainResolver returns the information needed to check the
// request in e against a new configuration. The generation is a counter that
// changes whenever the pooled e is reused for another request. The resolver
// finds the request's current filter chain. The resolver is nil unless e holds
// a request with an upstream stream.
func (e *exchange) reuseCountAndChainResolver() (generation uint64, chains FilterChainResolver) {
	d := &e.deadlines
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.upstream == nil || e.chainResolver == nil {
		return 0, nil
	}
	// The next request that uses e gets a new generation.
	d.hasTimers = true
	return d.generation, e.chainResolver
}

// recheckConfigBeforeAttempt checks whether the request may still be sent
// upstream under a new filter chain. It handles a configuration push that
// arrived while the request had no upstream stream, for example between
// retries. It returns nil if the request may proceed, and the reason for ending
// it otherwise.
func (e *exchange) checkStillAllowedBeforeSending(chain *compiled.Chain, tunnel recheck.Decision) *requestEndReason {
	generation, _ := e.reuseCountAndChainResolver()
	e.recheckAgainstNewConfig(generation, chain, tunnel, e.wasSentUpstream())
	return e.whichTimeoutExpired()
}

// wasSentUpstream reports whether an attempt has sent the request upstream.
func (e *exchange) wasSentUpstream() bool { return e.rec.UpstreamWireBytesSent > 0 }

// recheckAgainstNewConfig checks an in-flight request against a new filter
// chain, and then lets it continue, drains it or resets it. The argument
// generation identifies the request, because e may have been reused for another
// one. The argument tunnel is the result of the same check for the tunnel that
// carries the request. The argument sent is true if the upstream may have
// received the request.
func (e *exchange) recheckAgainstNewConfig(generation uint64, chain *compiled.Chain, tunnel recheck.Decision, sent bool) {
	d := &e.deadlines
	d.mu.Lock()
	if d.upstream == nil || d.generation != generation {
		d.mu.Unlock()
		return
	}
	result := tunnel.StricterOf(e.checkAgainstNewChainLocked(chain))
	resetNow := result.Action == recheck.Deny && (!sent || e.requestSnapshots.IsUpgrade() || e.responseStarted.Load())
	if !e.lease.ConnSettingsVersion().MeetsCurrentTLSRequirements() {
		// The upstream now requires stricter TLS than this connection has.
		result = result.StricterOf(recheck.Decision{Action: recheck.Drain})
		resetNow = resetNow || e.requestSnapshots.IsUpgrade()
	}
	e.denial = result.PolicyDenial
	switch {
	case resetNow:
		d.expired = endReasonConfigChanged
		d.abortRequestAndUnlock() // It unlocks d.mu.
		return
	case result.Action == recheck.Keep:
		e.drainTimer.Stop()
	default:
		e.drainTimer.StartIfNotRunning(e.env.DrainTime, func() { d.abortOnTimeout(generation, endReasonConfigChanged) })
	}
	d.mu.Unlock()
}

// recheckResultLocked decides whether an in-flight request may continue under a
// new filter chain, must be drained or must be reset. It compares the new chain
// with the chain that the request originally passed.
func (e *exchange) checkAgainstNewChainLocked(chain *compiled.Chain) recheck.Decision {
	if chain == nil || chain.HTTP == nil || chain.ConfigErr != nil {
		return recheck.Decision{Action: recheck.Drain}
	}
	if chain != e.checkedChain {
		e.checkedChain = chain
		e.result = recheck.CheckRequest(e.httpConnManager.RecheckPlan, chain.HTTP.RecheckPlan, &e.requestSnapshots,
			recheck.AttributesUnchangedByFilters{
				Conn: e.x.Conn, Remote: e.rec.DownstreamRemote, DirectRemote: e.rec.DownstreamDirectRemote,
				UntrustedClientAddr: e.x.UntrustedClientAddr, IgnorePathParameters: e.x.IgnorePathParameters,
			})
	}
	return e.result
}

// recordEndedByConfigChange stores in the telemetry record that a configuration
// change ended the request. It returns the policy's denial, or nil if no policy
// denied the request.
func (e *exchange) recordEndedByConfigChange() *filter.Denial {
	e.deadlines.mu.Lock()
	denial := e.denial
	e.deadlines.mu.Unlock()
	if denial == nil {
		e.recordFlagAndDetails(endReasonConfigChanged.responseFlag, endReasonConfigChanged.responseCodeDetails)
		t := e.getOrAllocRarelyUsedState()
		t.cause, t.timeoutEndReason = endReasonConfigChanged.cause, endReasonConfigChanged
		return nil
	}
	e.recordFlagAndDetails(denial.ResponseFlag, denial.TerminationDetails)
	e.rec.Authz = denial.AuthzDecision
	return denial
}

// abortForConfigChange ends a request that a push stopped before its response
// began. A denied request that was never sent upstream gets a 403, and any
// other request is reset.
func (e *exchange) denyOrResetAfterConfigChange() {
	if denial := e.recordEndedByConfigChange(); denial != nil && !e.wasSentUpstream() {
		e.sendLocalReply(filter.Reply{
			Status: http.StatusForbidden, Body: "RBAC: access denied", ResponseCodeDetails: denial.TerminationDetails,
		})
		return
	}
	e.downstream.Reset(message.InternalError)
}

// A TunnelRecheckState holds the state that a tunnel needs to check the CONNECT
// request that opened it against a new configuration. It is not safe for
// concurrent use.
type TunnelAuthzState struct {
	// ChainResolver finds the chain that would serve the CONNECT request now.
	ConnectChainResolver FilterChainResolver
	// Conn is the HBONE connection. Other tunnels may share it.
	Conn *filter.Conn
	// NetworkFilterPlan describes the network filters that Conn has passed.
	PassedNetworkFilters *recheck.AccessControlFilters

	passedHTTPFilters *recheck.AccessControlFilters
	requestSnapshots  *recheck.SavedRequestAttributes // read-only, and possibly shared with other tunnels
}

// newTunnelRecheckState returns the state needed to check the current CONNECT
// request against later configurations. The result stays valid after e is
// reused.
func (e *exchange) saveTunnelAuthzState() *TunnelAuthzState {
	a := &TunnelAuthzState{
		ConnectChainResolver: e.chainResolver, Conn: e.x.Conn, PassedNetworkFilters: e.chain.NetworkPlan,
		passedHTTPFilters: e.httpConnManager.RecheckPlan,
		requestSnapshots:  e.env.connectAttributesCache.CloneOrReuseEqual(e.x.Conn.ID, &e.requestSnapshots),
	}
	if a.Conn == &e.connCopy {
		a.Conn = e.originalDownstreamConn
	}
	return a
}

// Recheck decides whether an open tunnel may continue after a configuration
// change, must be drained or must be reset. It compares the HTTP filters of the
// new connection manager h with the filters that the tunnel's CONNECT request
// originally passed.
func (a *TunnelAuthzState) CheckAgainstNewConfig(h *compiled.HTTPManager) recheck.Decision {
	return recheck.CheckRequest(a.passedHTTPFilters, h.RecheckPlan, a.requestSnapshots,
		recheck.AttributesUnchangedByFilters{Conn: a.Conn})
}
