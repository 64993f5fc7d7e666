package vm

import (
	"fmt"
	"strconv"
	"strings"
)

// This file has the methods with which a NativeFunc reads its arguments,
// returns results and raises errors. Arguments are numbered from 1.

// Arg returns argument i, counted from 1, of the Go function that Lua is
// calling. It returns Lua's nil if there is no such argument.
func (t *Thread) Arg(i int) Value {
	if i > t.argCount {
		return Value{}
	}
	return t.stack[t.argBase+i-1]
}

// Push pushes v onto the Lua stack as a result of the current Go function.
// Memory accounting treats values on the stack as reachable, so callers push a
// new table before they fill it.
func (t *Thread) Push(v Value) {
	if t.stackTop >= len(t.stack) {
		t.growStack(t.stackTop + 1)
	}
	t.stack[t.stackTop] = v
	t.stackTop++
}

// Return pushes values onto the Lua stack as the results of the current Go
// function, and returns their number.
func (t *Thread) Return(values ...Value) int {
	for _, v := range values {
		t.Push(v)
	}
	return len(values)
}

// CheckArgPresent returns argument i of the current library call. It raises a
// Lua error if the argument was omitted, but accepts an explicit nil.
func (t *Thread) CheckArgPresent(i int) Value {
	if i > t.argCount {
		t.ArgError(i, "value expected")
	}
	return t.Arg(i)
}

// CheckString returns argument i, which must be a string or a number.
func (t *Thread) CheckString(i int) string {
	text, ok := t.Arg(i).CoerceToString()
	if !ok {
		t.ArgTypeError(i, "string")
	}
	return text
}

// OptString is like CheckString, but returns fallback for nil.
func (t *Thread) OptString(i int, fallback string) string {
	if t.Arg(i).IsNil() {
		return fallback
	}
	return t.CheckString(i)
}

// CheckNumber returns argument i, which must be a number or a numeric string.
func (t *Thread) CheckNumber(i int) float64 {
	v := t.Arg(i)
	if v.isNumber() {
		return v.float()
	}
	t.CheckTime() // many arguments can be the same long string
	n, ok := v.Float()
	if !ok {
		t.ArgTypeError(i, "number")
	}
	return n
}

// CheckInt is like CheckNumber, but truncates the number to an int32.
func (t *Thread) CheckInt(i int) int { return toInt(t.CheckNumber(i)) }

// OptInt is like CheckInt, but returns fallback for nil.
func (t *Thread) OptInt(i, fallback int) int {
	if t.Arg(i).IsNil() {
		return fallback
	}
	return t.CheckInt(i)
}

// CheckTable returns argument i, which must be a table.
func (t *Thread) CheckTable(i int) *Table { return t.checkArgKind(i, KindTable).Table() }

func (t *Thread) checkArgKind(i int, k Kind) Value {
	v := t.Arg(i)
	if v.Kind() != k {
		t.ArgTypeError(i, k.String())
	}
	return v
}

// ArgTypeError raises the error for an argument of the wrong type.
func (t *Thread) ArgTypeError(i int, expected string) {
	got := "no value"
	if i <= t.argCount {
		got = t.Arg(i).Kind().String()
	}
	t.ArgError(i, expected+" expected, got "+got)
}

// ArgError raises the error for an invalid argument.
func (t *Thread) ArgError(i int, problem string) {
	kind, name, found := strings.Cut(t.operandName(1, 0), " ")
	if !found {
		name = "'?'"
	}
	if kind == "method" {
		i--
		if i == 0 {
			t.Errorf("calling %s on bad self", name)
		}
	}
	t.Errorf("bad argument #%d to %s (%s)", i, name, problem)
}

// Raise raises v as an error.
func (t *Thread) Raise(v Value) { panic(&Error{value: v}) }

// Errorf raises a Lua error from a function implemented in Go. The message
// includes the source position of the Lua code that called the function.
func (t *Thread) Errorf(format string, args ...any) {
	t.Raise(t.String(t.errorPrefix(1) + fmt.Sprintf(format, args...)))
}

// RaiseUnsupported is like Errorf, but marks the error as caused by a feature
// that Envoy has and this interpreter lacks.
func (t *Thread) RaiseUnsupported(format string, args ...any) {
	panic(&Error{
		value:                t.String(t.errorPrefix(1) + fmt.Sprintf(format, args...)),
		IsUnsupportedFeature: true,
	})
}

// runtimeError raises an error from the instruction that is being executed.
func (t *Thread) runtimeError(format string, args ...any) {
	t.Raise(t.String(t.errorPrefix(0) + fmt.Sprintf(format, args...)))
}

// typeError raises a Lua error because an operation does not support the type
// of v. action names the operation. operand is the position of v among the
// current instruction's operands (0 or 1), or noOperand if v is not an operand.
func (t *Thread) typeError(v Value, action string, operand int) {
	if name := t.operandName(0, operand); name != "" {
		t.runtimeError("attempt to %s %s (a %s value)", action, name, v.Kind())
	}
	t.runtimeError("attempt to %s a %s value", action, v.Kind())
}

const noOperand = -1

// frameAt returns the frame that is level calls below the top one, or nil.
func (t *Thread) frameAt(level int) *frame {
	if level < 0 || level >= len(t.frames) {
		return nil
	}
	return &t.frames[len(t.frames)-1-level]
}

// currentPos returns the source position of the frame's current instruction. It
// returns nil if f is nil or belongs to a NativeFunc.
func (f *frame) currentPos() *sourcePos {
	if f == nil || f.fn.proto == nil {
		return nil
	}
	return &f.fn.proto.sourcePositions[max(f.pc-1, 0)]
}

// operandName returns a description such as "local 'x'" for use in a Lua error
// message. It describes the variable behind the given operand of the
// instruction being executed. level selects the call frame, where 0 is the
// running function. The result is "" if the operand has no name in the source
// code.
func (t *Thread) operandName(level, operand int) string {
	f := t.frameAt(level)
	if o := f.currentPos(); o != nil && operand != noOperand {
		return f.fn.proto.operandNames[o.operandNames[operand]]
	}
	return ""
}

// errorPrefix returns "chunk:line: " for the given level of the call stack, or
// "" if that level is not a Lua function.
func (t *Thread) errorPrefix(level int) string {
	f := t.frameAt(level)
	if o := f.currentPos(); o != nil {
		return f.fn.proto.chunkName + ":" + strconv.Itoa(int(o.line)) + ": "
	}
	return ""
}

// errorPositionPrefix returns "chunk:line: " for the innermost Lua function on
// the call stack, or "" if there is none.
func (t *Thread) errorPositionPrefix() string {
	for level := range t.frames {
		if where := t.errorPrefix(level); where != "" {
			return where
		}
	}
	return ""
}
