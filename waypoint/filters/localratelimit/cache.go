package localratelimit

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// memory keeps the buckets of all configurations, so that a push does not fill them again. What is compiled anew finds the place of its
// predecessor by the filter's name, by where in the routes it stands, and by what it says about buckets.
type limiterCache struct {
	filter.WeakCache[string, limiterSet]
}

func (m *limiterCache) getOrCreateSet(key string) *limiterSet {
	p, _ := m.GetOrCreate(key, func() (*limiterSet, error) {
		return &limiterSet{byKey: map[limiterKey]*limiter{}}, nil
	})
	return p
}

// place has a limiter for each filter chain, because chains with the same filters share them: in Envoy each has filters of its own, and
// so each port of a service its own count.
type limiterSet struct {
	mu             sync.RWMutex
	byKey          map[limiterKey]*limiter
	sweepThreshold int // how many there may be before those that count nothing are looked for

	connBytes      atomic.Int64 // that the limiters of connections take
	connBytesLimit atomic.Int64 // that they may take before some have to go; 0: mostBytes
}

// whose says what a limiter counts.
type limiterKey struct {
	chain  string
	connID uint64 // 0: all connections
}

const (
	// firstSweep is how many limiters a place holds at least before it looks for idle ones.
	minSweepThreshold = 64
	// idleFor is for how long a limiter must have had all of its tokens before it goes: a request that has just found it may take one.
	idleTimeout = time.Minute
	// mostBytes bounds what the limiters of connections take: of more, some begin anew. It is enough for 30,000 connections with a bucket each, or for
	// 1,000 with 150.
	maxConnBytes = 16 << 20
)

func (p *limiterSet) limiterFor(w limiterKey, config *limitConfig, now time.Duration) *limiter {
	p.mu.RLock()
	l := p.byKey[w]
	p.mu.RUnlock()
	if l != nil && !p.isOverBudget() {
		return l
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.byKey) >= max(p.sweepThreshold, minSweepThreshold) || p.isOverBudget() {
		p.sweep(now, w)
	}
	if l = p.byKey[w]; l != nil {
		return l
	}
	var total *atomic.Int64
	if w.connID != 0 {
		total = &p.connBytes
	}
	l = newLimiter(config, now, total)
	p.byKey[w] = l
	return l
}

// sweep drops the limiters that are as new ones would be, and if the others take too much, some of these, but not the one that is asked for. mu is held.
func (p *limiterSet) sweep(now time.Duration, keep limiterKey) {
	drop := func(w limiterKey, l *limiter) {
		delete(p.byKey, w)
		l.untrackMemory()
	}
	for w, l := range p.byKey {
		if l.isIdleSince(now - idleTimeout) {
			drop(w, l)
		}
	}
	if p.isOverBudget() {
		for w, l := range p.byKey {
			if w.connID != 0 && w != keep {
				drop(w, l)
			}
			if p.connBytes.Load() <= maxConnBytes/4*3 {
				break
			}
		}
	}
	p.sweepThreshold = 2 * len(p.byKey)
	p.connBytesLimit.Store(max(maxConnBytes, p.connBytes.Load()/4*5)) // a single connection may have more: it is not looked at each time
}

func (p *limiterSet) isOverBudget() bool {
	return p.connBytes.Load() > max(p.connBytesLimit.Load(), maxConnBytes)
}
