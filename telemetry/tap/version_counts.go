package tap

import (
	"maps"
	"slices"
	"sync"
)

// maxVersionCounts limits the pairs of a Service and a version in a [VersionCounts].
const maxVersionCounts = 10_000

// An IsLoadedFunc reports whether a Service still has the dry-run rules with the given
// [telemetry.DryRunDenial.Version].
type IsLoadedFunc func(service string, version uint64) bool

// A VersionCounts counts requests by Service and by the version of the dry-run rules that
// decided them, so that a new policy never inherits the count of an old one. When it is
// full, it forgets the half of its counts that have been idle the longest.
//
// The zero value is ready to use, and all methods are safe for concurrent use.
type VersionCounts struct {
	mu     sync.Mutex
	calls  uint64 // the number of calls to Add
	counts map[serviceVersion]versionCount
}

type serviceVersion struct {
	service string
	version uint64
}

type versionCount struct {
	requests uint64
	lastCall uint64
}

// Add counts n requests to service.
func (c *VersionCounts) Add(service string, version, n uint64) {
	key := serviceVersion{service, version}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		c.counts = map[serviceVersion]versionCount{}
	}
	c.calls++
	c.counts[key] = versionCount{requests: c.counts[key].requests + n, lastCall: c.calls}
	if len(c.counts) > maxVersionCounts {
		c.forgetIdleHalf()
	}
}

// forgetIdleHalf makes room. The caller must hold c.mu.
func (c *VersionCounts) forgetIdleHalf() {
	calls := make([]uint64, 0, len(c.counts))
	for _, count := range c.counts {
		calls = append(calls, count.lastCall)
	}
	slices.Sort(calls)
	median := calls[len(calls)/2]
	maps.DeleteFunc(c.counts, func(_ serviceVersion, count versionCount) bool { return count.lastCall < median })
}

// Totals returns the count of each Service, for the versions that are loaded.
func (c *VersionCounts) Totals(isLoaded IsLoadedFunc) map[string]uint64 {
	c.mu.Lock()
	counts := maps.Clone(c.counts)
	c.mu.Unlock()

	totals := map[string]uint64{}
	for key, count := range counts {
		if isLoaded(key.service, key.version) {
			totals[key.service] += count.requests
		}
	}
	return totals
}
