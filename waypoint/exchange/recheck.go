package exchange

import (
	"net/http"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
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

// recheckState holds the per-request state for deciding whether an in-flight
// request may continue after a configuration push. It is allocated separately
// from the other per-request state, so that the frequently used fields fit in
// fewer CPU cache lines.
type recheckState struct {
	chains     ChainResolver // nil if the request is never rechecked
	sharedConn *filter.Conn  // the original of exchange.connCopy
	snapshots  recheck.Snapshots
	// route is the route on which the request is forwarded. A filter may still clear
	// the exchange's own field while a push reads this one.
	route *route.Route
	// responseStarted is set just before the headers of a response with a body
	// are sent to the client.
	responseStarted atomic.Bool

	// The following fields are guarded by deadlines.mu.

	checkedChain *compiled.Chain // the chain that result applies to
	result       recheck.Decision
	denial       *filter.Denial // the latest denial, for the response and the log
	drainTimer   recheck.DrainTimer
}

// Recheck applies the current configuration to requests that are already in
// flight. It resets or drains each request that the configuration no longer
// allows. It covers only requests that have an upstream stream. Other requests
// run the same check before their next upstream attempt. The method does not
// block on the network.
func (px *Proxy) Recheck() {
	for _, e := range px.pool.live() {
		if generation, chains := e.beginRecheck(); chains != nil {
			chain, tunnel := chains.RecheckChain()
			e.recheckAgainst(generation, chain, tunnel, true)
		}
	}
}

// beginRecheck returns two values for checking the request in e against a new
// configuration. The counter generation identifies the request, because e is
// pooled and later reused for other requests. The resolver chains looks up the
// request's current filter chain. It is nil unless e holds a request with an
// upstream stream.
func (e *exchange) beginRecheck() (generation uint64, chains ChainResolver) {
	d := &e.fwd.deadlines
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.upstream == nil || e.recheck.chains == nil {
		return 0, nil
	}
	// The next request that uses e gets a new generation.
	d.hasTimers = true
	return d.generation, e.recheck.chains
}

// recheckBeforeSend checks whether the request may still be sent upstream under
// a new filter chain. It handles a configuration push that arrived while the
// request had no upstream stream, for example between retries. It returns nil
// if the request may proceed, and the reason for ending it otherwise.
func (e *exchange) recheckBeforeSend(chain *compiled.Chain, tunnel recheck.Decision) *endReason {
	generation, _ := e.beginRecheck()
	e.recheckAgainst(generation, chain, tunnel, e.wasSentUpstream())
	return e.fwd.deadlines.expiredTimeout()
}

// wasSentUpstream reports whether an attempt has sent the request upstream.
func (e *exchange) wasSentUpstream() bool { return e.fwd.rec.UpstreamWireBytesSent > 0 }

// recheckAgainst checks the in-flight request in e against a new filter chain.
// The request then continues, is drained or is reset.
//
// The method does nothing if generation shows that e has been reused for
// another request. tunnel is the result of the same check for the HBONE tunnel
// that carries the request. sent is true if the upstream may already have
// received the request.
func (e *exchange) recheckAgainst(generation uint64, chain *compiled.Chain, tunnel recheck.Decision, sent bool) {
	d := &e.fwd.deadlines
	d.mu.Lock()
	if d.upstream == nil || d.generation != generation {
		d.mu.Unlock()
		return
	}
	result := tunnel.Stricter(e.recheckLocked(chain))
	resetNow := result.Action == recheck.Deny &&
		(!sent || e.recheck.snapshots.IsUpgrade() || e.recheck.responseStarted.Load())
	if !e.fwd.lease.SettingsVersion().HasCurrentTLS() {
		// The upstream now requires stricter TLS than this connection has.
		result = result.Stricter(recheck.Decision{Action: recheck.Drain})
		resetNow = resetNow || e.recheck.snapshots.IsUpgrade()
	}
	e.recheck.denial = result.PolicyDenial
	switch {
	case resetNow:
		d.expired = endReasonConfigChanged
		d.abortAndUnlock() // It unlocks d.mu.
		return
	case result.Action == recheck.Keep:
		e.recheck.drainTimer.Stop()
	default:
		owner := timerOwner{generation: generation}
		e.recheck.drainTimer.Start(e.fwd.proxy.DrainTime, func() { d.abortOnTimeout(owner, endReasonConfigChanged) })
	}
	d.mu.Unlock()
}

// recheckLocked decides whether an in-flight request may continue under a new
// filter chain, must be drained or must be reset. It compares the new chain
// with the chain that the request originally passed.
func (e *exchange) recheckLocked(chain *compiled.Chain) recheck.Decision {
	if chain == nil || chain.HTTP == nil || chain.ConfigErr != nil {
		return recheck.Decision{Action: recheck.Drain}
	}
	if chain == e.recheck.checkedChain {
		return e.recheck.result
	}
	current := e.versionOf(chain.HTTP, e.recheck.snapshots.First())
	fixed := recheck.FixedAttributes{
		DownstreamConn:       e.x.Conn,
		Remote:               e.fwd.rec.DownstreamRemote,
		DirectRemote:         e.fwd.rec.DownstreamDirectRemote,
		Route:                e.recheck.route,
		ForwardedClient:      e.x.ForwardedClient,
		ForwardedByGateway:   e.x.ForwardedByGateway,
		UntrustedHeaders:     e.x.UntrustedHeaders,
		IgnorePathParameters: e.x.IgnorePathParameters,
		KeepEscapedSlashes:   e.x.KeepEscapedSlashes,
		HoldNotice:           current.HoldNotice,
	}
	e.recheck.checkedChain = chain
	e.recheck.result = recheck.CheckRequest(e.hcm.RecheckPlan, current.RecheckPlan, &e.recheck.snapshots, fixed)
	stages := 0
	for _, f := range current.Filters {
		if probe, ok := f.HTTPFilter.(filter.DryRunProbe); ok {
			recheck.Measure(probe, stages, &e.recheck.snapshots, fixed)
		} else if f.IsRecheckStage {
			stages++
		}
	}
	return e.recheck.result
}

// recordRecheckEnd notes in the request's telemetry record that a configuration
// push ended the request. If a new authorization policy denied the request, it
// returns the denial. Otherwise it returns nil.
func (e *exchange) recordRecheckEnd() *filter.Denial {
	e.fwd.deadlines.mu.Lock()
	denial := e.recheck.denial
	e.fwd.deadlines.mu.Unlock()
	if denial == nil {
		e.recordReason(endReasonConfigChanged.responseFlag, endReasonConfigChanged.responseCodeDetails)
		t := e.ensureOptional()
		t.cause = endReasonConfigChanged.cause
		t.timeoutEndReason = endReasonConfigChanged
		return nil
	}
	e.recordReason(denial.ResponseFlag, denial.TerminationDetails)
	denial.RecordDecision(&e.fwd.rec)
	return denial
}

// endAfterRecheck ends a request that a new configuration no longer allows and
// whose response has not started. If a policy denied the request before it was
// sent upstream, the client gets a 403. Otherwise the client's stream is reset.
func (e *exchange) endAfterRecheck() {
	if denial := e.recordRecheckEnd(); denial != nil && !e.wasSentUpstream() {
		e.sendLocalReply(filter.Reply{
			Status:  http.StatusForbidden,
			Body:    "RBAC: access denied",
			Details: denial.TerminationDetails,
		})
		return
	}
	e.downstream.Reset(message.InternalError)
}

// A TunnelAuthzState remembers the CONNECT request that opened a tunnel, and
// the filters that allowed the request. After a configuration push, the proxy
// uses it to decide whether the tunnel may stay open. It is not safe for
// concurrent use.
type TunnelAuthzState struct {
	// Chains finds the chain that would serve the CONNECT request now.
	Chains ChainResolver
	// HBONEConn is the HBONE connection. Other tunnels may share it.
	HBONEConn *filter.Conn
	// NetworkFilters describes the network filters that Conn has passed.
	NetworkFilters *recheck.Plan

	httpFiltersAtAdmission *recheck.Plan
	// read-only, and possibly shared with other tunnels.
	savedCONNECTAttributes *recheck.Snapshots
}

// saveTunnelAuthzState returns the state needed to check the current CONNECT
// request against later configurations. The result stays valid after e is
// reused.
func (e *exchange) saveTunnelAuthzState() *TunnelAuthzState {
	a := &TunnelAuthzState{
		Chains:                 e.recheck.chains,
		HBONEConn:              e.x.Conn,
		NetworkFilters:         e.chain.NetworkPlan.Summary(),
		httpFiltersAtAdmission: e.hcm.RecheckPlan.Summary(),
		savedCONNECTAttributes: e.fwd.proxy.connects.Intern(e.x.Conn.ID, &e.recheck.snapshots),
	}
	if a.HBONEConn == &e.connCopy {
		a.HBONEConn = e.recheck.sharedConn
	}
	return a
}

// Recheck decides whether an open tunnel is kept, drained or reset after a
// configuration push. h is the new HTTP connection manager. The method compares
// the filters of h with the filters that originally allowed the tunnel's
// CONNECT request.
func (a *TunnelAuthzState) Recheck(h *compiled.HTTPManager) recheck.Decision {
	return recheck.CheckRequest(a.httpFiltersAtAdmission, h.RecheckPlan, a.savedCONNECTAttributes,
		recheck.FixedAttributes{DownstreamConn: a.HBONEConn})
}
