package memory

import (
	"log/slog"
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

// GC collects garbage and gives memory back to the system when much of it has become free at once: when a large configuration
// has been compiled, and when many tunnels have gone idle, or their clients have left. Without it an idle process would do so every two minutes only, and keep
// decoded protobufs and goroutines' stacks until then. The pages of the binary go too; see releaseBinary.
type Reclaimer struct {
	Log *slog.Logger

	mu                  sync.Mutex
	parkedTunnels       int // tunnels parked, or gone, since the last time
	lastReleaseAt       time.Time
	lastReleaseDuration time.Duration // the last time
	releaseScheduled    bool
	configLoaded        bool // a configuration has been loaded once

	heavyUpdates int  // heavy ones, after the first
	gcScheduled  bool // their garbage, soon
}

const (
	// manyIdle goroutines are some megabytes of stacks: worth a collection, which takes a few milliseconds of one core.
	parkedTunnelThreshold = 500
	// Twenty times as long as the last time took passes in between, though not more than longestPause: so a load that comes and goes does not pay for it all the
	// time. With 10,000 tunnels that is a second or two.
	releaseDelayFactor = 20
	maxReleaseDelay    = 10 * time.Second
	// shortestPause leaves time for what follows the first event: more tunnels that park, the next part of a configuration.
	minReleaseDelay = time.Second
	// heavyCompile is the time of a compilation that left enough garbage behind: tens of megabytes.
	heavyCompileTime = 100 * time.Millisecond
	// heavyUpdate is the size of resources whose reception did, though little of them had to be compiled: one service more among
	// thousands.
	heavyUpdateBytes = 8 << 20
	// collectDelay is shorter than what passes between most pushes, and long enough for requests that have waited for this one.
	collectDelay = 200 * time.Millisecond
)

// Parked notes that n tunnels have given their goroutines back, or are gone.
func (g *Reclaimer) RecordParked(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.parkedTunnels += n; g.parkedTunnels >= parkedTunnelThreshold {
		g.scheduleReleaseLocked()
	}
}

// Loaded notes that a configuration has come into force whose compilation took so long, after so many bytes of resources. The first
// always counts: the process has started just now.
func (g *Reclaimer) RecordConfigLoad(took time.Duration, bytes int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.configLoaded {
		g.configLoaded = true
		g.scheduleReleaseLocked()
	} else if took >= heavyCompileTime || bytes >= heavyUpdateBytes {
		g.scheduleCollectLocked()
	}
}

// collect has the garbage of a heavy update collected at once, so that it is not done in the middle of the next one. The memory is given
// back when no other has come for a while: the next one would have to ask the system for as much. It is called with the lock held.
func (g *Reclaimer) scheduleCollectLocked() {
	if !g.gcScheduled {
		g.gcScheduled = true
		time.AfterFunc(collectDelay, func() {
			runtime.GC()
			g.mu.Lock()
			g.gcScheduled = false
			g.mu.Unlock()
		})
	}
	g.heavyUpdates++
	n := g.heavyUpdates
	time.AfterFunc(maxReleaseDelay, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.heavyUpdates == n {
			g.scheduleReleaseLocked()
		}
	})
}

// release gives memory back soon. It is called with the lock held.
func (g *Reclaimer) scheduleReleaseLocked() {
	if g.releaseScheduled {
		return
	}
	g.releaseScheduled = true
	pause := min(releaseDelayFactor*g.lastReleaseDuration, maxReleaseDelay)
	time.AfterFunc(max(minReleaseDelay, pause-time.Since(g.lastReleaseAt)), func() {
		g.mu.Lock()
		began := time.Now()
		g.parkedTunnels, g.lastReleaseAt, g.releaseScheduled = 0, began, false
		g.mu.Unlock()
		debug.FreeOSMemory()
		g.mu.Lock()
		g.lastReleaseDuration = time.Since(began)
		g.mu.Unlock()
		if err := releaseBinaryPages(); err != nil {
			g.Log.Info("could not release the binary's unused pages; memory usage will be about 30 MB higher",
				"error", err)
		}
	})
}
