package wasm

import (
	"sync/atomic"
	"time"
)

// An instanceLock is a mutex that supports a timeout. An uncontended lock costs
// a few nanoseconds, compared with fifty for a channel.
type instanceLock struct {
	contenders atomic.Int32 // the holder plus the waiters
	// handoffChan passes the lock from its holder to one waiter. It has
	// capacity 1.
	handoffChan  chan struct{}
	handoffCount atomic.Uint64
}

// newAlreadyAcquiredLock returns a lock that the caller already holds.
func newAlreadyAcquiredLock() *instanceLock {
	g := &instanceLock{handoffChan: make(chan struct{}, 1)}
	g.contenders.Store(1)
	return g
}

// tryLock acquires the lock if it is free, and reports whether it did.
func (g *instanceLock) tryLock() bool { return g.contenders.CompareAndSwap(0, 1) }

func (g *instanceLock) lock() {
	if g.contenders.Add(1) > 1 {
		<-g.handoffChan
	}
}

// lockWithin acquires the lock and returns true. It returns false without the
// lock if one holder keeps the lock for the whole given duration.
func (g *instanceLock) lockWithin(limit time.Duration) bool {
	if g.contenders.Add(1) == 1 {
		return true
	}
	for stuck := false; !stuck; {
		before := g.handoffCount.Load()
		select {
		case <-g.handoffChan:
			return true
		case <-time.After(limit):
			stuck = g.handoffCount.Load() == before
		}
	}
	for n := g.contenders.Load(); n > 1; n = g.contenders.Load() {
		if g.contenders.CompareAndSwap(n, n-1) {
			return false
		}
	}
	<-g.handoffChan // the holder has just handed us the lock
	return true
}

func (g *instanceLock) unlock() {
	if g.contenders.Add(-1) > 0 {
		g.handoffCount.Add(1)
		g.handoffChan <- struct{}{}
	}
}
