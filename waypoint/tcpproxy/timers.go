package tcpproxy

import (
	"sync"
	"time"
)

// A timerGroup runs the callbacks of its timers one at a time.
type timerGroup struct {
	mu      sync.Mutex
	timers  []*time.Timer
	stopped bool
}

// start calls f after the delay d, and again after each delay that f returns. A
// delay that is not positive means never.
func (g *timerGroup) start(d time.Duration, f func() time.Duration) {
	if d <= 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	i := len(g.timers)
	g.timers = append(g.timers, time.AfterFunc(d, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.stopped {
			return
		}
		if next := f(); next > 0 {
			g.timers[i].Reset(next)
		}
	}))
}

// stop stops all timers, and waits for a callback that is running.
func (g *timerGroup) stop() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stopped = true
	for _, t := range g.timers {
		t.Stop()
	}
}
