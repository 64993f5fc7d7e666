package metrics

import (
	"cmp"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A ConnectionKey identifies the TCP traffic from one caller to one port of a
// Service.
type ConnectionKey struct {
	CallerKey
	Port uint16 `json:"port"`
}

// ConnectionCounts are the TCP connections of one caller to one port. Except for
// Open, they cover the same period as the counts of [Routes.Snapshot].
type ConnectionCounts struct {
	ConnectionKey
	// Open is the number of connections to an endpoint that are open now.
	Open uint64 `json:"open"`
	// New counts the connections when they open, or when they end if they never
	// reach an endpoint. Denied and Errors count them when they end.
	New    uint64 `json:"new"`
	Denied uint64 `json:"denied"`
	Errors uint64 `json:"errors"`
	// Received is the number of bytes from the caller, and Sent the number to it.
	Received uint64 `json:"received"`
	Sent     uint64 `json:"sent"`
}

// Plus returns c with the counts of other added.
func (c ConnectionCounts) Plus(other ConnectionCounts) ConnectionCounts {
	c.Open += other.Open
	c.New += other.New
	c.Denied += other.Denied
	c.Errors += other.Errors
	c.Received += other.Received
	c.Sent += other.Sent
	return c
}

// A TCPSession is an open connection that counts its own bytes.
type TCPSession interface {
	// Bytes returns the number of bytes received from and sent to the client. It
	// must be safe for concurrent use.
	Bytes() (received, sent uint64)
}

// connectionCounters knows the open sessions at all times, because a connection to
// a database can stay open for days. It reads their bytes only for a snapshot, so
// copying costs nothing more.
type connectionCounters struct {
	mu   sync.Mutex
	open map[TCPSession]openSession
	// totals lacks the bytes of open sessions since their last reading. It is nil
	// while counting is off.
	totals map[ConnectionKey]*ConnectionCounts
}

type openSession struct {
	key            ConnectionKey
	received, sent uint64 // at the last reading
}

func connectionKeyFor(r *telemetry.Record) ConnectionKey {
	return ConnectionKey{callerKeyFor(r), r.DownstreamLocal.Port()}
}

// OpenSession counts the session s, which has reached an endpoint and has the
// record r. The caller must later call [Routes.CloseSession].
func (rs *Routes) OpenSession(s TCPSession, r *telemetry.Record) {
	if rs == nil {
		return
	}
	key := connectionKeyFor(r)
	c := &rs.connections
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open == nil {
		c.open = map[TCPSession]openSession{}
	}
	c.open[s] = openSession{key: key}
	if c.totals != nil {
		c.total(key).New++
	}
}

// CloseSession counts the end of the session s, whether or not it was opened.
func (rs *Routes) CloseSession(s TCPSession, r *telemetry.Record) {
	if rs == nil {
		return
	}
	c := &rs.connections
	c.mu.Lock()
	defer c.mu.Unlock()
	session, wasOpen := c.open[s]
	delete(c.open, s)
	if c.totals == nil {
		return
	}
	if !wasOpen {
		session.key = connectionKeyFor(r)
	}
	total := c.total(session.key)
	if wasOpen {
		session.addNewBytes(s, total)
	} else {
		total.New++
	}
	if r.Denied() {
		total.Denied++
	} else if r.Failed() {
		total.Errors++
	}
}

// addNewBytes adds the bytes of s since the last reading to total.
func (o *openSession) addNewBytes(s TCPSession, total *ConnectionCounts) {
	received, sent := s.Bytes()
	total.Received += received - o.received
	total.Sent += sent - o.sent
	o.received = received
	o.sent = sent
}

// total returns the counts for key. The caller must hold c.mu while counting is on.
func (c *connectionCounters) total(key ConnectionKey) *ConnectionCounts {
	if len(c.totals) >= maxCallerServicePairs && c.totals[key] == nil {
		key = ConnectionKey{CallerKey: otherCallers}
	}
	if c.totals[key] == nil {
		c.totals[key] = &ConnectionCounts{ConnectionKey: key}
	}
	return c.totals[key]
}

// start starts counting from zero.
func (c *connectionCounters) start() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.totals = map[ConnectionKey]*ConnectionCounts{}
	for s, session := range c.open {
		session.received, session.sent = s.Bytes()
		c.open[s] = session
	}
}

func (c *connectionCounters) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.totals = nil
}

// Connections returns the counts of TCP connections, sorted by Service, port and
// caller. Like [Routes.Callers], it does not turn counting on or keep it on.
func (rs *Routes) Connections() []ConnectionCounts {
	if rs == nil {
		return nil
	}
	all := rs.connections.snapshot()
	slices.SortFunc(all, func(a, b ConnectionCounts) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Caller, b.Caller))
	})
	return all
}

func (c *connectionCounters) snapshot() (all []ConnectionCounts) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.totals == nil {
		return nil
	}
	for _, total := range c.totals {
		total.Open = 0
	}
	for s, session := range c.open {
		total := c.total(session.key)
		total.Open++
		session.addNewBytes(s, total)
		c.open[s] = session
	}
	for _, total := range c.totals {
		all = append(all, *total)
	}
	return all
}
