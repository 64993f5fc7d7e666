package h2

import (
	"cmp"
	"math"
	"sync/atomic"
)

// A MemoryBudget is a memory limit for received data, shared by all connections
// of a process. It stops peers from exhausting memory by sending data faster
// than the proxy reads it. It is safe for concurrent use.
//
// A MemoryBudget tracks three amounts separately:
//
//   - Window growth is the number of bytes by which HTTP/2 receive windows
//     exceed their initial size. Windows grow only while the total is below
//     half the limit.
//   - Queued bytes have been received but not yet read. Above half the limit,
//     receivers withhold WINDOW_UPDATE frames so that windows shrink. Above the
//     full limit, new streams are reset with REFUSED_STREAM, which clients can
//     retry.
//   - Held bytes have been read but are still kept in memory, such as large
//     headers or a body that a filter inspects. They may use up to half the
//     limit. Because they are counted separately, large uploads and large
//     headers cannot crowd each other out.
//
// As a result, the total of queued bytes is at most
//
//	limit/2 + streams × InitialWindow
//
// The second term matters only if clients fill the window of every stream.
// Actual memory use can be slightly more than twice this total, because buffers
// may be only half full.
type MemoryBudget struct {
	limit         atomic.Int64
	grownBytes    atomic.Int64
	queuedBytes   atomic.Int64
	reservedBytes atomic.Int64
	loadWindow    atomic.Int64 // set by AdjustInitialWindowForLoad; 0 if never set

	// openTunnelCount is the number of tunnels that clients have open. Clients
	// can fill the windows of all their tunnels before the proxy can react, so
	// the initial window also shrinks when these windows together would exceed
	// half the limit.
	openTunnelCount atomic.Int64
	// tunnelWindow is the initial window, in bytes, of streams that clients
	// open. Zero means normalInitialWindow.
	tunnelWindow atomic.Int64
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

// RecvWindowGrowthBytes returns the total number of bytes by which the receive
// windows of open streams exceed their initial size.
func (b *MemoryBudget) RecvWindowGrowthBytes() int64 { return b.grownBytes.Load() }

// AdjustInitialWindowForLoad shrinks or restores the initial HTTP/2 stream
// window to suit the given number of in-flight requests. It chooses a size at
// which all their windows together use at most a quarter of the memory limit.
// Each connection announces the new size with its next request or response.
//
// The results tell the caller when to call again. Call again when the number of
// requests exceeds upTo. If fullSize is false, the window has been reduced, so
// also call again when the number of requests falls.
func (b *MemoryBudget) AdjustInitialWindowForLoad(requests int64) (upTo int64, fullSize bool) {
	initial := int64(normalInitialWindow)
	for initial > minInitialWindow && requests*initial > b.limit.Load()/4 {
		initial /= 2
	}
	b.loadWindow.Store(initial)
	if initial == minInitialWindow {
		return math.MaxInt64, false
	}
	return b.limit.Load() / 4 / initial, initial == normalInitialWindow
}

// normalInitialWindow is the initial HTTP/2 stream window, in bytes, that a
// [MemoryBudget] starts from. The budget halves the window when many streams
// are in flight, to save memory. Until the first halving, connections use
// [Options.InitialWindow] instead.
const normalInitialWindow = 64 << 10

// initialWindow returns the stream window, in bytes, that a connection should
// announce in SETTINGS_INITIAL_WINDOW_SIZE. The result is the configured
// size, unless b has reduced the window to save memory. client is true for a
// client connection. b may be nil.
func (b *MemoryBudget) initialWindow(configured uint32, client bool) int64 {
	size := int64(configured)
	if b == nil {
		return size
	}
	if initial := b.loadWindow.Load(); initial > 0 && initial < normalInitialWindow {
		size = min(initial, size)
	}
	if !client {
		// Otherwise the configured window applies.
		if initial := b.tunnelWindow.Load(); initial > 0 && initial < normalInitialWindow {
			size = min(initial, size)
		}
	}
	return size
}

// adjustTunnelCount adds n to the number of open tunnels, where n is 1 or -1.
// It halves the initial receive window for tunnels if their windows together
// would exceed half of the memory limit. It doubles a reduced window again when
// the total falls below an eighth.
func (b *MemoryBudget) adjustTunnelCount(n int64) {
	if b == nil {
		return
	}
	tunnels := b.openTunnelCount.Add(n)
	initial := cmp.Or(b.tunnelWindow.Load(), normalInitialWindow)
	switch {
	case n > 0 && tunnels*initial > b.limit.Load()/2 && initial > minInitialWindow:
		b.tunnelWindow.Store(initial / 2)
	case n < 0 && initial < normalInitialWindow && tunnels*initial < b.limit.Load()/8:
		// Hysteresis, to avoid frequent changes.
		b.tunnelWindow.Store(initial * 2)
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
	if initial := b.loadWindow.Load(); initial > 0 && initial < normalInitialWindow {
		maxGrowth /= 4 // many requests are in flight
	}
	if b.grownBytes.Add(n) > maxGrowth {
		b.grownBytes.Add(-n)
		return false
	}
	return true
}

func (b *MemoryBudget) releaseWindowGrowth(n int64) {
	if b != nil && n != 0 {
		b.grownBytes.Add(-n)
	}
}

func (b *MemoryBudget) addUnread(n int64) {
	if b != nil && n != 0 {
		b.queuedBytes.Add(n)
	}
}

// TryReserve reserves n bytes for received data that the caller keeps in
// memory, such as a buffered body. If the total reserved would exceed
// [MemoryBudget.MaxReservableBytes], it reserves nothing and returns false.
// After a successful call, the caller must return the bytes with
// [MemoryBudget.Release].
func (b *MemoryBudget) TryReserve(n int64) bool {
	if b == nil {
		return true
	}
	if b.reservedBytes.Add(n) > b.MaxReservableBytes() {
		b.reservedBytes.Add(-n)
		return false
	}
	return true
}

// MaxReservableBytes returns the limit on the total size of all
// [MemoryBudget.TryReserve] reservations, which is half of the budget's memory
// limit. Unlike TryReserve, it must not be called on a nil MemoryBudget.
func (b *MemoryBudget) MaxReservableBytes() int64 { return b.limit.Load() / 2 }

// Release frees n bytes that were reserved by [MemoryBudget.TryReserve].
func (b *MemoryBudget) Release(n int64) {
	if b != nil && n != 0 {
		b.reservedBytes.Add(-n)
	}
}

// HeldBytes returns the number of bytes currently reserved by [MemoryBudget.TryReserve].
func (b *MemoryBudget) HeldBytes() int64 { return b.reservedBytes.Load() }

// shouldShrinkWindows reports whether received but unread data, across all
// connections, takes up more than half of the budget's memory limit. HTTP/2
// receive windows must then shrink.
func (b *MemoryBudget) shouldShrinkWindows() bool {
	return b != nil && b.queuedBytes.Load() > b.limit.Load()/2
}

// isExhausted reports whether received but unread data, across all connections,
// exceeds the budget's memory limit. New streams must then be rejected.
func (b *MemoryBudget) isExhausted() bool { return b != nil && b.queuedBytes.Load() > b.limit.Load() }
