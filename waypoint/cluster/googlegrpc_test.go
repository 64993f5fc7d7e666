package cluster

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestGoogleGRPCClusterExpiresWhenUnused covers a cluster that is created for a
// filter's google_grpc address. It verifies that the cluster's DNS name is
// refreshed while the cluster is in use, and that the cluster is removed a few
// minutes after its last use.
func TestGoogleGRPCClusterExpiresWhenUnused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFakeResolver(map[string][]string{"opa": {"192.0.2.1"}})
		m := NewManager(Options{Resolver: r})
		defer m.Close()
		pick := func(want string) *Cluster {
			t.Helper()
			c := m.GoogleGRPCCluster("opa:9191", GoogleGRPCTarget{"opa", 9191})
			if h, err := c.PickHost(&PickContext{}); err != nil || h.EndpointKey != want {
				t.Fatalf("PickHost() = %v, %v; want %s", h, err, want)
			}
			return c
		}
		lookups := func() int {
			synctest.Wait()
			r.mu.Lock()
			defer r.mu.Unlock()
			return r.lookupCounts["opa"]
		}
		first := pick("192.0.2.1:9191")
		r.setAddrs("opa", "192.0.2.2")
		for range 3 {
			time.Sleep(googleGRPCIdleTimeout - time.Minute)
			if pick("192.0.2.2:9191") != first {
				t.Fatal("the cluster expired while in use, want it kept")
			}
		}
		time.Sleep(googleGRPCIdleTimeout + time.Minute)
		before := lookups()
		time.Sleep(time.Hour)
		if n := lookups() - before; n > 0 {
			t.Errorf("got %d lookups for an unused cluster, want 0", n)
		}
		pick("192.0.2.2:9191")

		m.Close()
		before = lookups()
		_, err := m.GoogleGRPCCluster("opa:9191", GoogleGRPCTarget{"opa", 9191}).PickHost(&PickContext{})
		time.Sleep(time.Hour)
		if n := lookups() - before; err == nil || n > 0 {
			t.Errorf("after Close: got %d lookups and error %v, want none and an error", n, err)
		}
	})
}

// TestFirstPickSeesConcurrentLookup repeats the first request to a DNS cluster,
// whose lookup can end at any point during the pick.
func TestFirstPickSeesConcurrentLookup(t *testing.T) {
	r := newFakeResolver(map[string][]string{"opa": {"192.0.2.1"}})
	for i := range 5000 {
		m := NewManager(Options{Resolver: r})
		_, err := m.GoogleGRPCCluster("opa:9191", GoogleGRPCTarget{"opa", 9191}).PickHost(&PickContext{})
		m.Close()
		if err != nil {
			t.Fatalf("attempt %d: PickHost() = %v, want a host", i, err)
		}
	}
}
