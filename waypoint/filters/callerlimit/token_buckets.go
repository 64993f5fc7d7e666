package callerlimit

import "time"

const (
	// memoryPerBucket is the part of the proxy's memory limit, in bytes, for
	// which a plugin may have one bucket. A bucket takes up to 60 bytes, so a
	// plugin uses at most 3% of the limit.
	memoryPerBucket = 2 << 10
	// defaultMemoryLimit is assumed for a process without a memory limit. It is
	// the limit that Istio gives to a waypoint.
	defaultMemoryLimit = 1 << 30
	// minTokenBuckets is the least capacity of a limit. It takes about 2 MiB,
	// and is more than a mesh has client identities.
	minTokenBuckets = 1 << 15
	// ownedPerFreeBucket is how many buckets a client may own for each one that
	// remains free. One gateway can thus fill eight ninths of a table with its
	// users, and cannot lock out other clients.
	ownedPerFreeBucket = 8
	// fullBucketSweepInterval is the minimum time between two searches of a
	// table for full buckets, each of which visits every bucket.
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
	// owner identifies the client and the Service of the request. It is also
	// the ID of that client's own bucket.
	owner uint64
}

// A tokenBucket is a token bucket, represented by the time at which it will be
// full again.
type tokenBucket struct {
	fullyRefilledAt time.Duration
	ownerHash       uint64 // of the request that created it
}

// A tokenBucketTable holds the token buckets of one rate limit, for example one
// bucket per header value. The zero value is empty. It is not safe for
// concurrent use.
//
// The table holds only buckets that are refilling, because a full bucket is
// equivalent to a new one. It never removes any other bucket, so a client cannot
// reset a bucket by forcing it out.
type tokenBucketTable struct {
	buckets     map[uint64]tokenBucket
	ownerCounts map[uint64]int

	lastSweep          time.Duration
	nextSweepThreshold int // the number of buckets at which the next sweep is worthwhile
}

// waitTime returns the time until the bucket with the given key has a token. It
// returns false if there is no such bucket, and a table of the given capacity
// has no room for it. It neither blocks nor removes a token.
func (t *tokenBucketTable) waitTime(
	key bucketKey, r bucketRate, capacity int, now time.Duration,
) (time.Duration, bool) {
	if b, ok := t.buckets[key.tokenBucketID]; ok {
		return max(b.fullyRefilledAt-now-time.Duration(r.burst-1)*r.tokenInterval, 0), true
	}
	worthwhile := !t.hasRoom(key.owner, capacity) || len(t.buckets) >= t.nextSweepThreshold
	if worthwhile && now-t.lastSweep >= fullBucketSweepInterval {
		t.evictRefilledBuckets(now)
	}
	return 0, t.hasRoom(key.owner, capacity)
}

func (t *tokenBucketTable) hasRoom(owner uint64, capacity int) bool {
	return t.ownerCounts[owner] < ownedPerFreeBucket*(capacity-len(t.buckets))
}

// evictRefilledBuckets removes the token buckets that have completely refilled,
// to make room for new ones.
func (t *tokenBucketTable) evictRefilledBuckets(now time.Duration) {
	for id, b := range t.buckets {
		if b.fullyRefilledAt > now {
			continue
		}
		delete(t.buckets, id)
		t.ownerCounts[b.ownerHash]--
		if t.ownerCounts[b.ownerHash] == 0 {
			delete(t.ownerCounts, b.ownerHash)
		}
	}
	t.lastSweep = now
	t.nextSweepThreshold = 2 * len(t.buckets)
}

// takeToken removes a token from the bucket with the given key, and creates the
// bucket if necessary.
func (t *tokenBucketTable) takeToken(key bucketKey, r bucketRate, now time.Duration) {
	b, ok := t.buckets[key.tokenBucketID]
	if !ok {
		if t.buckets == nil {
			t.buckets = map[uint64]tokenBucket{}
			t.ownerCounts = map[uint64]int{}
		}
		b.ownerHash = key.owner
		t.ownerCounts[key.owner]++
	}
	b.fullyRefilledAt = max(b.fullyRefilledAt, now) + r.tokenInterval
	t.buckets[key.tokenBucketID] = b
}
