package vm

import "math"

// execute is the interpreter loop. It runs Lua functions until the thread
// yields or only minFrames call frames remain.
func (t *Thread) execute(minFrames int) {
	for len(t.frames) > minFrames && t.status == statusRunning {
		t.executeFrame(&t.frames[len(t.frames)-1])
	}
}

// executeFrame runs the instructions of f, the top call frame. It returns after
// any instruction that may have changed the call frames or reallocated the
// stack. It handles only the fast path of each operator; the slow paths are in
// operators.go.
func (t *Thread) executeFrame(f *frame) {
	s := t.State
	fn := f.fn
	base := int(f.registerBase)
	code := fn.proto.code
	constants := fn.proto.constants
	r := t.stack[base:]
	rk := func(x int32) Value {
		if x >= 0 {
			return r[x]
		}
		return constants[^x]
	}
	for {
		in := &code[f.pc]
		f.pc++
		s.CheckTime()
		a := int(in.operandA)
		switch in.op {
		case opMove:
			r[a] = rk(in.b)
		case opLoadNil:
			clear(r[a : a+int(in.b)])
		case opNewUpvalueCell:
			s.chargeAllocation(upvalueCellSize)
			r[a] = (&upvalueCell{captured: r[a]}).value()
		case opGetUpvalueCell:
			r[a] = r[in.b].asUpvalueCell().captured
		case opSetUpvalueCell:
			r[a].asUpvalueCell().captured = rk(in.b)
		case opGetUpvalue:
			r[a] = fn.upvalues[in.b].captured
		case opSetUpvalue:
			fn.upvalues[a].captured = rk(in.b)
		case opGetGlobal:
			if !t.getField(fn.env.Value(), rk(in.b), base+a) {
				return
			}
		case opSetGlobal:
			if !t.setField(fn.env.Value(), rk(in.b), rk(in.c)) {
				return
			}
		case opGetIndexed:
			object, key := rk(in.b), rk(in.c)
			if table := object.Table(); table != nil && table.metatable == nil {
				if i, ok := arrayIndex(key, len(table.array)); ok {
					r[a] = table.array[i]
					continue
				}
			}
			if !t.getField(object, key, base+a) {
				return
			}
		case opSetIndexed:
			key, v := rk(in.b), rk(in.c)
			if table := r[a].Table(); table != nil && table.metatable == nil && !v.IsNil() {
				if i, ok := arrayIndex(key, len(table.array)); ok {
					table.array[i] = v
					continue
				}
			}
			if !t.setField(r[a], key, v) {
				return
			}
		case opLoadMethod:
			object := rk(in.b)
			r[a+1] = object
			if !t.getField(object, rk(in.c), base+a) {
				return
			}
		case opNewTable:
			r[a] = s.NewTable(int(in.b), int(in.c)).Value()
		case opSetTableLiteralItem:
			s.setTableLiteralItem(r[a].Table(), int(in.b), rk(in.c))
		case opSetTableLiteralItems:
			s.setTableLiteralItems(r[a].Table(), int(in.b), t.stack[base+a+1:t.stackTop])
		case opAdd, opSub, opMul, opDiv, opMod, opPow, opNegate:
			x, y := rk(in.b), rk(in.c)
			switch {
			case !x.isNumber() || !y.isNumber():
				t.arithmeticSlowPath(in.op, x, y, base+a)
				return
			case in.op == opAdd:
				r[a] = NumberValue(x.float() + y.float())
			default:
				r[a] = NumberValue(applyArithmetic(in.op, x.float(), y.float()))
			}
		case opNot:
			r[a] = Bool(!rk(in.b).Truthy())
		case opLen:
			if !t.evalLengthOperator(rk(in.b), base+a) {
				return
			}
		case opConcat:
			last := base + int(in.b)
			if f.concatSlot != 0 {
				last = int(f.concatSlot)
				f.concatSlot = 0
			}
			if !t.concat(base+a, last) {
				return
			}
		case opEqual, opLess, opLessEqual:
			x, y := rk(in.b), rk(in.c)
			var result, done bool
			switch {
			case !x.isNumber() || !y.isNumber():
				if result, done = t.compare(in.op, x, y, a == 1); !done {
					return
				}
			case in.op == opEqual:
				result = x.float() == y.float()
			case in.op == opLess:
				result = x.float() < y.float()
			default:
				result = x.float() <= y.float()
			}
			if result == (a == 1) {
				f.pc = code[f.pc].c
			} else {
				f.pc++
			}
		case opJump:
			f.pc = in.c
		case opJumpIfTrue:
			if rk(in.b).Truthy() {
				f.pc = in.c
			}
		case opJumpIfFalse:
			if !rk(in.b).Truthy() {
				f.pc = in.c
			}
		case opCall:
			t.enterCall(base+a, t.valueCount(in.b, base+a+1),
				returnTarget{firstStackSlot: int32(base + a), wantResults: in.c})
			return
		case opTailCall:
			t.tailCall(f, base+a, t.valueCount(in.b, base+a+1))
			return
		case opReturn:
			t.returnFromCall(base+a, t.valueCount(in.b, base+a))
			return
		case opForPrepare:
			t.checkForLoopValues(r[a : a+3])
			r[a+3] = r[a]
			if !shouldContinueForLoop(r[a].float(), r[a+1].float(), r[a+2]) {
				f.pc = in.c
			}
		case opForLoop:
			if i := r[a].float() + r[a+2].float(); shouldContinueForLoop(i, r[a+1].float(), r[a+2]) {
				r[a] = NumberValue(i)
				r[a+3] = NumberValue(i)
				f.pc = in.c
			}
		case opGenericForCall:
			r[a+3], r[a+4], r[a+5] = r[a], r[a+1], r[a+2]
			t.enterCall(base+a+3, 2, returnTarget{firstStackSlot: int32(base + a + 3), wantResults: in.b})
			return
		case opGenericForLoop:
			if !r[a+3].IsNil() {
				r[a+2] = r[a+3]
				f.pc = in.c
			}
		case opClosure:
			r[a] = s.newClosure(fn, fn.proto.nestedFunctions[in.b], r)
		case opVarargs:
			t.copyVarargs(f, base+a, int(in.b))
			return
		}
	}
}

// valueCount returns the number of arguments or results that the instruction
// operand n specifies. That is normally n itself. The special value
// multiResults means all values from the stack index first to the top of the
// stack.
func (t *Thread) valueCount(n int32, first int) int {
	if n == multiResults {
		return t.stackTop - first
	}
	return int(n)
}

func applyArithmetic(op opcode, x, y float64) float64 {
	switch op {
	case opAdd:
		return x + y
	case opSub:
		return x - y
	case opMul:
		return x * y
	case opDiv:
		return x / y
	case opMod:
		return modulo(x, y)
	case opPow:
		return math.Pow(x, y)
	}
	return -x
}

func shouldContinueForLoop(i, limit float64, step Value) bool {
	if math.Signbit(step.float()) {
		return i >= limit
	}
	return i <= limit
}

// checkForLoopValues converts the three control values of a for loop to
// numbers, or raises an error.
func (t *Thread) checkForLoopValues(control []Value) {
	for i, v := range control {
		n, ok := v.Float()
		if !ok {
			t.runtimeError("'for' %s must be a number", [...]string{"initial value", "limit", "step"}[i])
		}
		control[i] = NumberValue(n)
	}
}

// tailCall implements a Lua tail call. It replaces the call frame f with a call
// of the function in the given stack slot. A function implemented in Go gets a
// new frame instead, so that its errors include the source position of the
// call.
func (t *Thread) tailCall(f *frame, slot, args int) {
	t.stackTop = slot + 1 + args
	fn := t.stack[slot].function()
	if fn == nil {
		fn = t.redirectToCallMetamethod(slot)
		args++
	}
	if fn.proto == nil {
		t.enterCall(slot, args, returnTarget{firstStackSlot: int32(slot), wantResults: multiResults})
		return
	}
	copy(t.stack[f.functionStackSlot:], t.stack[slot:t.stackTop])
	t.frames = t.frames[:len(t.frames)-1]
	t.enterCall(int(f.functionStackSlot), args, f.resultTarget)
}

// newClosure creates a closure of p inside the function parent, whose registers
// are r.
func (s *State) newClosure(parent *function, p *funcProto, r []Value) Value {
	s.chargeAllocation(functionSize + 8*len(p.upvalueSources))
	fn := &function{proto: p, env: parent.env, upvalues: make([]*upvalueCell, len(p.upvalueSources))}
	for i, c := range p.upvalueSources {
		if c.inRegister {
			fn.upvalues[i] = r[c.index].asUpvalueCell()
		} else {
			fn.upvalues[i] = parent.upvalues[c.index]
		}
	}
	return fn.value()
}

func (t *Thread) copyVarargs(f *frame, to, want int) {
	if want == multiResults {
		want = int(f.varargCount)
		t.ensureStack(to + want)
	}
	n := copy(t.stack[to:to+want], t.stack[f.registerBase-f.varargCount:f.registerBase])
	clear(t.stack[to+n : to+want])
	t.stackTop = to + want
}
