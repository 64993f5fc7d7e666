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

func TestPerStreamSendLimitsDependOnConnWindow(t *testing.T) {
	for _, want := range []perStreamSendLimits{
		{
			maxConnWindow:       64 * kib,
			reserveThreshold:    8 * kib,
			fairShareThreshold:  16 * kib,
			mediumThreshold:     16 * kib,
			smallQuotaThreshold: 4 * kib,
			mediumStreamQuota:   kib,
			smallStreamQuota:    kib,
		},
		{
			maxConnWindow:       mib - 64,
			reserveThreshold:    131064,
			fairShareThreshold:  262128,
			mediumThreshold:     262128,
			smallQuotaThreshold: 65532,
			mediumStreamQuota:   16383,
			smallStreamQuota:    2621,
		},
		{
			maxConnWindow:       mib,
			reserveThreshold:    511 * kib,
			fairShareThreshold:  256 * kib,
			mediumThreshold:     256 * kib,
			smallQuotaThreshold: 64 * kib,
			mediumStreamQuota:   16 * kib,
			smallStreamQuota:    2621,
		},
		{
			maxConnWindow:       16 * mib,
			reserveThreshold:    8*mib - kib,
			fairShareThreshold:  2796202,
			mediumThreshold:     512 * kib,
			smallQuotaThreshold: 128 * kib,
			mediumStreamQuota:   256 * kib,
			smallStreamQuota:    5242,
		},
	} {
		var got perStreamSendLimits
		got.update(want.maxConnWindow)
		got.update(want.maxConnWindow - 1)
		if got != want {
			t.Errorf("limits = %+v, want\n%+v", got, want)
		}
	}
}

// TestUsableConnWindowPerStream verifies how much a stream may send with
// ztunnel's windows of 16 MiB per connection and 4 MiB per stream.
func TestUsableConnWindowPerStream(t *testing.T) {
	const last = 2796202
	for _, c := range []struct {
		name             string
		left, sent, read int64
		credited         bool
		want             int64
	}{
		{name: "alone: all above the reserve", left: 16 * mib, want: 8*mib + kib},
		{name: "beside an eighth of others", left: 13 * mib, sent: mib, want: 5*mib + kib},
		{name: "beside more: half its own window", left: 13*mib - 1, sent: mib, want: mib + kib},
		{name: "… unless it has had credit", left: 13*mib - 1, sent: mib, credited: true, want: 5*mib + kib - 1},
		{name: "… to the byte", left: 11 * mib, sent: 2 * mib, want: kib},
		{name: "a frame above the reserve", left: 8*mib + 31*kib, credited: true, want: 32 * kib},
		{
			name:     "less: no more than it leaves above the last line",
			left:     8*mib + 31*kib - 1,
			credited: true,
			want:     8*mib + 31*kib - 1 - last,
		},
		{
			name:     "… what is under way counts",
			left:     5 * mib,
			sent:     2 * mib,
			read:     mib,
			credited: true,
			want:     4*mib - last,
		},
		{name: "below it: a page", left: mib, sent: 100 * kib, read: 50 * kib, want: 206 * kib},
		{name: "… down to the next line", left: 600 * kib, want: 88 * kib},
		{name: "below that: a small message", left: 500 * kib, sent: 9000, read: 8000, want: 4242},
		{name: "… down to the next line", left: 129 * kib, sent: 9000, read: 9000, want: kib},
		{name: "at last what was read counts too", left: 128 * kib, sent: 5000, read: 5000, want: 242},
		{name: "… as far as there is any", left: 7, want: 7},
	} {
		s := newStream(newConn(nil, Options{}, false), 1)
		s.conn.writer.sendWindowFairness.update(16 * mib)
		s.conn.writer.connSendWindow = c.left
		s.send.initWindow(4 * mib)
		s.send.window = 4*mib - c.sent
		s.send.peerReadBytes = c.read
		s.send.windowUpdateReceived = c.credited
		if got := s.windowShare(); got != c.want {
			t.Errorf("%s: windowShare() = %d, want %d", c.name, got, c.want)
		}
	}
}

// TestDataFromPeerImpliesItReadEarlierResponse tests how a stream guesses the
// number of sent bytes that the peer has read but not yet acknowledged with
// WINDOW_UPDATE. The guess must rise when the peer sends data, which suggests
// that it has read the earlier responses.
//
// The guess must not exceed a third of the stream's window. If the peer has
// sent a WINDOW_UPDATE larger than that, the cap rises to the size of that
// update, but not beyond half of the window.
func TestDataFromPeerImpliesItReadEarlierResponse(t *testing.T) {
	s := newStream(newConn(nil, Options{}, false), 1)
	s.send.initWindow(1200)
	for i, step := range []struct {
		sent, credit int64
		peerSends    bool
		read, most   int64
	}{
		{sent: 100, peerSends: true, most: 1200}, // the data may have crossed in transit
		{sent: 100, most: 1200},
		{peerSends: true, read: 100, most: 1200},
		{sent: 900, peerSends: true, read: 200, most: 1200},
		{peerSends: true, read: 400, most: 1200},
		{credit: 50, read: 350, most: 1200},
		{credit: 450, most: 1200},
		{peerSends: true, read: 450, most: 1200},
		{credit: 700, most: 1300},
		{sent: 1000, peerSends: true, most: 1300},
		{peerSends: true, read: 650, most: 1300},
	} {
		if s.send.window -= step.sent; step.credit > 0 {
			s.increaseSendWindow(step.credit)
		}
		if step.peerSends {
			s.dataFramesReceived.Add(1)
		}
		s.estimatePeerRead()
		if s.send.peerReadBytes != step.read || s.send.maxWindow != step.most {
			t.Errorf("step %d: %d read of a window of %d, want %d of %d", i, s.send.peerReadBytes,
				s.send.maxWindow,
				step.read, step.most)
		}
	}
	if !s.send.windowUpdateReceived {
		t.Error("windowUpdateReceived = false, want true")
	}
}

func TestWindowSizesFollowMemoryBudget(t *testing.T) {
	for _, c := range []struct{ requests, tunnels, client, server int64 }{
		{0, 0, mib, mib},
		{4, 4, mib, mib},
		{5, 1, 32 * kib, mib},
		{5, 4, 32 * kib, 32 * kib},
		{64, 64, 4 * kib, 4 * kib},
		{65, 64, 2 * kib, 2 * kib},
		{10000, 1, 2 * kib, 2 * kib},
	} {
		b := NewBudget(mib)
		b.addTunnels(c.tunnels)
		b.AdjustInitialWindowForLoad(c.requests)
		client, server := b.initialWindow(mib, true), b.initialWindow(mib, false)
		if client != c.client || server != c.server {
			t.Errorf("%+v: got the windows %d and %d", c, client, server)
		}
		if got := b.initialWindow(100, false); got != 100 {
			t.Errorf("%+v: a window of 100 bytes became %d", c, got)
		}
	}
}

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

// TestInitialWindowAdaptsToNumberOfTunnels verifies that the initial receive
// window of tunnels adapts to their number. The window is halved when all
// windows together exceed half of the memory limit. It is doubled again, up to
// the configured size, when they use less than an eighth.
func TestInitialWindowAdaptsToNumberOfTunnels(t *testing.T) {
	b := NewBudget(mib)
	for _, c := range []struct{ tunnels, window int64 }{
		{1, mib}, {0, mib}, {8, mib}, {9, 32 * kib}, {16, 32 * kib}, {17, 16 * kib}, {8, 16 * kib}, {7, 32 * kib},
		{4, 32 * kib}, {3, mib}, {0, mib},
		{128, 4 * kib}, {129, 2 * kib}, {1000, 2 * kib}, {64, 2 * kib}, {63, 4 * kib},
	} {
		b.openTunnelCount.Store(c.tunnels)
		b.AdjustInitialWindowForLoad(0)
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
	b.addUnread(50)
	if b.shouldShrinkWindows() {
		t.Error("shouldShrinkWindows() at half the limit = true, want false")
	}
	b.addUnread(1)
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

// TestStreamFitsIn512Bytes fails if the Stream struct grows beyond 512 bytes.
// One more byte would cost much more memory per stream: Go's allocator would
// round the size up to 576 bytes, and would also add an allocation header.
func TestStreamFitsIn512Bytes(t *testing.T) {
	if n := unsafe.Sizeof(Stream{}); n > 512 {
		t.Errorf("Sizeof(Stream) = %d, want at most 512", n)
	}
}
