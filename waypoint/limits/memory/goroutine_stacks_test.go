package memory

import (
	"net/netip"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
)

// TestGoroutineStacksAreCountedBeforeNextGC verifies that the goroutine stacks
// of new tunnels reduce the memory available for new requests, even before the
// next garbage collection.
func TestGoroutineStacksAreCountedBeforeNextGC(t *testing.T) {
	const limit, cost, tunnels = 512 << 20, 32 << 10, 2000
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	runtime.GC()
	var inFlight atomic.Int64
	m := NewMonitor(Options{LimitBytes: limit})
	// Keep the test's GC limit unchanged.
	m.gcMemoryLimitBytes.Store(int64(gcLimitFraction * float64(m.opts.LimitBytes)))
	l := m.NewAdmissionLimiter(cost, &inFlight)
	before := l.maxRequests.Load()

	var open, closed sync.WaitGroup
	t.Cleanup(func() {
		closed.Wait()
		runtime.GC() // other tests need the memory freed
	})
	open.Add(tunnels)
	for range tunnels {
		closed.Go(func() {
			growStackThenCall(16, func() {
				open.Done()
				<-t.Context().Done()
			})
		})
	}
	open.Wait()
	for inFlight.Load() <= before/2 {
		if !l.Admit(inFlight.Add(1), 1, netip.AddrPort{}) {
			t.Fatalf("request %d was rejected, want %d admitted", inFlight.Load(), before)
		}
	}
	withoutTunnels := inFlight.Load() + before - maxRampUpFraction*limit/cost
	if now := l.maxRequests.Load(); now > withoutTunnels-tunnels/4 {
		t.Errorf("request limit with tunnels = %d, want well below %d", now, withoutTunnels)
	}
}

// growStackThenCall calls the given function while the goroutine uses about kib
// KiB of stack.
func growStackThenCall(kib int, wait func()) byte {
	var frame [1 << 10]byte
	if frame[kib] = 1; kib > 0 {
		return growStackThenCall(kib-1, wait) + frame[kib/2]
	}
	wait()
	return frame[0]
}
