package memory

import (
	"math"
	"net/netip"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"
	"time"
)

// fakeTunnels simulates a connection with this number of busy tunnels.
type fakeTunnels int

func (t *fakeTunnels) CountStreamsForLoadShedding() (all, stalled int) { return int(*t), 0 }
func (t *fakeTunnels) ShedStream() bool {
	*t--
	return *t >= 0
}

var testClientAddr = netip.MustParseAddrPort("10.0.0.1:1234")

// TestAdmissionFollowsMemoryLimit verifies when the Monitor admits a new
// request. A minimum number of requests is always admitted. More are admitted
// while their estimated memory fits under the limit. After that, a request is
// admitted only if another client's tunnel can be reset to free memory.
func TestAdmissionFollowsMemoryLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	const limit = 512 << 20
	others := fakeTunnels(0)
	r := NewMonitor(Options{LimitBytes: limit, Evictor: NewEvictor(func() []Conn {
		return []Conn{
			{ClientIdentity: "another", RemoteAddr: netip.MustParseAddrPort("10.0.0.2:1234"), TunnelShedder: &others},
		}
	})})
	r.forcedGCRunning = true // disable forced collections
	var inFlight atomic.Int64
	l := r.NewAdmissionLimiter(32<<10, &inFlight)
	begin := func() (n int64) {
		for ; l.Admit(inFlight.Add(1), testClientAddr); n++ {
			if n > limit/(32<<10) {
				t.Fatalf("admitted %v requests, want a rejection within the memory limit", n)
			}
		}
		inFlight.Add(-1)
		return n
	}
	bytes := float64(limit)
	most := int64(maxLiveMemoryFraction*bytes) / (32 << 10)
	if n := begin(); n < most*8/10 || n > most {
		t.Errorf("an empty process admitted %d requests of 32 KiB, want about %d", n, most)
	}
	held := make([]byte, limit) // stands in for configuration
	inFlight.Store(0)
	runtime.GC()
	r.mu.Lock()
	r.measureLocked()
	r.mu.Unlock()
	if n := begin(); n != limit/bytesPerGuaranteedRequest {
		t.Errorf("admitted %d requests without free memory, want %d", n, limit/bytesPerGuaranteedRequest)
	}
	r.SetLimit(2 * limit) // simulate resizing the pod
	inFlight.Store(0)
	if n := begin(); n < 2*limit/bytesPerGuaranteedRequest {
		t.Errorf("admitted %d requests after memory was freed, want at least %v", n, 2*limit/bytesPerGuaranteedRequest)
	}
	r.SetLimit(limit)
	inFlight.Store(limit / bytesPerGuaranteedRequest)
	runtime.KeepAlive(held)
	others = 10
	time.Sleep(recountInterval)
	if !l.Admit(inFlight.Add(1), testClientAddr) {
		t.Error("a request that others made room for was rejected, want it admitted")
	}
}

// TestNoLimitAdmitsAllWork verifies that without a memory limit all work is
// admitted, and that the total is still reported to OnLoadChange.
func TestNoLimitAdmitsAllWork(t *testing.T) {
	var reported []int64
	r := NewMonitor(Options{OnLoadChange: func(work int64) (int64, bool) {
		reported = append(reported, work)
		if work <= 10 {
			return 10, true
		}
		return math.MaxInt64, false
	}})
	var requests, sessions atomic.Int64
	a, b := r.NewAdmissionLimiter(1, &requests), r.NewAdmissionLimiter(1, &sessions)
	sessions.Store(5)
	if !b.Admit(5, testClientAddr) {
		t.Error("Admit() without a limit = false, want true")
	}
	for range 20 {
		if !a.Admit(requests.Add(1), testClientAddr) {
			t.Fatal("Admit() without a limit = false, want true")
		}
	}
	// The monitor's timer calls OnLoadChange again with this lock held.
	r.mu.Lock()
	if len(reported) != 3 || reported[2] != 16 {
		t.Errorf("reported values = %v, want three, ending with 16", reported)
	}
	r.mu.Unlock()
	var none *AdmissionLimiter
	if !none.Admit(1<<40, testClientAddr) {
		t.Error("a limiter without a limit rejected a request, want it admitted")
	}
}

// TestGCLimitRisesWithLiveMemory verifies that a small excess does not let
// garbage fill the whole memory limit.
func TestGCLimitRisesWithLiveMemory(t *testing.T) {
	const mib = 1 << 20
	for _, tc := range []struct{ live, want int64 }{{10, 84}, {72, 84}, {75, 87}, {95, 100}} {
		m := NewMonitor(Options{LimitBytes: 100 * mib})
		if got := m.gcLimit(tc.live*mib) / mib; got != tc.want {
			t.Errorf("gcLimit(%d MiB) = %d MiB, want %d MiB", tc.live, got, tc.want)
		}
	}
}

// TestBurstDoesNotRaiseLimit verifies that requests that are about to be
// rejected do not make room for others, and that the Monitor recovers.
func TestBurstDoesNotRaiseLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	const limit = 64 << 20
	const guaranteed = limit / bytesPerGuaranteedRequest
	held := make([]byte, limit)
	runtime.GC()
	m := NewMonitor(Options{LimitBytes: limit})
	m.forcedGCRunning = true // disable forced collections
	var inFlight atomic.Int64
	l := m.NewAdmissionLimiter(32<<10, &inFlight)

	inFlight.Store(2 * guaranteed)
	m.SetLimit(limit) // measures during the burst
	inFlight.Store(guaranteed)
	n := inFlight.Add(1)
	if admitted := l.Admit(n, testClientAddr); admitted || !l.Overloaded() {
		t.Errorf("without free memory: Admit(), Overloaded() = %t, %t, want false, true", admitted, l.Overloaded())
	}

	m.SetLimit(16 * limit)
	if admitted := l.Admit(n, testClientAddr); !admitted || l.Overloaded() {
		t.Errorf("with free memory: Admit(), Overloaded() = %t, %t, want true, false", admitted, l.Overloaded())
	}
	runtime.KeepAlive(held)
}
