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

// Routes count requests by route while somebody looks: `waypoint top`, through the admin port. While nobody does, a request costs one
// load of a flag, which is why these are no metrics that are always there.
//
// The zero value counts nothing until [Routes.Snapshot] is called first, and stops half a minute after it was called last. All methods
// may be called from any goroutine; those of a nil *Routes do nothing.
type Routes struct {
	enabled atomic.Bool

	mu        sync.RWMutex
	byRoute   map[RouteKey]*routeCounters
	callers   map[CallerKey]*callerCounters
	stopTimer *time.Timer
	startedAt time.Time
}

// A RouteKey identifies a route of a Service. Service and Port are those that the
// client called. TCP sessions have the route "tcp".
type RouteKey struct {
	Service string `json:"service"`
	Port    uint16 `json:"port"`
	Route   string `json:"route"`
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
	// Durations are those of all that was not denied.
	Durations []DurationCount `json:"durations"`
}

// DurationCount is how many took at most so many microseconds, and longer than the one before.
type DurationCount struct {
	Micros uint64 `json:"us"`
	Count  uint64 `json:"count"`
}

type routeCounters struct {
	requests, errors, denied atomic.Uint64
	durations                [numDurationBuckets]atomic.Uint64
}

const (
	// watched is how long one look keeps the counting on.
	routeWatchTimeout = 30 * time.Second
	// maxRoutes bounds what is kept; others are counted together.
	maxRoutes = 2000

	// A power of two is divided into eight, so a quantile is right within an eighth.
	bucketsPerOctave   = 8
	numDurationBuckets = 40 * bucketsPerOctave // up to two weeks
)

// On tells whether anybody looks.
func (t *Routes) On() bool { return t != nil && t.enabled.Load() }

// Observe counts one finished request, or TCP session.
func (t *Routes) Observe(r *telemetry.Record) {
	k := routeKeyFor(r)
	t.observeCaller(r, k.Service)
	t.mu.RLock()
	c := t.byRoute[k]
	t.mu.RUnlock()
	if c == nil {
		if c = t.getOrCreateCounters(k); c == nil {
			return
		}
	}
	c.requests.Add(1)
	switch {
	case r.Denied():
		c.denied.Add(1)
		return
	case r.Failed():
		c.errors.Add(1)
	}
	d, _ := r.Duration.Get()
	c.durations[durationBucket(uint64(d.Microseconds()))].Add(1)
}

func (t *Routes) getOrCreateCounters(k RouteKey) *routeCounters {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byRoute == nil {
		return nil // it ended just now
	}
	if len(t.byRoute) >= maxRoutes && t.byRoute[k] == nil {
		k = RouteKey{Route: "other"}
	}
	if t.byRoute[k] == nil {
		t.byRoute[k] = &routeCounters{}
	}
	return t.byRoute[k]
}

func routeKeyFor(r *telemetry.Record) RouteKey {
	k := RouteKey{
		Service: r.CalledService(), Backend: r.BackendService(), Port: r.DownstreamLocal.Port(),
		Route: cmp.Or(r.RouteName, "-"),
	}
	if r.Protocol == "" {
		k.Route = "tcp"
	}
	return k
}

// durationBucket is the bucket of a duration: exact below eight microseconds, then eight for each power of two.
func durationBucket(us uint64) int {
	if us < bucketsPerOctave {
		return int(us)
	}
	octave := bits.Len64(us) - 4 // 8..15 is octave 0
	return min(bucketsPerOctave+octave*bucketsPerOctave+int(us>>octave)-bucketsPerOctave, numDurationBuckets-1)
}

// durationBound is the longest duration in a bucket.
func bucketUpperBound(i int) uint64 {
	if i < bucketsPerOctave {
		return uint64(i)
	}
	octave, part := (i-bucketsPerOctave)/bucketsPerOctave, uint64(i%bucketsPerOctave)
	return (bucketsPerOctave+part+1)<<octave - 1
}

// Snapshot returns what was counted, the busiest first, and since when; it begins to count, or goes on for another half minute.
func (t *Routes) Snapshot() (counts []RouteCounts, since time.Time) {
	if t == nil {
		return nil, time.Time{}
	}
	t.mu.Lock()
	if t.byRoute == nil {
		t.byRoute, t.startedAt = map[RouteKey]*routeCounters{}, time.Now()
		t.callers = map[CallerKey]*callerCounters{}
		t.stopTimer = time.AfterFunc(routeWatchTimeout, t.stop)
		t.enabled.Store(true)
	} else {
		t.stopTimer.Reset(routeWatchTimeout)
	}
	all := maps.Clone(t.byRoute)
	since = t.startedAt
	t.mu.Unlock()
	for k, c := range all {
		r := RouteCounts{RouteKey: k, Errors: c.errors.Load(), Denied: c.denied.Load(), Durations: []DurationCount{}}
		r.Requests = c.requests.Load() // last, since it is counted first: there are never more errors than requests
		for i := range c.durations {
			if n := c.durations[i].Load(); n > 0 {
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

// stop forgets all.
func (t *Routes) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.enabled.Store(false)
	t.byRoute, t.callers = nil, nil
}
