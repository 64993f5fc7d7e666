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
	closed                 bool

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

// NoteReleased notes that n more tunnels have freed most of their memory,
// because they closed or became idle. When the total reaches
// releaseAfterTunnels, it schedules a return of free memory to the operating
// system.
//
// A negative n stands for idle tunnels that have become active. Under light
// load, a tunnel is suspended after each request. That frees nothing on balance,
// and must not cause a collection every few seconds.
func (r *Releaser) NoteReleased(n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.freedTunnels = max(r.freedTunnels+n, 0)
	if r.freedTunnels >= releaseAfterTunnels {
		r.scheduleReleaseLocked()
	}
}

// OnXDSConfigApplied notes that a new xDS configuration is active, so that the
// garbage from compiling it can be freed. bytes is the size of the received
// resources.
//
// After the first configuration, it schedules a return of free memory to the
// operating system. After a later one, it schedules a garbage collection only
// if the update was large or slow to compile.
func (r *Releaser) OnXDSConfigApplied(compileTime time.Duration, bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.firstConfigLoaded {
		r.firstConfigLoaded = true
		r.scheduleReleaseLocked()
	} else if compileTime >= slowCompileThreshold || bytes >= largeUpdateThresholdBytes {
		r.scheduleGCLocked()
	}
}

// scheduleGCLocked schedules a garbage collection for shortly after a large or
// slow configuration update. Collecting then avoids a collection in the middle
// of the next update.
//
// The freed memory is returned to the operating system only if no other large
// update arrives within maxReleaseDelay. Another update would just have to
// allocate it again. The caller must hold r.mu.
func (r *Releaser) scheduleGCLocked() {
	if !r.gcScheduled {
		r.gcScheduled = true
		r.after(postUpdateGCDelay, func() {
			runtime.GC()
			r.mu.Lock()
			r.gcScheduled = false
			r.mu.Unlock()
		})
	}
	r.largeUpdates++
	n := r.largeUpdates
	r.after(maxReleaseDelay, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.largeUpdates == n {
			r.scheduleReleaseLocked()
		}
	})
}

// scheduleReleaseLocked arranges for free memory to be returned to the
// operating system soon. The caller must hold r.mu.
func (r *Releaser) scheduleReleaseLocked() {
	if r.releaseScheduled {
		return
	}
	r.releaseScheduled = true
	pause := min(releaseDelayToDurationRatio*r.timeSpentInLastRelease, maxReleaseDelay)
	r.after(max(minReleaseDelay, pause-time.Since(r.lastReleaseAt)), func() {
		r.mu.Lock()
		began := time.Now()
		r.freedTunnels = 0
		r.lastReleaseAt = began
		r.releaseScheduled = false
		r.mu.Unlock()
		debug.FreeOSMemory()
		r.mu.Lock()
		r.timeSpentInLastRelease = time.Since(began)
		r.mu.Unlock()
	})
}

// after calls f in its own goroutine after delay, unless r is closed by then.
func (r *Releaser) after(delay time.Duration, f func()) {
	time.AfterFunc(delay, func() {
		r.mu.Lock()
		closed := r.closed
		r.mu.Unlock()
		if !closed {
			f()
		}
	})
}

// Close cancels pending garbage collections and prevents new ones. They affect the
// whole process, which may outlive the proxy.
func (r *Releaser) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
}
