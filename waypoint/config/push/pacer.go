package push

import (
	"runtime"
	"sync"
	"time"
)

const (
	// updateSlice is how long an update runs between pauses. It is longer than
	// updatePause, so pauses less than double the update's duration.
	updateSlice = 1500 * time.Microsecond
	// updatePause is the shortest time for which Go's poller sleeps.
	updatePause = time.Millisecond
	// updateGap is the time without a call after which a [Pacer] assumes that
	// the work has stopped, and that requests had their turn.
	updateGap = 5 * time.Millisecond
)

// A Pacer makes configuration updates share a single thread with the requests.
// While that thread is busy, Go polls the network only every 10 ms. Receiving and
// comparing the listener of 1,000 Services takes longer than that, even if only
// one policy has changed.
//
// A Pacer does nothing until it is started. It is safe for concurrent use.
type Pacer struct {
	mu       sync.Mutex
	started  bool
	lastCall time.Time
	resumed  time.Time
	// credit is the time worked minus the time paused. In a saturated proxy, a
	// pause lasts until every waiting request has run, and leaves it negative.
	credit time.Duration
}

// start enables pauses if the process has a single thread.
func (p *Pacer) start() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.started = runtime.GOMAXPROCS(0) == 1
}

// Yield pauses if the update has run for a while. The steps of an update call it
// at short intervals.
func (p *Pacer) Yield() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.started {
		return
	}
	now := time.Now()
	if elapsed := now.Sub(p.lastCall); elapsed < updateGap {
		p.credit += elapsed
	} else {
		p.credit = 0
		p.resumed = now
	}
	p.lastCall = now
	if now.Sub(p.resumed) < updateSlice || p.credit <= 0 {
		return
	}
	time.Sleep(updatePause)
	p.resumed = time.Now()
	p.lastCall = p.resumed
	p.credit -= p.resumed.Sub(now)
}
