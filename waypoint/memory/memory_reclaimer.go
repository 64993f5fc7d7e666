package memory

import (
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

// A Releaser runs the garbage collector and returns memory to the operating
// system after a lot of it has become free: when a large configuration has been
// compiled, or when many tunnels have gone idle or been closed. An idle Go
// process would otherwise collect only every two minutes, and keep decoded
// protobufs and goroutine stacks until then.
type Releaser struct {
	mu                     sync.Mutex
	freedTunnels           int // suspended or closed since the last release
	lastReleaseAt          time.Time
	timeSpentInLastRelease time.Duration
	releaseScheduled       bool
	firstConfigLoaded      bool // a configuration has been loaded before

	largeUpdates int  // excludes the first configuration
	gcScheduled  bool // a collection after an update is pending
}

const (
	// releaseAfterTunnels is the number of suspended tunnels that triggers a
	// release. Their stacks add up to several megabytes, which justifies a
	// collection of a few milliseconds on one core.
	releaseAfterTunnels = 500
	// The time between two releases is releaseDelayToDurationRatio times the
	// duration of the last one, but at most maxReleaseDelay. This limits the
	// cost under a fluctuating load. With 10,000 tunnels, the delay is one or
	// two seconds.
	releaseDelayToDurationRatio = 20
	maxReleaseDelay             = 10 * time.Second
	// minReleaseDelay leaves time for related events to follow the first one,
	// such as more tunnels being suspended or the next part of a configuration.
	minReleaseDelay = time.Second
	// slowCompileThreshold is the compile time from which a configuration
	// update leaves enough garbage, tens of megabytes, to justify a collection.
	slowCompileThreshold = 100 * time.Millisecond
	// largeUpdateThresholdBytes is the size of received xDS resources that
	// justifies a collection even if little had to be compiled, as when one
	// service is added to thousands.
	largeUpdateThresholdBytes = 8 << 20
	// postUpdateGCDelay is the delay before the collection that follows a heavy
	// update. It is shorter than the time between most pushes, and long enough
	// for requests that were waiting for the push to proceed.
	postUpdateGCDelay = 200 * time.Millisecond
)

// TunnelsReleased notes that n more tunnels have freed most of their memory,
// because they closed or became idle. When the total reaches
// releaseAfterTunnels, it schedules a return of free memory to the operating
// system.
func (g *Releaser) TunnelsReleased(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.freedTunnels += n; g.freedTunnels >= releaseAfterTunnels {
		g.scheduleReleaseLocked()
	}
}

// OnXDSConfigApplied notes that a new xDS configuration is active, so that the
// garbage from compiling it can be freed. The argument bytes is the size of the
// received resources.
//
// After the first configuration, it schedules a return of free memory to the
// operating system. After a later one, it schedules a garbage collection only
// if the update was large or slow to compile.
func (g *Releaser) OnXDSConfigApplied(compileTime time.Duration, bytes int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.firstConfigLoaded {
		g.firstConfigLoaded = true
		g.scheduleReleaseLocked()
	} else if compileTime >= slowCompileThreshold || bytes >= largeUpdateThresholdBytes {
		g.scheduleGCLocked()
	}
}

// scheduleGCLocked schedules a garbage collection for shortly after a large or
// slow configuration update. Collecting then avoids a collection in the middle
// of the next update.
//
// The freed memory is returned to the operating system only if no other large
// update arrives within maxReleaseDelay. Another update would just have to
// allocate it again. The caller must hold g.mu.
func (g *Releaser) scheduleGCLocked() {
	if !g.gcScheduled {
		g.gcScheduled = true
		time.AfterFunc(postUpdateGCDelay, func() {
			runtime.GC()
			g.mu.Lock()
			g.gcScheduled = false
			g.mu.Unlock()
		})
	}
	g.largeUpdates++
	n := g.largeUpdates
	time.AfterFunc(maxReleaseDelay, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.largeUpdates == n {
			g.scheduleReleaseLocked()
		}
	})
}

// scheduleReleaseLocked arranges for free memory to be returned to the
// operating system soon. The caller must hold g.mu.
func (g *Releaser) scheduleReleaseLocked() {
	if g.releaseScheduled {
		return
	}
	g.releaseScheduled = true
	pause := min(releaseDelayToDurationRatio*g.timeSpentInLastRelease, maxReleaseDelay)
	time.AfterFunc(max(minReleaseDelay, pause-time.Since(g.lastReleaseAt)), func() {
		g.mu.Lock()
		began := time.Now()
		g.freedTunnels, g.lastReleaseAt, g.releaseScheduled = 0, began, false
		g.mu.Unlock()
		debug.FreeOSMemory()
		g.mu.Lock()
		g.timeSpentInLastRelease = time.Since(began)
		g.mu.Unlock()
	})
}
