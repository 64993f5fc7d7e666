package memory

import (
	"net/netip"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A contendedProxy has admitted all that it can from a heavy client, whose
// HTTP/2 requests share fewer tunnels than a light client has.
type contendedProxy struct {
	*AdmissionLimiter
	evictor                    *Evictor
	heavy                      *atomic.Int64
	heavyTunnels, lightTunnels fakeTunnels
}

var lightAddr = netip.MustParseAddrPort("10.0.0.2:1234")

// newContendedProxy returns a proxy whose live memory is a little above the
// given percentage of its limit.
func newContendedProxy(t *testing.T, percent int) *contendedProxy {
	const limit = 1 << 30
	before := debug.SetMemoryLimit(-1)
	live := make([]byte, limit/100*percent)
	t.Cleanup(func() {
		runtime.KeepAlive(live)
		debug.SetMemoryLimit(before)
		runtime.GC()
	})
	runtime.GC()
	p := &contendedProxy{heavyTunnels: 20, lightTunnels: 50}
	p.evictor = NewEvictor(func() []Conn {
		return []Conn{
			{ClientIdentity: "heavy", RemoteAddr: testClientAddr, TunnelShedder: &p.heavyTunnels},
			{ClientIdentity: "light", RemoteAddr: lightAddr, TunnelShedder: &p.lightTunnels},
		}
	})
	m := NewMonitor(Options{LimitBytes: limit, Evictor: p.evictor})
	m.forcedGCRunning = true // disable forced collections
	p.heavy = p.evictor.InFlight("heavy")
	p.AdmissionLimiter = m.NewAdmissionLimiter(48<<10, p.heavy)
	for n := p.heavy.Add(1); p.Admit(n, n, testClientAddr); n = p.heavy.Add(1) {
		if n > limit/(4<<10) {
			t.Fatalf("admitted %d requests, want a rejection", n)
		}
	}
	return p
}

// Only the reserve for recent requests is exhausted, so no memory has to be
// freed.
func TestEstimateAloneResetsNoTunnel(t *testing.T) {
	p := newContendedProxy(t, 62)
	if !p.Admit(p.heavy.Load(), 50, lightAddr) {
		t.Error("Admit(light client) = false, want true")
	}
	if n := p.evictor.EvictedTunnels.Load(); n != 0 {
		t.Errorf("%d tunnels were reset, want none", n)
	}
}

// TestLightClientIsAdmittedWhileEvictorIsBusy sends requests while a count of the
// tunnels holds the lock.
func TestLightClientIsAdmittedWhileEvictorIsBusy(t *testing.T) {
	const concurrent = 8
	p := newContendedProxy(t, 73)
	n := p.heavy.Load()
	p.evictor.mu.Lock()
	for range 1000 {
		if p.Admit(n, n, testClientAddr) {
			t.Fatal("Admit(heavy client) = true, want false")
		}
	}
	for range concurrent {
		if !p.Admit(n, 50, lightAddr) {
			t.Error("Admit(light client) = false, want true")
		}
	}
	p.evictor.mu.Unlock()
	testutil.WaitFor(t, "a reset for each request", func() bool { return p.evictor.EvictedTunnels.Load() == concurrent })
	if p.heavyTunnels != 20-concurrent || p.lightTunnels != 50 {
		t.Errorf("the heavy and light clients have %d and %d tunnels, want 12 and 50", p.heavyTunnels, p.lightTunnels)
	}
}

// TestSheddingCountsRequestsAndSparesLightClients sheds the load of a client
// whose 20,000 HTTP/2 requests share 20 tunnels.
func TestSheddingCountsRequestsAndSparesLightClients(t *testing.T) {
	heavy, light := fakeTunnels(20), fakeTunnels(50)
	e := NewEvictor(func() []Conn {
		return []Conn{
			{ClientIdentity: "heavy", RemoteAddr: testClientAddr, TunnelShedder: &heavy},
			{ClientIdentity: "light", RemoteAddr: lightAddr, TunnelShedder: &light},
		}
	})
	requests := e.InFlight("heavy")
	requests.Store(20_000)
	e.shedTunnels(100)
	if heavy != 19 {
		t.Errorf("the heavy client has %d tunnels after shedding 100 requests, want 19", heavy)
	}
	for range 100 {
		e.shedTunnels(1)
	}
	if light != 50 {
		t.Errorf("the light client has %d tunnels, want 50", light)
	}
	runtime.KeepAlive(requests)
}
