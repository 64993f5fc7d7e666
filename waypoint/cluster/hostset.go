package cluster

import (
	"math/bits"
	"math/rand/v2"
	"slices"
	"time"
)

// A balancer is a set of hosts from which the load balancer picks. A weighted
// pick takes only a few steps even in a large set, and needs no lock.
type balancer struct {
	hosts             []*Host
	totalWeight       uint64
	cumulativeWeights []uint64 // prefix sums of the hosts' weights
	weightGCD         uint64
	// newestHostAddedAt is the time at which the most recent host joined the
	// cluster.
	newestHostAddedAt time.Time
	// orcaWeights is set only if the cluster balances by load reports.
	orcaWeights *loadReportWeightCache
}

func (b *balancer) add(h *Host) {
	b.hosts = append(b.hosts, h)
	share := uint64(max(h.Endpoint().Weight, 1))
	b.totalWeight += share
	b.cumulativeWeights = append(b.cumulativeWeights, b.totalWeight)
	b.weightGCD = gcd(b.weightGCD, share)
	if h.createdAt.After(b.newestHostAddedAt) {
		b.newestHostAddedAt = h.createdAt
	}
}

// hasEqualWeights reports whether all hosts have the same weight, so that
// weights can be ignored.
func (b *balancer) hasEqualWeights() bool {
	return b.totalWeight == b.weightGCD*uint64(len(b.hosts))
}

func (b *balancer) pickRandom() *Host {
	if b.hasEqualWeights() {
		return b.hosts[rand.IntN(len(b.hosts))]
	}
	return b.hostAtCumulativeWeight(rand.Uint64N(b.totalWeight))
}

// hostAtCumulativeWeight maps x to a host for weighted selection. The numbers
// from 0 to b.totalWeight-1 are divided into consecutive ranges, one per host
// and as long as its weight. It returns the host whose range contains x, which
// must be less than b.totalWeight.
func (b *balancer) hostAtCumulativeWeight(x uint64) *Host {
	i, found := slices.BinarySearch(b.cumulativeWeights, x)
	if found { // x is the start of the next host's range
		i++
	}
	return b.hosts[i]
}

// pickWeightedRoundRobin returns the host for the nth pick of a weighted round
// robin. In each cycle, every host is picked in proportion to its weight, and
// its picks are spread evenly.
func (b *balancer) pickWeightedRoundRobin(n uint64) *Host {
	turns := b.totalWeight / b.weightGCD
	high, low := bits.Mul64(n%turns, weightedRoundRobinStepSize(turns))
	return b.hostAtCumulativeWeight(bits.Rem64(high, low, turns) * b.weightGCD)
}

// weightedRoundRobinStepSize returns the step size with which weighted round
// robin moves through a cycle of n positions. The step is coprime to n, so
// every position is visited once per cycle. It is close to n divided by the
// golden ratio, which keeps consecutive positions far apart.
func weightedRoundRobinStepSize(n uint64) uint64 {
	s := max(uint64(float64(n)*0.6180339887498949), 1)
	for gcd(s, n) != 1 {
		s++
	}
	return s
}

func gcd(a, b uint64) uint64 {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}
