package metrics

import (
	"cmp"
	"slices"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// maxCallerServicePairs is the maximum number of client and Service pairs that
// [Routes] counts separately. Further pairs are counted under the client and
// Service name "other".
const maxCallerServicePairs = 5000

// A CallerKey identifies the traffic from one caller to one Service.
type CallerKey struct {
	// Caller is the client's SPIFFE ID, or "unknown" if it has none.
	Caller string `json:"caller"`
	// Service is the host name of the Service that the client called.
	Service string `json:"service"`
}

// CallerCounts are the requests and TCP sessions of one caller to one Service
// since counting began. Errors and Denied are included in Requests.
type CallerCounts struct {
	CallerKey
	Requests uint64 `json:"requests"`
	Errors   uint64 `json:"errors"`
	Denied   uint64 `json:"denied"`
	// Policy is the policy that decided the latest request. It is
	// [telemetry.NoPolicy] if no policy matched, and empty if none applies.
	Policy string `json:"policy,omitempty"`
}

type callerCounters struct {
	requests, failedRequests, deniedRequests atomic.Uint64
	lastAuthzDecision                        atomic.Pointer[telemetry.Verdict]
}

func (rs *Routes) countCallerRequest(r *telemetry.Record, service string) {
	key := CallerKey{cmp.Or(r.PeerPrincipal, "unknown"), service}
	rs.mu.RLock()
	c := rs.clients[key]
	rs.mu.RUnlock()
	if c == nil {
		if c = rs.getOrCreateCallerCounters(key); c == nil {
			return
		}
	}
	c.requests.Add(1)
	if r.Denied() {
		c.deniedRequests.Add(1)
	} else if r.Failed() {
		c.failedRequests.Add(1)
	}
	if v := r.Authz.Verdict; v != c.lastAuthzDecision.Load() {
		c.lastAuthzDecision.Store(v)
	}
}

// getOrCreateCallerCounters returns the request counters for the client and
// Service in key, and creates them if necessary. It returns nil if counting has
// stopped.
func (rs *Routes) getOrCreateCallerCounters(key CallerKey) *callerCounters {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.clients == nil {
		return nil
	}
	if len(rs.clients) >= maxCallerServicePairs && rs.clients[key] == nil {
		key = CallerKey{"other", "other"}
	}
	if rs.clients[key] == nil {
		rs.clients[key] = &callerCounters{}
	}
	return rs.clients[key]
}

// Callers returns the request counts for each pair of client identity and
// Service, sorted by Service and then by client. They cover the same period as
// the counts of [Routes.Snapshot]. Unlike Snapshot, Callers does not turn
// counting on or keep it on.
func (rs *Routes) Callers() []CallerCounts {
	if rs == nil {
		return nil
	}
	rs.mu.RLock()
	all := make([]CallerCounts, 0, len(rs.clients))
	for key, c := range rs.clients {
		counts := CallerCounts{CallerKey: key, Errors: c.failedRequests.Load(), Denied: c.deniedRequests.Load()}
		counts.Requests = c.requests.Load() // last, so that it includes all errors and denials
		if v := c.lastAuthzDecision.Load(); v != nil {
			counts.Policy = v.Policy
		}
		all = append(all, counts)
	}
	rs.mu.RUnlock()
	slices.SortFunc(all, func(a, b CallerCounts) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Caller, b.Caller))
	})
	return all
}
