package h2

import (
	"math"
	"sync/atomic"
)

// A MemoryBudget limits the buffers of all connections of a process. Each
// stream and connection has a small minimum, and borrows the rest from the
// budget. A transfer that cannot borrow only slows down.
//
// These amounts are counted separately, so that they cannot crowd each other
// out:
//
//   - Growth is the number of bytes by which the receive windows of active
//     transfers exceed their initial size. It may reach half the limit.
//   - Large output buffers may use a quarter of the limit.
//   - Queued bytes have been received but not yet read. Above half the limit,
//     receivers withhold WINDOW_UPDATE frames so that windows shrink. Near the
//     queue limit, new streams are reset with REFUSED_STREAM, which clients can
//     retry. Above it, the receivers that hold the most are evicted.
//   - Held bytes have been read but are still kept in memory, such as large
//     headers or a body that a filter inspects. They may use half the limit.
//
// A MemoryBudget is safe for concurrent use. Connections treat a nil
// *MemoryBudget as unlimited.
type MemoryBudget struct {
	// OnEvict, if non-nil, is called for each evicted [Receiver], with the bytes
	// that it held. It must not block, and must be set before the budget is used.
	OnEvict func(bytes int64)

	limit       atomic.Int64
	queueLimit  atomic.Int64 // see SetQueueLimit
	free        atomic.Int64 // see SetFreeMemory
	socketLimit atomic.Int64 // see SetSocketBufferLimit
	nearlyFull  atomic.Bool

	grownBytes    allowance
	outputBytes   allowance
	reservedBytes allowance
	queuedBytes   atomic.Int64

	receivers receiverSet
	// These are the initial windows of the streams that clients open, and of
	// those that the proxy opens.
	serverWindow, clientWindow sharedWindow
}

// An allowance counts reserved bytes.
type allowance struct{ atomic.Int64 }

// tryAdd adds n unless the total would exceed limit.
func (a *allowance) tryAdd(n, limit int64) bool {
	if a.Add(n) > limit {
		a.Add(-n)
		return false
	}
	return true
}

// NewBudget returns a Budget of limit bytes. A quarter of the process's memory
// limit is a good value, because the garbage collector may need the same amount
// again.
func NewBudget(limit int64) *MemoryBudget {
	b := &MemoryBudget{}
	b.receivers.all = map[Receiver]struct{}{}
	b.SetLimit(limit)
	b.free.Store(math.MaxInt64)
	b.socketLimit.Store(math.MaxInt64)
	return b
}

// SetLimit changes the memory limit, in bytes. Each stream keeps its current
// receive window until it sends its next WINDOW_UPDATE.
func (b *MemoryBudget) SetLimit(limit int64) {
	b.limit.Store(limit)
	b.SetQueueLimit(limit + limit/2)
}

// Limit returns the memory limit of b, in bytes.
func (b *MemoryBudget) Limit() int64 { return b.limit.Load() }

// SetFreeMemory tells b how many more bytes the process can spare. All borrowed
// buffers together grow only to half of that, because they can take twice their
// size and must not cause load shedding. While n is below half of the limit,
// windows start smaller. While it is negative, they shrink.
func (b *MemoryBudget) SetFreeMemory(n int64) {
	b.free.Store(n)
	// The gap between the two amounts avoids frequent changes.
	if limit := b.limit.Load(); n < limit/2 {
		b.nearlyFull.Store(true)
	} else if n > limit*5/8 {
		b.nearlyFull.Store(false)
	}
}

// borrow adds n to a, unless that exceeds limit or the free memory.
func (b *MemoryBudget) borrow(a *allowance, n, limit int64) bool {
	return b.grownBytes.Load()+b.outputBytes.Load()+n <= b.free.Load()/2 && a.tryAdd(n, limit)
}

// RecvWindowGrowthBytes returns the number of bytes that are reserved for the
// growth of receive windows.
func (b *MemoryBudget) RecvWindowGrowthBytes() int64 { return b.grownBytes.Load() }

// normalInitialWindow is the initial HTTP/2 stream window, in bytes, that a
// [MemoryBudget] starts from. Until the budget halves it, connections use
// [Options.InitialWindow] instead.
const normalInitialWindow = 64 << 10

// A sharedWindow is the initial window of a group of streams. It depends only on
// the streams in which data is waiting, so idle ones make it no smaller.
type sharedWindow struct {
	size       atomic.Int64 // in bytes; 0 means normalInitialWindow
	backlogged atomic.Int64 // streams
}

// fit halves w until its backlogged streams need at most the given bytes, and
// returns its size. To avoid frequent changes, it doubles w only while they need
// less than a quarter of that.
func (w *sharedWindow) fit(bytes int64) int64 {
	streams := w.backlogged.Load()
	old := w.size.Load()
	if old == 0 {
		old = normalInitialWindow
	}
	size := old
	for size > minInitialWindow && streams*size > bytes {
		size /= 2
	}
	for size < normalInitialWindow && streams*size < bytes/4 {
		size *= 2
	}
	if size != old {
		w.size.Store(size)
	}
	return size
}

func (b *MemoryBudget) sharedWindow(client bool) *sharedWindow {
	if client {
		return &b.clientWindow
	}
	return &b.serverWindow
}

func (b *MemoryBudget) addBacklogged(n int64, client bool) {
	if b != nil {
		b.sharedWindow(client).backlogged.Add(n)
	}
}

// initialWindow returns the stream window, in bytes, that a connection should
// announce in SETTINGS_INITIAL_WINDOW_SIZE. The result is the configured
// size, unless b has reduced the window to save memory. client is true for a
// client connection.
func (b *MemoryBudget) initialWindow(configured uint32, client bool) int64 {
	size := int64(configured)
	if b == nil {
		return size
	}
	if b.nearlyFull.Load() {
		size = min(size, lowMemoryWindowSize)
	}
	// Earlier streams keep what they hold, so each halving adds half as much again.
	if reduced := b.sharedWindow(client).fit(b.limit.Load() / 8); reduced < normalInitialWindow {
		return min(reduced, size)
	}
	return size
}

// SetSocketBufferLimit limits the receive buffer that a new socket gets without a
// reservation, in bytes. By default, there is no limit.
func (b *MemoryBudget) SetSocketBufferLimit(n int64) { b.socketLimit.Store(n) }

// SocketBufferLimit returns the value of [MemoryBudget.SetSocketBufferLimit].
func (b *MemoryBudget) SocketBufferLimit() int64 {
	if b == nil {
		return math.MaxInt64
	}
	return b.socketLimit.Load()
}

// QueuedBytes returns the number of bytes that have been received but not yet
// read.
func (b *MemoryBudget) QueuedBytes() int64 { return b.queuedBytes.Load() }

// ReserveWindowGrowth reserves n bytes for enlarging the receive window of a
// stream or a socket. It returns false if that much memory is not available.
func (b *MemoryBudget) ReserveWindowGrowth(n int64) bool {
	return b == nil || b.borrow(&b.grownBytes, n, b.limit.Load()/2)
}

// ReleaseWindowGrowth returns n bytes that
// [MemoryBudget.ReserveWindowGrowth] has reserved.
func (b *MemoryBudget) ReleaseWindowGrowth(n int64) {
	if b != nil && n != 0 {
		b.grownBytes.Add(-n)
	}
}

// ReserveOutput reserves n bytes for a large buffer that may wait for a slow
// receiver. If it returns false, the caller must use a small buffer.
func (b *MemoryBudget) ReserveOutput(n int64) bool {
	return b == nil || b.borrow(&b.outputBytes, n, b.limit.Load()/4)
}

// ReleaseOutput returns n bytes that [MemoryBudget.ReserveOutput] has reserved.
func (b *MemoryBudget) ReleaseOutput(n int64) {
	if b != nil {
		b.outputBytes.Add(-n)
	}
}

// AddQueued adds n, which may be negative, to the queued bytes.
func (b *MemoryBudget) AddQueued(n int64) {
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
	return b == nil || b.reservedBytes.tryAdd(n, b.MaxReservableBytes())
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

// shouldShrinkWindows reports whether no memory is spare, or unread data takes
// up more than half of the budget.
func (b *MemoryBudget) shouldShrinkWindows() bool {
	return b != nil && (b.free.Load() < 0 || b.queuedBytes.Load() > b.limit.Load()/2)
}

// isExhausted reports whether the queued bytes exceed the budget's limit and are
// close to the queue limit. New streams must then be rejected.
func (b *MemoryBudget) isExhausted() bool {
	return b != nil && b.queuedBytes.Load() > max(b.limit.Load(), b.queueLimit.Load()-b.limit.Load()/2)
}

// A BudgetUsage is everything that counts against a [MemoryBudget]. It is the
// zero value once all connections have closed.
type BudgetUsage struct {
	GrownBytes, OutputBytes, QueuedBytes, HeldBytes int64
	BackloggedStreams, Receivers                    int64
}

// Usage returns what currently counts against b.
func (b *MemoryBudget) Usage() BudgetUsage {
	return BudgetUsage{
		GrownBytes:        b.grownBytes.Load(),
		OutputBytes:       b.outputBytes.Load(),
		QueuedBytes:       b.queuedBytes.Load(),
		HeldBytes:         b.reservedBytes.Load(),
		BackloggedStreams: b.clientWindow.backlogged.Load() + b.serverWindow.backlogged.Load(),
		Receivers:         int64(len(b.receivers.list())),
	}
}
