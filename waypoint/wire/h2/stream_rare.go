package h2

import (
	"sync"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// rareReceiveState holds what an ordinary request never needs. It is separate
// because streams are most of the garbage that HTTP/2 requests make.
type rareReceiveState struct {
	queuedHeads []queuedHeaderBlock // returned after nextUnreadHeaders
	// headerLimitErr is set on a server if the request headers exceeded a
	// limit. ReadHead returns it together with the incomplete headers.
	headerLimitErr      *message.MalformedError
	reservedHeaderBytes int64 // budget for large headers or trailers

	undeliveredResetErr *message.ResetError // occurred before OnReset was called
	// resetCallbackReturned is closed when the onReset callback returns. It is
	// nil if the callback has not been called.
	resetCallbackReturned chan struct{}

	handlerSuspension idleHandlerState
}

// ensureRare returns r.rare, and allocates it if necessary. The caller must hold
// r.mu, unless no other goroutine knows the stream yet.
func (r *streamReceiveState) ensureRare() *rareReceiveState {
	if r.rare == nil {
		r.rare = new(rareReceiveState)
	}
	return r.rare
}

// readRare returns a copy of r.rare without allocating it, under the same rule.
func (r *streamReceiveState) readRare() rareReceiveState {
	if r.rare == nil {
		return rareReceiveState{}
	}
	return *r.rare
}

// A lazyCond is a [sync.Cond] that is allocated by its first waiter. Callers of
// all its methods must hold the same mutex.
type lazyCond struct{ cond *sync.Cond }

func (c *lazyCond) Wait(mu *sync.Mutex) {
	if c.cond == nil {
		c.cond = sync.NewCond(mu)
	}
	c.cond.Wait()
}

func (c *lazyCond) Signal() {
	if c.cond != nil {
		c.cond.Signal()
	}
}

func (c *lazyCond) Broadcast() {
	if c.cond != nil {
		c.cond.Broadcast()
	}
}
