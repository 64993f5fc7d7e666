package tcpproxy

import (
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// Chains finds the filter chain of a session.
type Chains interface {
	// Current returns the session's chain in the active configuration, or nil if
	// there is none, and the recheck result for the session's tunnel. It does not
	// block.
	Current() (*compiled.Chain, recheck.Result)
}

// Recheck applies the active configuration to the session. A session that a
// policy now denies is reset immediately. If a guard changed or the chain is
// gone, the session is reset after the drain time. Recheck runs no filter, and
// is safe for concurrent use.
func (s *Session) Recheck() {
	s.checking.Lock()
	defer s.checking.Unlock()
	s.mu.Lock()
	over, way := s.over, s.way
	s.mu.Unlock()
	if over || s.admitted == nil { // Serve rechecks the session after admitting it.
		return
	}
	chain, tunnel := s.chains.Current()
	result, reason := s.compareLocked(chain)
	switch result = result.Or(tunnel); {
	case result.Action == recheck.Deny:
		s.end(result.Denial)
	case !way.Holds():
		s.end(&tlsChanged)
	case result.Action == recheck.Drain:
		s.drain.Start(s.env.DrainTime, func() { s.end(reason) })
	default:
		s.drain.Stop()
	}
}

// compareLocked compares chain with the one that admitted the session. reason is
// logged if the session is still open after the drain time.
func (s *Session) compareLocked(chain *compiled.Chain) (_ recheck.Result, reason *filter.Denial) {
	if d := unusable(chain); d != nil {
		return recheck.Result{Action: recheck.Drain}, d
	}
	if chain.ReadsServerName && s.info.UnreadableHello {
		return recheck.Result{Action: recheck.Deny, Denial: &unreadableHello}, nil
	}
	if chain != s.checked {
		s.checked, s.result = chain, recheck.Connection(s.admitted.NetworkPlan, chain.NetworkPlan, s.info)
	}
	return s.result, &drained
}

// stopDrain releases the drain timer of a session that is over.
func (s *Session) stopDrain() {
	s.checking.Lock()
	defer s.checking.Unlock()
	s.drain.Stop()
}
