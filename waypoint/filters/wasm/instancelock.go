package wasm

import (
	"sync/atomic"
	"time"
)

// gate lets one in at a time. While nobody waits it costs a few nanoseconds, where a channel takes fifty.
type instanceLock struct {
	contenders   atomic.Int32  // who is inside, and who waits
	handoff      chan struct{} // who leaves gives the place to one who waits; has room for one
	handoffCount atomic.Uint64 // how often that has happened
}

// shut returns a gate with the caller inside.
func newHeldLock() *instanceLock {
	g := &instanceLock{handoff: make(chan struct{}, 1)}
	g.contenders.Store(1)
	return g
}

// try enters if nobody is inside.
func (g *instanceLock) tryLock() bool { return g.contenders.CompareAndSwap(0, 1) }

func (g *instanceLock) lock() {
	if g.contenders.Add(1) > 1 {
		<-g.handoff
	}
}

// within is enter that gives up when somebody has been inside for all of limit.
func (g *instanceLock) lockWithin(limit time.Duration) bool {
	if g.contenders.Add(1) == 1 {
		return true
	}
	for stuck := false; !stuck; {
		before := g.handoffCount.Load()
		select {
		case <-g.handoff:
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
	<-g.handoff // nobody else has been left: the place is ours
	return true
}

func (g *instanceLock) unlock() {
	if g.contenders.Add(-1) > 0 {
		g.handoffCount.Add(1)
		g.handoff <- struct{}{}
	}
}
