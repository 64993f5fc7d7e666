package cluster

import (
	"fmt"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

func newWeightedHostSet(weights ...uint32) *balancer {
	b := &balancer{}
	for i, w := range weights {
		h := &Host{EndpointKey: fmt.Sprint(i)}
		h.setEndpoint(&compiled.Endpoint{Key: h.EndpointKey, Weight: w}, false)
		b.add(h)
	}
	return b
}

// TestWeightedRoundRobinSpreadsPicks verifies that each host is picked in
// proportion to its weight, without long runs of the same host.
func TestWeightedRoundRobinSpreadsPicks(t *testing.T) {
	for _, c := range []struct {
		weights []uint32
		turns   int
		longest int // longest allowed run of one host
	}{
		{[]uint32{1, 1}, 2, 1},
		{[]uint32{1, 2}, 3, 2},
		{[]uint32{100, 50}, 3, 2},
		{[]uint32{5, 1, 1}, 7, 3},
		{[]uint32{1, 10, 10, 10}, 31, 2},
		{[]uint32{80, 20, 7}, 107, 5},
		{[]uint32{4000000000, 4000000000, 4000000000, 2000000000}, 7, 2},
	} {
		b := newWeightedHostSet(c.weights...)
		got := map[*Host]int{}
		var last *Host
		row := 0
		for n := range c.turns {
			h := b.pickWeightedRoundRobin(uint64(n))
			got[h]++
			if h != last {
				last = h
				row = 0
			}
			if row++; row > c.longest {
				t.Errorf("weights %v: host %s was picked %d times in a row, want at most %v",
					c.weights, h.EndpointKey, row, c.longest)
			}
		}
		for i, h := range b.hosts {
			if want := int(uint64(c.weights[i]) / b.weightGCD); got[h] != want {
				t.Errorf("%v: host %d has %d turns of %d, want %d", c.weights, i, got[h], c.turns, want)
			}
		}
	}
}

// BenchmarkPickByWeight measures picks from a set in which one host has a
// different weight.
func BenchmarkPickByWeight(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		weights := make([]uint32, n)
		for i := range weights {
			weights[i] = 1
		}
		weights[n/2] = 2
		g := newWeightedHostSet(weights...)
		b.Run(fmt.Sprint("turns/", n), func(b *testing.B) {
			for i := uint64(0); b.Loop(); i++ {
				g.pickWeightedRoundRobin(i)
			}
		})
		b.Run(fmt.Sprint("random/", n), func(b *testing.B) {
			for b.Loop() {
				g.pickRandom()
			}
		})
	}
}
