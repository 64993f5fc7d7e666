package metrics

import (
	"cmp"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

const (
	// maxCallerServicePairs is the number of pairs of a client and a Service that
	// [Routes] counts separately. Each TCP port counts as a pair of its own. Further
	// clients are counted together, under the name "other".
	maxCallerServicePairs = 5000
	// maxOtherRows is the number of Services and TCP ports that can have a row for
	// their other clients. Further ones share the Service name "other".
	maxOtherRows = 2000
	// minNewCallersPerSweep spreads the cost of a sweep that frees few rows.
	minNewCallersPerSweep = maxCallerServicePairs / 10

	otherName = "other"
)

// A CallerKey identifies the traffic from one caller to one Service.
type CallerKey struct {
	// Caller is the client's SPIFFE ID, or "unknown" if it has none.
	Caller string `json:"caller"`
	// Service is the host name of the Service that the client called.
	Service string `json:"service"`
}

func callerKeyFor(r *telemetry.Record) CallerKey {
	return CallerKey{cmp.Or(r.PeerPrincipal, "unknown"), r.CalledService()}
}

// A callerTable remembers who has called each Service. Routes.mu guards it.
type callerTable struct {
	rows      map[rowKey]*callerRow
	otherRows int
	// newCallers is the number of callers without a row since the last sweep.
	newCallers int
}

// A rowKey identifies a caller's requests to a Service, or its connections to one
// TCP port.
type rowKey struct {
	ConnectionKey
	tcp bool
}

// A callerRow holds the counts of either requests or connections. Only the atomic
// fields may change under a read lock.
type callerRow struct {
	requests, failedRequests, deniedRequests, clientErrors atomic.Uint64
	lastAuthzDecision                                      atomic.Pointer[telemetry.Verdict]

	// connections lacks the bytes of the sessions that are open.
	connections ConnectionCounts
}

// row returns the row in which to count key, and adds it if necessary. If the table
// is full and mayForget is true, it forgets the callers without an open connection,
// because callers that are gone must not keep their rows forever.
func (t *callerTable) row(key rowKey, mayForget bool) *callerRow {
	if row := t.rows[key]; row != nil {
		return row
	}
	t.newCallers++
	if t.isFull() && mayForget && t.newCallers >= minNewCallersPerSweep {
		t.forgetIdleCallers()
	}
	if t.isFull() {
		return t.otherRow(key)
	}
	return t.add(key)
}

func (t *callerTable) isFull() bool { return len(t.rows)-t.otherRows >= maxCallerServicePairs }

func (t *callerTable) add(key rowKey) *callerRow {
	if t.rows == nil {
		t.rows = map[rowKey]*callerRow{}
	}
	row := &callerRow{connections: ConnectionCounts{ConnectionKey: key.ConnectionKey}}
	t.rows[key] = row
	return row
}

// otherRow returns the row for the callers of key's Service that have none of their
// own.
func (t *callerTable) otherRow(key rowKey) *callerRow {
	key.Caller = otherName
	if t.rows[key] == nil && t.otherRows >= maxOtherRows {
		key.Service = otherName
		key.Port = 0
	}
	if row := t.rows[key]; row != nil {
		return row
	}
	t.otherRows++
	return t.add(key)
}

// forgetIdleCallers moves the totals of the callers without an open connection to
// the row "other", so that a Service's totals stay complete.
func (t *callerTable) forgetIdleCallers() {
	t.newCallers = 0
	for key, row := range t.rows {
		if key.Caller == otherName || row.connections.Open > 0 {
			continue
		}
		delete(t.rows, key)
		other := t.otherRow(key)
		other.connections = other.connections.Plus(row.connections)
	}
}

// resetRequests sets the request counts of all callers to zero.
func (t *callerTable) resetRequests() {
	for key := range t.rows {
		if !key.tcp {
			t.add(key)
		}
	}
}
