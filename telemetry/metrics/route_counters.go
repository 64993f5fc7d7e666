package metrics

import (
	"cmp"
	"maps"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// Routes holds per-route request counters for live views such as "waypoint
// top". Counting starts at the first call to [Routes.Snapshot] and stops 30
// seconds after the last call. While counting is off, a request costs only one
// atomic load, which regular metrics could not achieve. Callers and the totals
// of TCP connections are recorded at all times.
//
// The zero value is ready to use, and all methods are safe for concurrent use.
// [Routes.On] and [Routes.Snapshot] may be called on a nil *Routes.
type Routes struct {
	countingEnabled atomic.Bool

	mu                sync.RWMutex
	countersByRoute   map[RouteKey]*routeCounters
	callers           callerTable
	idleTimer         *time.Timer
	countingStartedAt time.Time
	// openSessions has the row of each TCP session. Their bytes are read only for
	// [Routes.Connections], so copying costs nothing more.
	openSessions map[TCPSession]*callerRow
}

// A RouteKey identifies a route of a Service. Service and Port are those that
// the client called. TCP sessions have the route "tcp".
type RouteKey struct {
	Service string `json:"service"`
	Port    uint16 `json:"port"`
	Route   string `json:"route"`
	// TCP tells the sessions, which count when they end, from an HTTP route with
	// the same name. [Routes.Connections] describes them better.
	TCP bool `json:"tcp,omitempty"`
	// Backend is the Service that the route sent the requests to, if that is a
	// different one.
	Backend string `json:"backend,omitempty"`
}

// RouteCounts are the requests of one route since counting began. Errors are
// those for which [telemetry.Record.Failed] is true; a denial is not an error.
type RouteCounts struct {
	RouteKey
	Requests uint64 `json:"requests"`
	Errors   uint64 `json:"errors"`
	Denied   uint64 `json:"denied"`
	// ClientErrors are the Errors that say nothing about the Service's health. See
	// Cause.IsClientError in package failures.
	ClientErrors uint64 `json:"client_errors,omitempty"`
	// Retries is the number of upstream attempts after the first of each
	// request.
	Retries uint64 `json:"retries,omitempty"`
	// Durations is the latency histogram of the requests that were not denied.
	// Empty buckets are omitted.
	Durations []DurationCount `json:"durations"`
}

// A DurationCount is one bucket of a latency histogram. Count is the number of
// requests that took at most Micros microseconds and longer than the previous
// bucket's bound.
type DurationCount struct {
	Micros uint64 `json:"us"`
	Count  uint64 `json:"count"`
}

type routeCounters struct {
	requests, failedRequests, deniedRequests atomic.Uint64
	retries, clientErrors                    atomic.Uint64
	latencyBuckets                           [numDurationBuckets]atomic.Uint64
}

const (
	// routeCountingIdleTimeout is how long counting continues after a call to
	// [Routes.Snapshot].
	routeCountingIdleTimeout = 30 * time.Second
	// maxCountedRoutes limits the number of routes that are counted separately.
	// Further routes are counted together as "other".
	maxCountedRoutes = 2000

	// latencyBucketsPerDoubling is the number of duration buckets per power of
	// two. With eight, a quantile is accurate to within one eighth.
	latencyBucketsPerDoubling = 8
	// Covers durations of up to two weeks.
	numDurationBuckets = 40 * latencyBucketsPerDoubling
)

// On reports whether per-route request counting is active, which it is for 30
// seconds after each call to [Routes.Snapshot].
func (rs *Routes) On() bool { return rs != nil && rs.countingEnabled.Load() }

// Observe counts one completed request or TCP session. Call it only if
// [Routes.On] returns true.
func (rs *Routes) Observe(r *telemetry.Record) {
	k := routeKeyFor(r)
	if !k.TCP {
		rs.countCallerRequest(r)
	}
	rs.mu.RLock()
	c := rs.countersByRoute[k]
	rs.mu.RUnlock()
	if c == nil {
		if c = rs.getOrCreateCounters(k); c == nil {
			return
		}
	}
	c.requests.Add(1)
	switch {
	case r.Denied():
		c.deniedRequests.Add(1)
		return
	case r.Failed():
		c.failedRequests.Add(1)
	}
	if isClientError(r) {
		c.clientErrors.Add(1)
	}
	if r.Attempts > 1 {
		c.retries.Add(uint64(r.Attempts - 1))
	}
	d, _ := r.Duration.Get()
	c.latencyBuckets[durationBucketIndex(uint64(d.Microseconds()))].Add(1)
}

func isClientError(r *telemetry.Record) bool {
	return r.Failure != nil && r.Failure.Cause.IsClientError()
}

func (rs *Routes) getOrCreateCounters(k RouteKey) *routeCounters {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.countersByRoute == nil {
		return nil // counting has just stopped
	}
	if len(rs.countersByRoute) >= maxCountedRoutes && rs.countersByRoute[k] == nil {
		k = RouteKey{Route: "other"}
	}
	if rs.countersByRoute[k] == nil {
		rs.countersByRoute[k] = &routeCounters{}
	}
	return rs.countersByRoute[k]
}

func routeKeyFor(r *telemetry.Record) RouteKey {
	k := RouteKey{
		Service: r.CalledService(),
		Backend: r.BackendService(),
		Port:    r.DownstreamLocal.Port(),
		Route:   cmp.Or(r.RouteName, "-"),
	}
	if r.Protocol == "" {
		k.Route = "tcp"
		k.TCP = true
	}
	return k
}

// durationBucketIndex returns the bucket index for a duration of us
// microseconds. Each duration below eight microseconds has its own bucket, and
// above that there are eight buckets per power of two.
func durationBucketIndex(us uint64) int {
	if us < latencyBucketsPerDoubling {
		return int(us)
	}
	octave := bits.Len64(us) - 4 // 8 to 15 is octave 0
	return min(latencyBucketsPerDoubling+octave*latencyBucketsPerDoubling+int(us>>octave)-latencyBucketsPerDoubling,
		numDurationBuckets-1)
}

// bucketUpperBound returns the longest duration, in microseconds, that falls
// into bucket i.
func bucketUpperBound(i int) uint64 {
	if i < latencyBucketsPerDoubling {
		return uint64(i)
	}
	octave, part := (i-latencyBucketsPerDoubling)/latencyBucketsPerDoubling, uint64(i%latencyBucketsPerDoubling)
	return (latencyBucketsPerDoubling+part+1)<<octave - 1
}

// Snapshot returns the counts for all routes, busiest first, and the time at
// which counting started. It also starts counting if necessary, and keeps
// counting enabled for the next 30 seconds.
func (rs *Routes) Snapshot() (counts []RouteCounts, since time.Time) {
	if rs == nil {
		return nil, time.Time{}
	}
	rs.mu.Lock()
	if rs.countersByRoute == nil {
		rs.countersByRoute = map[RouteKey]*routeCounters{}
		rs.countingStartedAt = time.Now()
		rs.idleTimer = time.AfterFunc(routeCountingIdleTimeout, rs.stopCounting)
		rs.countingEnabled.Store(true)
	} else {
		rs.idleTimer.Reset(routeCountingIdleTimeout)
	}
	all := maps.Clone(rs.countersByRoute)
	since = rs.countingStartedAt
	rs.mu.Unlock()
	for k, c := range all {
		r := RouteCounts{
			RouteKey:     k,
			ClientErrors: c.clientErrors.Load(), // first, so that Errors includes them
			Errors:       c.failedRequests.Load(),
			Denied:       c.deniedRequests.Load(),
			Durations:    []DurationCount{},
		}
		r.Retries = c.retries.Load()
		// Load requests last. Observe increments it first, so a snapshot never
		// has more errors than requests.
		r.Requests = c.requests.Load()
		for i := range c.latencyBuckets {
			if n := c.latencyBuckets[i].Load(); n > 0 {
				r.Durations = append(r.Durations, DurationCount{bucketUpperBound(i), n})
			}
		}
		counts = append(counts, r)
	}
	slices.SortFunc(counts, func(a, b RouteCounts) int {
		return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Service, b.Service),
			cmp.Compare(a.Port, b.Port), cmp.Compare(a.Route, b.Route), cmp.Compare(a.Backend, b.Backend))
	})
	return counts, since
}

// stopCounting disables counting and discards the counts of requests. It keeps
// the callers and the totals of their TCP connections.
func (rs *Routes) stopCounting() {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.countingEnabled.Store(false)
	rs.countersByRoute = nil
	rs.callers.resetRequests()
}
