package vm

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"
)

// These errors abort a running Lua script. The script cannot catch them with
// pcall.
var (
	ErrTimeLimit    = errors.New("the script exceeded its limit of CPU time")
	ErrMemoryLimit  = errors.New("the script exceeded the available memory")
	ErrNestingLimit = errors.New("the script nested coroutines or library callbacks too deeply")
	ErrInternal     = errors.New("internal error in the Lua interpreter")
)

// An Error is a Lua error that a script raised or caused, or the reason why the
// interpreter aborted the script.
type Error struct {
	// AbortReason is the argument of AbortScript, or nil for an error that scripts
	// can catch.
	AbortReason error
	// IsUnsupportedFeature is true if the script used a feature of LuaJIT that
	// this interpreter does not provide.
	IsUnsupportedFeature bool

	value    Value
	position string // the position in the script at which the task was aborted
}

// Error returns the message. It is safe to call without the state's lock.
func (e *Error) Error() string {
	if e.AbortReason != nil {
		return e.position + e.AbortReason.Error()
	}
	if text, ok := e.value.CoerceToString(); ok {
		return text
	}
	return fmt.Sprintf("(error object is a %s value)", e.value.Kind())
}

// Unwrap returns e.AbortReason.
func (e *Error) Unwrap() error { return e.AbortReason }

// AbortScript stops the running Lua script with an error that the script cannot
// catch.
func AbortScript(reason error) { panic(&Error{AbortReason: reason}) }

// A State is one Lua interpreter with its own global variables. Go code runs
// Lua functions in it on top-level threads, also called tasks; see
// [State.NewRootThread]. Several such threads can be in progress, but only one
// runs at a time.
//
// A State is not safe for concurrent use. Hold its lock while you use the State
// or any of its values. Another thread can run only when the current one yields
// or calls [Thread.RunWithStateUnlocked].
type State struct {
	// Locker is the state's lock. It may be replaced before its first use.
	sync.Locker
	memoryUsageTracker
	stopwatch

	// Registry keeps alive the values that only the host refers to.
	Registry *Table
	// Print receives the output of print and io.write. It may be nil.
	Print func(t *Thread, text string)

	globals         *Table
	typeMetatables  [kindUpvalueCell]*Table
	metamethodNames [metaEventCount]Value
	oneByteStrings  [256]*luaString
	random          tausworthe

	// These fields belong to the task that is running.
	runningThread *Thread // nil if no task is running
	goStackDepth  int     // how many interpreter loops are on the Go stack

	openTopLevelThreads *Thread // the list of open tasks
	reusableRootThread  *Thread
	walkStack           []Value

	// lastConcatResult is the result of the last long concatenation, and
	// concatBuf is its backing memory. See [State.joinStrings].
	lastConcatResult *luaString
	concatBuf        []byte
}

// New returns a Lua interpreter with the standard library loaded. The
// interpreter's memory counts against budget, but only from the time that it
// first runs Lua code on a thread.
func New(budget Budget) *State {
	s := &State{Locker: new(sync.Mutex), memoryUsageTracker: memoryUsageTracker{budget: budget}}
	s.tick.Store(true) // the first check starts the timer
	s.random.seed(rand.Float64())
	s.globals, s.Registry = s.NewTable(0, 48), s.NewTable(0, 0)
	for mi := range metaEventCount {
		s.metamethodNames[mi] = s.String(mi.String())
	}
	s.openLibraries()
	return s
}

// Globals returns the table of global variables.
func (s *State) Globals() *Table { return s.globals }

// Close returns all memory that the Lua state has reserved to its [Budget]. All
// threads created with [State.NewRootThread] must already be closed.
func (s *State) Close() { s.setReserved(0) }

// NewRootThread returns a top-level Lua thread, on which Go code can run a Lua
// function by calling [Thread.Resume]. host is an arbitrary value that Go
// functions called from Lua can retrieve with [Thread.HostData]. The caller
// must close the thread with [State.CloseRootThread].
func (s *State) NewRootThread(host any) *Thread {
	t := s.reusableRootThread
	s.reusableRootThread = nil
	if t == nil {
		t = &Thread{State: s}
		t.rootThread = t
	}
	t.hostData = host
	t.status = statusSuspended
	t.nextRootThread = s.openTopLevelThreads
	if s.openTopLevelThreads != nil {
		s.openTopLevelThreads.previousRootThread = t
	}
	s.openTopLevelThreads = t
	return t
}

// HostData returns the Go value that was passed to [State.NewRootThread]. For a
// coroutine, it returns the value of the top-level thread that resumed the
// coroutine.
func (t *Thread) HostData() any { return t.rootThread.hostData }

// IsRootThread reports whether t is a top-level thread created by
// [State.NewRootThread] rather than a coroutine created by the script.
func (t *Thread) IsRootThread() bool { return t.rootThread == t }

// Resume runs the top-level Lua thread t until it yields, returns or fails, and
// reports whether it yielded. limit is the CPU time that the thread may use. A
// non-nil error is always an [*Error].
//
// The function push supplies the input. On the first call, it must push the Lua
// function to run and its arguments. On later calls, it must push the values
// that the pending yield returns.
func (t *Thread) Resume(limit time.Duration, push func(*Thread)) (yielded bool, _ error) {
	s := t.State
	s.remainingTime = limit
	s.goStackDepth = 0
	t.allocatedBytes -= s.totalAllocatedBytes
	err := t.resume(func() { push(t) })
	s.stopMeasuring()
	t.allocatedBytes += s.totalAllocatedBytes
	if err != nil {
		if err.AbortReason != nil && err.position == "" {
			err.position = t.errorPositionPrefix()
		}
		return false, err
	}
	return t.status == statusSuspended, nil
}

// RunWithStateUnlocked unlocks the Lua state while f runs, so that other Lua
// threads can use the state. f must not use the state or its values.
func (t *Thread) RunWithStateUnlocked(f func()) {
	s := t.State
	remaining, depth := s.remainingTime-s.stopMeasuring()-waitCost, s.goStackDepth
	if remaining < 0 {
		AbortScript(ErrTimeLimit)
	}
	t.rootThread.allocatedBytes += s.totalAllocatedBytes
	s.runningThread = nil
	s.Unlock()
	defer func() {
		s.Lock()
		s.runningThread = t
		s.remainingTime = remaining
		s.goStackDepth = depth
		t.rootThread.allocatedBytes -= s.totalAllocatedBytes
	}()
	f()
}

// CloseRootThread closes a thread that [State.NewRootThread] has created, and
// releases the memory that only this thread was using.
func (s *State) CloseRootThread(t *Thread) {
	if t.nextRootThread != nil {
		t.nextRootThread.previousRootThread = t.previousRootThread
	}
	if t.previousRootThread != nil {
		t.previousRootThread.nextRootThread = t.nextRootThread
	} else {
		s.openTopLevelThreads = t.nextRootThread
	}
	s.closedThreadBytes += t.allocatedBytes
	stack := t.stack
	frames := t.frames[:cap(t.frames)]
	reusable := !t.visibleToScript
	*t = Thread{State: s, rootThread: t, status: statusDead}
	if reusable && len(stack) <= 256 && len(frames) <= 32 {
		clear(stack)
		clear(frames)
		s.reusableRootThread = t
		t.frames = frames[:0]
		t.stack = stack
	}
	if s.closedThreadBytes > max(s.reachableBytes/4, maxBytesBeyondReservation) || s.reservedBytes == 0 {
		s.measureReachable()
		// If this fails, so does the next task that allocates.
		s.resizeMemoryReservation(s.reachableBytes)
	}
}
