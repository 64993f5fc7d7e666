package memory

import (
	"net/netip"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestEvictorBoundsWaitingRequests sends a burst while the first count of the
// tunnels holds the lock.
func TestEvictorBoundsWaitingRequests(t *testing.T) {
	const burst, maxWaiters = 100, 10
	tunnels := fakeTunnels(burst)
	e := NewEvictor(func() []Conn {
		return []Conn{{ClientIdentity: "busy", RemoteAddr: testClientAddr, TunnelShedder: &tunnels}}
	})
	e.mu.Lock()
	busy := make(chan bool, burst)
	for range burst {
		go func() { busy <- e.evictFor(testClientAddr, maxWaiters) }()
	}
	const waiting = maxWaiters + 1
	testutil.WaitFor(t, "the rejection of most of the burst", func() bool {
		return len(busy) == burst-waiting && e.waiters.Load() == waiting
	})

	quiet := make(chan bool, 1)
	go func() { quiet <- e.evictFor(netip.MustParseAddrPort("10.0.0.2:1234"), maxWaiters) }()
	testutil.WaitFor(t, "the quiet client to join the queue", func() bool { return e.waiters.Load() == waiting+1 })
	e.mu.Unlock()

	if !<-quiet {
		t.Error("evictFor(quiet client) = false, want true")
	}
	for range burst {
		if <-busy {
			t.Error("evictFor(busy client) = true, want false")
		}
	}
	for addr := range e.overflowConns.Range {
		t.Errorf("%v is still marked as waiting after the queue emptied", addr)
	}
}
