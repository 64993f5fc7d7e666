package tcpproxy

import (
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// A ChainResolver looks up the filter chain that the current configuration
// selects for a proxied TCP connection. The connection uses it to check whether
// it may stay open after a configuration push.
type ChainResolver interface {
	// RecheckChain returns the session's chain in the active configuration, or
	// nil if there is none, and the recheck result for the session's tunnel. It
	// does not block.
	RecheckChain() (*compiled.Chain, recheck.Decision)
}

// Recheck applies the active configuration to the session. A session that a
// policy now denies is reset immediately. If the filter chain was removed, or a
// non-RBAC filter that can reject sessions has changed, the session is reset
// after the drain time. Recheck runs no filter, and is safe for concurrent use.
func (s *Session) Recheck() {
	s.recheckMu.Lock()
	defer s.recheckMu.Unlock()
	s.mu.Lock()
	over, way := s.closed, s.upstreamConnSettingsVersion
	s.mu.Unlock()
	// Serve rechecks the session after admitting it.
	if over || s.admittedChain == nil {
		return
	}
	chain, tunnel := s.chainResolver.RecheckChain()
	result, reason := s.recheckAgainstChainLocked(chain)
	result = result.Stricter(tunnel)
	switch {
	case result.Action == recheck.Deny:
		s.abort(result.PolicyDenial)
	case !way.HasCurrentTLS():
		s.abort(&reasonUpstreamTLSChanged)
	case result.Action == recheck.Drain:
		s.drainTimer.Start(s.env.DrainTime, func() { s.abort(reason) })
	default:
		s.drainTimer.Stop()
	}
}

// recheckAgainstChainLocked decides whether an open TCP session is kept,
// drained or denied now that chain is its filter chain. It compares the network
// filters of chain with those that originally allowed the session. The second
// result is the reason to log if a drained session has to be closed when its
// drain time expires.
func (s *Session) recheckAgainstChainLocked(chain *compiled.Chain) (_ recheck.Decision, reason *filter.Denial) {
	if d := validateTCPChain(chain); d != nil {
		return recheck.Decision{Action: recheck.Drain}, d
	}
	if chain.ReadsServerName && s.connInfo.UnreadableHello {
		return recheck.Decision{Action: recheck.Deny, PolicyDenial: &reasonUnreadableHello}, nil
	}
	if chain != s.lastCheckedFilterChain {
		s.lastCheckedFilterChain = chain
		s.decisionAfterConfigPush = recheck.CheckConnection(s.admittedChain.NetworkPlan, chain.NetworkPlan, s.connInfo)
	}
	return s.decisionAfterConfigPush, &reasonDrainTimeExpired
}

// stopDrain stops the drain timer of a session that has ended.
func (s *Session) stopDrain() {
	s.recheckMu.Lock()
	defer s.recheckMu.Unlock()
	s.drainTimer.Stop()
}
