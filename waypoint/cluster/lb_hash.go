package cluster

import (
	"cmp"
	"math"
	"math/big"
	"slices"
	"strconv"

	"github.com/cespare/xxhash/v2"
)

// A consistentHashTable maps a request's hash to a host for consistent hashing.
// The implementations match Envoy's exactly, so that both proxies send a
// request to the same endpoint. attempt is 0 at first, and higher when the
// caller has rejected earlier results.
type consistentHashTable interface {
	hostFor(hash uint64, attempt int) *Host
}

// A normalizedHostWeight pairs a host with the fraction of a consistent hash
// table that it should get. The fractions of all hosts sum to 1. A host's
// position in the table is derived from its address, formatted as in Envoy.
type normalizedHostWeight struct {
	host     *Host
	fraction float64
}

// maxRingSize is Envoy's default, and also its upper limit, for
// RingHashLbConfig.maximum_ring_size.
const maxRingSize = 8 << 20

// A hashRing implements RING_HASH (ketama). Each host has several entries on
// the ring, and a hash maps to the next entry.
type hashRing []ringEntry

type ringEntry struct {
	hash uint64
	host *Host
}

// newHashRing builds the ring for RING_HASH load balancing. size is the minimum
// number of ring entries. shares lists the hosts, each with the fraction of the
// entries that it should get. The ring grows beyond size if needed, so that the
// host with the smallest fraction gets a whole number of entries.
func newHashRing(shares []normalizedHostWeight, size uint64) hashRing {
	minFraction := 1.0
	for _, s := range shares {
		minFraction = min(minFraction, s.fraction)
	}
	size = min(max(size, 1), maxRingSize)
	scale := min(math.Ceil(minFraction*float64(size))/minFraction, maxRingSize)
	r := make(hashRing, 0, int(math.Ceil(scale)))
	var key []byte
	target := 0.0
	for _, s := range shares {
		target += scale * s.fraction
		for i := 0; float64(len(r)) < target && len(r) < maxRingSize; i++ {
			key = append(append(key[:0], s.host.DisplayName()...), '_')
			r = append(r, ringEntry{xxhash.Sum64(strconv.AppendInt(key, int64(i), 10)), s.host})
		}
	}
	slices.SortStableFunc(r, func(a, b ringEntry) int { return cmp.Compare(a.hash, b.hash) })
	return r
}

func (r hashRing) hostFor(hash uint64, attempt int) *Host {
	if len(r) == 0 {
		return nil
	}
	// Finds the first of equal hashes.
	i, _ := slices.BinarySearchFunc(r, hash, func(p ringEntry, hash uint64) int { return cmp.Compare(p.hash, hash) })
	return r[(i+attempt)%len(r)].host
}

// A maglevTable implements MAGLEV (Eisenbud et al., "Maglev: A Fast and
// Reliable Software Network Load Balancer", 3.4). The hosts take turns filling
// the table, each following its own permutation.
type maglevTable []*Host

// Envoy's default and maximum for MaglevLbConfig.table_size.
const (
	defaultMaglevSize = 65537
	maxMaglevSize     = 5000011
)

func newMaglevTable(shares []normalizedHostWeight, size uint64) maglevTable {
	if len(shares) == 0 {
		return nil
	}
	n := maglevTableSize(size)
	type order struct {
		offset, skip, next uint64
		target             float64
	}
	maxFraction := 0.0
	orders := make([]order, len(shares))
	for i, s := range shares {
		key := s.host.DisplayName()
		seeded := xxhash.NewWithSeed(1)
		_, _ = seeded.WriteString(key) // writing to a hash never fails
		orders[i] = order{offset: xxhash.Sum64String(key) % n, skip: seeded.Sum64()%(n-1) + 1}
		maxFraction = max(maxFraction, s.fraction)
	}
	m := make(maglevTable, n)
	filled := uint64(0)
	for turn := 1; ; turn++ {
		for i, s := range shares {
			o := &orders[i]
			// The host with the largest share takes a slot on every turn. The
			// others take slots in proportion to their shares.
			if float64(turn)*s.fraction < o.target {
				continue
			}
			o.target += maxFraction
			at := (o.offset + o.skip*o.next) % n
			for m[at] != nil {
				o.next++
				at = (o.offset + o.skip*o.next) % n
			}
			m[at] = s.host
			o.next++
			filled++
			if filled == n {
				return m
			}
		}
	}
}

func (m maglevTable) hostFor(hash uint64, attempt int) *Host {
	if len(m) == 0 {
		return nil
	}
	if attempt > 0 {
		hash ^= ^uint64(0) - uint64(attempt) + 1
	}
	return m[hash%uint64(len(m))]
}

// maglevTableSize returns the table size for the configured size n, rounded up
// to a prime. With any other size, some slots would be unreachable for a host.
// Envoy rejects sizes that are not prime.
func maglevTableSize(n uint64) uint64 {
	if n < 2 {
		n = defaultMaglevSize
	}
	// Exact below 2^64.
	for n = min(n, maxMaglevSize); n < maxMaglevSize && !new(big.Int).SetUint64(n).ProbablyPrime(0); {
		n++
	}
	return n
}
