package cluster

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// maxWeightedPickCandidates limits how many hosts the weighted LEAST_REQUEST
// load balancer compares for one request, so that its cost does not grow with
// the cluster. Compared with examining all hosts, a sample of this size changes
// a host's expected traffic by only a few percent.
const maxWeightedPickCandidates = 32

// pickLeastRequest picks a host for LEAST_REQUEST. turn counts the cluster's
// picks.
//
// Like Envoy, it has two modes. If all weights are equal, it returns the least
// busy of ChoiceCount random hosts. If they differ, or a host is in slow start,
// each host gets traffic in proportion to weight / (active requests + 1).
func (b *balancer) pickLeastRequest(lb *compiled.LBConfig, turn *atomic.Uint64) *Host {
	slowStart := lb.SlowStart
	if slowStart != nil && time.Since(b.newestHostAddedAt) >= slowStart.Window {
		slowStart = nil
	}
	if slowStart != nil || !b.hasEqualWeights() {
		return b.pickByEffectiveWeight(slowStart, turn.Add(1))
	}
	best := b.pickRandom()
	for range max(lb.ChoiceCount, 2) - 1 {
		if h := b.pickRandom(); h.InFlightCount() < best.InFlightCount() {
			best = h
		}
	}
	return best
}

// pickByEffectiveWeight picks a host in proportion to its effective weight: the
// configured weight, reduced by the host's active requests and by slow start.
// slowStart may be nil. turn is the number of picks that the cluster has made.
func (b *balancer) pickByEffectiveWeight(slowStart *compiled.SlowStart, turn uint64) *Host {
	var candidates [maxWeightedPickCandidates]*Host
	var upTo [maxWeightedPickCandidates]float64
	n, sum := min(len(b.hosts), maxWeightedPickCandidates), 0.0
	for i := range n {
		h, weight := b.hosts[i], 1.0
		if len(b.hosts) > maxWeightedPickCandidates {
			h = b.pickRandom() // the draw already applies the weight
		} else {
			weight = float64(max(h.Endpoint().Weight, 1))
		}
		if slowStart != nil {
			weight *= h.slowStartFactor(slowStart)
		}
		sum += weight / float64(h.InFlightCount()+1)
		candidates[i] = h
		upTo[i] = sum
	}
	// Multiples of the golden ratio cover [0, 1) evenly. Even a short run of
	// requests is therefore split by weight, as it is by Envoy's scheduler.
	x := float64(turn*0x9e3779b97f4a7c15>>11) / (1 << 53) * sum
	for i := range n {
		if x < upTo[i] {
			return candidates[i]
		}
	}
	return candidates[rand.IntN(n)] // all hosts have just begun slow start
}
