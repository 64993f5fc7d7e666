package localratelimit

import (
	"errors"
	"sync"
	"time"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"
)

// shortestFill is the shortest fill_interval that Envoy takes.
const minFillInterval = 50 * time.Millisecond

// size is a compiled TokenBucket.
type bucketConfig struct {
	maxTokens float64
	rate      float64 // tokens per nanosecond; they come evenly, not all at the end of fill_interval
}

func newBucketConfig(c *typev3.TokenBucket) (bucketConfig, error) {
	interval := c.GetFillInterval().AsDuration()
	if interval < minFillInterval {
		return bucketConfig{}, errors.New("token_bucket.fill_interval: must be at least 50ms")
	}
	perFill := float64(xdsvalue.Or(c.GetTokensPerFill(), 1))
	return bucketConfig{maxTokens: float64(c.GetMaxTokens()), rate: perFill / float64(interval)}, nil
}

// bucket holds tokens; each request takes one, or is limited. It begins full.
type bucket struct {
	bucketConfig
	mu         sync.Mutex
	tokens     float64
	lastRefill time.Duration // when there were that many
}

func newBucket(s bucketConfig, now time.Duration) *bucket {
	return &bucket{bucketConfig: s, tokens: s.maxTokens, lastRefill: now}
}

// rounding is how much less than a whole token counts as one: tokens are added in small parts.
const tokenEpsilon = 1e-6

// take takes n tokens, or none if there are fewer. A request that costs nothing gets nothing, and is limited, as in Envoy.
func (b *bucket) take(n float64, now time.Duration) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refill(now)
	if n == 0 || b.tokens+tokenEpsilon < n {
		return false
	}
	b.tokens = max(b.tokens-n, 0)
	return true
}

// fill adds what has come since the last time. mu is held.
func (b *bucket) refill(now time.Duration) {
	if now > b.lastRefill {
		b.tokens = min(b.tokens+float64(now-b.lastRefill)*b.rate, b.maxTokens)
		b.lastRefill = now
	}
}

// look returns the number of whole tokens, and in how many seconds there is one.
func (b *bucket) peek(now time.Duration) (remaining uint64, seconds int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refill(now)
	if remaining = uint64(b.tokens + tokenEpsilon); remaining > 0 {
		return remaining, 0
	}
	next := time.Duration((1 - b.tokens) / b.rate)
	return 0, int64((next + time.Second - 1) / time.Second)
}

// full tells whether the bucket was, at an earlier moment, as a new one would be, and has not been used since.
func (b *bucket) isIdleSince(cutoff time.Duration) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.lastRefill > cutoff {
		return false
	}
	b.refill(cutoff)
	return b.tokens == b.maxTokens
}
