package metrics

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A ConnectionKey identifies the TCP traffic from one caller to one port of a
// Service.
type ConnectionKey struct {
	CallerKey
	Port uint16 `json:"port"`
}

// ConnectionCounts are the TCP connections of one caller to one port since
// startup.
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

func connectionRowKey(r *telemetry.Record) rowKey {
	return rowKey{ConnectionKey{callerKeyFor(r), r.DownstreamLocal.Port()}, true}
}

// OpenSession counts the session s, which has reached an endpoint and has the
// record r. The caller must later call [Routes.CloseSession].
func (rs *Routes) OpenSession(s TCPSession, r *telemetry.Record) {
	if rs == nil {
		return
	}
	key := connectionRowKey(r)
	rs.mu.Lock()
	defer rs.mu.Unlock()
	row := rs.callerRowLocked(key)
	row.connections.New++
	row.connections.Open++
	if rs.openSessions == nil {
		rs.openSessions = map[TCPSession]*callerRow{}
	}
	rs.openSessions[s] = row
}

// CloseSession counts the end of the session s, whether or not it was opened.
func (rs *Routes) CloseSession(s TCPSession, r *telemetry.Record) {
	if rs == nil {
		return
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	row, wasOpen := rs.openSessions[s]
	if wasOpen {
		delete(rs.openSessions, s)
		row.connections.Open--
		row.connections.addBytes(s)
	} else {
		row = rs.callerRowLocked(connectionRowKey(r))
		row.connections.New++
	}
	if r.Denied() {
		row.connections.Denied++
	} else if r.Failed() {
		row.connections.Errors++
	}
}

func (c *ConnectionCounts) addBytes(s TCPSession) {
	received, sent := s.Bytes()
	c.Received += received
	c.Sent += sent
}

// Connections returns the counts of TCP connections since startup, sorted by
// Service, port and caller. They include the bytes of open connections. Like
// [Routes.Callers], it does not turn counting on or keep it on.
func (rs *Routes) Connections() []ConnectionCounts {
	if rs == nil {
		return nil
	}
	var all []ConnectionCounts
	index := map[*callerRow]int{}
	rs.mu.RLock()
	for key, row := range rs.callers.rows {
		if key.tcp {
			index[row] = len(all)
			all = append(all, row.connections)
		}
	}
	for s, row := range rs.openSessions {
		all[index[row]].addBytes(s)
	}
	rs.mu.RUnlock()
	slices.SortFunc(all, func(a, b ConnectionCounts) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Caller, b.Caller))
	})
	return all
}
