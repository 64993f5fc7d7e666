package tcpproxy

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A resetRecorder is a connection that only records the codes with which it is
// reset.
type resetRecorder struct {
	message.TransportConn
	codes []message.ResetCode
}

func (r *resetRecorder) Reset(c message.ResetCode) { r.codes = append(r.codes, c) }

// TestChainRemovedBeforeServe verifies that a session is reset if its chain is
// removed between the dispatch of the tunnel and the start of the session.
func TestChainRemovedBeforeServe(t *testing.T) {
	env := &Proxy{LookupPeer: func(*compiled.Endpoint, *hbone.PeerInfo) *telemetry.Peer { return nil }}
	down := &resetRecorder{}
	env.NewSession(down, &filter.Conn{},
		filterChainResolverFunc(func() *compiled.Chain { return nil })).Serve(nil)
	if len(down.codes) != 1 {
		t.Errorf("resets = %v, want one", down.codes)
	}
	if got := env.Stats.Denied.Load(); got != 1 {
		t.Errorf("Denied = %d, want 1", got)
	}
	if got := env.Stats.ActiveSessions.Load(); got != 0 {
		t.Errorf("ActiveSessions = %d, want 0", got)
	}
}
