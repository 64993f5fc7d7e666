package wasm

import (
	"sync/atomic"
	"time"
)

// gate lets one in at a time. While nobody waits it costs a few nanoseconds, where a channel takes fifty.
type gate struct {
	all   atomic.Int32  // who is inside, and who waits
	next  chan struct{} // who leaves gives the place to one who waits; has room for one
	given atomic.Uint64 // how often that has happened
}

// shut returns a gate with the caller inside.
func shut() *gate {
	g := &gate{next: make(chan struct{}, 1)}
	g.all.Store(1)
	return g
}

// try enters if nobody is inside.
func (g *gate) try() bool { return g.all.CompareAndSwap(0, 1) }

func (g *gate) enter() {
	if g.all.Add(1) > 1 {
		<-g.next
	}
}

// within is enter that gives up when somebody has been inside for all of limit.
func (g *gate) within(limit time.Duration) bool {
	if g.all.Add(1) == 1 {
		return true
	}
	for stuck := false; !stuck; {
		before := g.given.Load()
		select {
		case <-g.next:
			return true
		case <-time.After(limit):
			stuck = g.given.Load() == before
		}
	}
	for n := g.all.Load(); n > 1; n = g.all.Load() {
		if g.all.CompareAndSwap(n, n-1) {
			return false
		}
	}
	<-g.next // nobody else has been left: the place is ours
	return true
}

func (g *gate) leave() {
	if g.all.Add(-1) > 0 {
		g.given.Add(1)
		g.next <- struct{}{}
	}
}
