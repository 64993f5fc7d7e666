package memory

import (
	"log/slog"
	"runtime"
	"runtime/debug"
	"sync"
	"time"
)

// A Reclaimer runs the garbage collector and returns memory to the operating
// system after a lot of it has become free: when a large configuration has been
// compiled, or when many tunnels have gone idle or been closed. An idle Go
// process would otherwise collect only every two minutes, and keep decoded
// protobufs and goroutine stacks until then. The Reclaimer also releases the
// executable's pages; see releaseBinaryPages.
type FreeMemoryReleaser struct {
	Log *slog.Logger

	mu                      sync.Mutex
	idleOrClosedTunnelCount int // parked or closed since the last release
	lastReleaseAt           time.Time
	lastReleaseDuration     time.Duration
	releaseScheduled        bool
	firstConfigLoaded       bool // a configuration has been loaded before

	largeConfigUpdateCount int  // excludes the first configuration
	gcScheduled            bool // a collection after an update is pending
}

const (
	// idleTunnelsBeforeMemoryRelease is the number of parked tunnels that
	// triggers a release. Their stacks add up to several megabytes, which
	// justifies a collection of a few milliseconds on one core.
	idleTunnelsBeforeMemoryRelease = 500
	// The time between two releases is releaseDelayToDurationRatio times the
	// duration of the last one, but at most maxReleaseDelay. This limits the
	// cost under a fluctuating load. With 10,000 tunnels, the delay is one or
	// two seconds.
	releaseDelayToDurationRatio = 20
	maxReleaseDelay             = 10 * time.Second
	// minReleaseDelay leaves time for related events to follow the first one,
	// such as more tunnels parking or the next part of a configuration.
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

// RecordIdleOrClosedTunnels records that n tunnels have closed, or have
// released their goroutines because they are idle. After enough such tunnels,
// it schedules the return of free memory to the operating system.
func (g *FreeMemoryReleaser) NotifyTunnelsIdleOrClosed(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.idleOrClosedTunnelCount += n; g.idleOrClosedTunnelCount >= idleTunnelsBeforeMemoryRelease {
		g.scheduleFreeOSMemoryLocked()
	}
}

// RecordConfigLoad records that a configuration became active, with its compile
// time and the size of the received resources in bytes. A large or slow update
// schedules a garbage collection. After the first configuration, free memory is
// always returned to the operating system, because the process has just
// started.
func (g *FreeMemoryReleaser) NotifyConfigApplied(compileTime time.Duration, bytes int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.firstConfigLoaded {
		g.firstConfigLoaded = true
		g.scheduleFreeOSMemoryLocked()
	} else if compileTime >= slowCompileThreshold || bytes >= largeUpdateThresholdBytes {
		g.scheduleGCLocked()
	}
}

// scheduleGCLocked schedules a garbage collection shortly after a large or slow
// configuration update, so that it does not run during the next update. Memory
// is returned to the operating system only if no other such update follows
// within maxReleaseDelay, because that update would have to allocate it again.
// The caller must hold g.mu.
func (g *FreeMemoryReleaser) scheduleGCLocked() {
	if !g.gcScheduled {
		g.gcScheduled = true
		time.AfterFunc(postUpdateGCDelay, func() {
			runtime.GC()
			g.mu.Lock()
			g.gcScheduled = false
			g.mu.Unlock()
		})
	}
	g.largeConfigUpdateCount++
	n := g.largeConfigUpdateCount
	time.AfterFunc(maxReleaseDelay, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.largeConfigUpdateCount == n {
			g.scheduleFreeOSMemoryLocked()
		}
	})
}

// scheduleReleaseLocked arranges for free memory to be returned to the
// operating system soon. The caller must hold g.mu.
func (g *FreeMemoryReleaser) scheduleFreeOSMemoryLocked() {
	if g.releaseScheduled {
		return
	}
	g.releaseScheduled = true
	pause := min(releaseDelayToDurationRatio*g.lastReleaseDuration, maxReleaseDelay)
	time.AfterFunc(max(minReleaseDelay, pause-time.Since(g.lastReleaseAt)), func() {
		g.mu.Lock()
		began := time.Now()
		g.idleOrClosedTunnelCount, g.lastReleaseAt, g.releaseScheduled = 0, began, false
		g.mu.Unlock()
		debug.FreeOSMemory()
		g.mu.Lock()
		g.lastReleaseDuration = time.Since(began)
		g.mu.Unlock()
		if err := dropResidentExecutablePages(); err != nil {
			g.Log.Info("could not release the binary's unused pages; memory usage will be about 30 MB higher",
				"error", err)
		}
	})
}
