package vm

// This file has the operators that can involve metamethods. A metamethod is
// called like any other function: the operator starts the call and returns
// false, and the interpreter loop continues with the new frame.

// A metamethodID identifies a field of a metatable, such as __index.
type metamethodID uint8

const (
	eventAdd metamethodID = iota // in the order of the arithmetic opcodes
	eventSub
	eventMul
	eventDiv
	eventMod
	eventPow
	eventNegate
	eventIndex
	eventNewIndex
	eventCall
	eventLen
	eventConcat
	eventEqual
	eventLess
	eventLessEqual
	eventToString
	eventPairs
	eventIpairs
	eventMetatable
	eventMode
	metaEventCount
)

func (mi metamethodID) String() string {
	return [...]string{
		"__add", "__sub", "__mul", "__div", "__mod", "__pow", "__unm", "__index", "__newindex", "__call", "__len",
		"__concat", "__eq", "__lt", "__le", "__tostring", "__pairs", "__ipairs", "__metatable", "__mode",
	}[mi]
}

// maxIndexMetamethodChain is LuaJIT's limit on a chain of __index or __newindex
// tables.
const maxIndexMetamethodChain = 100

func (s *State) metatable(v Value) *Table {
	switch v.Kind() {
	case KindTable:
		return v.Table().metatable
	case KindUserdata:
		return v.Userdata().Metatable
	}
	return s.typeMetatables[v.Kind()]
}

func (s *State) metamethod(v Value, mi metamethodID) Value {
	if meta := s.metatable(v); meta != nil {
		return meta.Get(s.metamethodNames[mi])
	}
	return Value{}
}

// binaryMetamethod returns the metamethod mi of x, or that of y if x has none.
func (s *State) binaryMetamethod(x, y Value, mi metamethodID) Value {
	if handler := s.metamethod(x, mi); !handler.IsNil() {
		return handler
	}
	return s.metamethod(y, mi)
}

// startMetamethod begins a call to the Lua metamethod handler with the given
// arguments. results specifies where the return values go. The call uses the
// stack slots above the running function's registers, so those registers are
// preserved.
func (t *Thread) startMetamethod(results returnTarget, handler Value, args ...Value) {
	f := &t.frames[len(t.frames)-1]
	slot := int(f.registerBase) + f.fn.proto.registerCount
	t.stackTop = slot
	t.Push(handler)
	t.Return(args...)
	if results.actionAfterReturn == afterReturnSkipJumpIfTrue ||
		results.actionAfterReturn == afterReturnSkipJumpIfFalse ||
		results.wantResults == 0 {
		results.firstStackSlot = int32(slot)
	}
	if handler.function() == nil && t.metamethod(handler, eventCall).function() == nil {
		t.typeError(handler, "call", noOperand)
	}
	t.enterCall(slot, len(args), results)
}

// lookup evaluates the Lua expression object[key] as far as it can without
// calling a function. It follows __index metamethods that are tables.
//
// If the lookup completes, v is the value and handler is nil. If the lookup
// reaches an __index metamethod that is a function, handler is that function.
// The caller must then call handler(v, key).
func (t *Thread) lookup(object, key Value) (v, handler Value) {
	operand := 0
	for range maxIndexMetamethodChain {
		table := object.Table()
		if table != nil {
			if v := table.Get(key); !v.IsNil() || table.metatable == nil {
				return v, Value{}
			}
		}
		t.CheckTime()
		handler = t.metamethod(object, eventIndex)
		switch {
		case handler.function() != nil:
			return object, handler
		case !handler.IsNil():
			object = handler
			operand = noOperand
		case table != nil:
			return Value{}, Value{}
		default:
			t.typeError(object, "index", operand)
		}
	}
	t.runtimeError("loop in gettable")
	return Value{}, Value{}
}

// getField stores object[key] in the stack slot dst. It returns false if it
// started a metamethod call instead.
func (t *Thread) getField(object, key Value, dst int) (done bool) {
	v, handler := t.lookup(object, key)
	if handler.IsNil() {
		t.stack[dst] = v
		return true
	}
	t.startMetamethod(returnTarget{firstStackSlot: int32(dst), wantResults: 1}, handler, v, key)
	return false
}

// indexWithMetamethods returns object[key], and calls an __index metamethod if
// necessary. It is for library functions implemented in Go.
func (t *Thread) indexWithMetamethods(object, key Value) Value {
	v, handler := t.lookup(object, key)
	if handler.IsNil() {
		return v
	}
	return t.Call(handler, v, key)
}

// setField assigns v to object[key]. It returns false if it started a
// metamethod call instead.
func (t *Thread) setField(object, key, v Value) (done bool) {
	operand := 0
	for range maxIndexMetamethodChain {
		t.CheckTime()
		table, handler := object.Table(), t.metamethod(object, eventNewIndex)
		switch {
		case table != nil && (handler.IsNil() || !table.Get(key).IsNil()):
			t.rawSet(table, key, v)
			return true
		case handler.IsNil():
			t.typeError(object, "index", operand)
		case handler.function() != nil:
			t.startMetamethod(returnTarget{}, handler, object, key, v)
			return false
		}
		object = handler
		operand = noOperand
	}
	t.runtimeError("loop in settable")
	return true
}

// rawSet is like [State.RawSet], but raises an error if key is nil or NaN. It
// is for keys that a script has chosen.
func (t *Thread) rawSet(table *Table, key, v Value) {
	if key.IsNil() {
		t.runtimeError("table index is nil")
	} else if key.isNumber() && !rawEqual(key, key) {
		t.runtimeError("table index is NaN")
	}
	t.RawSet(table, key, v)
}

// arithmeticSlowPath applies op to operands that are not both numbers, and
// stores the result in the stack slot dst. It converts numeric strings or
// starts a metamethod call.
func (t *Thread) arithmeticSlowPath(op opcode, x, y Value, dst int) {
	a, xOK := x.Float()
	b, yOK := y.Float()
	if xOK && yOK {
		t.stack[dst] = NumberValue(applyArithmetic(op, a, b))
		return
	}
	handler := t.binaryMetamethod(x, y, eventAdd+metamethodID(op-opAdd))
	switch {
	case !handler.IsNil():
		t.startMetamethod(returnTarget{firstStackSlot: int32(dst), wantResults: 1}, handler, x, y)
	case xOK:
		t.typeError(y, "perform arithmetic on", 1)
	default:
		t.typeError(x, "perform arithmetic on", 0)
	}
}

// evalLengthOperator stores the length of v (Lua's #v) in the stack slot dst.
// It returns false if it started a metamethod call instead.
func (t *Thread) evalLengthOperator(v Value, dst int) (done bool) {
	if s := v.asLuaString(); s != nil {
		t.stack[dst] = Int(len(s.text))
		return true
	}
	if handler := t.metamethod(v, eventLen); !handler.IsNil() {
		t.startMetamethod(returnTarget{firstStackSlot: int32(dst), wantResults: 1}, handler, v, v)
		return false
	}
	if v.Table() == nil {
		t.typeError(v, "get length of", 0)
	}
	t.stack[dst] = Int(v.Table().Len())
	return true
}

// compare evaluates the Lua comparison op (==, < or <=) for operands that are
// not both numbers. It normally returns the result with done set to true.
//
// If the comparison needs a metamethod, compare only starts that call, and done
// is false. When the metamethod returns, the comparison instruction jumps if
// the result equals jumpIf.
func (t *Thread) compare(op opcode, x, y Value, jumpIf bool) (result, done bool) {
	var handler Value
	if a, b := x.asLuaString(), y.asLuaString(); a != nil && b != nil {
		switch op {
		case opEqual:
			return a.text == b.text, true
		case opLess:
			return a.text < b.text, true
		}
		return a.text <= b.text, true
	}
	switch op {
	case opEqual:
		if k := x.Kind(); x == y || k != y.Kind() || (k != KindTable && k != KindUserdata) {
			return x == y, true
		}
		if handler = t.metamethod(x, eventEqual); handler.IsNil() || !rawEqual(handler, t.metamethod(y, eventEqual)) {
			return false, true
		}
	case opLess:
		handler = t.binaryMetamethod(x, y, eventLess)
	default:
		if handler = t.binaryMetamethod(x, y, eventLessEqual); handler.IsNil() {
			// Without __le, x <= y is not (y < x).
			if handler = t.binaryMetamethod(y, x, eventLess); !handler.IsNil() {
				x, y, jumpIf = y, x, !jumpIf
			}
		}
	}
	if handler.IsNil() {
		t.raiseCompareError(x, y)
	}
	then := afterReturnSkipJumpIfTrue
	if jumpIf {
		then = afterReturnSkipJumpIfFalse
	}
	t.startMetamethod(returnTarget{wantResults: 1, actionAfterReturn: then}, handler, x, y)
	return false, false
}

func (t *Thread) raiseCompareError(x, y Value) {
	a, b := x.Kind().String(), y.Kind().String()
	if a == b {
		t.runtimeError("attempt to compare two %s values", a)
	}
	t.runtimeError("attempt to compare %s with %s", a, b)
}

// less reports whether x < y, and calls an __lt metamethod if necessary. It is
// for library functions implemented in Go.
func (t *Thread) less(x, y Value) bool {
	if x.isNumber() && y.isNumber() {
		return x.float() < y.float()
	}
	if a, b := x.asLuaString(), y.asLuaString(); a != nil && b != nil {
		return a.text < b.text
	}
	handler := t.binaryMetamethod(x, y, eventLess)
	if handler.IsNil() {
		t.raiseCompareError(x, y)
	}
	return t.Call(handler, x, y).Truthy()
}

func isStringOrNumber(v Value) bool { return v.isNumber() || v.asLuaString() != nil }

// concat implements Lua's .. operator for the values in the stack slots first
// through last. It works from right to left and stores the result in slot
// first. It returns false if the result is not ready yet because it had to
// start a call to a __concat metamethod.
func (t *Thread) concat(first, last int) (done bool) {
	for last > first {
		x, y := t.stack[last-1], t.stack[last]
		if isStringOrNumber(x) && isStringOrNumber(y) {
			from := last - 1
			for from > first && isStringOrNumber(t.stack[from-1]) {
				from--
			}
			t.stack[from] = t.joinStrings(t.stack[from : last+1])
			last = from
			continue
		}
		handler := t.binaryMetamethod(x, y, eventConcat)
		if handler.IsNil() {
			if !isStringOrNumber(x) {
				y = x
				last--
			}
			t.raiseConcatError(y, last-first)
		}
		t.startMetamethod(returnTarget{
			firstStackSlot:    int32(last - 1),
			wantResults:       1,
			actionAfterReturn: afterReturnResumeConcat,
		},
			handler, x, y)
		return false
	}
	return true
}

// raiseConcatError raises the Lua error "attempt to concatenate ..." for the
// value v. i is the zero-based position of v in the a .. b .. c expression
// being evaluated. It is used to look up the variable's name for the message,
// which works because the compiler stores the operands' names consecutively.
func (t *Thread) raiseConcatError(v Value, i int) {
	f := t.frameAt(0)
	if name := f.fn.proto.operandNames[int(f.fn.proto.code[f.pc-1].c)+i]; name != "" {
		t.runtimeError("attempt to concatenate %s (a %s value)", name, v.Kind())
	}
	t.typeError(v, "concatenate", noOperand)
}

// minStringLenToOverallocate is the string length, in bytes, from which the
// result of a concatenation is allocated with spare capacity. A later
// concatenation can then append to it without copying.
const minStringLenToOverallocate = 256

// joinStrings returns the concatenation of parts, which must be strings or
// numbers. As a side effect, each number in parts is replaced by its string
// form.
//
// A long result is allocated with spare capacity, so that a later concatenation
// can append to it in place. Otherwise the common Lua loop s = s .. x would
// take quadratic time.
func (s *State) joinStrings(parts []Value) Value {
	size := 0
	for i, v := range parts {
		if v.isNumber() {
			parts[i] = s.String(formatNumber(v.float()))
		}
		size += len(parts[i].asLuaString().text)
	}
	var small [minStringLenToOverallocate]byte
	if size < len(small) {
		n := 0
		for _, v := range parts {
			n += copy(small[n:], v.asLuaString().text)
		}
		return s.Bytes(small[:n])
	}
	b := s.concatBuf
	if first := parts[0].asLuaString(); first == s.lastConcatResult && size <= cap(b) {
		s.chargeAllocation(stringSize + size - len(b))
		parts = parts[1:]
	} else if len(first.text) > size/2 {
		b = s.allocBytes(size + size/4)[:0]
	} else {
		b = s.allocBytes(size)[:0]
	}
	for _, v := range parts {
		b = append(b, v.asLuaString().text...)
	}
	result := newStringNoCopy(b)
	s.lastConcatResult = result.asLuaString()
	s.concatBuf = b
	return result
}
