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
	if isUnmatched {
		u.add(r.CalledService())
	}
}

func (u *unmatchedDenials) add(service string) {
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

func (u *unmatchedDenials) list() []UnmatchedCount {
	var all []UnmatchedCount
	u.mu.Lock()
	for service, n := range u.byService {
		all = append(all, UnmatchedCount{service, n})
	}
	u.mu.Unlock()
	slices.SortFunc(all, func(a, b UnmatchedCount) int { return cmp.Compare(a.Service, b.Service) })
	return all
}

// UnmatchedDenials returns the counts of the Services that have any, sorted by
// Service.
func (l *Log) UnmatchedDenials() []UnmatchedCount { return l.unmatched.list() }

// CountUnmatchedDryRun counts a request or connection to service that would match no
// ALLOW policy if the dry-run policies were enforced.
func (l *Log) CountUnmatchedDryRun(service string) { l.unmatchedDryRun.add(service) }

// UnmatchedDryRuns is like [Log.UnmatchedDenials] for the denials that
// [Log.CountUnmatchedDryRun] has counted.
func (l *Log) UnmatchedDryRuns() []UnmatchedCount { return l.unmatchedDryRun.list() }
