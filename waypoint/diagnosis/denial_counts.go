package diagnosis

import (
	"cmp"
	"slices"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// maxCountedServices is the number of Services whose denials are counted separately.
// Further ones share the name "other".
const maxCountedServices = 5000

// A DenialCount is the number of requests and TCP connections to a Service that matched
// no ALLOW policy or, in [Log.Denials], that were denied for any reason. The decision
// counters have only the sum of all Services.
type DenialCount struct {
	Service string `json:"service"`
	Denials uint64 `json:"denials"`
}

type serviceCounts struct {
	mu        sync.Mutex
	byService map[string]uint64
}

func (c *serviceCounts) add(service string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byService == nil {
		c.byService = map[string]uint64{}
	}
	if len(c.byService) >= maxCountedServices && c.byService[service] == 0 {
		service = "other"
	}
	c.byService[service]++
}

func (c *serviceCounts) list() []DenialCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	return sortedCounts(c.byService)
}

func sortedCounts(byService map[string]uint64) []DenialCount {
	var all []DenialCount
	for service, n := range byService {
		all = append(all, DenialCount{service, n})
	}
	slices.SortFunc(all, func(a, b DenialCount) int { return cmp.Compare(a.Service, b.Service) })
	return all
}

// countDenial counts r if a policy has denied it.
func (l *Log) countDenial(r *telemetry.Record) {
	if !r.Denied() {
		return
	}
	if r.Failure == nil { // otherwise an authorization service has failed
		l.denied.add(r.CalledService())
	}
	if r.Authz.Policy == telemetry.NoPolicy && r.Authz.Action == "ALLOW" {
		l.unmatched.add(r.CalledService())
	}
}

// Denials returns the denials since startup of the Services that have any, sorted by
// Service.
func (l *Log) Denials() []DenialCount { return l.denied.list() }

// UnmatchedDenials is like [Log.Denials] for the requests that matched no ALLOW policy.
func (l *Log) UnmatchedDenials() []DenialCount { return l.unmatched.list() }

// CountUnmatchedDryRun counts a request or connection to service that would match no
// ALLOW policy if the dry-run policies with the given version were enforced.
func (l *Log) CountUnmatchedDryRun(service string, version uint64) {
	l.unmatchedDryRun.Add(service, version, 1)
}

// UnmatchedDryRuns is like [Log.UnmatchedDenials] for the denials that
// [Log.CountUnmatchedDryRun] has counted, if their policies are still loaded.
func (l *Log) UnmatchedDryRuns(isLoaded tap.IsLoadedFunc) []DenialCount {
	return sortedCounts(l.unmatchedDryRun.Totals(isLoaded))
}
