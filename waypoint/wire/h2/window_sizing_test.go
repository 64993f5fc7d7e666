package h2

import (
	"math"
	"testing"
	"time"
	"unsafe"
)

// This file tests the window arithmetic with tables, because scripts would need
// megabytes of data to cover it.

const (
	kib = 1 << 10
	mib = 1 << 20
)

func TestNothingGrowsWhileMemoryIsScarce(t *testing.T) {
	b := NewBudget(8 * largeOutputBytes)
	b.SetFreeMemory(-1)
	if b.ReserveWindowGrowth(1) || b.ReserveOutput(largeOutputBytes) {
		t.Error("a buffer may grow while memory is scarce")
	}
	if !b.shouldShrinkWindows() {
		t.Error("windows do not shrink while memory is scarce")
	}
	b.SetFreeMemory(200)
	if !b.ReserveOutput(60) || b.ReserveWindowGrowth(41) {
		t.Error("buffers may not borrow exactly half of the free memory")
	}
	b.ReleaseOutput(60)
	b.SetFreeMemory(math.MaxInt64)
	if b.ReserveWindowGrowth(b.Limit()/2+1) || !b.ReserveWindowGrowth(b.Limit()/2) {
		t.Error("windows may not grow by exactly half of the budget")
	}
	for i, want := range []bool{true, true, false} {
		if got := b.ReserveOutput(largeOutputBytes); got != want {
			t.Errorf("connection %d: ReserveOutput() = %t, want %t", i, got, want)
		}
	}
}

// TestInitialWindowAdaptsToBackloggedStreams verifies that the window is halved
// when backlogged streams exceed an eighth of the budget, and doubled when they
// use less than a quarter of that.
func TestInitialWindowAdaptsToBackloggedStreams(t *testing.T) {
	b := NewBudget(4 * mib)
	for _, c := range []struct{ tunnels, window int64 }{
		{1, mib}, {0, mib}, {8, mib}, {9, 32 * kib}, {16, 32 * kib}, {17, 16 * kib}, {8, 16 * kib}, {7, 32 * kib},
		{4, 32 * kib}, {3, mib}, {0, mib},
		{128, 4 * kib}, {129, 2 * kib}, {1000, 2 * kib}, {64, 2 * kib}, {63, 4 * kib},
	} {
		b.serverWindow.backlogged.Store(c.tunnels)
		if got := b.initialWindow(100, false); got != 100 {
			t.Errorf("%+v: a window of 100 bytes became %d", c, got)
		}
		if got, ours := b.initialWindow(mib, false), b.initialWindow(mib, true); got != c.window || ours != mib {
			t.Errorf("%d tunnels: %d, want %d; streams of this side %d", c.tunnels, got, c.window, ours)
		}
	}
}

func TestBudgetCapsReservationsAndShrinksWindowsAtHalfLimit(t *testing.T) {
	b := NewBudget(1)
	b.SetLimit(100)
	if got := b.Limit(); got != 100 {
		t.Errorf("limit of 100: Limit() = %v, want 100", got)
	}
	if b.TryReserve(51) {
		t.Error("limit of 100: TryReserve(51) = true, want false")
	}
	if !b.TryReserve(49) {
		t.Error("limit of 100: TryReserve(49) = false, want true")
	}
	if !b.TryReserve(1) {
		t.Error("limit of 100: TryReserve(1) = false, want true")
	}
	if b.TryReserve(1) {
		t.Error("limit of 100: second TryReserve(1) = true, want false")
	}
	b.Release(1)
	if b.HeldBytes() != 49 {
		t.Errorf("HeldBytes() = %d, want 49", b.HeldBytes())
	}
	b.AddQueued(50)
	if b.shouldShrinkWindows() {
		t.Error("shouldShrinkWindows() at half the limit = true, want false")
	}
	b.AddQueued(1)
	if !b.shouldShrinkWindows() {
		t.Error("shouldShrinkWindows() above half the limit = false, want true")
	}
	b.ReserveWindowGrowth(2)
	b.ReleaseWindowGrowth(1)
	if b.RecvWindowGrowthBytes() != 1 {
		t.Errorf("RecvWindowGrowthBytes() = %d, want 1", b.RecvWindowGrowthBytes())
	}
}

// TestReceiveWindowIsSizedFromBytesPerRoundTrip verifies the receive window
// size that is chosen for a high-latency connection, based on the bytes read
// per round trip. It also verifies that the measurement restarts after each
// round trip.
func TestReceiveWindowIsSizedFromBytesPerRoundTrip(t *testing.T) {
	const rtt = 10
	for _, c := range []struct{ now, read, want, since, readAfter int64 }{
		{now: 109, read: 300, want: 2400, since: 100, readAfter: 300},
		{now: 110, read: 300, want: 2400, since: 110},
		{now: 140, read: 300, want: 600, since: 140},
		{now: 110, read: 900, want: 4000, since: 110},
	} {
		w := recvWindow{size: 1000, sampleStartNanos: 100, sampleBytes: c.read}
		got := w.computeTargetSizeFromBDP(c.now, rtt)
		if got != c.want {
			t.Errorf("%+v: computeTargetSizeFromBDP() = %d, want %d", c, got, c.want)
		}
		if w.sampleStartNanos != c.since {
			t.Errorf("%+v: sampleStartNanos = %d, want %d", c, w.sampleStartNanos, c.since)
		}
		if w.sampleBytes != c.readAfter {
			t.Errorf("%+v: sampleBytes = %d, want %d", c, w.sampleBytes, c.readAfter)
		}
	}
}

func TestWindowTargetForLowRTT(t *testing.T) {
	const rtt = 10
	for _, c := range []struct {
		now, read   int64
		queued      int
		first       bool
		want, since int64
	}{
		{now: 109, read: 500, queued: 124, want: 2000, since: 109},
		{now: 109, read: 499, since: 100},
		{now: 109, read: 500, queued: 125, since: 109},
		{now: 110, read: 500, since: 110},
		{now: 109, read: 500, first: true, since: 109},
	} {
		w := recvWindow{
			size:                  1000,
			sampleStartNanos:      100,
			sampleBytes:           c.read,
			hasPreviousRateSample: !c.first,
		}
		got := w.targetSizeForLowRTT(c.now, rtt, c.queued)
		if got != c.want {
			t.Errorf("%+v: targetSizeForLowRTT() = %d, want %d", c, got, c.want)
		}
		if w.sampleStartNanos != c.since {
			t.Errorf("%+v: sampleStartNanos = %d, want %d", c, w.sampleStartNanos, c.since)
		}
		if !w.hasPreviousRateSample {
			t.Errorf("%+v: hasPreviousRateSample = false, want true", c)
		}
		if restarted := c.since == c.now; (w.sampleBytes == 0) != restarted {
			t.Errorf("%+v: sampleBytes = %d, want zero = %v", c, w.sampleBytes, restarted)
		}
	}
}

func TestRTTIncreaseDetection(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		known  time.Duration
		recent [3]time.Duration
		want   time.Duration
	}{
		{ms, [3]time.Duration{8 * ms, 9 * ms, 9 * ms}, 8 * ms},
		{ms, [3]time.Duration{9 * ms, 9 * ms, 8*ms - 1}, ms},
		{5 * ms, [3]time.Duration{20 * ms, 15 * ms, 20 * ms}, 15 * ms},
		{5 * ms, [3]time.Duration{15*ms - 1, 20 * ms, 20 * ms}, 5 * ms},
	} {
		var e rttEstimator
		for i, d := range c.recent {
			e.recentProbeRTTNanos[i].Store(int64(d))
		}
		if got := e.raiseToPingRTT(c.known); got != c.want {
			t.Errorf("raiseToPingRTT(%+v) = %v, want %v", c, got, c.want)
		}
	}
}

// TestStreamFitsIn384Bytes fails if the Stream struct grows beyond 384 bytes.
// With one more byte, Go's allocator would round the size up to 416 bytes.
func TestStreamFitsIn384Bytes(t *testing.T) {
	if n := unsafe.Sizeof(Stream{}); n > 384 {
		t.Errorf("Sizeof(Stream) = %d, want at most 384", n)
	}
}
