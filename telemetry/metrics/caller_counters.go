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

var otherCallers = CallerKey{"other", "other"}

// A CallerKey identifies the traffic from one caller to one Service.
type CallerKey struct {
	// Caller is the client's SPIFFE ID, or "unknown" if it has none.
	Caller string `json:"caller"`
	// Service is the host name of the Service that the client called.
	Service string `json:"service"`
}

// CallerCounts are the requests of one caller to one Service since counting began.
// They are zero for a caller that was seen only before. Errors and Denied are
// included in Requests, and ClientErrors in Errors.
type CallerCounts struct {
	CallerKey
	Requests     uint64 `json:"requests"`
	Errors       uint64 `json:"errors"`
	Denied       uint64 `json:"denied"`
	ClientErrors uint64 `json:"client_errors,omitempty"`
	// Policy is the policy that decided the latest request. It is
	// [telemetry.NoPolicy] if no policy matched, and empty if none applies.
	Policy string `json:"policy,omitempty"`
}

type callerCounters struct {
	requests, failedRequests, deniedRequests, clientErrors atomic.Uint64
	lastAuthzDecision                                      atomic.Pointer[telemetry.Verdict]
}

func callerKeyFor(r *telemetry.Record) CallerKey {
	return CallerKey{cmp.Or(r.PeerPrincipal, "unknown"), r.CalledService()}
}

// RememberCaller makes [Routes.Callers] list the caller of the request r, even if
// counting is off. One call for each connection is enough.
func (rs *Routes) RememberCaller(r *telemetry.Record) {
	if rs != nil {
		rs.callerCounters(callerKeyFor(r))
	}
}

func (rs *Routes) countCallerRequest(r *telemetry.Record) {
	c := rs.callerCounters(callerKeyFor(r))
	c.requests.Add(1)
	if r.Denied() {
		c.deniedRequests.Add(1)
	} else if r.Failed() {
		c.failedRequests.Add(1)
	}
	if isClientError(r) {
		c.clientErrors.Add(1)
	}
	if v := r.Authz.Verdict; v != c.lastAuthzDecision.Load() {
		c.lastAuthzDecision.Store(v)
	}
}

// callerCounters returns the request counters for the client and Service in key,
// and creates them if necessary.
func (rs *Routes) callerCounters(key CallerKey) *callerCounters {
	rs.mu.RLock()
	c := rs.clients[key]
	rs.mu.RUnlock()
	if c != nil {
		return c
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	isFull := len(rs.clients) >= maxCallerServicePairs && rs.clients[key] == nil
	switch {
	case rs.clients == nil, isFull && !rs.On(): // callers that are gone must not stay forever
		rs.clients = map[CallerKey]*callerCounters{}
	case isFull:
		key = otherCallers
	}
	if rs.clients[key] == nil {
		rs.clients[key] = &callerCounters{}
	}
	return rs.clients[key]
}

// forgetCallerCounts resets the counts of all callers. The caller must hold rs.mu.
func (rs *Routes) forgetCallerCounts() {
	for key := range rs.clients {
		rs.clients[key] = &callerCounters{}
	}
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
		counts := CallerCounts{CallerKey: key, ClientErrors: c.clientErrors.Load(), Denied: c.deniedRequests.Load()}
		counts.Errors = c.failedRequests.Load()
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
