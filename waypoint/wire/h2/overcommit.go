package h2

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
)

// A budget reserves nothing for initial windows or for idle transfers, although
// their peers may fill them at any time. This file limits the data that does
// arrive.

// A Receiver is a stream or socket that can hold more data than it has reserved.
type Receiver interface {
	// UnreservedBytes returns how much data it holds beyond its reservation.
	UnreservedBytes() int64
	// Evict frees the data, and fails the transfer with message.ErrEvicted.
	// It does not block. It returns false if the transfer had already ended.
	Evict() bool
}

// searchBackoff follows a search that found nothing to evict, as when the queued
// data belongs to complete responses. Otherwise each frame would repeat it.
const searchBackoff = 10 * time.Millisecond

type receiverSet struct {
	// evictMu makes further data wait while receivers are being evicted. It is
	// acquired before any lock of a connection.
	evictMu     sync.Mutex
	foundNoneAt time.Time // guarded by evictMu

	mu  sync.Mutex
	all map[Receiver]struct{}
}

// Track makes r a candidate for eviction, until Untrack is called.
func (b *MemoryBudget) Track(r Receiver) {
	if b == nil {
		return
	}
	b.receivers.mu.Lock()
	defer b.receivers.mu.Unlock()
	b.receivers.all[r] = struct{}{}
}

// Untrack undoes [MemoryBudget.Track].
func (b *MemoryBudget) Untrack(r Receiver) {
	if b == nil {
		return
	}
	b.receivers.mu.Lock()
	defer b.receivers.mu.Unlock()
	delete(b.receivers.all, r)
}

func (s *receiverSet) list() []Receiver {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.all))
}

// SetQueueLimit sets the number of queued bytes above which receivers are
// evicted. The default is one and a half times the budget's limit.
func (b *MemoryBudget) SetQueueLimit(n int64) { b.queueLimit.Store(n) }

// EnforceQueueLimit evicts receivers if too much data is queued. Call it after
// data has arrived, without holding a lock of any receiver.
func (b *MemoryBudget) EnforceQueueLimit() {
	if b == nil || b.excessBytes() <= 0 {
		return
	}
	b.receivers.evictMu.Lock()
	defer b.receivers.evictMu.Unlock()
	if n := b.excessBytes(); n > 0 && time.Since(b.receivers.foundNoneAt) >= searchBackoff {
		b.evictLocked(n)
	}
}

func (b *MemoryBudget) excessBytes() int64 {
	return b.queuedBytes.Load() - max(b.queueLimit.Load(), b.grownBytes.Load()+b.transitBytes())
}

// transitBytes returns the amount of unreserved data that is never evicted.
// Healthy transfers hold a little at any moment, and resetting them would not
// relieve a proxy whose memory is full of something else.
func (b *MemoryBudget) transitBytes() int64 { return b.limit.Load() / 8 }

// Evict frees about n bytes by resetting the receivers that hold the most
// unreserved data.
func (b *MemoryBudget) Evict(n int64) {
	b.receivers.evictMu.Lock()
	defer b.receivers.evictMu.Unlock()
	b.evictLocked(n)
}

func (b *MemoryBudget) evictLocked(n int64) {
	type candidate struct {
		Receiver
		bytes int64
	}
	var candidates []candidate
	var total int64
	for _, r := range b.receivers.list() {
		if held := r.UnreservedBytes(); held > 0 {
			candidates = append(candidates, candidate{r, held})
			total += held
		}
	}
	slices.SortFunc(candidates, func(x, y candidate) int { return cmp.Compare(y.bytes, x.bytes) })
	n = min(n, total-b.transitBytes())
	if n <= 0 {
		b.receivers.foundNoneAt = time.Now()
		return
	}
	// Free a little more, so that the next frame does not repeat the search.
	n += b.transitBytes() / 2
	for _, c := range candidates {
		if n <= 0 {
			return
		}
		n -= c.bytes
		if c.Evict() && b.OnEvict != nil {
			b.OnEvict(c.bytes)
		}
	}
}

// A BufferLocker is a transport whose receive buffer the kernel enlarges.
type BufferLocker interface {
	// LockBuffer stops or resumes the growth. The buffer never shrinks.
	LockBuffer(lock bool)
}

// limitTransportBuffer keeps the socket's buffer from growing while windows
// shrink. If many streams use their credit faster than the proxy can decrypt, their
// data waits there, where evicting a stream does not free it.
func (c *Conn) limitTransportBuffer() {
	b := c.opts.Budget
	lock := b.shouldShrinkWindows()
	if c.reader.bufferLocked { // each unlocking enlarges the buffer, so it must be rare
		lock = b.nearlyFull.Load() || b.queuedBytes.Load() > b.limit.Load()/4
	}
	if lock == c.reader.bufferLocked {
		return
	}
	c.reader.bufferLocked = lock
	if t, ok := c.transport.(BufferLocker); ok {
		t.LockBuffer(lock)
	}
}
