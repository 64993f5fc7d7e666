package memory

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// Evictor divides memory among clients under memory pressure. It counts each
// client's work, and resets tunnels of the busiest client to admit work from
// others. A client is an identity, which may have several connections.
type Evictor struct {
	EvictedTunnels atomic.Uint64 // tunnels reset to free memory

	listConnections  func() []Conn
	inFlightByClient filter.WeakMap[string, atomic.Int64]

	// connsOverFairShare holds the connections that may not evict other
	// tunnels, with the time of the count. Their requests are rejected without
	// taking mu, so that a thousand of them do not contend for it. Each count
	// creates a new map, which is never modified.
	connsOverFairShare atomic.Pointer[map[netip.AddrPort]time.Time]

	mu                  sync.Mutex
	lastTunnelCountTime time.Time
	tunnelCountsByConn  map[netip.AddrPort]*tunnelCountsForConn
	loadByClient        map[string]*clientTunnelCounts
}

// A Conn is an HBONE connection that a client has opened.
type Conn struct {
	ClientIdentity string // the client's identity
	RemoteAddr     netip.AddrPort
	TunnelShedder  interface {
		// CountStreamsForLoadShedding returns the number of tunnels with work
		// in flight, and how many of them are stalled because the client is not
		// reading.
		CountStreamsForLoadShedding() (all, stalled int)
		// ShedStream resets one busy tunnel, preferring a stalled one. It
		// returns false if no tunnel is busy.
		ShedStream() bool
		// Close closes the connection and its tunnels.
		Close(error)
	}
}

// tunnelCountsForConn holds the number of busy and stalled tunnels on one
// connection.
type tunnelCountsForConn struct {
	Conn
	totalsForClient             *clientTunnelCounts
	busyStreams, stalledStreams int
}

type clientTunnelCounts struct {
	busyTunnelCount int
	inFlight        *atomic.Int64
	conns           []*tunnelCountsForConn
}

// load returns the amount of work that the client has in flight. A tunnel can
// carry many HTTP/2 requests, and can be busy before its first request.
func (c *clientTunnelCounts) load() int {
	return max(c.busyTunnelCount, int(c.inFlight.Load()))
}

// NewEvictor returns an Evictor that calls connections to list the currently
// open connections.
func NewEvictor(connections func() []Conn) *Evictor {
	return &Evictor{listConnections: connections}
}

// InFlight returns the number of requests and sessions that the client with the
// given identity has in flight. The caller maintains it, and must keep the
// pointer for as long as the client is connected.
func (e *Evictor) InFlight(client string) *atomic.Int64 {
	n, _ := e.inFlightByClient.GetOrCreate(client, func() (*atomic.Int64, error) { return new(atomic.Int64), nil })
	return n
}

// isLightClient reports whether a client with n requests and sessions in flight
// has fewer than half as many as some other client.
func (e *Evictor) isLightClient(n int64) bool {
	for _, other := range e.inFlightByClient.All {
		if 2*n < other.Load() {
			return true
		}
	}
	return false
}

// recountInterval is the usual time between two counts of each client's
// non-idle tunnels, which load shedding uses to choose a tunnel to reset. A
// tunnel whose client has read nothing between two counts is considered
// stalled.
const recountInterval = 250 * time.Millisecond

// recountTunnelsLocked counts the non-idle tunnels of each connection and each
// client identity. It also updates e.connsOverFairShare, the set of connections
// that already have too many tunnels to be given memory at another connection's
// expense. The caller must hold e.mu.
func (e *Evictor) recountTunnelsLocked() {
	e.tunnelCountsByConn = map[netip.AddrPort]*tunnelCountsForConn{}
	e.loadByClient = map[string]*clientTunnelCounts{}
	for _, c := range e.listConnections() {
		l := e.addConnLocked(c)
		l.busyStreams, l.stalledStreams = c.TunnelShedder.CountStreamsForLoadShedding()
		l.totalsForClient.busyTunnelCount += l.busyStreams
	}
	e.lastTunnelCountTime = time.Now()
	overShare := map[netip.AddrPort]time.Time{}
	if busiest, victim := e.busiestClientLocked(); busiest != nil && victim.stalledStreams == 0 {
		for a := range e.tunnelCountsByConn {
			if !e.isBelowFairShareLocked(a, busiest, victim) {
				overShare[a] = e.lastTunnelCountTime
			}
		}
	}
	e.connsOverFairShare.Store(&overShare)
}

// addConnLocked starts tracking c under its client. The caller must hold e.mu.
func (e *Evictor) addConnLocked(c Conn) *tunnelCountsForConn {
	owner := e.loadByClient[c.ClientIdentity]
	if owner == nil {
		owner = &clientTunnelCounts{inFlight: e.InFlight(c.ClientIdentity)}
		e.loadByClient[c.ClientIdentity] = owner
	}
	l := &tunnelCountsForConn{Conn: c, totalsForClient: owner}
	owner.conns = append(owner.conns, l)
	e.tunnelCountsByConn[c.RemoteAddr] = l
	return l
}

// incrementTunnelCountLocked counts one more busy tunnel on the connection from
// addr. The caller must hold e.mu.
func (e *Evictor) incrementTunnelCountLocked(addr netip.AddrPort) {
	l := e.tunnelCountsByConn[addr]
	if l == nil { // connected after the last count
		for _, c := range e.listConnections() {
			if c.RemoteAddr == addr {
				l = e.addConnLocked(c)
			}
		}
		if l == nil {
			return
		}
	}
	l.busyStreams++
	l.totalsForClient.busyTunnelCount++
}

// isBelowFairShareLocked reports whether the connection from requesterAddr has
// few enough tunnels that another connection should lose a tunnel to free
// memory for it. busiest is the client with the most work in flight, and
// victim is that client's connection from which a tunnel would be reset.
//
// The result is true if the requesting client has less than half as much work
// in flight as busiest. If the requester is itself the client busiest,
// the tunnel counts of the two connections are compared instead. The caller
// must hold e.mu.
func (e *Evictor) isBelowFairShareLocked(
	requesterAddr netip.AddrPort, busiest *clientTunnelCounts, victim *tunnelCountsForConn,
) bool {
	mine, theirs := 0, victim.busyStreams
	if l := e.tunnelCountsByConn[requesterAddr]; l != nil { // otherwise it has just connected
		mine = l.busyStreams
		if l.totalsForClient != busiest {
			mine = l.totalsForClient.load()
			theirs = busiest.load()
		}
	}
	return 2*mine < theirs
}

// EvictTunnelFor tries to free memory for a new request or TCP session on the
// connection from requesterAddr. It does so by resetting one tunnel of the
// client that has the most work in flight. It reports whether it reset a
// tunnel.
//
// It prefers a tunnel whose client has stopped reading. Any other tunnel is
// reset only if its client or connection has more than twice as much work in
// flight as the requester.
func (e *Evictor) EvictTunnelFor(requesterAddr netip.AddrPort) bool {
	return e.evictFor(requesterAddr, true)
}

// evictFor is like EvictTunnelFor, but gives up if the Evictor is busy and wait
// is false.
func (e *Evictor) evictFor(requesterAddr netip.AddrPort, wait bool) bool {
	var at time.Time
	isOverShare := false // the default before the first count
	if overShare := e.connsOverFairShare.Load(); overShare != nil {
		at, isOverShare = (*overShare)[requesterAddr]
	}
	if isOverShare && time.Since(at) < recountInterval {
		return false
	}
	if !e.mu.TryLock() {
		if isOverShare || !wait {
			return false
		}
		e.mu.Lock()
	}
	defer e.mu.Unlock()
	if time.Since(e.lastTunnelCountTime) > recountInterval {
		e.recountTunnelsLocked()
	}
	for {
		busiest, victim := e.busiestClientLocked()
		if busiest == nil || (victim.stalledStreams == 0 && !e.isBelowFairShareLocked(requesterAddr, busiest, victim)) {
			return false
		}
		if e.evictTunnelLocked(victim) {
			e.incrementTunnelCountLocked(requesterAddr)
			return true
		}
	}
}

// shed resets the tunnels that carry the given fraction of all work, but keeps
// at least the amount keep. It reports whether it has reset any.
//
// Each time, it picks the client that currently has the most work in flight. It
// spares light clients, even while the requests of a heavy client whose tunnels
// are gone are still ending.
func (e *Evictor) shed(fraction float64, keep int) (done bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	// An older count would miss a burst.
	if time.Since(e.lastTunnelCountTime) > recountInterval/10 {
		e.recountTunnelsLocked()
	}
	total := 0
	for _, c := range e.loadByClient {
		total += c.load()
	}
	for n := min(int(fraction*float64(total))+1, total-keep); n > 0; {
		busiest, victim := e.busiestClientLocked()
		if busiest == nil || e.isLightClient(int64(busiest.load())) {
			break
		}
		perTunnel := busiest.load() / busiest.busyTunnelCount
		if e.evictTunnelLocked(victim) {
			n -= perTunnel
			done = true
		}
	}
	return done
}

// closeIdle closes up to the given fraction of all connections, if they have no
// busy tunnel, but keeps at least the number keep. It starts with the clients
// that have the most connections, and reports whether it has closed any.
func (e *Evictor) closeIdle(fraction float64, keep int) (done bool) {
	conns := e.listConnections()
	counts := map[string]int{}
	for _, c := range conns {
		counts[c.ClientIdentity]++
	}
	slices.SortFunc(conns, func(a, b Conn) int { return counts[b.ClientIdentity] - counts[a.ClientIdentity] })
	n := min(int(fraction*float64(len(conns)))+1, len(conns)-keep)
	for _, c := range conns {
		if n <= 0 {
			break
		}
		if busy, _ := c.TunnelShedder.CountStreamsForLoadShedding(); busy == 0 {
			c.TunnelShedder.Close(nil)
			e.EvictedTunnels.Add(1)
			n--
			done = true
		}
	}
	return done
}

// busiestClientLocked returns the client with the most work in flight. It also
// returns that client's connection with the most stalled tunnels, from which a
// tunnel should be evicted. It returns nil if no tunnel is busy. The caller
// must hold e.mu.
func (e *Evictor) busiestClientLocked() (busiest *clientTunnelCounts, victim *tunnelCountsForConn) {
	for _, c := range e.loadByClient {
		if c.busyTunnelCount > 0 && (busiest == nil || c.load() > busiest.load()) {
			busiest = c
		}
	}
	if busiest == nil {
		return nil, nil
	}
	for _, l := range busiest.conns {
		if victim == nil || l.stalledStreams > victim.stalledStreams ||
			(l.stalledStreams == victim.stalledStreams && l.busyStreams > victim.busyStreams) {
			victim = l
		}
	}
	return busiest, victim
}

// evictTunnelLocked resets one non-idle tunnel of the given connection to free
// memory, and updates the tunnel counts. It returns false if all of the
// connection's tunnels have closed or become idle since they were counted. The
// caller must hold e.mu.
func (e *Evictor) evictTunnelLocked(victim *tunnelCountsForConn) bool {
	if !victim.TunnelShedder.ShedStream() {
		victim.totalsForClient.busyTunnelCount -= victim.busyStreams
		victim.busyStreams = 0
		victim.stalledStreams = 0
		return false
	}
	victim.busyStreams--
	victim.stalledStreams = max(victim.stalledStreams-1, 0)
	victim.totalsForClient.busyTunnelCount--
	e.EvictedTunnels.Add(1)
	return true
}
