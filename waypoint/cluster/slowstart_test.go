package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// TestSlowStart verifies that a new host gets a tenth of its share at first,
// half of it halfway through the window, and all of it at the end.
func TestSlowStart(t *testing.T) {
	for _, policy := range []compiled.LBPolicy{compiled.RoundRobin, compiled.LeastRequest} {
		synctest.Test(t, func(t *testing.T) {
			m := NewManager(Options{})
			defer m.Close()
			lb := compiled.LBConfig{
				Policy:    policy,
				SlowStart: &compiled.SlowStart{Window: time.Minute, Aggression: 1, MinWeight: 0.1},
			}
			push := func(hosts int) {
				m.Update(&compiled.Config{
					Clusters: map[string]*compiled.Cluster{"c": {Name: "c", Endpoints: makeEndpoints(hosts), LB: lb}},
				})
			}
			push(3)
			time.Sleep(2 * time.Minute)
			push(4)
			c := m.Get("c")
			for _, want := range []float64{0.1 / 3.1, 0.5 / 3.5, 1.0 / 4} {
				if s := measurePickDistribution(t, c, 20000)["10.0.0.4:80"]; s < want-0.02 || s > want+0.02 {
					t.Errorf("policy %d: the new host gets %.3f, want %.3f", policy, s, want)
				}
				time.Sleep(30 * time.Second)
			}
		})
	}
}

// TestSlowStartWhenAllHostsAreNew verifies that hosts get equal shares if all
// of them are in slow start.
func TestSlowStartWhenAllHostsAreNew(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: makeEndpoints(3),
		LB: compiled.LBConfig{SlowStart: &compiled.SlowStart{Window: time.Hour, Aggression: 2, MinWeight: 0.1}}})
	for k, s := range measurePickDistribution(t, c, 9000) {
		if !approxEqual(s, 1.0/3) {
			t.Errorf("share of %s = %.2f, want a third", k, s)
		}
	}
}
