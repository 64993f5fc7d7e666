package cluster

import (
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// # Connections and a new configuration
//
// A connection that was made in another way than the configuration now wants (in plain text, say, or without a look at the server's name) carries
// no further request, whether it was idle or busy when the configuration changed. What it carries already may finish, unless TLS has come to
// protect the endpoint since: see [Way.Holds].

// Way is how a connection to an endpoint was made: as the configuration had it the n-th time that it changed.
type DialGeneration struct {
	host   *Host
	number uint32
}

// Way is how connections to h are made now. Ask before one is made.
func (h *Host) DialGeneration() DialGeneration { return DialGeneration{h, h.dialGeneration.Load()} }

// Holds tells whether a WebSocket, a TCP session or anything else that lasts may go on over such a connection: not when the endpoint is to be spoken
// to by TLS since, or by a stricter one.
func (w DialGeneration) AllowsLongLived() bool {
	return w.host == nil || w.number >= w.host.minSafeGeneration.Load()
}

// current tells whether a new connection would be made in the same way.
func (w DialGeneration) isCurrent() bool { return w.number == w.host.dialGeneration.Load() }

// setEndpoint adopts a new configuration. checks: the cluster has begun to check the server's name.
func (h *Host) setEndpoint(ep *compiled.Endpoint, sanCheckAdded bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	old := h.endpoint.Swap(ep)
	if old == nil || !sanCheckAdded && hopsKey(old.Hops) == hopsKey(ep.Hops) {
		return
	}
	now := h.dialGeneration.Add(1) // after the endpoint has been set: who has seen the number sees that, too
	if isTLSTightened(old.Hops, ep.Hops, sanCheckAdded) {
		h.minSafeGeneration.Store(now)
	}
	h.closeIdleConnsLocked()
}

// tightened tells whether the endpoint itself, at the end of the hops, is spoken to by another TLS than before, or by one that has begun to check
// the server's name. Where TLS has gone, nothing is to be protected.
func isTLSTightened(old, now []compiled.Hop, sanCheckAdded bool) bool {
	key := endpointTLSKey(now)
	return key != "" && (sanCheckAdded || key != endpointTLSKey(old))
}

func endpointTLSKey(hops []compiled.Hop) string {
	if n := len(hops); n > 0 && hops[n-1].TLS != nil {
		return hops[n-1].TLS.Key
	}
	return ""
}

// retire ends a host in whose place another one of the same name comes.
func (h *Host) retire(tightened bool) {
	if tightened {
		h.minSafeGeneration.Store(h.dialGeneration.Add(1))
	}
	h.close()
}
