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

// plan is what a configuration says about buckets. It is immutable.
type limitConfig struct {
	defaultConfig        *bucketConfig // token_bucket; nil: there is none
	alwaysConsumeDefault bool          // always_consume_default_token_bucket
	indexByKey           map[string]int
	limits               []descriptorLimit
	wildcardIndexes      []int  // those of limits with an entry whose value may be any
	maxDynamicBuckets    uint32 // max_dynamic_descriptors
}

// limit is one of descriptors, with its bucket.
type descriptorLimit struct {
	bucketConfig
	entries     []route.DescriptorEntry // a value of "" is any
	shadow      bool                    // shadow_mode: it counts, and limits nothing
	hasWildcard bool                    // a value may be any
}

// addLimits compiles descriptors.
func (p *limitConfig) addLimits(list []*ratelimitv3.LocalRateLimitDescriptor) error {
	p.indexByKey = map[string]int{}
	for i, c := range list {
		l := descriptorLimit{shadow: c.GetShadowMode()}
		for _, e := range c.GetEntries() {
			l.entries = append(l.entries, route.DescriptorEntry{Key: e.GetKey(), Value: e.GetValue()})
			l.hasWildcard = l.hasWildcard || e.GetValue() == ""
		}
		var err error
		if l.bucketConfig, err = newBucketConfig(c.GetTokenBucket()); err != nil {
			return fmt.Errorf("descriptors[%d].%w", i, err)
		}
		key := string(appendKey(nil, l.entries))
		if _, duplicate := p.indexByKey[key]; duplicate {
			return fmt.Errorf("descriptors[%d]: duplicate descriptor entries", i)
		}
		p.indexByKey[key] = i // a wildcard, too, so that it is found when it comes again; no request has such a value
		if l.hasWildcard {
			p.wildcardIndexes = append(p.wildcardIndexes, i)
		}
		p.limits = append(p.limits, l)
	}
	return nil
}

// appendKey adds a text that only equal entries have.
func appendKey(b []byte, entries []route.DescriptorEntry) []byte {
	for _, e := range entries {
		b = append(binary.AppendUvarint(b, uint64(len(e.Key))), e.Key...)
		b = append(binary.AppendUvarint(b, uint64(len(e.Value))), e.Value...)
	}
	return b
}

// matches tells whether a request's entries are those of the limit, whose empty values are any.
func (l *descriptorLimit) matches(entries []route.DescriptorEntry) bool {
	return slices.EqualFunc(l.entries, entries, func(want, got route.DescriptorEntry) bool {
		return want.Key == got.Key && (want.Value == "" || want.Value == got.Value)
	})
}

// limiter is the state that goes with a plan. A limit has its bucket from the first request that it is for: until then it would be full.
type limiter struct {
	*limitConfig
	defaultBucket *bucket

	mu              sync.Mutex
	exactBuckets    map[int]*bucket    // of limits
	wildcardBuckets map[int]*bucketLRU // of those with a value that may be any
	// bytes is what the limiter takes in memory. It counts in total as long as the place has the limiter.
	bytes      int
	totalBytes *atomic.Int64 // nil: nobody counts, or not any more
}

// What state takes in memory, some of it in maps.
const (
	limiterBytes  = 500
	bucketBytes   = 100
	lruEntryBytes = 250 // and its key
)

func newLimiter(p *limitConfig, now time.Duration, total *atomic.Int64) *limiter {
	l := &limiter{limitConfig: p, totalBytes: total}
	if p.defaultConfig != nil {
		l.defaultBucket = newBucket(*p.defaultConfig, now)
	}
	l.trackMemory(limiterBytes)
	return l
}

// add counts memory. mu is held, unless the limiter is new.
func (l *limiter) trackMemory(n int) {
	if l.totalBytes != nil {
		l.bytes += n
		l.totalBytes.Add(int64(n))
	}
}

// end takes the limiter off the place's count.
func (l *limiter) untrackMemory() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trackMemory(-l.bytes)
	l.totalBytes = nil
}

// bucket returns that of a limit without a value that may be any.
func (l *limiter) exactBucket(i int, now time.Duration) *bucket {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.exactBuckets[i]
	if b == nil {
		if l.exactBuckets == nil {
			l.exactBuckets = map[int]*bucket{}
		}
		b = newBucket(l.limits[i].bucketConfig, now)
		l.exactBuckets[i] = b
		l.trackMemory(bucketBytes)
	}
	return b
}

// kinds are the buckets of a limit with a value that may be any: one for each value, for those that came last.
type bucketLRU struct {
	byKey  map[string]*list.Element
	recent list.List // of kind, the last one first
}

type lruEntry struct {
	key string
	*bucket
}

// bucketFor returns the bucket that such a limit has for the entries of a request, by their key.
func (l *limiter) wildcardBucket(i int, key []byte, now time.Duration) *bucket {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.wildcardBuckets[i]
	if k == nil {
		if l.wildcardBuckets == nil {
			l.wildcardBuckets = map[int]*bucketLRU{}
		}
		k = &bucketLRU{byKey: map[string]*list.Element{}}
		l.wildcardBuckets[i] = k
		l.trackMemory(lruEntryBytes)
	}
	if e := k.byKey[string(key)]; e != nil {
		k.recent.MoveToFront(e)
		return e.Value.(*lruEntry).bucket
	}
	b := &lruEntry{string(key), newBucket(l.limits[i].bucketConfig, now)}
	k.byKey[b.key] = k.recent.PushFront(b)
	l.trackMemory(lruEntryBytes + len(b.key))
	if uint32(k.recent.Len()) > l.maxDynamicBuckets { //nolint:gosec // it is at most one more
		old := k.recent.Remove(k.recent.Back()).(*lruEntry).key
		delete(k.byKey, old)
		l.trackMemory(-lruEntryBytes - len(old))
	}
	return b.bucket
}

// full tells whether all buckets were full at an earlier moment, and have not been used since.
func (l *limiter) isIdleSince(cutoff time.Duration) bool {
	if l.defaultBucket != nil && !l.defaultBucket.isIdleSince(cutoff) {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.exactBuckets {
		if !b.isIdleSince(cutoff) {
			return false
		}
	}
	for _, k := range l.wildcardBuckets {
		for e := k.recent.Front(); e != nil; e = e.Next() {
			if !e.Value.(*lruEntry).isIdleSince(cutoff) {
				return false
			}
		}
	}
	return true
}

// verdict is what became of a request.
type decision struct {
	limited bool
	shadow  bool    // not limited, but by a limit that only counts
	bucket  *bucket // that decided, or the one to tell the client of; nil: there is none
	headers route.LimitHeaderMode
}

// match is a bucket that a request has to take from.
type bucketMatch struct {
	*bucket
	shadow  bool
	hits    float64
	headers route.LimitHeaderMode
}

// take counts a request, whose descriptors are given: it takes from the bucket of each that is limited, the slowest first, and then from
// the bucket for all. The first one that is empty limits it; what was taken by then is gone, as in Envoy.
func (l *limiter) take(descriptors []route.Descriptor, now time.Duration) decision {
	var matches []bucketMatch
	for i := range descriptors {
		if m, ok := l.matchDescriptor(&descriptors[i], now); ok {
			matches = append(matches, m)
		}
	}
	if len(matches) == 0 {
		return l.takeDefault(decision{}, now)
	}
	slices.SortStableFunc(matches, func(a, b bucketMatch) int { return cmp.Compare(a.rate, b.rate) })
	passed := decision{bucket: matches[0].bucket, headers: matches[0].headers}
	for _, m := range matches {
		if m.take(m.hits, now) {
			continue
		}
		if !m.shadow {
			return decision{limited: true, bucket: m.bucket, headers: m.headers}
		}
		passed.shadow = true
	}
	if !l.alwaysConsumeDefault {
		return passed
	}
	return l.takeDefault(passed, now)
}

// takeAll takes from the bucket for all requests. passed is the verdict if there is a token, and tells of that bucket if of no other.
func (l *limiter) takeDefault(passed decision, now time.Duration) decision {
	if l.defaultBucket == nil {
		return passed
	}
	if l.defaultBucket.maxTokens == 0 { // nothing to tell the client of: there will never be a token
		return decision{limited: true}
	}
	if !l.defaultBucket.take(1, now) {
		return decision{limited: true, bucket: l.defaultBucket}
	}
	if passed.bucket == nil {
		passed.bucket = l.defaultBucket
	}
	return passed
}

func (l *limiter) matchDescriptor(d *route.Descriptor, now time.Duration) (bucketMatch, bool) {
	m := bucketMatch{hits: 1, headers: d.HeaderMode}
	if d.HasHits {
		m.hits = float64(d.Hits)
	}
	var keyBuf [128]byte
	key := appendKey(keyBuf[:0], d.Entries)
	if i, ok := l.indexByKey[string(key)]; ok && !l.limits[i].hasWildcard {
		m.bucket, m.shadow = l.exactBucket(i, now), l.limits[i].shadow
		return m, true
	}
	for _, i := range l.wildcardIndexes {
		if c := &l.limits[i]; c.matches(d.Entries) {
			m.bucket, m.shadow = l.wildcardBucket(i, key, now), c.shadow
			return m, true
		}
	}
	return bucketMatch{}, false
}
