package diagnosis

import (
	"cmp"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// maxUnmatchedServices is the number of Services whose unmatched denials are counted
// separately. Further ones share the name "other".
const maxUnmatchedServices = 5000

// An UnmatchedCount is the number of requests and TCP connections to a Service that
// were denied since startup because they matched no ALLOW policy. The decision
// counters have only the sum of all Services.
type UnmatchedCount struct {
	Service string `json:"service"`
	Denials uint64 `json:"denials"`
}

type unmatchedDenials struct {
	mu        sync.Mutex
	byService map[string]uint64
}

// observe counts r if it was denied for matching no ALLOW policy.
func (u *unmatchedDenials) observe(r *telemetry.Record) {
	isUnmatched := r.Denied() && r.Authz.Policy == telemetry.NoPolicy && r.Authz.Action == "ALLOW"
	if !isUnmatched {
		return
	}
	service := r.CalledService()
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.byService == nil {
		u.byService = map[string]uint64{}
	}
	if len(u.byService) >= maxUnmatchedServices && u.byService[service] == 0 {
		service = "other"
	}
	u.byService[service]++
}

// UnmatchedDenials returns the counts of the Services that have any, sorted by
// Service.
func (l *Log) UnmatchedDenials() []UnmatchedCount {
	var all []UnmatchedCount
	l.unmatched.mu.Lock()
	for service, n := range l.unmatched.byService {
		all = append(all, UnmatchedCount{service, n})
	}
	l.unmatched.mu.Unlock()
	slices.SortFunc(all, func(a, b UnmatchedCount) int { return cmp.Compare(a.Service, b.Service) })
	return all
}
