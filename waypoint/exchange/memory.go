package exchange

import (
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// refuseUnlessLight reports whether to refuse a new HTTP/2 stream of c while too
// much unread data is in memory. It counts and logs a refusal.
func (px *Proxy) refuseUnlessLight(c *filter.Conn) bool {
	if px.IsLightClient(c.AddInFlight(0)) {
		return false
	}
	r := telemetry.Record{
		Start:               time.Now(),
		Protocol:            telemetry.HTTP2,
		ResponseCodeDetails: endReasonOverloaded.responseCodeDetails,
	}
	c.FillRecord(&r)
	r.Flags.Set(endReasonOverloaded.responseFlag)
	px.FailureLog.Diagnose(&diagnosis.Facts{Record: &r, Cause: failures.Overload})
	return true
}

// clientUsage records how much of the memory budget each client identity holds.
// It lists only the clients that hold some.
type clientUsage struct {
	mu    sync.Mutex
	bytes map[string]int64
}

// A clientBudget is the proxy's memory budget as one client may use it. It
// implements [filter.MemoryBudget].
//
// The last quarter of the budget is kept for large headers, and for clients
// that hold at most a sixteenth of the budget. One client's uploads therefore
// cannot fail the requests of the others.
type clientBudget struct {
	proxy  *Proxy
	client string
}

// budget returns the memory budget of the request's client.
func (e *exchange) budget() clientBudget { return clientBudget{e.fwd.proxy, e.fwd.rec.PeerPrincipal} }

// TryReserve implements [filter.MemoryBudget].
func (c clientBudget) TryReserve(n int64) bool {
	shared, usage := c.proxy.MemoryBudget, &c.proxy.usage
	if shared == nil || n == 0 {
		return true
	}
	usage.mu.Lock()
	defer usage.mu.Unlock()
	limit := shared.MaxReservableBytes()
	own := usage.bytes[c.client] + n
	if own > limit/16 && shared.HeldBytes()+n > limit/4*3 {
		return false
	}
	if !shared.TryReserve(n) {
		return false
	}
	if usage.bytes == nil {
		usage.bytes = map[string]int64{}
	}
	usage.bytes[c.client] = own
	return true
}

// Release implements [filter.MemoryBudget].
func (c clientBudget) Release(n int64) {
	if n == 0 || c.proxy.MemoryBudget == nil {
		return
	}
	usage := &c.proxy.usage
	usage.mu.Lock()
	defer usage.mu.Unlock()
	c.proxy.MemoryBudget.Release(n)
	usage.bytes[c.client] -= n
	if usage.bytes[c.client] == 0 {
		delete(usage.bytes, c.client)
	}
}

// A reservation is the part of a client's budget that one buffer holds. The
// zero value holds nothing.
type reservation struct {
	budget clientBudget
	bytes  int
}

// resize changes r to n bytes of the given budget. It returns false and leaves
// r unchanged if that much is not available.
func (r *reservation) resize(budget clientBudget, n int) bool {
	if r.bytes > 0 {
		budget = r.budget
	}
	if n < r.bytes {
		budget.Release(int64(r.bytes - n))
	} else if !budget.TryReserve(int64(n - r.bytes)) {
		return false
	}
	*r = reservation{budget, n}
	return true
}

// release returns all of r to its budget.
func (r *reservation) release() {
	r.budget.Release(int64(r.bytes))
	*r = reservation{}
}
