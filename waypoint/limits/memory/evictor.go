package memory

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// An Evictor chooses the tunnels that are reset under memory pressure. It counts
// the work of each client, which is an identity and may have several connections.
type Evictor struct {
	// OnEvict, if non-nil, is called with the client's identity for each tunnel
	// that is reset and each connection that is closed. It must not block.
	OnEvict func(client string)

	listConnections  func() []Conn
	inFlightByClient filter.WeakMap[string, atomic.Int64]
	mu               sync.Mutex // held while tunnels are counted or reset
}

// A Conn is an HBONE connection that a client has opened.
type Conn struct {
	ClientIdentity string
	TunnelShedder  interface {
		// CountStreamsForLoadShedding returns the number of tunnels with work
		// in flight, and how many of them have been stalled since the last call.
		CountStreamsForLoadShedding() (all, stalled int)
		// ShedStream resets a stalled tunnel, or else any busy one if healthy is
		// true. It returns false if there is none.
		ShedStream(healthy bool) bool
		// Close closes the connection and its tunnels.
		Close(error)
	}
}

// tunnelCounts holds numbers of tunnels. The busy ones include the stalled ones.
type tunnelCounts struct{ busy, stalled int }

// sheddable returns the number of tunnels that may be reset.
func (c tunnelCounts) sheddable(healthy bool) int {
	if healthy {
		return c.busy
	}
	return c.stalled
}

type connLoad struct {
	Conn
	tunnelCounts
}

type clientLoad struct {
	tunnelCounts
	// work is the client's work in flight. A tunnel can carry many HTTP/2
	// requests, and can be busy before its first request.
	work  int
	conns []*connLoad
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

// IsLightClient reports whether a client with n requests and sessions in flight
// has fewer than half as many as some other client.
func (e *Evictor) IsLightClient(n int64) bool {
	for _, other := range e.inFlightByClient.All {
		if 2*n < other.Load() {
			return true
		}
	}
	return false
}

// countLocked returns the load of each client. The caller must hold e.mu.
func (e *Evictor) countLocked() map[string]*clientLoad {
	clients := map[string]*clientLoad{}
	for _, conn := range e.listConnections() {
		c := clients[conn.ClientIdentity]
		if c == nil {
			c = &clientLoad{work: int(e.InFlight(conn.ClientIdentity).Load())}
			clients[conn.ClientIdentity] = c
		}
		busy, stalled := conn.TunnelShedder.CountStreamsForLoadShedding()
		c.conns = append(c.conns, &connLoad{conn, tunnelCounts{busy, stalled}})
		c.busy += busy
		c.stalled += stalled
		c.work = max(c.work, c.busy)
	}
	return clients
}

// countStalled returns the number of tunnels that have been stalled since they
// were last counted.
func (e *Evictor) countStalled() (n int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, c := range e.countLocked() {
		n += c.stalled
	}
	return n
}

// shed resets the tunnels that carry the given fraction of all work, but keeps
// at least the amount keep. It reports whether it has reset any.
//
// It resets stalled tunnels first, and others only if healthy is true. Each time,
// it picks the client with the most work. It spares the healthy tunnels of light
// clients, even while the requests of a heavy client are still ending.
func (e *Evictor) shed(fraction float64, keep int, healthy bool) (done bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	clients := e.countLocked()
	total := 0
	for _, c := range clients {
		total += c.work
	}
	n := min(int(fraction*float64(total))+1, total-keep)
	for _, healthy := range []bool{false, healthy} {
		for n > 0 {
			c := busiestClient(clients, healthy)
			if c == nil || (healthy && e.IsLightClient(int64(c.work))) {
				break
			}
			conn := slices.MaxFunc(c.conns, func(a, b *connLoad) int {
				return a.sheddable(healthy) - b.sheddable(healthy)
			})
			n -= c.remove(conn)
			if conn.TunnelShedder.ShedStream(healthy) {
				e.report(conn.Conn)
				done = true
			}
		}
	}
	return done
}

// busiestClient returns the client with the most work among those that have a
// tunnel to reset, or nil if there is none.
func busiestClient(clients map[string]*clientLoad, healthy bool) (busiest *clientLoad) {
	for _, c := range clients {
		if c.sheddable(healthy) > 0 && (busiest == nil || c.work > busiest.work) {
			busiest = c
		}
	}
	return busiest
}

// remove subtracts one tunnel of conn from c, and returns its share of the work.
func (c *clientLoad) remove(conn *connLoad) (work int) {
	work = c.work / c.busy
	c.work -= work
	c.busy--
	conn.busy--
	if conn.stalled > 0 {
		c.stalled--
		conn.stalled--
	}
	return work
}

func (e *Evictor) report(c Conn) {
	if e.OnEvict != nil {
		e.OnEvict(c.ClientIdentity)
	}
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
			e.report(c)
			n--
			done = true
		}
	}
	return done
}
