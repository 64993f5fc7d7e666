package lua

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/monotime"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

// A call holds its Lua state until it ends or waits, because scripts rely on
// nothing else changing their global variables meanwhile. A call that computes
// for long is declared slow, with these effects:
//
//   - New requests use another state instead of waiting for it.
//   - Slow calls take turns on all but one of the CPUs, in order of arrival.
//   - One state is never given to a slow call. If the script is running away, a
//     call that becomes slow in that state is aborted.

const (
	// slowCallTime is the CPU time after which a call is slow. Shorter calls
	// wait for each other, as on one of Envoy's workers.
	slowCallTime = 500 * time.Millisecond
	// furtherSlowCallTime replaces slowCallTime while another call of the script
	// is slow, so that a burst of slow calls does not add up to a long delay.
	furtherSlowCallTime = 30 * time.Millisecond
	// spareStates is the number of additional states that a script may have
	// while it has slow calls. Each slow call holds memory, so there are few.
	spareStates = 8
	// runawayPeriod is how long a script counts as running away after one of its
	// calls has used half of its time limit.
	runawayPeriod = 10 * time.Second
)

// errTooManySlowCalls aborts a call so that the script's other requests can run.
var errTooManySlowCalls = errors.New("too many calls of the script are running for a long time")

// slowCalls tracks the slow calls of one script.
type slowCalls struct {
	count atomic.Int32
	cpus  chan struct{} // has an element for each slow call that is running
	// runawayUntil is the end of the runawayPeriod, as a result of [monotime.Nanos].
	runawayUntil atomic.Int64
}

// A stateLock is the lock of a Lua state. A slow call holds it without holding
// mu, so that waiting requests wake up and can choose another state.
type stateLock struct {
	script *loadedScript
	mu     sync.Mutex
	// slowCallDone is non-nil while a slow call holds the lock. Only the holder
	// writes it, with mu held.
	slowCallDone chan struct{}
}

// lockUnlessSlow acquires the lock and returns nil, unless a slow call holds it.
// It then returns a channel that is closed when that call releases the lock.
func (l *stateLock) lockUnlessSlow() <-chan struct{} {
	l.mu.Lock()
	done := l.slowCallDone
	if done != nil {
		l.mu.Unlock()
	}
	return done
}

func (l *stateLock) Lock() {
	for done := l.lockUnlessSlow(); done != nil; done = l.lockUnlessSlow() {
		<-done
	}
}

func (l *stateLock) Unlock() {
	if l.slowCallDone != nil {
		<-l.script.slowCalls.cpus
		l.mu.Lock()
		close(l.slowCallDone)
		l.slowCallDone = nil
		if l.script.slowCalls.count.Add(-1) == 0 {
			time.AfterFunc(time.Second, l.script.retireSpareStates) // requests may be on their way to one
		}
	}
	l.mu.Unlock()
}

// onTick is called by the holder of the lock, with its CPU time and limit.
func (l *stateLock) onTick(used, limit time.Duration) {
	slow := &l.script.slowCalls
	if used > limit/2 {
		slow.runawayUntil.Store(monotime.Nanos() + int64(runawayPeriod))
	}
	others := slow.count.Load()
	if l.slowCallDone != nil || used < furtherSlowCallTime || (others == 0 && used < slowCallTime) {
		return
	}
	if int(others) == len(l.script.luaStates)-1 {
		if monotime.Nanos() < slow.runawayUntil.Load() {
			vm.AbortScript(errTooManySlowCalls)
		}
		return
	}
	if slow.count.CompareAndSwap(others, others+1) {
		l.slowCallDone = make(chan struct{})
		l.mu.Unlock()
		slow.cpus <- struct{}{}
	}
}

// retireSpareStates releases the spare states unless a call is slow.
func (ls *loadedScript) retireSpareStates() {
	for i := ls.boundStates(); i < len(ls.luaStates) && ls.slowCalls.count.Load() == 0; i++ {
		if s := ls.luaStates[i].state.Load(); s != nil {
			s.Lock()
			s.closing = true
			s.freeIfUnused()
			s.Unlock()
		}
	}
}
