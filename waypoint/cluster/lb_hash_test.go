package cluster

import (
	"fmt"
	"maps"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

func makeEndpoints(n int) []*compiled.Endpoint {
	var out []*compiled.Endpoint
	for i := range n {
		out = append(out, newTestEndpoint(fmt.Sprintf("10.0.%d.%d:80", i/250, i%250+1), 1, 0, 0))
	}
	return out
}

// pickHostForEachHash picks a host for each of n hashes and returns the host
// keys by hash.
func pickHostForEachHash(t *testing.T, c *Cluster, n int) map[uint64]string {
	t.Helper()
	out := map[uint64]string{}
	for i := range n {
		hash := uint64(i) * 0x9e3779b97f4a7c15 // spread over all 64 bits
		h, err := c.PickHost(&PickContext{Hash: hash, HasHash: true})
		testutil.NoError(t, err)
		out[hash] = h.EndpointKey
	}
	return out
}

var consistentHashLBConfigs = map[string]compiled.LBConfig{
	"ring":   {Policy: compiled.RingHash, MinRingSize: 1024},
	"maglev": {Policy: compiled.Maglev, MaglevTableSize: 65537},
}

// TestConsistentHashing verifies that equal hashes go to the same host and that
// hosts get even shares. Adding a host must move hashes mainly to that host,
// not among the existing ones.
func TestConsistentHashing(t *testing.T) {
	for name, lb := range consistentHashLBConfigs {
		t.Run(name, func(t *testing.T) {
			m, c := newSingleCluster(t, &compiled.Cluster{Endpoints: makeEndpoints(5), LB: lb})
			before := pickHostForEachHash(t, c, 5000)
			if !maps.Equal(before, pickHostForEachHash(t, c, 5000)) {
				t.Error("the same hashes picked other hosts, want the same hosts")
			}
			shares := map[string]float64{}
			for _, k := range before {
				shares[k] += 1.0 / 5000
			}
			for _, h := range c.Hosts() {
				if s := shares[h.EndpointKey]; s < 0.1 || s > 0.3 {
					t.Errorf("share of %s = %.2f, want 0.1 to 0.3", h.EndpointKey, s)
				}
			}
			m.Update(&compiled.Config{
				Clusters: map[string]*compiled.Cluster{"c": {Name: "c", Endpoints: makeEndpoints(6), LB: lb}},
			})
			moved, strayed := 0, 0
			for hash, k := range pickHostForEachHash(t, c, 5000) {
				if k != before[hash] {
					moved++
					if k != "10.0.0.6:80" {
						strayed++
					}
				}
			}
			// The existing hosts lose ring entries or table slots to the new
			// one, so a few hashes move among them.
			if moved < 400 || moved > 1500 {
				t.Errorf("adding a sixth host moved %d of 5000 hashes, want 400 to 1500", moved)
			}
			if strayed > 500 {
				t.Errorf("adding a sixth host moved %d hashes to old hosts, want at most 500", strayed)
			}
		})
	}
}

func TestHashingFollowsWeightAndHealth(t *testing.T) {
	for name, lb := range consistentHashLBConfigs {
		eps := []*compiled.Endpoint{
			newTestEndpoint("10.0.0.1:80", 1, 0, 0), newTestEndpoint("10.0.0.2:80", 3, 0, 0),
			newTestEndpoint("10.0.0.3:80", 4, 0, compiled.Unhealthy),
		}
		_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: eps, LB: lb})
		shares := map[string]float64{}
		for _, k := range pickHostForEachHash(t, c, 20000) {
			shares[k] += 1.0 / 20000
		}
		if shares["10.0.0.3:80"] != 0 || !approxEqual(shares["10.0.0.2:80"], 0.75) {
			t.Errorf("%s: shares = %v, want 0.75 for weight 3 and 0 for the third host", name, shares)
		}
	}
}

// TestRetriesAndUnhashedRequestsVaryHost verifies that a retry goes to a
// different host, and that requests without a hash are spread over all hosts.
func TestRetriesAndUnhashedRequestsVaryHost(t *testing.T) {
	for name, lb := range consistentHashLBConfigs {
		_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: makeEndpoints(4), LB: lb})
		stuck := 0
		for i := range 200 {
			p := PickContext{Hash: uint64(i) * 0x9e3779b97f4a7c15, HasHash: true}
			first, err := c.PickHost(&p)
			testutil.NoError(t, err)
			p.TriedHosts = []*Host{first}
			p.MaxRepicks = 5
			if second, _ := c.PickHost(&p); second == first {
				stuck++
			}
		}
		if stuck > 4 { // six adjacent entries may share a host
			t.Errorf("%s: %d of 200 retries picked the same host, want at most 4", name, stuck)
		}
		if s := measurePickDistribution(t, c, 400); len(s) != 4 {
			t.Errorf("%s: picks without a hash = %v, want all four hosts", name, s)
		}
	}
}

// TestHashRingLookup verifies that the ring is sorted and that a hash maps to
// the first entry at or after it, as in Envoy.
func TestHashRingLookup(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints: makeEndpoints(2),
		LB:        compiled.LBConfig{Policy: compiled.RingHash, MinRingSize: 4},
	})
	r, ok := c.snapshot.Load().priorityLevels[0].hashTable().(hashRing)
	if !ok || len(r) != 4 {
		t.Fatalf("a ring of %d points, want 4", len(r))
	}
	for i := 1; i < len(r); i++ {
		if r[i-1].hash > r[i].hash {
			t.Error("the ring is not sorted by hash")
		}
	}
	for i, p := range r {
		if got := r.hostFor(p.hash, 0); got != p.host {
			t.Errorf("hostFor() at point %d = %s, want that point's host", i, got.EndpointKey)
		}
		if got := r.hostFor(p.hash+1, 0); got != r[(i+1)%4].host {
			t.Errorf("hostFor() just after point %d = %s, want the next point's host", i, got.EndpointKey)
		}
	}
	if got := maglevTableSize(10); got != 11 {
		t.Errorf("maglevTableSize(10) = %d, want 11", got)
	}
}

func TestLocalityWeights(t *testing.T) {
	in := func(addr, zone string, weight uint32, health compiled.Health) *compiled.Endpoint {
		e := newTestEndpoint(addr, 1, 0, health)
		e.Locality = compiled.Locality{Zone: zone}
		e.LocalityWeight = weight
		return e
	}
	up, down := compiled.Healthy, compiled.Unhealthy
	for _, policy := range []compiled.LBPolicy{
		compiled.Random, compiled.LeastRequest, compiled.RoundRobin, compiled.RingHash, compiled.Maglev,
	} {
		lb := compiled.LBConfig{Policy: policy, LocalityWeighted: true, MinRingSize: 1024, MaglevTableSize: 65537}
		// Locality a has three hosts and b has one, but each locality still
		// gets its configured weight.
		_, c := newSingleCluster(t, &compiled.Cluster{
			LB: lb,
			Endpoints: []*compiled.Endpoint{
				in("10.0.0.1:80", "a", 25, up), in("10.0.0.2:80", "a", 25, up), in("10.0.0.3:80", "a", 25, up),
				in("10.0.1.1:80", "b", 75, up), in("10.0.2.1:80", "c", 0, up)},
		})
		s := measurePickDistribution(t, c, 12000)
		if !approxEqual(s["10.0.1.1:80"], 0.75) || s["10.0.2.1:80"] != 0 {
			t.Errorf("policy %d with weights 25 and 75: shares = %v, want 0.75 for the second locality", policy, s)
		}
	}
	// Half of b is down, so it keeps 1.4 × 0.5 of its weight.
	lb := compiled.LBConfig{Policy: compiled.Random, LocalityWeighted: true}
	_, c := newSingleCluster(t, &compiled.Cluster{
		LB: lb,
		Endpoints: []*compiled.Endpoint{
			in("10.0.0.1:80", "a", 50, up), in("10.0.1.1:80", "b", 50, up), in("10.0.1.2:80", "b", 50, down)},
	})
	if s := measurePickDistribution(t, c, 12000); !approxEqual(s["10.0.1.1:80"], 0.7/1.7) {
		t.Errorf("shares with half of locality b down = %v, want 0.7/1.7 for b", s)
	}
	// If no locality has a weight, localities are ignored.
	_, c = newSingleCluster(t, &compiled.Cluster{
		LB:        lb,
		Endpoints: []*compiled.Endpoint{in("10.0.0.1:80", "a", 0, up), in("10.0.1.1:80", "b", 0, up)},
	})
	if s := measurePickDistribution(t, c, 12000); !approxEqual(s["10.0.0.1:80"], 0.5) {
		t.Errorf("shares without locality weights = %v, want 0.5 for the first host", s)
	}
}
