package cluster

import (
	"errors"
	"math"
	"net/netip"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

func newTestEndpoint(addr string, weight, priority uint32, health compiled.Health) *compiled.Endpoint {
	return &compiled.Endpoint{
		Key:         addr,
		DisplayName: addr,
		Address:     netip.MustParseAddrPort(addr),
		Weight:      weight,
		Priority:    priority,
		Health:      health,
		Hops:        []compiled.Hop{{Dial: addr}},
	}
}

func newSingleCluster(t *testing.T, cfg *compiled.Cluster) (*Manager, *Cluster) {
	t.Helper()
	m := NewManager(Options{})
	t.Cleanup(m.Close)
	cfg.Name = "c"
	if cfg.CircuitBreakers == (compiled.CircuitBreakers{}) {
		cfg.CircuitBreakers = unlimitedCircuitBreakers
	}
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": cfg}})
	return m, m.Get("c")
}

// measurePickDistribution picks a host n times and returns each endpoint's
// fraction of the picks.
func measurePickDistribution(t *testing.T, c *Cluster, n int) map[string]float64 {
	t.Helper()
	got := map[string]float64{}
	for range n {
		h, err := c.PickHost(&PickContext{})
		testutil.NoError(t, err)
		got[h.EndpointKey] += 1 / float64(n)
	}
	return got
}

func approxEqual(a, b float64) bool { return math.Abs(a-b) < 0.05 }

func TestLBPoliciesDistributeByWeight(t *testing.T) {
	three := func(wa, wb, wc uint32) []*compiled.Endpoint {
		return []*compiled.Endpoint{
			newTestEndpoint("10.0.0.1:80", wa, 0, 0), newTestEndpoint("10.0.0.2:80", wb, 0, 0),
			newTestEndpoint("10.0.0.3:80", wc, 0, 0),
		}
	}
	for _, p := range []compiled.LBPolicy{compiled.LeastRequest, compiled.RoundRobin, compiled.Random} {
		_, c := newSingleCluster(t, &compiled.Cluster{Endpoints: three(1, 1, 1), LB: compiled.LBConfig{Policy: p}})
		for k, s := range measurePickDistribution(t, c, 9000) {
			if !approxEqual(s, 1.0/3) {
				t.Errorf("policy %d with equal weights: share of %s = %.2f, want a third", p, k, s)
			}
		}
		heavy := 0.5
		if p == compiled.Random {
			heavy = 1.0 / 3 // RANDOM ignores weights, as in Envoy
		}
		_, c = newSingleCluster(t, &compiled.Cluster{Endpoints: three(1, 1, 2), LB: compiled.LBConfig{Policy: p}})
		s := measurePickDistribution(t, c, 9000)
		if !approxEqual(s["10.0.0.3:80"], heavy) || !approxEqual(s["10.0.0.1:80"], (1-heavy)/2) {
			t.Errorf("policy %d with weights 1, 1, 2: shares = %v, want %v for the third host", p, s, heavy)
		}
	}
}

func TestLeastRequestAvoidsBusyHost(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints: []*compiled.Endpoint{
			newTestEndpoint("10.0.0.1:80", 1, 0, 0), newTestEndpoint("10.0.0.2:80", 1, 0, 0),
		},
	})
	busy := c.Hosts()[0]
	for range 10 {
		busy.BeginRequest()
	}
	// Picked only if both choices select it.
	if s := measurePickDistribution(t, c, 4000); !approxEqual(s[busy.EndpointKey], 0.25) {
		t.Errorf("share of the busy host = %.2f, want 0.25", s[busy.EndpointKey])
	}
}

func TestUnhealthyHostsAndPriorityFailover(t *testing.T) {
	up, down := compiled.Healthy, compiled.Unhealthy
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints: []*compiled.Endpoint{
			newTestEndpoint("10.0.0.1:80", 1, 0, up), newTestEndpoint("10.0.0.2:80", 1, 0, down),
		},
	})
	if s := measurePickDistribution(t, c, 100); s["10.0.0.1:80"] < 0.999 {
		t.Errorf("shares = %v, want only the healthy endpoint", s)
	}
	_, c = newSingleCluster(t, &compiled.Cluster{
		Endpoints: []*compiled.Endpoint{newTestEndpoint("10.0.0.1:80", 1, 0, down)},
	})
	if _, err := c.PickHost(&PickContext{}); !errors.Is(err, ErrNoHealthyHost) {
		t.Errorf("PickHost() with panic threshold 0 = %v, want ErrNoHealthyHost", err)
	}
	_, c = newSingleCluster(t, &compiled.Cluster{
		Endpoints: []*compiled.Endpoint{newTestEndpoint("10.0.0.1:80", 1, 0, down)},
		LB:        compiled.LBConfig{PanicThreshold: 50},
	})
	if _, err := c.PickHost(&PickContext{}); err != nil {
		t.Errorf("PickHost() with panic threshold 50 failed: %v", err)
	}
	// Half of priority 0 is healthy, so it keeps 1.4 × 0.5 of the traffic and
	// the rest goes to priority 1.
	_, c = newSingleCluster(t, &compiled.Cluster{Endpoints: []*compiled.Endpoint{
		newTestEndpoint("10.0.0.1:80", 1, 0, up), newTestEndpoint("10.0.0.2:80", 1, 0, down),
		newTestEndpoint("10.0.1.1:80", 1, 1, up)}})
	s := measurePickDistribution(t, c, 9000)
	if !approxEqual(s["10.0.0.1:80"], 0.7) || !approxEqual(s["10.0.1.1:80"], 0.3) {
		t.Errorf("shares = %v, want 0.7 and 0.3 by priority", s)
	}
}

func TestRetrySkipsPreviouslyTriedHosts(t *testing.T) {
	_, c := newSingleCluster(t, &compiled.Cluster{
		Endpoints: []*compiled.Endpoint{
			newTestEndpoint("10.0.0.1:80", 1, 0, 0), newTestEndpoint("10.0.0.2:80", 1, 0, 0),
		},
	})
	first := c.Hosts()[0]
	same := 0
	for range 1000 {
		h, err := c.PickHost(&PickContext{TriedHosts: []*Host{first}, MaxRepicks: 5})
		testutil.NoError(t, err)
		if h == first {
			same++
		}
	}
	if same > 60 { // the probability is 2^-6
		t.Errorf("the previous host was picked %d times in 1000 retries, want at most 60", same)
	}
}

// TestHostStateSurvivesPush verifies that endpoints that remain after a push
// keep their state, and that a removed cluster stays usable until it is pruned.
func TestHostStateSurvivesPush(t *testing.T) {
	a, b := newTestEndpoint("10.0.0.1:80", 1, 0, 0), newTestEndpoint("10.0.0.2:80", 1, 0, 0)
	m, c := newSingleCluster(t, &compiled.Cluster{Endpoints: []*compiled.Endpoint{a}})
	h := c.Hosts()[0]
	h.BeginRequest()
	m.Update(&compiled.Config{
		Clusters: map[string]*compiled.Cluster{"c": {Name: "c", Endpoints: []*compiled.Endpoint{b, a}}},
	})
	if c != m.Get("c") {
		t.Errorf("after the update: c = %v, want %v", c, m.Get("c"))
	}
	if got := len(c.Hosts()); got != 2 {
		t.Errorf("after the update: len(c.Hosts()) = %v, want 2", got)
	}
	if got := c.Hosts()[1]; got != h {
		t.Errorf("after the update: Hosts()[1] = %v, want %v", got, h)
	}
	if got := h.InFlightCount(); got != 1 {
		t.Errorf("after the update: InFlightCount() = %v, want 1", got)
	}
	empty := &compiled.Config{Clusters: map[string]*compiled.Cluster{}}
	m.Update(empty)
	if m.Get("c") == nil {
		t.Error("Get() before pruning = nil, want the cluster")
	}
	m.PruneRemovedClusters()
	if m.Get("c") != nil {
		t.Error("Get() after pruning returned the cluster, want nil")
	}
}

func TestOriginalDestination(t *testing.T) {
	_, c := newSingleCluster(t,
		&compiled.Cluster{OriginalDst: &compiled.OriginalDst{Hops: func(d netip.AddrPort) []compiled.Hop {
			return []compiled.Hop{{Dial: netip.AddrPortFrom(d.Addr(), 15008).String()}}
		}}})
	dst := netip.MustParseAddrPort("10.244.0.7:8080")
	h1, err := c.PickHost(&PickContext{OriginalDst: dst})
	testutil.NoError(t, err)
	h2, _ := c.PickHost(&PickContext{OriginalDst: dst})
	if h1 != h2 || h1.Endpoint().Hops[0].Dial != "10.244.0.7:15008" {
		t.Errorf("PickHost() = %v, then %v, want the same host at 10.244.0.7:15008", h1.Endpoint(), h2.Endpoint())
	}
	if _, err := c.PickHost(&PickContext{}); err == nil {
		t.Error("PickHost() without an original destination succeeded, want an error")
	}
}
