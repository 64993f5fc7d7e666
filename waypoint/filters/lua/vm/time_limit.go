package vm

import (
	"runtime"
	"sync/atomic"
	"time"
)

const (
	// tickInterval is the time between two checks of a running task's CPU time.
	// Most tasks end before the first, and never read a clock.
	tickInterval = 10 * time.Millisecond
	// waitCost is the CPU time that each wait of a task counts as. Without it,
	// an endless loop of HTTP calls could go unmeasured.
	waitCost = 500 * time.Microsecond
)

// A stopwatch measures the CPU time of a state's running task. Elapsed time
// would not do: on a busy or throttled pod, it would abort healthy scripts.
//
// The kernel counts CPU time per thread, so the task's goroutine is locked to
// its thread from the first tick until the task ends or waits.
type stopwatch struct {
	// OnTick, if non-nil, is called periodically by a long-running task, with
	// the CPU time that it has used since it last started or waited, and the
	// time that it had left then. OnTick may block or call [AbortScript].
	OnTick func(used, limit time.Duration)

	tick          atomic.Bool // false only while timer is pending
	timer         *time.Timer
	remainingTime time.Duration // as of the start of the measurement
	measuring     bool
	startCPUTime  time.Duration
}

// CheckTime aborts the script if it has exceeded its limit of CPU time. The
// interpreter calls it for each instruction. A Go function must call it in any
// loop that can take more than linear time in the size of its arguments.
func (s *State) CheckTime() {
	if s.tick.Load() {
		s.handleTick()
	}
}

// AddTime raises the running task's limit of CPU time by d.
func (s *State) AddTime(d time.Duration) { s.remainingTime += d }

func (s *State) handleTick() {
	if s.runningThread == nil {
		return
	}
	s.tick.Store(false)
	if s.timer == nil {
		s.timer = time.AfterFunc(tickInterval, func() { s.tick.Store(true) })
	} else {
		s.timer.Reset(tickInterval)
	}
	if !s.measuring {
		runtime.LockOSThread()
		s.startCPUTime = threadCPUTime()
		s.measuring = true
		return
	}
	used := threadCPUTime() - s.startCPUTime
	if used > s.remainingTime {
		AbortScript(ErrTimeLimit)
	}
	if s.OnTick != nil {
		s.OnTick(used, s.remainingTime)
	}
}

// stopMeasuring ends the measurement, if there is one, and returns its result.
func (s *stopwatch) stopMeasuring() time.Duration {
	if !s.measuring {
		return 0
	}
	defer runtime.UnlockOSThread()
	s.measuring = false
	return threadCPUTime() - s.startCPUTime
}
