package cluster

import (
	"cmp"
	"math"
	"math/big"
	"slices"
	"strconv"

	"github.com/cespare/xxhash/v2"
)

// table maps a request's hash to a host, in Envoy's way down to the hashes, so that both send a request to the same endpoint. attempt is 0, and more
// when earlier answers were not wanted.
type hashTable interface {
	hostFor(hash uint64, attempt int) *Host
}

// part is a host's part of the table; the parts of all hosts are 1 together. A host is hashed by its address as Envoy prints it.
type hostShare struct {
	host     *Host
	fraction float64
}

// maxRing is RingHashLbConfig.maximum_ring_size, Envoy's default and the most that it takes.
const maxRingSize = 8 << 20

// ring is RING_HASH (ketama): each host stands at several points of a circle, and a hash goes to the next point.
type hashRing []ringEntry

type ringEntry struct {
	hash uint64
	host *Host
}

// newRing gives each host points by its part. The ring is as large as it takes to give the smallest part whole points.
func newHashRing(shares []hostShare, size uint64) hashRing {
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
	i, _ := slices.BinarySearchFunc(r, hash, func(p ringEntry, hash uint64) int { return cmp.Compare(p.hash, hash) }) // the first of equal ones
	return r[(i+attempt)%len(r)].host
}

// maglev is MAGLEV (Eisenbud and others, "Maglev: A Fast and Reliable Software Network Load Balancer", 3.4): hosts take turns to
// fill a table, each in an order of its own.
type maglevTable []*Host

// The bounds of MaglevLbConfig.table_size, and what Envoy takes without one.
const (
	defaultMaglevSize = 65537
	maxMaglevSize     = 5000011
)

func newMaglevTable(shares []hostShare, size uint64) maglevTable {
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
		_, _ = seeded.WriteString(key) // a hash takes everything
		orders[i] = order{offset: xxhash.Sum64String(key) % n, skip: seeded.Sum64()%(n-1) + 1}
		maxFraction = max(maxFraction, s.fraction)
	}
	m := make(maglevTable, n)
	filled := uint64(0)
	for turn := 1; ; turn++ {
		for i, s := range shares {
			o := &orders[i]
			// The host with the largest part takes a place each turn, the others as often as their part is of that.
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
			if filled++; filled == n {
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

// prime is the table's size: Envoy refuses one that is not prime; a size that is not would leave places that no host can reach.
func maglevTableSize(n uint64) uint64 {
	if n < 2 {
		n = defaultMaglevSize
	}
	for n = min(n, maxMaglevSize); n < maxMaglevSize && !new(big.Int).SetUint64(n).ProbablyPrime(0); { // exact below 2^64
		n++
	}
	return n
}
