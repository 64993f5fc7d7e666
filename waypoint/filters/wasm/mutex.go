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
	l := &instanceLock{handoffChan: make(chan struct{}, 1)}
	l.contenders.Store(1)
	return l
}

// tryLock acquires the lock if it is free, and reports whether it did.
func (l *instanceLock) tryLock() bool { return l.contenders.CompareAndSwap(0, 1) }

func (l *instanceLock) lock() {
	if l.contenders.Add(1) > 1 {
		<-l.handoffChan
	}
}

// lockWithin acquires the lock and returns true. It returns false without the
// lock if one holder keeps the lock for the whole given duration.
func (l *instanceLock) lockWithin(limit time.Duration) bool {
	if l.contenders.Add(1) == 1 {
		return true
	}
	for stuck := false; !stuck; {
		before := l.handoffCount.Load()
		select {
		case <-l.handoffChan:
			return true
		case <-time.After(limit):
			stuck = l.handoffCount.Load() == before
		}
	}
	for n := l.contenders.Load(); n > 1; n = l.contenders.Load() {
		if l.contenders.CompareAndSwap(n, n-1) {
			return false
		}
	}
	<-l.handoffChan // the holder has just handed us the lock
	return true
}

func (l *instanceLock) unlock() {
	if l.contenders.Add(-1) > 0 {
		l.handoffCount.Add(1)
		l.handoffChan <- struct{}{}
	}
}
