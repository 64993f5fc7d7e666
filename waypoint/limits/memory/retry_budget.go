package memory

import (
	"maps"
	"slices"
	"sync"
)

// A RetryBudget limits the memory of request bodies that are kept only in case
// of a retry. A client may hold as much as remains free, so it always leaves
// the others as much as it uses.
//
// A RetryBudget is safe for concurrent use. A nil *RetryBudget has no limit.
type RetryBudget struct {
	mu       sync.Mutex
	limit    int64
	used     int64
	byClient map[string]int64 // only clients that hold some
	bodies   map[KeptBody]struct{}
}

// A KeptBody is a request body that can return its part of a [RetryBudget].
type KeptBody interface {
	// Abandon frees the body, unless a retry is about to use it.
	Abandon()
}

// NewRetryBudget returns a RetryBudget of limit bytes.
func NewRetryBudget(limit int64) *RetryBudget {
	return &RetryBudget{limit: limit, byClient: map[string]int64{}, bodies: map[KeptBody]struct{}{}}
}

// TryReserve reserves n bytes for the client with the given identity. It
// returns false if the client would then hold more than remains free.
func (b *RetryBudget) TryReserve(client string, n int64) bool {
	if b == nil || n == 0 {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	own := b.byClient[client] + n
	if own > b.limit-b.used-n {
		return false
	}
	b.byClient[client] = own
	b.used += n
	return true
}

// Release returns n bytes that the client has reserved.
func (b *RetryBudget) Release(client string, n int64) {
	if b == nil || n == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used -= n
	b.byClient[client] -= n
	if b.byClient[client] == 0 {
		delete(b.byClient, client)
	}
}

// UsedBytes returns the number of bytes that are reserved. b must not be nil.
func (b *RetryBudget) UsedBytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

func (b *RetryBudget) setLimit(limit int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.limit = limit
}

// Track makes b abandon body when no memory is spare, until Untrack is called. A
// stalled upload would otherwise keep memory that new requests need.
func (b *RetryBudget) Track(body KeptBody) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.bodies[body] = struct{}{}
}

// Untrack undoes [RetryBudget.Track].
func (b *RetryBudget) Untrack(body KeptBody) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.bodies, body)
}

// reclaim abandons bodies until the rest are within the limit.
func (b *RetryBudget) reclaim() {
	b.mu.Lock()
	bodies := slices.Collect(maps.Keys(b.bodies))
	limit := b.limit
	b.mu.Unlock()
	for _, body := range bodies {
		if b.UsedBytes() <= limit {
			return
		}
		body.Abandon()
	}
}
