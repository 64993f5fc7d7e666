package cluster

import (
	"math/bits"
	"math/rand/v2"
	"slices"
	"time"
)

// hostSet is hosts to pick from. A pick by weight costs the same few steps however many there are, and takes no lock.
type hostSet struct {
	hosts             []*Host
	totalWeight       uint64   // sum of weights
	cumulativeWeights []uint64 // for each host, the sum of the weights up to its own
	weightGCD         uint64   // the greatest that all weights have
	// newest is when the most recent host joined the cluster.
	newestHostAt time.Time
	// turns is set for the policy that goes by load reports.
	loadWeights *loadWeights
}

func (g *hostSet) add(h *Host) {
	g.hosts = append(g.hosts, h)
	share := uint64(max(h.Endpoint().Weight, 1))
	g.totalWeight += share
	g.cumulativeWeights = append(g.cumulativeWeights, g.totalWeight)
	g.weightGCD = gcd(g.weightGCD, share)
	if h.createdAt.After(g.newestHostAt) {
		g.newestHostAt = h.createdAt
	}
}

// uniform tells whether all weights are equal, so that they need not be looked at.
func (g *hostSet) hasEqualWeights() bool { return g.totalWeight == g.weightGCD*uint64(len(g.hosts)) }

func (g *hostSet) pickRandom() *Host {
	if g.hasEqualWeights() {
		return g.hosts[rand.IntN(len(g.hosts))]
	}
	return g.hostAtWeight(rand.Uint64N(g.totalWeight))
}

// at returns the host whose share of the sum of weights x is in.
func (g *hostSet) hostAtWeight(x uint64) *Host {
	i, found := slices.BinarySearch(g.cumulativeWeights, x)
	if found { // it is where the next one's begins
		i++
	}
	return g.hosts[i]
}

// evenly returns the host of the nth turn of a round robin by weight: in as many turns as the sum of weights, each host has as many as its weight, and they
// lie far apart.
func (g *hostSet) pickWeightedRoundRobin(n uint64) *Host {
	turns := g.totalWeight / g.weightGCD
	high, low := bits.Mul64(n%turns, goldenStride(turns))
	return g.hostAtWeight(bits.Rem64(high, low, turns) * g.weightGCD)
}

// stride is a step with which one comes by all of n places before the first one again, and never soon near one where one has been: next to the
// golden section of n, and without a common divisor.
func goldenStride(n uint64) uint64 {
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
