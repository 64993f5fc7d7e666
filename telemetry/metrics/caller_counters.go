package metrics

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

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

// RememberCaller makes [Routes.Callers] list the caller of the request r, even if
// counting is off. One call for each connection is enough.
func (rs *Routes) RememberCaller(r *telemetry.Record) {
	if rs != nil {
		rs.requestRow(r)
	}
}

func (rs *Routes) countCallerRequest(r *telemetry.Record) {
	c := rs.requestRow(r)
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

// requestRow returns the row that counts the requests of r's client to r's Service.
func (rs *Routes) requestRow(r *telemetry.Record) *callerRow {
	key := rowKey{ConnectionKey: ConnectionKey{CallerKey: callerKeyFor(r)}}
	rs.mu.RLock()
	row := rs.callers.rows[key]
	rs.mu.RUnlock()
	if row != nil {
		return row
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.callerRowLocked(key)
}

// callerRowLocked returns the row for key. While someone is watching, no caller is
// forgotten, because moving its totals would look like traffic.
func (rs *Routes) callerRowLocked(key rowKey) *callerRow { return rs.callers.row(key, !rs.On()) }

// Callers returns the request counts for each pair of client identity and
// Service, sorted by Service and then by client. They cover the same period as
// the counts of [Routes.Snapshot]. Unlike Snapshot, Callers does not turn
// counting on or keep it on.
func (rs *Routes) Callers() []CallerCounts {
	if rs == nil {
		return nil
	}
	rs.mu.RLock()
	all := make([]CallerCounts, 0, len(rs.callers.rows))
	for key, c := range rs.callers.rows {
		if key.tcp {
			continue
		}
		counts := CallerCounts{CallerKey: key.CallerKey, ClientErrors: c.clientErrors.Load()}
		counts.Denied = c.deniedRequests.Load()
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
