package vm

import (
	"fmt"
)

// A Thread is a Lua call stack. It is either a task, which is a top-level
// thread started by Go code, or a coroutine created by the script. Go functions
// that Lua calls (see [NativeFunc]) receive the calling Thread as their
// argument.
type Thread struct {
	*State
	stack  []Value
	frames []frame
	// stackTop is the first free stack slot while a NativeFunc runs. After a
	// call or "..." with a variable number of results, it is the end of those
	// values.
	stackTop int
	// argBase and argCount locate the arguments of the running NativeFunc.
	argBase, argCount int

	rootThread *Thread // the task that last resumed this thread
	status     threadStatus
	// nativeDepth is the number of natives that are waiting in [Thread.Call].
	// The thread cannot yield while it is positive.
	nativeDepth int
	// yieldedValueCount is the number of values that the last yield left below
	// top.
	yieldedValueCount int
	scratchBytes      int // see ChargeScratch
	gcMark            uint32

	// These fields are used only by tasks.
	hostData                           any
	retainedBytes                      int // see CountGoMemoryAgainstLimit
	allocatedBytes                     int // bytes, in total
	visibleToScript                    bool
	nextRootThread, previousRootThread *Thread
}

type threadStatus uint8

const (
	statusSuspended threadStatus = iota
	statusRunning
	statusNormal // it has resumed another coroutine
	statusDead
)

// A frame is an active function call. Its positions are indexes into the
// thread's stack.
type frame struct {
	fn                *function
	functionStackSlot int32 // where the function was when it was called
	registerBase      int32 // register 0, or the first argument of a NativeFunc
	pc                int32 // the next instruction
	varargCount       int32 // how many extra arguments lie just below registerBase
	// concatSlot is the stack slot of the last operand of a concatenation that
	// a metamethod has interrupted, or 0 if there is none.
	concatSlot      int32
	resultTarget    returnTarget
	pcallProtection errorCatchMode
}

// A returnTarget describes where the results of a call are stored and how the
// caller continues.
type returnTarget struct {
	firstStackSlot    int32
	wantResults       int32 // or multiResults
	actionAfterReturn postReturnAction
}

const multiResults = -1

// A postReturnAction identifies the work that remains in the calling function
// when a Lua call returns, such as finishing a pcall. The interpreter stores
// this as data instead of waiting for the call in Go code, because a coroutine
// may yield during the call and Go code cannot be suspended.
type postReturnAction uint8

const (
	// afterReturnFinishPcall means that the caller is pcall, which returns true
	// and the results. With the zero value, the caller simply continues.
	afterReturnFinishPcall postReturnAction = iota + 1
	// afterReturnSkipJumpIfTrue means that the caller is in a comparison, and
	// skips its jump if the result is truthy.
	afterReturnSkipJumpIfTrue
	// afterReturnSkipJumpIfFalse is like afterReturnSkipJumpIfTrue, with the
	// opposite condition.
	afterReturnSkipJumpIfFalse
	afterReturnResumeConcat // the caller resumes its concatenation
)

type errorCatchMode uint8

const (
	notProtectedByPcall errorCatchMode = iota
	protectedByPcall
	protectedByXpcall // the handler is at the frame's base
)

// unknownResults is the result count that a Go library function returns if it
// has no results yet, because it has yielded or has started another call.
const unknownResults = -1

const (
	// maxStackSlots and maxFrames allow at least the recursion that fits into
	// LuaJIT's 65,500 stack slots. As there, an overflow is an ordinary error.
	maxStackSlots = 1 << 17
	maxFrames     = 24_000
	// maxGoStackDepth limits recursion on the Go stack. goFrameBytes is an
	// estimate of the stack memory that one level uses.
	maxGoStackDepth = 1000
	goFrameBytes    = 2 << 10
)

// usedStackSlots returns the number of slots in use on the thread's value
// stack, including all registers of the running Lua function.
func (t *Thread) usedStackSlots() int {
	if n := len(t.frames); n > 0 && t.frames[n-1].fn.proto != nil {
		return max(t.stackTop, int(t.frames[n-1].registerBase)+t.frames[n-1].fn.proto.registerCount)
	}
	return t.stackTop
}

// ensureStack grows the stack to at least n slots.
func (t *Thread) ensureStack(n int) {
	if n > len(t.stack) {
		t.growStack(n)
	}
}

func (t *Thread) growStack(n int) {
	if n > maxStackSlots {
		t.raiseStackOverflow()
	}
	size := min(max(n+4, 2*len(t.stack)), maxStackSlots)
	t.chargeAllocation(size * valueSize)
	stack := make([]Value, size)
	copy(stack, t.stack)
	t.stack = stack
}

func (t *Thread) growFrames() {
	if len(t.frames) >= maxFrames {
		t.raiseStackOverflow()
	}
	size := min(max(2*len(t.frames), 4), maxFrames)
	t.chargeAllocation(size * frameSize)
	t.frames = append(make([]frame, 0, size), t.frames...)
}

func (t *Thread) raiseStackOverflow() { t.Raise(t.String(t.errorPositionPrefix() + "stack overflow")) }

// enterCall starts a call of the value in the given stack slot. The call's
// arguments follow that slot, and args is their number. A function implemented
// in Go runs immediately. A Lua function only gets a frame, which the
// interpreter loop then runs.
func (t *Thread) enterCall(slot, args int, results returnTarget) {
	t.stackTop = slot + 1 + args
	fn := t.stack[slot].function()
	if fn == nil {
		fn = t.redirectToCallMetamethod(slot)
		args++
	}
	if len(t.frames) == cap(t.frames) {
		t.growFrames()
	}
	base, varargs := slot+1, 0
	p := fn.proto
	if p != nil {
		t.ensureStack(t.stackTop + p.registerCount)
		if args < p.paramCount {
			clear(t.stack[t.stackTop : base+p.paramCount])
		} else if p.variadic {
			copy(t.stack[t.stackTop:], t.stack[base:base+p.paramCount])
			base = t.stackTop
			varargs = args - p.paramCount
		}
	}
	t.frames = t.frames[:len(t.frames)+1]
	f := &t.frames[len(t.frames)-1]
	f.fn = fn
	f.functionStackSlot = int32(slot)
	f.registerBase = int32(base)
	f.pc = 0
	f.varargCount = int32(varargs)
	f.concatSlot = 0
	f.resultTarget = results
	f.pcallProtection = notProtectedByPcall
	if p != nil {
		return
	}
	t.argBase = base
	t.argCount = args
	scratch := t.scratchBytes
	n := fn.native(t)
	t.scratchBytes = scratch
	if n != unknownResults {
		t.returnFromCall(t.stackTop-n, n)
	}
}

// redirectToCallMetamethod prepares a call of a value that is not a function.
// It inserts the value's __call metamethod at the given stack slot, so that the
// value becomes the first argument, and returns the metamethod.
func (t *Thread) redirectToCallMetamethod(slot int) *function {
	v := t.stack[slot]
	handler := t.metamethod(v, eventCall)
	if handler.function() == nil {
		t.typeError(v, "call", 0)
	}
	t.Push(Value{})
	copy(t.stack[slot+1:t.stackTop], t.stack[slot:])
	t.stack[slot] = handler
	return handler.function()
}

// returnFromCall pops the top frame and delivers the n results that start at
// stack slot first.
func (t *Thread) returnFromCall(first, n int) {
	for {
		to := t.frames[len(t.frames)-1].resultTarget
		t.frames = t.frames[:len(t.frames)-1]
		at, want := int(to.firstStackSlot), int(to.wantResults)
		if want == multiResults {
			want = n
		}
		for i := range want {
			if i < n {
				t.stack[at+i] = t.stack[first+i]
			} else {
				t.stack[at+i] = Value{}
			}
		}
		t.stackTop = at + want
		switch to.actionAfterReturn {
		case afterReturnFinishPcall:
			t.stack[at-1] = Bool(true)
			first = at - 1
			n++
			continue
		case afterReturnSkipJumpIfTrue, afterReturnSkipJumpIfFalse:
			if t.stack[at].Truthy() == (to.actionAfterReturn == afterReturnSkipJumpIfTrue) {
				t.frames[len(t.frames)-1].pc++
			}
		case afterReturnResumeConcat:
			caller := &t.frames[len(t.frames)-1]
			caller.pc--
			caller.concatSlot = to.firstStackSlot
		}
		return
	}
}

// runFrames calls the function start and then interprets Lua code. It stops
// when the thread yields, or when the call stack has shrunk to minFrames
// frames.
//
// If a Lua error occurs under a pcall that started during this run, execution
// continues after that pcall. Any other error is returned, and the call stack
// is not unwound.
func (t *Thread) runFrames(minFrames int, start func()) *Error {
	nested := t.nativeDepth
	depth := t.goStackDepth
	scratch := t.scratchBytes
	err := t.runProtected(minFrames, start)
	for err != nil && err.AbortReason == nil {
		catcher := len(t.frames) - 1
		for catcher >= minFrames && t.frames[catcher].pcallProtection == notProtectedByPcall {
			catcher--
		}
		if catcher < minFrames {
			break
		}
		t.nativeDepth = nested
		t.goStackDepth = depth
		t.scratchBytes = scratch
		value := err.value
		err = t.runProtected(minFrames, func() { t.catchError(catcher, value) })
	}
	return err
}

func (t *Thread) runProtected(minFrames int, start func()) (err *Error) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case *Error:
			err = r
		default:
			err = &Error{AbortReason: fmt.Errorf("%w: %v", ErrInternal, r)}
		}
	}()
	start()
	t.execute(minFrames)
	return nil
}

// catchError makes the pcall or xpcall in frame i return false and the error
// value.
func (t *Thread) catchError(i int, value Value) {
	base, how := int(t.frames[i].registerBase), t.frames[i].pcallProtection
	t.frames[i].pcallProtection = notProtectedByPcall
	if how == protectedByXpcall {
		// The handler runs on top of the failed calls, so that it can produce a
		// traceback. If they have filled the stack, half of them make room.
		full := t.stackTop > maxStackSlots/2 || len(t.frames) > maxFrames/2
		if keep := (i + 1 + len(t.frames)) / 2; full && keep < len(t.frames) {
			t.stackTop = int(t.frames[keep].functionStackSlot)
			t.frames = t.frames[:keep]
		}
		t.stackTop = t.usedStackSlots()
		nested := t.nativeDepth
		depth := t.goStackDepth
		scratch := t.scratchBytes
		var err *Error
		if value, err = t.tryCall(t.stack[base], value); err != nil {
			if err.AbortReason != nil {
				panic(err)
			}
			t.nativeDepth = nested
			t.goStackDepth = depth
			t.scratchBytes = scratch
			value = t.String("error in error handling")
		}
	}
	t.frames = t.frames[:i+1]
	t.stackTop = base
	t.Push(Bool(false))
	t.Push(value)
	t.returnFromCall(base, 2)
}

// incGoStackDepth accounts for one more level of recursion on the Go stack. It
// aborts the task if the depth exceeds maxGoStackDepth.
func (t *Thread) incGoStackDepth() {
	t.goStackDepth++
	if t.goStackDepth > maxGoStackDepth {
		AbortScript(ErrNestingLimit)
	}
	t.CheckTime()
	if t.goStackDepth > 16 {
		t.chargeAllocation(goFrameBytes)
	}
	t.scratchBytes += goFrameBytes
}

func (t *Thread) decGoStackDepth() {
	t.goStackDepth--
	t.scratchBytes -= goFrameBytes
}

// Call calls fn from a [NativeFunc] and returns its first result. The thread
// cannot yield until Call returns.
func (t *Thread) Call(fn Value, args ...Value) Value {
	v, err := t.tryCall(fn, args...)
	if err != nil {
		panic(err)
	}
	return v
}

func (t *Thread) tryCall(fn Value, args ...Value) (Value, *Error) {
	slot := t.stackTop
	t.Push(fn)
	for _, v := range args {
		t.Push(v)
	}
	return t.tryCallWithPushedArgs(slot)
}

// tryCallWithPushedArgs calls the function in the given stack slot with the
// values that were pushed after it, and pops the function and those values. It
// returns the first result or the error.
func (t *Thread) tryCallWithPushedArgs(slot int) (Value, *Error) {
	base, args := t.argBase, t.argCount
	t.incGoStackDepth()
	t.nativeDepth++
	start := func() {
		t.enterCall(slot, t.stackTop-slot-1, returnTarget{firstStackSlot: int32(slot), wantResults: 1})
	}
	if err := t.runFrames(len(t.frames), start); err != nil {
		return Value{}, err
	}
	t.nativeDepth--
	t.decGoStackDepth()
	t.argBase = base
	t.argCount = args
	t.stackTop = slot
	return t.stack[slot], nil
}

// resume runs the Lua thread t until it yields, returns or fails. It first
// calls the function push, which must push the values to pass to the thread.
// Afterward, the values that the thread yielded or returned are on top of its
// stack, and t.yieldedValueCount is their number.
func (t *Thread) resume(push func()) *Error {
	previous, depth := t.runningThread, t.goStackDepth
	t.runningThread = t
	t.status = statusRunning
	err := t.runFrames(0, func() {
		first := t.stackTop
		push()
		if len(t.frames) > 0 {
			t.returnFromCall(first, t.stackTop-first)
		} else if t.stackTop > 0 {
			t.enterCall(0, t.stackTop-1, returnTarget{wantResults: multiResults})
		}
	})
	t.runningThread = previous
	t.goStackDepth = depth
	if t.status != statusSuspended {
		t.status = statusDead
		t.yieldedValueCount = t.stackTop
	}
	return err
}

// Yield suspends the Lua thread and yields the last n values that were pushed.
// A [NativeFunc] that calls Yield must return the value that Yield returns.
func (t *Thread) Yield(n int) int {
	if t.nativeDepth > 0 {
		t.Errorf("attempt to yield across C-call boundary")
	}
	t.status = statusSuspended
	t.yieldedValueCount = n
	return unknownResults
}
