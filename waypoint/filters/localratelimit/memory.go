package localratelimit

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// memory keeps the buckets of all configurations, so that a push does not fill them again. What is compiled anew finds the place of its
// predecessor by the filter's name, by where in the routes it stands, and by what it says about buckets.
type memory struct{ filter.Shared[string, place] }

func (m *memory) place(key string) *place {
	p, _ := m.Get(key, func() (*place, error) { return &place{limiters: map[whose]*limiter{}}, nil })
	return p
}

// place has a limiter for each filter chain, because chains with the same filters share them: in Envoy each has filters of its own, and
// so each port of a service its own count.
type place struct {
	mu       sync.RWMutex
	limiters map[whose]*limiter
	sweepAt  int // how many there may be before those that count nothing are looked for

	bytes atomic.Int64 // that the limiters of connections take
	most  atomic.Int64 // that they may take before some have to go; 0: mostBytes
}

// whose says what a limiter counts.
type whose struct {
	chain string
	conn  uint64 // 0: all connections
}

const (
	// firstSweep is how many limiters a place holds at least before it looks for idle ones.
	firstSweep = 64
	// idleFor is for how long a limiter must have had all of its tokens before it goes: a request that has just found it may take one.
	idleFor = time.Minute
	// mostBytes bounds what the limiters of connections take: of more, some begin anew. It is enough for 30,000 connections with a bucket each, or for
	// 1,000 with 150.
	mostBytes = 16 << 20
)

func (p *place) limiter(w whose, plan *plan, now time.Duration) *limiter {
	p.mu.RLock()
	l := p.limiters[w]
	p.mu.RUnlock()
	if l != nil && !p.heavy() {
		return l
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.limiters) >= max(p.sweepAt, firstSweep) || p.heavy() {
		p.sweep(now, w)
	}
	if l = p.limiters[w]; l != nil {
		return l
	}
	var total *atomic.Int64
	if w.conn != 0 {
		total = &p.bytes
	}
	l = newLimiter(plan, now, total)
	p.limiters[w] = l
	return l
}

// sweep drops the limiters that are as new ones would be, and if the others take too much, some of these, but not the one that is asked for. mu is held.
func (p *place) sweep(now time.Duration, asked whose) {
	drop := func(w whose, l *limiter) {
		delete(p.limiters, w)
		l.end()
	}
	for w, l := range p.limiters {
		if l.full(now - idleFor) {
			drop(w, l)
		}
	}
	if p.heavy() {
		for w, l := range p.limiters {
			if w.conn != 0 && w != asked {
				drop(w, l)
			}
			if p.bytes.Load() <= mostBytes/4*3 {
				break
			}
		}
	}
	p.sweepAt = 2 * len(p.limiters)
	p.most.Store(max(mostBytes, p.bytes.Load()/4*5)) // a single connection may have more: it is not looked at each time
}

func (p *place) heavy() bool { return p.bytes.Load() > max(p.most.Load(), mostBytes) }
