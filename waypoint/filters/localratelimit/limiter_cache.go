package localratelimit

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// A limiterCache keeps the token buckets of all rate limit configurations, so
// that an xDS push does not refill them. The cache key has two parts: the
// filter's name or its location in the route configuration, and the fields that
// configure the buckets. A recompiled configuration with the same key reuses
// the existing limiters.
type limiterCache struct {
	filter.WeakMap[string, limitersByFilterChain]
}

func (c *limiterCache) getOrCreateLimiterGroup(key string) *limitersByFilterChain {
	p, _ := c.GetOrCreate(key, func() (*limitersByFilterChain, error) {
		return &limitersByFilterChain{limitersByKey: map[rateLimiterScope]*limiter{}}, nil
	})
	return p
}

// A limitersByFilterChain holds the rate limiters of one filter configuration,
// with a separate limiter for each filter chain. Envoy limits each Service port
// separately, because each filter chain has its own filter instance. This proxy
// keeps limiters across updates by their configuration, so it needs one per
// chain for the same behavior.
type limitersByFilterChain struct {
	mu            sync.RWMutex
	limitersByKey map[rateLimiterScope]*limiter
	cleanupAt     int

	perConnBytes atomic.Int64
	// maxBytesBeforeEviction is the value of perConnBytes above which limiters
	// are evicted. Zero means maxConnLimiterBytes.
	maxBytesBeforeEviction atomic.Int64
}

// A rateLimiterScope identifies the filter chain, and optionally the
// connection, whose requests a limiter counts.
type rateLimiterScope struct {
	filterChain string
	connID      uint64 // 0 for all connections
}

const (
	// minIdleSweepThreshold is the minimum number of limiters that a set holds
	// before it is swept for idle limiters.
	minIdleSweepThreshold = 64
	// limiterIdleTimeout is how long a limiter's buckets must have been full
	// before the limiter is removed. The delay is needed because a request that
	// has just looked the limiter up may still take a token.
	limiterIdleTimeout = time.Minute
	// maxConnLimiterBytes limits the memory used by the per-connection limiters
	// of a set. Above this limit, some limiters are evicted and later start
	// with full buckets. It is enough for 30,000 connections with one bucket
	// each, or for 1,000 connections with 150 buckets each.
	maxConnLimiterBytes = 16 << 20
)

func (c *limitersByFilterChain) limiterFor(w rateLimiterScope, config *limitConfig, now time.Duration) *limiter {
	c.mu.RLock()
	l := c.limitersByKey[w]
	c.mu.RUnlock()
	if l != nil && !c.exceedsMemoryLimit() {
		return l
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.limitersByKey) >= max(c.cleanupAt, minIdleSweepThreshold) || c.exceedsMemoryLimit() {
		c.removeIdleLimiters(now, w)
	}
	l = c.limitersByKey[w]
	if l != nil {
		return l
	}
	var total *atomic.Int64
	if w.connID != 0 {
		total = &c.perConnBytes
	}
	l = newLimiter(config, now, total)
	c.limitersByKey[w] = l
	return l
}

// removeIdleLimiters deletes the idle rate limiters from the set. If the
// remaining limiters use too much memory, it also evicts some per-connection
// limiters. keep identifies a limiter that must not be evicted. The caller must
// hold c.mu.
func (c *limitersByFilterChain) removeIdleLimiters(now time.Duration, keep rateLimiterScope) {
	drop := func(w rateLimiterScope, l *limiter) {
		delete(c.limitersByKey, w)
		l.removeFromMemoryAccounting()
	}
	for w, l := range c.limitersByKey {
		if l.isIdleSince(now - limiterIdleTimeout) {
			drop(w, l)
		}
	}
	if c.exceedsMemoryLimit() {
		for w, l := range c.limitersByKey {
			if w.connID != 0 && w != keep {
				drop(w, l)
			}
			if c.perConnBytes.Load() <= maxConnLimiterBytes/4*3 {
				break
			}
		}
	}
	c.cleanupAt = 2 * len(c.limitersByKey)
	// A single connection can exceed maxConnLimiterBytes. Raising the limit
	// avoids a sweep on each of its requests.
	c.maxBytesBeforeEviction.Store(max(maxConnLimiterBytes, c.perConnBytes.Load()/4*5))
}

func (c *limitersByFilterChain) exceedsMemoryLimit() bool {
	return c.perConnBytes.Load() > max(c.maxBytesBeforeEviction.Load(), maxConnLimiterBytes)
}
