package h2

import (
	"cmp"
	"math"
	"sync/atomic"
)

// Budget bounds the memory that peers can fill by sending more than is read, over all connections of a process. It is safe for
// concurrent use.
//
// Three things are counted: how far windows have grown beyond their initial size (what peers may send in the future), the bytes that
// wait in receive queues (what they have sent), and what is held of messages beyond their reading: long heads, and bodies that a
// filter wants to see. Windows grow while the first is below half the limit. While the second is above half the limit, they shrink, by
// credit that is not given back; above the whole limit, new streams are refused (REFUSED_STREAM: the client may send them again). So
// queues hold at most
//
//	limit/2 + streams × InitialWindow
//
// and the second part is only ever reached by clients that fill every stream. The memory that these bytes lie in may be little more
// than twice as much: blocks are half full at least. What is held has half the limit for itself, so that long uploads do not make
// long heads be refused, nor the other way round.
type Budget struct {
	limit         atomic.Int64
	grownBytes    atomic.Int64
	queuedBytes   atomic.Int64
	heldBytes     atomic.Int64
	requestWindow atomic.Int64 // see Divide; 0: not divided

	// Clients may fill the windows of all tunnels that they have open before anybody can do something about it. So these begin smaller, too,
	// when all of them together would have more than half the limit.
	tunnelCount  atomic.Int64
	tunnelWindow atomic.Int64 // what they begin with; 0: the usual
}

// NewBudget makes a budget of so many bytes; a quarter of the process's memory limit is a good measure, since the collector
// may need as much again.
func NewBudget(limit int64) *Budget {
	b := &Budget{}
	b.limit.Store(limit)
	return b
}

// SetLimit changes the budget. What streams have is theirs until the next credit.
func (b *Budget) SetLimit(limit int64) { b.limit.Store(limit) }

// Limit returns the budget in bytes.
func (b *Budget) Limit() int64 { return b.limit.Load() }

// Grown returns the bytes by which the windows of open streams exceed their initial size.
func (b *Budget) Grown() int64 { return b.grownBytes.Load() }

// Divide fits the windows that streams begin with to the number of requests that are under way, so that all of them together have a quarter of the
// limit, and returns the number up to which that holds; usual tells that it holds for fewer, too. Connections learn of it with their next request or
// answer.
func (b *Budget) ScaleWindows(requests int64) (upTo int64, usual bool) {
	initial := int64(normalInitialWindow)
	for initial > minInitialWindow && requests*initial > b.limit.Load()/4 {
		initial /= 2
	}
	b.requestWindow.Store(initial)
	if initial == minInitialWindow {
		return math.MaxInt64, false
	}
	return b.limit.Load() / 4 / initial, initial == normalInitialWindow
}

// usualWindow is what streams begin with while they are few: [Options.InitialWindow], unless that is less.
const normalInitialWindow = 64 << 10

// window is the first window for streams that would have so much by their connection's options; client tells that this side opens them.
func (b *Budget) initialWindow(usual uint32, client bool) int64 {
	size := int64(usual)
	if b == nil {
		return size
	}
	if initial := b.requestWindow.Load(); initial > 0 && initial < normalInitialWindow {
		size = min(initial, size)
	}
	if !client {
		if initial := b.tunnelWindow.Load(); initial > 0 && initial < normalInitialWindow { // when it is back at that, a larger one that is configured holds again
			size = min(initial, size)
		}
	}
	return size
}

// opened notes that clients have opened a tunnel, or (-1) that one has ended.
func (b *Budget) addTunnels(n int64) {
	if b == nil {
		return
	}
	tunnels := b.tunnelCount.Add(n)
	initial := cmp.Or(b.tunnelWindow.Load(), normalInitialWindow)
	switch {
	case n > 0 && tunnels*initial > b.limit.Load()/2 && initial > minInitialWindow:
		b.tunnelWindow.Store(initial / 2)
	case n < 0 && initial < normalInitialWindow && tunnels*initial < b.limit.Load()/8: // a good deal fewer, so that it does not change all the time
		b.tunnelWindow.Store(initial * 2)
	}
}

// Queued returns the bytes that have been received and not been read.
func (b *Budget) Queued() int64 { return b.queuedBytes.Load() }

// grow reserves n bytes of window, or tells that there is no room.
func (b *Budget) reserveGrowth(n int64) bool {
	if b == nil {
		return true
	}
	maxGrowth := b.limit.Load() / 2
	if initial := b.requestWindow.Load(); initial > 0 && initial < normalInitialWindow {
		maxGrowth /= 4 // there is a crowd
	}
	if b.grownBytes.Add(n) > maxGrowth {
		b.grownBytes.Add(-n)
		return false
	}
	return true
}

func (b *Budget) releaseGrowth(n int64) {
	if b != nil && n != 0 {
		b.grownBytes.Add(-n)
	}
}

func (b *Budget) addQueued(n int64) {
	if b != nil && n != 0 {
		b.queuedBytes.Add(n)
	}
}

// Hold reserves n bytes for what somebody keeps of a message beyond its reading, or tells that there is no room. Release gives them back.
func (b *Budget) Hold(n int64) bool {
	if b == nil {
		return true
	}
	if b.heldBytes.Add(n) > b.Capacity() {
		b.heldBytes.Add(-n)
		return false
	}
	return true
}

// Capacity returns the most that Hold reserves in total, in bytes. It must not
// be called on a nil Budget.
func (b *Budget) Capacity() int64 { return b.limit.Load() / 2 }

// Release gives back what Hold has reserved.
func (b *Budget) Release(n int64) {
	if b != nil && n != 0 {
		b.heldBytes.Add(-n)
	}
}

// Held returns the bytes that Hold has reserved.
func (b *Budget) Held() int64 { return b.heldBytes.Load() }

// short tells whether windows have to shrink.
func (b *Budget) shouldShrinkWindows() bool {
	return b != nil && b.queuedBytes.Load() > b.limit.Load()/2
}

// exhausted tells whether new streams have to be refused.
func (b *Budget) isExhausted() bool { return b != nil && b.queuedBytes.Load() > b.limit.Load() }
