package wasm

import (
	"sync/atomic"
	"time"
)

// An instanceLock is a mutex that supports a timeout. An uncontended lock costs
// a few nanoseconds, compared with fifty for a channel.
type instanceLock struct {
	holderAndWaiterCount atomic.Int32 // the holder plus the waiters
	// passLockToWaiter passes the lock from its holder to one waiter. It has
	// capacity 1.
	passLockToWaiter    chan struct{}
	timesPassedToWaiter atomic.Uint64 // number of handoffs so far
}

// newHeldLock returns a lock that the caller already holds.
func newHeldLock() *instanceLock {
	g := &instanceLock{passLockToWaiter: make(chan struct{}, 1)}
	g.holderAndWaiterCount.Store(1)
	return g
}

// tryLock acquires the lock if it is free, and reports whether it did.
func (g *instanceLock) tryLock() bool { return g.holderAndWaiterCount.CompareAndSwap(0, 1) }

func (g *instanceLock) lock() {
	if g.holderAndWaiterCount.Add(1) > 1 {
		<-g.passLockToWaiter
	}
}

// lockWithin acquires the lock and returns true. It returns false without the
// lock if one holder keeps the lock for the whole given duration.
func (g *instanceLock) lockWithin(limit time.Duration) bool {
	if g.holderAndWaiterCount.Add(1) == 1 {
		return true
	}
	for stuck := false; !stuck; {
		before := g.timesPassedToWaiter.Load()
		select {
		case <-g.passLockToWaiter:
			return true
		case <-time.After(limit):
			stuck = g.timesPassedToWaiter.Load() == before
		}
	}
	for n := g.holderAndWaiterCount.Load(); n > 1; n = g.holderAndWaiterCount.Load() {
		if g.holderAndWaiterCount.CompareAndSwap(n, n-1) {
			return false
		}
	}
	<-g.passLockToWaiter // the holder has just handed us the lock
	return true
}

func (g *instanceLock) unlock() {
	if g.holderAndWaiterCount.Add(-1) > 0 {
		g.timesPassedToWaiter.Add(1)
		g.passLockToWaiter <- struct{}{}
	}
}
