package vm

import (
	"fmt"
)

// Thread is a stack of calls: either a task of the host or a coroutine of the
// script. It is also the argument of a Native.
type Thread struct {
	*State
	stack  []Value
	frames []frame
	// top is the first free slot while a Native runs, and the end of the
	// values after a call or "..." with a variable number of results.
	top int
	// base and args locate the arguments of the running Native.
	base, args int

	task         *Thread // the task that last resumed this thread
	status       threadStatus
	nativeCalls  int // natives that are waiting in Call; the thread cannot yield past them
	yieldCount   int // how many values the last yield left below top
	scratchBytes int // see Scratch
	mark         uint32

	// These fields are used only by tasks.
	host                   any
	keptBytes              int  // see Keep
	allocated              int  // bytes, in total
	exposed                bool // the script has a reference to the task
	nextTask, previousTask *Thread
}

type threadStatus uint8

const (
	statusSuspended threadStatus = iota
	statusRunning
	statusNormal // it has resumed another coroutine
	statusDead
)

// frame is an active call. Positions are indexes into the thread's stack.
type frame struct {
	fn      *function
	slot    int32 // where the function was when it was called
	base    int32 // register 0, or the first argument of a Native
	pc      int32 // the next instruction
	varargs int32 // how many extra arguments lie just below base
	// concatLast is the last operand of a concatenation that a metamethod has
	// interrupted, or 0.
	concatLast int32
	results    resultTarget
	protection protection
}

// destination describes what happens with the results of a call.
type resultTarget struct {
	at   int32
	want int32 // or allResults
	then continuation
}

const allResults = -1

// continuation is what remains to be done for the caller when a call returns.
// It takes the place of Go code after the call, which could not be suspended.
type continuation uint8

const (
	thenContinue    continuation = iota
	thenSucceed                  // the caller is pcall, and returns true and the results
	thenSkipIfTrue               // the caller is in a comparison, and may skip its jump
	thenSkipIfFalse              // the same, with the opposite condition
	thenConcat                   // the caller continues its concatenation
)

type protection uint8

const (
	unprotected protection = iota
	byPcall
	byXpcall // the handler is at the frame's base
)

// pending is returned by a Native that has yielded or has started another call.
const resultsPending = -1

const (
	// maxStack and maxFrames allow at least the recursion that fits into
	// LuaJIT's 65,500 stack slots. As there, an overflow is an ordinary error.
	maxStack  = 1 << 17
	maxFrames = 24_000
	// maxDepth limits recursion on the Go stack, and depthSize is an estimate of
	// the bytes that one level uses.
	maxDepth      = 1000
	bytesPerDepth = 2 << 10
	// errorSteps is the cost of a Go panic.
	errorSteps = 300
)

// extent returns the end of the part of the stack that is in use.
func (t *Thread) stackExtent() int {
	if n := len(t.frames); n > 0 && t.frames[n-1].fn.proto != nil {
		return max(t.top, int(t.frames[n-1].base)+t.frames[n-1].fn.proto.registers)
	}
	return t.top
}

// ensure makes the stack at least n slots long.
func (t *Thread) ensureStack(n int) {
	if n > len(t.stack) {
		t.growStack(n)
	}
}

func (t *Thread) growStack(n int) {
	if n > maxStack {
		t.raiseOverflow()
	}
	size := min(max(n+4, 2*len(t.stack)), maxStack)
	t.alloc(size * valueSize)
	stack := make([]Value, size)
	copy(stack, t.stack)
	t.stack = stack
}

func (t *Thread) growFrames() {
	if len(t.frames) >= maxFrames {
		t.raiseOverflow()
	}
	size := min(max(2*len(t.frames), 4), maxFrames)
	t.alloc(size * frameSize)
	t.frames = append(make([]frame, 0, size), t.frames...)
}

func (t *Thread) raiseOverflow() { t.Raise(t.String(t.position() + "stack overflow")) }

// enter calls the value at slot with the args values that follow it. A Lua
// function only gets a frame, which the interpreter loop then runs.
func (t *Thread) enterCall(slot, args int, results resultTarget) {
	t.top = slot + 1 + args
	fn := t.stack[slot].function()
	if fn == nil {
		fn = t.insertCallHandler(slot)
		args++
	}
	if len(t.frames) == cap(t.frames) {
		t.growFrames()
	}
	base, varargs := slot+1, 0
	p := fn.proto
	if p != nil {
		t.ensureStack(t.top + p.registers)
		if args < p.params {
			clear(t.stack[t.top : base+p.params])
		} else if p.variadic {
			copy(t.stack[t.top:], t.stack[base:base+p.params])
			base, varargs = t.top, args-p.params
		}
	}
	t.frames = t.frames[:len(t.frames)+1]
	f := &t.frames[len(t.frames)-1]
	f.fn, f.slot, f.base, f.pc, f.varargs = fn, int32(slot), int32(base), 0, int32(varargs)
	f.concatLast, f.results, f.protection = 0, results, unprotected
	if p != nil {
		return
	}
	t.base, t.args = base, args
	scratch := t.scratchBytes
	t.steps -= 4
	n := fn.native(t)
	t.scratchBytes = scratch
	if n != resultsPending {
		t.returnFromCall(t.top-n, n)
	}
}

// insertCallHandler puts the __call metamethod in front of the value at slot.
func (t *Thread) insertCallHandler(slot int) *function {
	v := t.stack[slot]
	handler := t.metamethod(v, eventCall)
	if handler.function() == nil {
		t.typeError(v, "call", 0)
	}
	t.Push(Value{})
	copy(t.stack[slot+1:t.top], t.stack[slot:])
	t.stack[slot] = handler
	return handler.function()
}

// leave returns from the top frame with the n results that start at first.
func (t *Thread) returnFromCall(first, n int) {
	for {
		to := t.frames[len(t.frames)-1].results
		t.frames = t.frames[:len(t.frames)-1]
		at, want := int(to.at), int(to.want)
		if want == allResults {
			want = n
			t.steps -= n / 4
		}
		for i := range want {
			if i < n {
				t.stack[at+i] = t.stack[first+i]
			} else {
				t.stack[at+i] = Value{}
			}
		}
		t.top = at + want
		switch to.then {
		case thenSucceed:
			t.stack[at-1] = Bool(true)
			first, n = at-1, n+1
			continue
		case thenSkipIfTrue, thenSkipIfFalse:
			if t.stack[at].Truthy() == (to.then == thenSkipIfTrue) {
				t.frames[len(t.frames)-1].pc++
			}
		case thenConcat:
			caller := &t.frames[len(t.frames)-1]
			caller.pc--
			caller.concatLast = to.at
		}
		return
	}
}

// run calls start, and then executes until only floor frames are left or the
// thread yields. It handles the errors that a pcall above floor catches, and
// returns any other error with the frames still in place.
func (t *Thread) run(floor int, start func()) *Error {
	nested, depth, scratch := t.nativeCalls, t.depth, t.scratchBytes
	err := t.runRecovering(floor, start)
	for err != nil && err.Aborted == nil {
		catcher := len(t.frames) - 1
		for catcher >= floor && t.frames[catcher].protection == unprotected {
			catcher--
		}
		if catcher < floor {
			break
		}
		t.nativeCalls, t.depth, t.scratchBytes = nested, depth, scratch
		value := err.value
		err = t.runRecovering(floor, func() { t.catchError(catcher, value) })
	}
	return err
}

func (t *Thread) runRecovering(floor int, start func()) (err *Error) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case *Error:
			err = r
			t.steps -= errorSteps
		default:
			err = &Error{Aborted: fmt.Errorf("%w: %v", ErrInternal, r)}
		}
	}()
	start()
	t.execute(floor)
	return nil
}

// catch makes the pcall or xpcall in frame i return false and the error value.
func (t *Thread) catchError(i int, value Value) {
	base, how := int(t.frames[i].base), t.frames[i].protection
	t.frames[i].protection = unprotected
	if how == byXpcall {
		// The handler runs on top of the failed calls, so that it can produce a
		// traceback. If they have filled the stack, half of them make room.
		full := t.top > maxStack/2 || len(t.frames) > maxFrames/2
		if keep := (i + 1 + len(t.frames)) / 2; full && keep < len(t.frames) {
			t.frames, t.top = t.frames[:keep], int(t.frames[keep].slot)
		}
		t.top = t.stackExtent()
		nested, depth, scratch := t.nativeCalls, t.depth, t.scratchBytes
		var err *Error
		if value, err = t.tryCall(t.stack[base], value); err != nil {
			if err.Aborted != nil {
				panic(err)
			}
			t.nativeCalls, t.depth, t.scratchBytes = nested, depth, scratch
			value = t.String("error in error handling")
		}
	}
	t.frames, t.top = t.frames[:i+1], base
	t.Push(Bool(false))
	t.Push(value)
	t.returnFromCall(base, 2)
}

// descend accounts for one more level of recursion on the Go stack.
func (t *Thread) incDepth() {
	if t.depth++; t.depth > maxDepth {
		Abort(ErrNestingLimit)
	}
	t.SpendSteps(10)
	if t.depth > 16 {
		t.alloc(bytesPerDepth)
	}
	t.scratchBytes += bytesPerDepth
}

func (t *Thread) decDepth() {
	t.depth--
	t.scratchBytes -= bytesPerDepth
}

// Call calls fn from a Native and returns its first result. The thread cannot
// yield until Call returns.
func (t *Thread) Call(fn Value, args ...Value) Value {
	v, err := t.tryCall(fn, args...)
	if err != nil {
		panic(err)
	}
	return v
}

func (t *Thread) tryCall(fn Value, args ...Value) (Value, *Error) {
	slot := t.top
	t.Push(fn)
	for _, v := range args {
		t.Push(v)
	}
	return t.tryCallPushed(slot)
}

// tryPushed calls the function at slot with the values that were pushed after
// it, and removes them all.
func (t *Thread) tryCallPushed(slot int) (Value, *Error) {
	base, args := t.base, t.args
	t.incDepth()
	t.nativeCalls++
	start := func() { t.enterCall(slot, t.top-slot-1, resultTarget{at: int32(slot), want: 1}) }
	if err := t.run(len(t.frames), start); err != nil {
		return Value{}, err
	}
	t.nativeCalls--
	t.decDepth()
	t.base, t.args, t.top = base, args, slot
	return t.stack[slot], nil
}

// resume runs t until it yields, returns or fails. push pushes the values that
// are passed to it. Afterwards, the t.yielded values below t.top are those that
// it has yielded or returned.
func (t *Thread) resume(push func()) *Error {
	previous, depth := t.current, t.depth
	t.current, t.status = t, statusRunning
	err := t.run(0, func() {
		first := t.top
		push()
		if len(t.frames) > 0 {
			t.returnFromCall(first, t.top-first)
		} else if t.top > 0 {
			t.enterCall(0, t.top-1, resultTarget{want: allResults})
		}
	})
	t.current, t.depth = previous, depth
	if t.status != statusSuspended {
		t.status, t.yieldCount = statusDead, t.top
	}
	return err
}

// Yield suspends the thread with the last n values that were pushed. A Native
// must return its result.
func (t *Thread) Yield(n int) int {
	if t.nativeCalls > 0 {
		t.Errorf("attempt to yield across C-call boundary")
	}
	t.status, t.yieldCount = statusSuspended, n
	return resultsPending
}
