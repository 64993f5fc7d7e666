package callerlimit

import "time"

const (
	// maxTokenBuckets is the maximum number of buckets of one limit, which then
	// use about 2 MiB. Only buckets that are refilling count, because a full
	// bucket is equivalent to a new one.
	maxTokenBuckets = 1 << 15
	// fullBucketSweepInterval is the minimum time between two searches of a
	// table for full buckets. A sweep of the largest table takes about a
	// millisecond.
	fullBucketSweepInterval = time.Second
)

// A bucketRate holds the refill interval and the capacity of a token bucket.
type bucketRate struct {
	tokenInterval time.Duration // between two tokens
	burst         int64
}

// A bucketKey identifies a token bucket of a rate limit. It consists of hashes,
// so its size does not depend on the data that the client sends.
type bucketKey struct {
	tokenBucketID uint64
	// clientAndServiceHash identifies the client and the Service of the
	// request. It is also the ID of that client's overflow bucket.
	clientAndServiceHash uint64
}

// A tokenBucket is a token bucket, represented by the time at which it will be
// full again.
type tokenBucket struct {
	fullyRefilledAt time.Duration
	ownerHash       uint64 // of the request that created it
}

// A tokenBucketTable holds the token buckets of one rate limit, for example one
// bucket per header value. The number of buckets is limited. The zero value is
// empty. It is not safe for concurrent use.
//
// Two rules protect clients from each other. First, a bucket is removed only
// after it has refilled, so a client cannot reset another client's bucket by
// forcing it out. Second, one client can fill at most half of the table,
// because it gets a new bucket only while it owns fewer buckets than there are
// free slots. Beyond that, the client's requests share one overflow bucket.
type tokenBucketTable struct {
	buckets                map[uint64]tokenBucket
	bucketCountByOwnerHash map[uint64]int // the number of buckets by owner
	// overflowBucketRefilledAt is the time at which the spare bucket is full
	// again. Requests that find no free slot share the spare bucket.
	overflowBucketRefilledAt time.Duration

	lastSweep          time.Duration
	nextSweepThreshold int // the number of buckets at which the next sweep is worthwhile
}

// overflowBucketKey is the key of the fallback token bucket, which all clients
// share when the table has no capacity for more buckets.
var overflowBucketKey = bucketKey{}

// findBucketAndWaitTime selects the token bucket for a request with the given
// key. It returns that bucket's key and the time until the bucket has a token.
// It neither blocks nor removes a token.
func (t *tokenBucketTable) findBucketAndWaitTime(
	key bucketKey, r bucketRate, now time.Duration,
) (bucketKey, time.Duration) {
	b, ok := t.buckets[key.tokenBucketID]
	if !ok {
		key = t.chooseNewOrOverflowBucket(key, now)
		b = t.buckets[key.tokenBucketID]
	}
	if key == overflowBucketKey {
		b.fullyRefilledAt = t.overflowBucketRefilledAt
	}
	return key, max(b.fullyRefilledAt-now-time.Duration(r.burst-1)*r.tokenInterval, 0)
}

// chooseNewOrOverflowBucket returns the key of the token bucket to use when the
// given key has no bucket yet. It returns the same key if the client may create
// another bucket. Otherwise it returns the key of the client's single overflow
// bucket. If the table is too full even for that, it returns the key of a
// bucket that all clients share.
func (t *tokenBucketTable) chooseNewOrOverflowBucket(key bucketKey, now time.Duration) bucketKey {
	if (!t.canAddBucket(key.clientAndServiceHash) || len(t.buckets) >= t.nextSweepThreshold) &&
		now-t.lastSweep >= fullBucketSweepInterval {
		t.evictRefilledBuckets(now)
	}
	if t.canAddBucket(key.clientAndServiceHash) {
		return key
	}
	if _, ok := t.buckets[key.clientAndServiceHash]; ok || len(t.buckets) < maxTokenBuckets {
		return bucketKey{tokenBucketID: key.clientAndServiceHash, clientAndServiceHash: key.clientAndServiceHash}
	}
	return overflowBucketKey
}

func (t *tokenBucketTable) canAddBucket(owner uint64) bool {
	return t.bucketCountByOwnerHash[owner] < maxTokenBuckets-len(t.buckets)
}

// evictRefilledBuckets removes the token buckets that have completely refilled,
// to make room for new ones.
func (t *tokenBucketTable) evictRefilledBuckets(now time.Duration) {
	for id, b := range t.buckets {
		if b.fullyRefilledAt > now {
			continue
		}
		delete(t.buckets, id)
		if t.bucketCountByOwnerHash[b.ownerHash]--; t.bucketCountByOwnerHash[b.ownerHash] == 0 {
			delete(t.bucketCountByOwnerHash, b.ownerHash)
		}
	}
	t.lastSweep, t.nextSweepThreshold = now, 2*len(t.buckets)
}

// takeToken removes a token from the bucket with the given key, which
// findBucketAndWaitTime must have returned.
func (t *tokenBucketTable) takeToken(key bucketKey, r bucketRate, now time.Duration) {
	if key == overflowBucketKey {
		t.overflowBucketRefilledAt = max(t.overflowBucketRefilledAt, now) + r.tokenInterval
		return
	}
	b, ok := t.buckets[key.tokenBucketID]
	if !ok {
		if t.buckets == nil {
			t.buckets, t.bucketCountByOwnerHash = map[uint64]tokenBucket{}, map[uint64]int{}
		}
		b.ownerHash = key.clientAndServiceHash
		t.bucketCountByOwnerHash[key.clientAndServiceHash]++
	}
	b.fullyRefilledAt = max(b.fullyRefilledAt, now) + r.tokenInterval
	t.buckets[key.tokenBucketID] = b
}
