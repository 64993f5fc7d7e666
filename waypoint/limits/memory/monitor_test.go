package memory

import (
	"math"
	"net/netip"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"testing"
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
// while they fit, even in a burst and if they use far less than their maximum.
func TestAdmissionFollowsMemoryLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	const limit, size = 512 << 20, 16 << 10
	runtime.GC()
	r := NewMonitor(Options{LimitBytes: limit})
	r.forcedGCRunning = true // disable forced collections
	var inFlight atomic.Int64
	l := r.NewAdmissionLimiter(3*size, &inFlight)
	begin := func() (n int64) {
		inFlight.Store(0)
		var requests [][]byte
		for ; l.Admit(inFlight.Add(1), 1, testClientAddr); n++ {
			if n > 4*limit/size {
				t.Fatalf("admitted %v requests, want a rejection within the memory limit", n)
			}
			requests = append(requests, make([]byte, size))
			if n%1000 == 0 {
				runtime.GC()
			}
		}
		runtime.KeepAlive(requests)
		return n
	}
	if percent := begin() * size * 100 / limit; percent < 50 || percent > 72 {
		t.Errorf("an empty process admitted requests that use %d%% of its memory, want 50%% to 72%%", percent)
	}
	held := make([]byte, limit) // stands in for configuration
	inFlight.Store(0)
	runtime.GC()
	r.SetLimit(limit)
	if n := begin(); n != limit/bytesPerGuaranteedRequest {
		t.Errorf("admitted %d requests without free memory, want %d", n, limit/bytesPerGuaranteedRequest)
	}
	r.SetLimit(2 * limit) // simulate resizing the pod
	if n := begin(); n < 2*limit/bytesPerGuaranteedRequest {
		t.Errorf("admitted %d requests after memory was freed, want at least %v", n, 2*limit/bytesPerGuaranteedRequest)
	}
	runtime.KeepAlive(held)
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
	if !b.Admit(5, 1, testClientAddr) {
		t.Error("Admit() without a limit = false, want true")
	}
	for range 20 {
		if !a.Admit(requests.Add(1), 1, testClientAddr) {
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
	if !none.Admit(1<<40, 1, testClientAddr) {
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
	if admitted := l.Admit(n, 1, testClientAddr); admitted || !m.overloaded.Load() {
		t.Errorf("without free memory: Admit(), overloaded = %t, %t, want false, true", admitted, m.overloaded.Load())
	}

	m.SetLimit(16 * limit)
	if admitted := l.Admit(n, 1, testClientAddr); !admitted || m.overloaded.Load() {
		t.Errorf("with free memory: Admit(), overloaded = %t, %t, want true, false", admitted, m.overloaded.Load())
	}
	runtime.KeepAlive(held)
}
