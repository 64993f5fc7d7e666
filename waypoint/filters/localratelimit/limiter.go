package localratelimit

import (
	"cmp"
	"container/list"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/route"

	ratelimitv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/common/ratelimit/v3"
)

// A limitConfig holds the settings of a rate limit filter that define its token
// buckets: the default bucket and the limits for descriptors. It is immutable.
type limitConfig struct {
	defaultBucketConfig        *bucketConfig // token_bucket, or nil if unset
	alwaysConsumeDefaultBucket bool
	limitIndexByKey            map[string]int
	descriptorLimits           []descriptorLimit
	wildcards                  []int
	maxDynamicBuckets          uint32 // max_dynamic_descriptors
}

// A descriptorLimit is one entry of the descriptors field, with the
// configuration of its bucket.
type descriptorLimit struct {
	bucketConfig
	entries     []route.DescriptorEntry // an empty value is a wildcard
	shadowMode  bool                    // count requests but do not limit them
	hasWildcard bool
}

// addDescriptorLimits compiles the descriptors field, given as list, into lc.
func (lc *limitConfig) addDescriptorLimits(list []*ratelimitv3.LocalRateLimitDescriptor) error {
	lc.limitIndexByKey = map[string]int{}
	for i, c := range list {
		l := descriptorLimit{shadowMode: c.GetShadowMode()}
		for _, e := range c.GetEntries() {
			l.entries = append(l.entries, route.DescriptorEntry{Key: e.GetKey(), Value: e.GetValue()})
			l.hasWildcard = l.hasWildcard || e.GetValue() == ""
		}
		var err error
		if l.bucketConfig, err = newBucketConfig(c.GetTokenBucket()); err != nil {
			return fmt.Errorf("descriptors[%d].%w", i, err)
		}
		key := string(appendDescriptorKey(nil, l.entries))
		if _, duplicate := lc.limitIndexByKey[key]; duplicate {
			return fmt.Errorf("descriptors[%d]: duplicate descriptor entries", i)
		}
		// Wildcard limits are indexed too, so that duplicates are detected. No
		// request has an empty descriptor value.
		lc.limitIndexByKey[key] = i
		if l.hasWildcard {
			lc.wildcards = append(lc.wildcards, i)
		}
		lc.descriptorLimits = append(lc.descriptorLimits, l)
	}
	return nil
}

// appendDescriptorKey appends to b an unambiguous encoding of entries, for use
// as a map key.
func appendDescriptorKey(b []byte, entries []route.DescriptorEntry) []byte {
	for _, e := range entries {
		b = append(binary.AppendUvarint(b, uint64(len(e.Key))), e.Key...)
		b = append(binary.AppendUvarint(b, uint64(len(e.Value))), e.Value...)
	}
	return b
}

// matches reports whether a request's descriptor entries match l. An empty
// value in l matches any value.
func (l *descriptorLimit) matches(entries []route.DescriptorEntry) bool {
	return slices.EqualFunc(l.entries, entries, func(want, got route.DescriptorEntry) bool {
		return want.Key == got.Key && (want.Value == "" || want.Value == got.Value)
	})
}

// A limiter holds the token buckets of one local rate limit configuration: the
// default bucket and the buckets for descriptors. A descriptor's bucket is
// created when the first request matches it. Creating it earlier would make no
// difference, because an unused bucket is full.
type limiter struct {
	*limitConfig
	defaultBucket *bucket

	mu              sync.Mutex
	fixedBuckets    map[int]*bucket    // keyed by index into limits
	wildcardBuckets map[int]*bucketLRU // keyed by index into limits
	// memoryBytes is the limiter's estimated memory use. It is included in
	// usedBytes as long as the limiter is in its [limitersByFilterChain].
	memoryBytes int
	usedBytes   *atomic.Int64 // nil if memory is not, or no longer, tracked
}

// These constants estimate the memory use of a limiter's parts in bytes,
// including map overhead.
const (
	limiterOverheadBytes = 500
	bucketOverheadBytes  = 100
	lruEntryBytes        = 250 // excluding the key
)

func newLimiter(lc *limitConfig, now time.Duration, total *atomic.Int64) *limiter {
	l := &limiter{limitConfig: lc, usedBytes: total}
	if lc.defaultBucketConfig != nil {
		l.defaultBucket = newBucket(*lc.defaultBucketConfig, now)
	}
	l.trackMemory(limiterOverheadBytes)
	return l
}

// trackMemory adds n bytes to the limiter's memory estimate. The caller must
// hold l.mu, unless l is still being constructed.
func (l *limiter) trackMemory(n int) {
	if l.usedBytes != nil {
		l.memoryBytes += n
		l.usedBytes.Add(int64(n))
	}
}

// removeFromMemoryAccounting removes the limiter from the memory accounting of
// its [limitersByFilterChain]. It subtracts the limiter's estimated size from
// the set's total. Buckets that the limiter creates afterward are not counted.
func (l *limiter) removeFromMemoryAccounting() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trackMemory(-l.memoryBytes)
	l.usedBytes = nil
}

// fixedBucket returns the token bucket of the descriptor limit with index i,
// and creates the bucket on first use. That limit must not have a wildcard
// value.
func (l *limiter) fixedBucket(i int, now time.Duration) *bucket {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.fixedBuckets[i]
	if b == nil {
		if l.fixedBuckets == nil {
			l.fixedBuckets = map[int]*bucket{}
		}
		b = newBucket(l.descriptorLimits[i].bucketConfig, now)
		l.fixedBuckets[i] = b
		l.trackMemory(bucketOverheadBytes)
	}
	return b
}

// A bucketLRU is an LRU cache of token buckets for a rate limit descriptor that
// has no fixed value. Each value seen in requests, such as each user name, gets
// its own bucket.
type bucketLRU struct {
	entriesByDescriptor map[string]*list.Element
	recencyList         list.List // of *lruEntry, most recently used first
}

type lruEntry struct {
	descriptorKey string
	*bucket
}

// wildcardBucket returns the bucket of the wildcard limit i for the request
// descriptor encoded in key. It creates the bucket if necessary, and evicts the
// least recently used bucket if there are too many.
func (l *limiter) wildcardBucket(i int, key []byte, now time.Duration) *bucket {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.wildcardBuckets[i]
	if k == nil {
		if l.wildcardBuckets == nil {
			l.wildcardBuckets = map[int]*bucketLRU{}
		}
		k = &bucketLRU{entriesByDescriptor: map[string]*list.Element{}}
		l.wildcardBuckets[i] = k
		l.trackMemory(lruEntryBytes)
	}
	if e := k.entriesByDescriptor[string(key)]; e != nil {
		k.recencyList.MoveToFront(e)
		return e.Value.(*lruEntry).bucket
	}
	b := &lruEntry{string(key), newBucket(l.descriptorLimits[i].bucketConfig, now)}
	k.entriesByDescriptor[b.descriptorKey] = k.recencyList.PushFront(b)
	l.trackMemory(lruEntryBytes + len(b.descriptorKey))
	if uint32(k.recencyList.Len()) > l.maxDynamicBuckets { // at most maxDynamicBuckets+1
		old := k.recencyList.Remove(k.recencyList.Back()).(*lruEntry).descriptorKey
		delete(k.entriesByDescriptor, old)
		l.trackMemory(-lruEntryBytes - len(old))
	}
	return b.bucket
}

// isIdleSince reports whether all of the limiter's buckets were full at cutoff
// and have not been used since then.
func (l *limiter) isIdleSince(cutoff time.Duration) bool {
	if l.defaultBucket != nil && !l.defaultBucket.isIdleSince(cutoff) {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.fixedBuckets {
		if !b.isIdleSince(cutoff) {
			return false
		}
	}
	for _, k := range l.wildcardBuckets {
		for e := k.recencyList.Front(); e != nil; e = e.Next() {
			if !e.Value.(*lruEntry).isIdleSince(cutoff) {
				return false
			}
		}
	}
	return true
}

// A rateLimitDecision is the result of checking a request against a limiter.
type rateLimitDecision struct {
	limited             bool
	limitedInShadowMode bool // only a shadow-mode limit was exceeded
	// reported is the bucket that limited the request, or else the bucket to
	// describe in the x-ratelimit-* headers. It may be nil.
	reported   *bucket
	headerMode route.LimitHeaderMode
}

// A matchedBucket is a bucket from which a request must take tokens.
type matchedBucket struct {
	*bucket
	shadowMode      bool
	tokensToConsume float64
	headerMode      route.LimitHeaderMode
}

// takeTokens charges a request with the given descriptors. It takes tokens from
// each matching descriptor's bucket, in order of increasing fill rate, and then
// from the default bucket. The first empty bucket limits the request. As in
// Envoy, the tokens taken before that are not returned.
func (l *limiter) takeTokens(descriptors []route.Descriptor, now time.Duration) rateLimitDecision {
	var matches []matchedBucket
	for i := range descriptors {
		if m, ok := l.matchDescriptor(&descriptors[i], now); ok {
			matches = append(matches, m)
		}
	}
	if len(matches) == 0 {
		return l.takeDefaultToken(rateLimitDecision{}, now)
	}
	slices.SortStableFunc(matches, func(a, b matchedBucket) int {
		return cmp.Compare(a.tokensPerNanosecond, b.tokensPerNanosecond)
	})
	priorDecision := rateLimitDecision{
		reported:   matches[0].bucket,
		headerMode: matches[0].headerMode,
	}
	for _, m := range matches {
		if m.tryTakeTokens(m.tokensToConsume, now) {
			continue
		}
		if !m.shadowMode {
			return rateLimitDecision{
				limited:    true,
				reported:   m.bucket,
				headerMode: m.headerMode,
			}
		}
		priorDecision.limitedInShadowMode = true
	}
	if !l.alwaysConsumeDefaultBucket {
		return priorDecision
	}
	return l.takeDefaultToken(priorDecision, now)
}

// takeDefaultToken applies the limiter's default token bucket to a request.
// priorDecision is the result of checking the request against the descriptor
// buckets.
//
// If the default bucket is empty, the returned decision limits the request.
// Otherwise takeDefaultToken takes one token and returns priorDecision. If
// priorDecision names no bucket to describe in the x-ratelimit-* headers, the
// default bucket is filled in. Without a default bucket, priorDecision is
// returned unchanged.
func (l *limiter) takeDefaultToken(priorDecision rateLimitDecision, now time.Duration) rateLimitDecision {
	if l.defaultBucket == nil {
		return priorDecision
	}
	if l.defaultBucket.maxTokens == 0 { // no token will ever be available
		return rateLimitDecision{limited: true}
	}
	if !l.defaultBucket.tryTakeTokens(1, now) {
		return rateLimitDecision{limited: true, reported: l.defaultBucket}
	}
	if priorDecision.reported == nil {
		priorDecision.reported = l.defaultBucket
	}
	return priorDecision
}

func (l *limiter) matchDescriptor(d *route.Descriptor, now time.Duration) (matchedBucket, bool) {
	m := matchedBucket{tokensToConsume: 1, headerMode: d.HeaderMode}
	if d.HasHits {
		m.tokensToConsume = float64(d.Hits)
	}
	var keyBuf [128]byte
	key := appendDescriptorKey(keyBuf[:0], d.Entries)
	if i, ok := l.limitIndexByKey[string(key)]; ok && !l.descriptorLimits[i].hasWildcard {
		m.bucket = l.fixedBucket(i, now)
		m.shadowMode = l.descriptorLimits[i].shadowMode
		return m, true
	}
	for _, i := range l.wildcards {
		if c := &l.descriptorLimits[i]; c.matches(d.Entries) {
			m.bucket = l.wildcardBucket(i, key, now)
			m.shadowMode = c.shadowMode
			return m, true
		}
	}
	return matchedBucket{}, false
}
