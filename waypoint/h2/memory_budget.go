package h2

import (
	"cmp"
	"math"
	"sync/atomic"
)

// A Budget limits the memory that peers can occupy by sending data faster than
// it is read, across all connections of a process. It is safe for concurrent
// use.
//
// A Budget tracks three quantities:
//   - Window growth: how far receive windows have grown beyond their initial
//     size, which peers may use in the future. Windows grow only while the
//     total is below half the limit.
//   - Queued bytes: data that waits in receive queues. Above half the limit,
//     windows shrink because credit is withheld. Above the full limit, new
//     streams are reset with REFUSED_STREAM, which lets the client retry them.
//   - Held bytes: parts of messages that are retained after they were read,
//     such as large headers and bodies that a filter inspects. They may use
//     half the limit and are counted separately, so that large uploads do not
//     cause large headers to be rejected, or the reverse.
//
// The receive queues therefore hold at most
//
//	limit/2 + streams × InitialWindow
//
// bytes, and only clients that fill every stream reach the second term. The
// memory that backs these bytes can be a little more than twice as large,
// because blocks are at least half full.
type MemoryBudget struct {
	limit                    atomic.Int64
	recvWindowGrowthBytes    atomic.Int64
	queuedBytes              atomic.Int64
	bytesReservedByCallers   atomic.Int64
	scaledInitialWindowBytes atomic.Int64 // set by ScaleInitialWindows; 0 if never set

	// tunnelCount is the number of tunnels that clients have open. Clients can
	// fill the windows of all their tunnels before the proxy can react, so the
	// initial window also shrinks when these windows together would exceed half
	// the limit.
	openTunnelCount atomic.Int64
	// tunnelStreamWindowBytes is the initial window, in bytes, of streams that
	// clients open. Zero means normalInitialWindow.
	tunnelStreamWindowBytes atomic.Int64
}

// NewBudget returns a Budget of limit bytes. A quarter of the process's memory
// limit is a good value, because the garbage collector may need the same amount
// again.
func NewBudget(limit int64) *MemoryBudget {
	b := &MemoryBudget{}
	b.limit.Store(limit)
	return b
}

// SetLimit changes the memory limit, in bytes. Each stream keeps its current
// receive window until it sends its next WINDOW_UPDATE.
func (b *MemoryBudget) SetLimit(limit int64) { b.limit.Store(limit) }

// Limit returns the memory limit of b, in bytes.
func (b *MemoryBudget) Limit() int64 { return b.limit.Load() }

// WindowGrowthBytes returns the total number of bytes by which the receive
// windows of open streams exceed their initial size.
func (b *MemoryBudget) RecvWindowGrowthBytes() int64 { return b.recvWindowGrowthBytes.Load() }

// ScaleInitialWindows chooses the initial receive window of streams, so that
// the windows of the given number of in-flight requests use at most a quarter
// of the memory limit. Each connection announces the new window with its next
// request or response.
//
// The first result is the number of requests above which the window must be
// chosen again. The second is true if the window has its normal size, in which
// case it need not be chosen again when the number of requests falls.
func (b *MemoryBudget) FitInitialWindowToRequestCount(requests int64) (upTo int64, usual bool) {
	initial := int64(normalInitialWindow)
	for initial > minInitialWindow && requests*initial > b.limit.Load()/4 {
		initial /= 2
	}
	b.scaledInitialWindowBytes.Store(initial)
	if initial == minInitialWindow {
		return math.MaxInt64, false
	}
	return b.limit.Load() / 4 / initial, initial == normalInitialWindow
}

// normalInitialWindow is the initial stream window, in bytes, while few streams
// are in flight. At this size the budget does not override
// [Options.InitialWindow].
const normalInitialWindow = 64 << 10

// initialWindow returns the initial receive window, in bytes, that a connection
// should announce for its streams. The first argument is the configured window,
// which a nil Budget returns unchanged. The second is true for a client
// connection.
func (b *MemoryBudget) initialWindow(usual uint32, client bool) int64 {
	size := int64(usual)
	if b == nil {
		return size
	}
	if initial := b.scaledInitialWindowBytes.Load(); initial > 0 && initial < normalInitialWindow {
		size = min(initial, size)
	}
	if !client {
		// Otherwise the configured window applies.
		if initial := b.tunnelStreamWindowBytes.Load(); initial > 0 && initial < normalInitialWindow {
			size = min(initial, size)
		}
	}
	return size
}

// adjustTunnelCount records that a client opened a tunnel (n = 1) or that one
// closed (n = -1). It halves or doubles the initial tunnel window if necessary.
func (b *MemoryBudget) adjustTunnelCount(n int64) {
	if b == nil {
		return
	}
	tunnels := b.openTunnelCount.Add(n)
	initial := cmp.Or(b.tunnelStreamWindowBytes.Load(), normalInitialWindow)
	switch {
	case n > 0 && tunnels*initial > b.limit.Load()/2 && initial > minInitialWindow:
		b.tunnelStreamWindowBytes.Store(initial / 2)
	case n < 0 && initial < normalInitialWindow && tunnels*initial < b.limit.Load()/8:
		// Hysteresis, to avoid frequent changes.
		b.tunnelStreamWindowBytes.Store(initial * 2)
	}
}

// QueuedBytes returns the number of bytes that have been received but not yet
// read.
func (b *MemoryBudget) QueuedBytes() int64 { return b.queuedBytes.Load() }

// reserveWindowGrowth reserves n bytes for enlarging a stream's receive window.
// It returns false if that much memory is not available.
func (b *MemoryBudget) reserveWindowGrowth(n int64) bool {
	if b == nil {
		return true
	}
	maxGrowth := b.limit.Load() / 2
	if initial := b.scaledInitialWindowBytes.Load(); initial > 0 && initial < normalInitialWindow {
		maxGrowth /= 4 // many requests are in flight
	}
	if b.recvWindowGrowthBytes.Add(n) > maxGrowth {
		b.recvWindowGrowthBytes.Add(-n)
		return false
	}
	return true
}

func (b *MemoryBudget) releaseWindowGrowth(n int64) {
	if b != nil && n != 0 {
		b.recvWindowGrowthBytes.Add(-n)
	}
}

func (b *MemoryBudget) addUnreadReceivedBytes(n int64) {
	if b != nil && n != 0 {
		b.queuedBytes.Add(n)
	}
}

// Hold reserves n bytes for a part of a message that the caller retains after
// reading it. It returns false if that would exceed
// [Budget.MaxReservableBytes]. The caller must call [Budget.Release] to free
// the reservation.
func (b *MemoryBudget) TryReserve(n int64) bool {
	if b == nil {
		return true
	}
	if b.bytesReservedByCallers.Add(n) > b.MaxReservableBytes() {
		b.bytesReservedByCallers.Add(-n)
		return false
	}
	return true
}

// MaxReservableBytes returns the maximum number of bytes that [Budget.Hold] can
// reserve in total. It must not be called on a nil Budget.
func (b *MemoryBudget) MaxReservableBytes() int64 { return b.limit.Load() / 2 }

// Release frees n bytes that were reserved by [Budget.Hold].
func (b *MemoryBudget) Release(n int64) {
	if b != nil && n != 0 {
		b.bytesReservedByCallers.Add(-n)
	}
}

// HeldBytes returns the number of bytes currently reserved by [Budget.Hold].
func (b *MemoryBudget) HeldBytes() int64 { return b.bytesReservedByCallers.Load() }

// shouldShrinkWindows reports whether queued bytes exceed half the limit, in
// which case receive windows must shrink.
func (b *MemoryBudget) shouldShrinkWindows() bool {
	return b != nil && b.queuedBytes.Load() > b.limit.Load()/2
}

// isExhausted reports whether queued bytes exceed the limit, in which case new
// streams must be rejected.
func (b *MemoryBudget) isExhausted() bool { return b != nil && b.queuedBytes.Load() > b.limit.Load() }
