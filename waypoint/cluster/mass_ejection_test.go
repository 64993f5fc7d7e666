package cluster

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// TestEjectedHostsAreSkippedImmediately simulates a zone failure in which
// outlier detection ejects endpoints one by one. An ejected host must never be
// picked, and the remaining hosts must share the load.
func TestEjectedHostsAreSkippedImmediately(t *testing.T) {
	for _, policy := range []compiled.LBPolicy{
		compiled.LeastRequest, compiled.RoundRobin, compiled.RingHash, compiled.Maglev,
	} {
		synctest.Test(t, func(t *testing.T) {
			m, c := newEjectableCluster(2000, policy)
			defer m.Close()
			all := c.Hosts()
			for i, h := range all[:1900] {
				reportOutcomes(h, OutcomeServerError, OutcomeServerError, OutcomeServerError)
				got, err := c.PickHost(&PickContext{Hash: uint64(i) * 0x9e3779b97f4a7c15, HasHash: true})
				if err != nil || got.Ejected() {
					t.Fatalf("policy %d with %d ejected: PickHost() = %v, %v, want a host that is not ejected",
						policy, i+1, got, err)
				}
			}
			served := map[string]float64{}
			for i := range 20000 {
				got, err := c.PickHost(&PickContext{Hash: uint64(i) * 0x9e3779b97f4a7c15, HasHash: true})
				testutil.NoError(t, err)
				served[got.EndpointKey]++
			}
			if len(served) != 100 {
				t.Errorf("policy %d: %d endpoints serve, want the 100 that are left", policy, len(served))
			}
		})
	}
}

// TestPriorityHealthUpdatesShortlyAfterMassEjection verifies that the health of
// a priority level, which controls failover, is updated shortly after a batch
// of ejections.
func TestPriorityHealthUpdatesShortlyAfterMassEjection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, c := newEjectableCluster(2000, compiled.LeastRequest)
		defer m.Close()
		for _, h := range c.Hosts()[:50] {
			reportOutcomes(h, OutcomeServerError, OutcomeServerError, OutcomeServerError)
		}
		if n := c.snapshot.Load().priorityLevels[0].healthyHostCount; n != 2000 {
			t.Errorf("healthy hosts right after the ejections = %d, want 2000 until the next rebuild", n)
		}
		time.Sleep(priorityLevelRebuildDelay)
		synctest.Wait()
		if n := c.snapshot.Load().priorityLevels[0].healthyHostCount; n != 1950 {
			t.Errorf("%d are healthy, want 1950", n)
		}
	})
}

// newEjectableCluster returns a cluster of n endpoints, all of which may be
// ejected.
func newEjectableCluster(n int, policy compiled.LBPolicy) (*Manager, *Cluster) {
	o := testOutlierConfig()
	o.MaxEjectionPercent = 100
	m := NewManager(Options{})
	m.Update(&compiled.Config{
		Clusters: map[string]*compiled.Cluster{
			"c": {
				Name:      "c",
				Endpoints: makeEndpoints(n),
				Outlier:   o,
				LB:        compiled.LBConfig{Policy: policy, MinRingSize: 1024},
			},
		},
	})
	return m, m.Get("c")
}

// BenchmarkSequentialEjections ejects all endpoints of a cluster one by one,
// with a pick after each ejection.
func BenchmarkSequentialEjections(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				m, c := newEjectableCluster(n, compiled.LeastRequest)
				for _, h := range c.Hosts() {
					reportOutcomes(h, OutcomeServerError, OutcomeServerError, OutcomeServerError)
					_, _ = c.PickHost(&PickContext{})
				}
				m.Close()
			}
		})
	}
}

// BenchmarkOneEndpointChanges measures a push that changes one endpoint of a
// large cluster.
func BenchmarkOneEndpointChanges(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			m, c := newEjectableCluster(n, compiled.LeastRequest)
			defer m.Close()
			cfg, one := *c.Config(), makeEndpoints(1)[0]
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				next := cfg
				next.Endpoints = slices.Clone(cfg.Endpoints)
				changed := *one
				changed.Weight = uint32(i%2 + 1)
				next.Endpoints[0] = &changed
				m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": &next}})
			}
		})
	}
}
