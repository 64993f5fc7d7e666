package filter

import "sync"

// A MemoryBudget limits the memory that all requests together hold. Its methods
// are safe for concurrent use.
type MemoryBudget interface {
	// TryReserve reserves n bytes and reports whether they were available.
	TryReserve(n int64) bool
	// Release returns bytes that TryReserve has reserved.
	Release(n int64)
}

// A ProcessBudget is the [MemoryBudget] that all filters share.
type ProcessBudget interface {
	MemoryBudget
	// MaxReservableBytes returns the limit on the sum of all reservations.
	MaxReservableBytes() int64
}

// UnlimitedBudget is a [ProcessBudget] that grants every reservation.
type UnlimitedBudget struct{}

// TryReserve returns true.
func (UnlimitedBudget) TryReserve(int64) bool { return true }

// Release does nothing.
func (UnlimitedBudget) Release(int64) {}

// MaxReservableBytes returns the value for a proxy without a memory limit,
// because filters derive their own limits from it.
func (UnlimitedBudget) MaxReservableBytes() int64 { return 128 << 20 }

// exemptBufferBytes is how many bytes each filter buffer may hold before it
// counts against the memory limit that all requests share. The amount covers
// one read of a streamed body. Streaming filters therefore keep working when
// other filters have used up the limit. The total stays bounded because load
// shedding limits the number of requests.
const exemptBufferBytes = 32 << 10

// A MemoryReservation tracks the size of one buffer that a filter uses during a
// request. The size counts against the [MemoryBudget], which is the memory
// limit shared by all requests. A MemoryReservation is safe for concurrent use,
// including by the goroutines that forward bodies.
type MemoryReservation struct {
	budget MemoryBudget

	mu        sync.Mutex
	sizeBytes int
	closed    bool
}

// NewReservation returns an empty reservation of memory from the budget b. The
// caller must close it. Filters use [Callbacks.NewReservation] instead.
func NewReservation(b MemoryBudget) *MemoryReservation { return &MemoryReservation{budget: b} }

// Resize sets the size of the reservation to n bytes. It returns false and
// keeps the previous size if the budget is exhausted.
func (r *MemoryReservation) Resize(n int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.trySetReservedBytes(n)
}

// Grow is like Resize, but adds n bytes to the current size. n may be negative.
func (r *MemoryReservation) Grow(n int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.trySetReservedBytes(r.sizeBytes + n)
}

func (r *MemoryReservation) trySetReservedBytes(n int) bool {
	more := int64(max(n, exemptBufferBytes) - max(r.sizeBytes, exemptBufferBytes))
	if more > 0 && (r.closed || !r.budget.TryReserve(more)) {
		return false
	}
	if more < 0 {
		r.budget.Release(-more)
	}
	r.sizeBytes = n
	return true
}

// Close releases the reservation. A closed reservation cannot reserve more of
// the budget.
func (r *MemoryReservation) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.trySetReservedBytes(0)
	r.closed = true
}
