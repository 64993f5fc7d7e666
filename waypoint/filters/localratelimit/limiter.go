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
type plan struct {
	all      *size // token_bucket; nil: there is none
	allToo   bool  // always_consume_default_token_bucket
	exact    map[string]int
	limits   []limit
	wilds    []int  // those of limits with an entry whose value may be any
	maxKinds uint32 // max_dynamic_descriptors
}

// limit is one of descriptors, with its bucket.
type limit struct {
	size
	entries []route.DescriptorEntry // a value of "" is any
	shadow  bool                    // shadow_mode: it counts, and limits nothing
	wild    bool                    // a value may be any
}

// addLimits compiles descriptors.
func (p *plan) addLimits(list []*ratelimitv3.LocalRateLimitDescriptor) error {
	p.exact = map[string]int{}
	for i, c := range list {
		l := limit{shadow: c.GetShadowMode()}
		for _, e := range c.GetEntries() {
			l.entries = append(l.entries, route.DescriptorEntry{Key: e.GetKey(), Value: e.GetValue()})
			l.wild = l.wild || e.GetValue() == ""
		}
		var err error
		if l.size, err = newSize(c.GetTokenBucket()); err != nil {
			return fmt.Errorf("descriptors[%d].%w", i, err)
		}
		key := string(appendKey(nil, l.entries))
		if _, twice := p.exact[key]; twice {
			return fmt.Errorf("descriptors[%d]: duplicate descriptor entries", i)
		}
		p.exact[key] = i // a wildcard, too, so that it is found when it comes again; no request has such a value
		if l.wild {
			p.wilds = append(p.wilds, i)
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
func (l *limit) matches(entries []route.DescriptorEntry) bool {
	return slices.EqualFunc(l.entries, entries, func(want, got route.DescriptorEntry) bool {
		return want.Key == got.Key && (want.Value == "" || want.Value == got.Value)
	})
}

// limiter is the state that goes with a plan. A limit has its bucket from the first request that it is for: until then it would be full.
type limiter struct {
	*plan
	all *bucket

	mu   sync.Mutex
	each map[int]*bucket // of limits
	wild map[int]*kinds  // of those with a value that may be any
	// bytes is what the limiter takes in memory. It counts in total as long as the place has the limiter.
	bytes int
	total *atomic.Int64 // nil: nobody counts, or not any more
}

// What state takes in memory, some of it in maps.
const (
	limiterBytes = 500
	bucketBytes  = 100
	kindBytes    = 250 // and its key
)

func newLimiter(p *plan, now time.Duration, total *atomic.Int64) *limiter {
	l := &limiter{plan: p, total: total}
	if p.all != nil {
		l.all = newBucket(*p.all, now)
	}
	l.add(limiterBytes)
	return l
}

// add counts memory. mu is held, unless the limiter is new.
func (l *limiter) add(n int) {
	if l.total != nil {
		l.bytes += n
		l.total.Add(int64(n))
	}
}

// end takes the limiter off the place's count.
func (l *limiter) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.add(-l.bytes)
	l.total = nil
}

// bucket returns that of a limit without a value that may be any.
func (l *limiter) bucket(i int, now time.Duration) *bucket {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.each[i]
	if b == nil {
		if l.each == nil {
			l.each = map[int]*bucket{}
		}
		b = newBucket(l.limits[i].size, now)
		l.each[i] = b
		l.add(bucketBytes)
	}
	return b
}

// kinds are the buckets of a limit with a value that may be any: one for each value, for those that came last.
type kinds struct {
	byKey  map[string]*list.Element
	recent list.List // of kind, the last one first
}

type kind struct {
	key string
	*bucket
}

// bucketFor returns the bucket that such a limit has for the entries of a request, by their key.
func (l *limiter) bucketFor(i int, key []byte, now time.Duration) *bucket {
	l.mu.Lock()
	defer l.mu.Unlock()
	k := l.wild[i]
	if k == nil {
		if l.wild == nil {
			l.wild = map[int]*kinds{}
		}
		k = &kinds{byKey: map[string]*list.Element{}}
		l.wild[i] = k
		l.add(kindBytes)
	}
	if e := k.byKey[string(key)]; e != nil {
		k.recent.MoveToFront(e)
		return e.Value.(*kind).bucket
	}
	b := &kind{string(key), newBucket(l.limits[i].size, now)}
	k.byKey[b.key] = k.recent.PushFront(b)
	l.add(kindBytes + len(b.key))
	if uint32(k.recent.Len()) > l.maxKinds { //nolint:gosec // it is at most one more
		old := k.recent.Remove(k.recent.Back()).(*kind).key
		delete(k.byKey, old)
		l.add(-kindBytes - len(old))
	}
	return b.bucket
}

// full tells whether all buckets were full at an earlier moment, and have not been used since.
func (l *limiter) full(then time.Duration) bool {
	if l.all != nil && !l.all.full(then) {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, b := range l.each {
		if !b.full(then) {
			return false
		}
	}
	for _, k := range l.wild {
		for e := k.recent.Front(); e != nil; e = e.Next() {
			if !e.Value.(*kind).full(then) {
				return false
			}
		}
	}
	return true
}

// verdict is what became of a request.
type verdict struct {
	limited bool
	shadow  bool    // not limited, but by a limit that only counts
	bucket  *bucket // that decided, or the one to tell the client of; nil: there is none
	headers route.LimitHeaders
}

// match is a bucket that a request has to take from.
type match struct {
	*bucket
	shadow  bool
	hits    float64
	headers route.LimitHeaders
}

// take counts a request, whose descriptors are given: it takes from the bucket of each that is limited, the slowest first, and then from
// the bucket for all. The first one that is empty limits it; what was taken by then is gone, as in Envoy.
func (l *limiter) take(descriptors []route.Descriptor, now time.Duration) verdict {
	var matches []match
	for i := range descriptors {
		if m, ok := l.match(&descriptors[i], now); ok {
			matches = append(matches, m)
		}
	}
	if len(matches) == 0 {
		return l.takeAll(verdict{}, now)
	}
	slices.SortStableFunc(matches, func(a, b match) int { return cmp.Compare(a.rate, b.rate) })
	passed := verdict{bucket: matches[0].bucket, headers: matches[0].headers}
	for _, m := range matches {
		if m.take(m.hits, now) {
			continue
		}
		if !m.shadow {
			return verdict{limited: true, bucket: m.bucket, headers: m.headers}
		}
		passed.shadow = true
	}
	if !l.allToo {
		return passed
	}
	return l.takeAll(passed, now)
}

// takeAll takes from the bucket for all requests. passed is the verdict if there is a token, and tells of that bucket if of no other.
func (l *limiter) takeAll(passed verdict, now time.Duration) verdict {
	if l.all == nil {
		return passed
	}
	if l.all.max == 0 { // nothing to tell the client of: there will never be a token
		return verdict{limited: true}
	}
	if !l.all.take(1, now) {
		return verdict{limited: true, bucket: l.all}
	}
	if passed.bucket == nil {
		passed.bucket = l.all
	}
	return passed
}

func (l *limiter) match(d *route.Descriptor, now time.Duration) (match, bool) {
	m := match{hits: 1, headers: d.Headers}
	if d.HasHits {
		m.hits = float64(d.Hits)
	}
	var memory [128]byte
	key := appendKey(memory[:0], d.Entries)
	if i, ok := l.exact[string(key)]; ok && !l.limits[i].wild {
		m.bucket, m.shadow = l.bucket(i, now), l.limits[i].shadow
		return m, true
	}
	for _, i := range l.wilds {
		if c := &l.limits[i]; c.matches(d.Entries) {
			m.bucket, m.shadow = l.bucketFor(i, key, now), c.shadow
			return m, true
		}
	}
	return match{}, false
}
