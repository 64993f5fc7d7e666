package localratelimit

import (
	"errors"
	"sync"
	"time"

	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"
)

// minFillInterval is the shortest fill_interval that Envoy accepts.
const minFillInterval = 50 * time.Millisecond

// A bucketConfig is a compiled TokenBucket message.
type bucketConfig struct {
	maxTokens float64
	// tokensPerNanosecond is the number of tokens added per nanosecond. Tokens
	// are added continuously, not at the end of each fill_interval.
	tokensPerNanosecond float64
}

func newBucketConfig(c *typev3.TokenBucket) (bucketConfig, error) {
	interval := c.GetFillInterval().AsDuration()
	if interval < minFillInterval {
		return bucketConfig{}, errors.New("token_bucket.fill_interval: must be at least 50ms")
	}
	perFill := float64(xdsvalue.ValueOr(c.GetTokensPerFill(), 1))
	return bucketConfig{maxTokens: float64(c.GetMaxTokens()), tokensPerNanosecond: perFill / float64(interval)}, nil
}

// A bucket is a token bucket. It starts full, and a request that finds no token
// is rate limited.
type bucket struct {
	bucketConfig
	mu         sync.Mutex
	tokens     float64
	lastRefill time.Duration // time at which tokens was computed
}

func newBucket(s bucketConfig, now time.Duration) *bucket {
	return &bucket{bucketConfig: s, tokens: s.maxTokens, lastRefill: now}
}

// tokenRoundingTolerance is the amount by which a token may be incomplete and
// still count as whole. It compensates for the rounding errors of adding tokens
// in small fractions.
const tokenRoundingTolerance = 1e-6

// tryTakeTokens removes n tokens and returns true, or removes nothing and
// returns false if fewer are available. As in Envoy, it returns false if n is
// 0, so a request that costs nothing is rate limited.
func (b *bucket) tryTakeTokens(n float64, now time.Duration) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refill(now)
	if n == 0 || b.tokens+tokenRoundingTolerance < n {
		return false
	}
	b.tokens = max(b.tokens-n, 0)
	return true
}

// refill adds the tokens that have accrued since the last refill. The caller
// must hold b.mu.
func (b *bucket) refill(now time.Duration) {
	if now > b.lastRefill {
		b.tokens = min(b.tokens+float64(now-b.lastRefill)*b.tokensPerNanosecond, b.maxTokens)
		b.lastRefill = now
	}
}

// status returns the number of whole tokens in the bucket, and the number of
// seconds until a token is available.
func (b *bucket) status(now time.Duration) (remaining uint64, seconds int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refill(now)
	if remaining = uint64(b.tokens + tokenRoundingTolerance); remaining > 0 {
		return remaining, 0
	}
	next := time.Duration((1 - b.tokens) / b.tokensPerNanosecond)
	return 0, int64((next + time.Second - 1) / time.Second)
}

// isIdleSince reports whether the token bucket has been full and unused from
// the time cutoff until now.
func (b *bucket) isIdleSince(cutoff time.Duration) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.lastRefill > cutoff {
		return false
	}
	b.refill(cutoff)
	return b.tokens == b.maxTokens
}
