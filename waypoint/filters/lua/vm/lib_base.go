package vm

import (
	"fmt"
	"strconv"
	"strings"
)

func (s *State) openBaseLibrary() {
	s.registerLibrary(s.globals, NativeFuncsByName{
		"assert":         builtinAssert,
		"error":          baseError,
		"pcall":          pcall,
		"xpcall":         xpcall,
		"select":         luaBuiltinSelect,
		"unpack":         unpack,
		"tonumber":       baseToNumber,
		"getmetatable":   getMetatable,
		"setmetatable":   setMetatable,
		"load":           baseLoad,
		"loadstring":     baseLoad,
		"getfenv":        baseGetfenv,
		"setfenv":        baseSetfenv,
		"collectgarbage": collectGarbage,
		"newproxy":       baseNewproxy,
		"print":          printValues,
		"gcinfo":         func(t *Thread) int { return t.Return(Int(t.usedBytes >> 10)) },
		"tostring":       func(t *Thread) int { return t.Return(t.toString(t.CheckArgPresent(1))) },
		"rawequal": func(t *Thread) int {
			return t.Return(Bool(rawEqual(t.CheckArgPresent(1), t.CheckArgPresent(2))))
		},
		"rawget": func(t *Thread) int {
			return t.Return(t.CheckTable(1).Get(t.CheckArgPresent(2)))
		},
		"rawset": func(t *Thread) int {
			t.rawSet(t.CheckTable(1), t.CheckArgPresent(2), t.CheckArgPresent(3))
			return t.Return(t.Arg(1))
		},
		"rawlen": func(t *Thread) int {
			if s := t.Arg(1).asLuaString(); s != nil {
				return t.Return(Int(len(s.text)))
			}
			return t.Return(Int(t.CheckTable(1).Len()))
		},
	})
	var names [KindThread + 1]Value
	for k := range names {
		names[k] = s.String(Kind(k).String())
	}
	s.SetField(s.globals, "type", s.NewFunction(func(t *Thread) int {
		return t.Return(names[t.CheckArgPresent(1).Kind()])
	}))
	s.SetField(s.globals, "_VERSION", s.String("Lua 5.1"))

	next := s.NewFunction(NextTableEntry)
	s.SetField(s.globals, "next", next)
	s.SetField(s.globals, "pairs", s.newPairsFunction(eventPairs, next, Value{}))
	s.SetField(s.globals, "ipairs", s.newPairsFunction(eventIpairs, s.NewFunction(ipairsNext), Int(0)))
}

// newPairsFunction returns the Lua built-in function pairs or ipairs. mi names
// the metamethod (__pairs or __ipairs) that the built-in calls if its table has
// one. Otherwise the built-in returns three values for a for loop: the given
// iterator, the table, and the initial key start.
func (s *State) newPairsFunction(mi metamethodID, iterator, start Value) Value {
	return s.NewFunction(func(t *Thread) int {
		handler := t.metamethod(t.Arg(1), mi)
		if handler.IsNil() {
			return t.Return(iterator, t.CheckTable(1).Value(), start)
		}
		// The metamethod takes the place of this call, and returns its results.
		f, object := *t.frameAt(0), t.Arg(1)
		t.incGoStackDepth()
		t.frames = t.frames[:len(t.frames)-1]
		t.stackTop = int(f.functionStackSlot)
		t.Return(handler, object)
		t.enterCall(int(f.functionStackSlot), 1, f.resultTarget)
		t.decGoStackDepth()
		return unknownResults
	}, iterator)
}

// NextTableEntry implements Lua's next function.
func NextTableEntry(t *Thread) int {
	key, value := t.NextTableEntry(t.CheckTable(1), t.Arg(2))
	if key.IsNil() {
		return t.Return(key)
	}
	return t.Return(key, value)
}

func ipairsNext(t *Thread) int {
	table := t.CheckTable(1)
	key := Int(t.CheckInt(2) + 1)
	if v := table.Get(key); !v.IsNil() {
		return t.Return(key, v)
	}
	return 0
}

func builtinAssert(t *Thread) int {
	switch {
	case t.CheckArgPresent(1).Truthy():
		return t.argCount
	case t.argCount < 2:
		t.Errorf("assertion failed!")
	}
	// Unlike PUC Lua, LuaJIT adds the position.
	t.raiseAtCallLevel(t.Arg(2), 1)
	return 0
}

func baseError(t *Thread) int {
	t.raiseAtCallLevel(t.Arg(1), t.OptInt(2, 1))
	return 0
}

// raiseAtCallLevel raises v as an error. If v is a string or a number and level
// is positive, it adds the source position of that stack level as a prefix.
func (t *Thread) raiseAtCallLevel(v Value, level int) {
	if text, ok := v.CoerceToString(); ok && level > 0 {
		b := stringBuilder{thread: t}
		b.write(t.errorPrefix(level))
		b.write(text)
		v = b.finish()
	}
	t.Raise(v)
}

func pcall(t *Thread) int {
	t.CheckArgPresent(1)
	return t.protectedCall(protectedByPcall, t.argBase)
}

func xpcall(t *Thread) int {
	t.checkArgKind(2, KindFunction)
	t.stack[t.argBase], t.stack[t.argBase+1] = t.Arg(2), t.Arg(1)
	return t.protectedCall(protectedByXpcall, t.argBase+1)
}

// protectedCall implements the common part of pcall and xpcall. It marks the
// current call frame as one that catches errors, and starts calling the
// function in the given stack slot.
func (t *Thread) protectedCall(how errorCatchMode, slot int) int {
	t.incGoStackDepth() // pcall(pcall, pcall, ...) recurses in Go.
	t.frameAt(0).pcallProtection = how
	t.enterCall(slot, t.stackTop-slot-1, returnTarget{
		firstStackSlot:    int32(slot),
		wantResults:       multiResults,
		actionAfterReturn: afterReturnFinishPcall,
	})
	t.decGoStackDepth()
	return unknownResults
}

func luaBuiltinSelect(t *Thread) int {
	if s := t.Arg(1).asLuaString(); s != nil && strings.HasPrefix(s.text, "#") {
		return t.Return(Int(t.argCount - 1))
	}
	i := t.CheckInt(1)
	if i < 0 {
		i += t.argCount
	}
	if i < 1 {
		t.ArgError(1, "index out of range")
	}
	return max(t.argCount-i, 0)
}

// maxReturnValues is LuaJIT's limit on the values that a library function
// returns.
const maxReturnValues = 8000

func unpack(t *Thread) int {
	table := t.CheckTable(1)
	first, last := t.OptInt(2, 1), t.OptInt(3, table.Len())
	n := max(last-first+1, 0)
	if n > maxReturnValues {
		t.Errorf("too many results to unpack")
	}
	for i := range n {
		t.Push(table.Get(Int(first + i)))
	}
	return n
}

func baseToNumber(t *Thread) int {
	base := t.OptInt(2, 10)
	if base == 10 {
		if n, ok := t.CheckArgPresent(1).Float(); ok {
			return t.Return(NumberValue(n))
		}
		return t.Return(Value{})
	}
	text := t.CheckString(1)
	if base < 2 || base > 36 {
		t.ArgError(2, "base out of range")
	}
	text, _, _ = strings.Cut(text, "\x00") // LuaJIT reads a C string here.
	digits, negative := strings.CutPrefix(strings.Trim(text, spaceChars), "-")
	if !negative {
		digits = strings.TrimPrefix(digits, "+")
	}
	if base == 16 && len(digits) > 2 && digits[0] == '0' && toLowerASCII(digits[1]) == 'x' {
		digits = digits[2:]
	}
	// As with C's strtoul, a number that is too large becomes the largest one.
	n, _ := strconv.ParseUint(digits, base, 64)
	for i := range len(digits) {
		if _, err := strconv.ParseUint(digits[i:i+1], base, 8); err != nil {
			return t.Return(Value{})
		}
	}
	switch {
	case digits == "":
		return t.Return(Value{})
	case negative:
		return t.Return(NumberValue(-float64(n)))
	}
	return t.Return(NumberValue(float64(n)))
}

// toString implements Lua's tostring. The result may be any value if v has a
// __tostring metamethod.
func (t *Thread) toString(v Value) Value {
	if v.asLuaString() != nil {
		return v
	}
	if handler := t.metamethod(v, eventToString); !handler.IsNil() {
		return t.Call(handler, v)
	}
	switch v.Kind() {
	case KindNil:
		return t.String("nil")
	case KindFalse, KindTrue:
		return t.String(strconv.FormatBool(v.Truthy()))
	case KindNumber:
		return t.String(formatNumber(v.float()))
	}
	return t.String(fmt.Sprintf("%s: %p", v.Kind(), v.objectPtr))
}

// displayString returns v as a string for print and string.format.
func (t *Thread) displayString(v Value) string {
	text, ok := t.toString(v).CoerceToString()
	if !ok {
		t.Errorf("'__tostring' must return a string")
	}
	return text
}

func printValues(t *Thread) int {
	b := stringBuilder{thread: t}
	for i := 1; i <= t.argCount; i++ {
		if i > 1 {
			b.write("\t")
		}
		b.write(t.displayString(t.Arg(i)))
	}
	t.print(unsafeString(b.bytes))
	return 0
}

func getMetatable(t *Thread) int {
	v := t.CheckArgPresent(1)
	if shown := t.metamethod(v, eventMetatable); !shown.IsNil() || t.metatable(v) == nil {
		return t.Return(shown)
	}
	return t.Return(t.metatable(v).Value())
}

func setMetatable(t *Thread) int {
	table, meta := t.CheckTable(1), t.Arg(2)
	if t.argCount < 2 || (meta.Table() == nil && !meta.IsNil()) {
		t.ArgError(2, "nil or table expected")
	}
	if !t.metamethod(table.Value(), eventMetatable).IsNil() {
		t.Errorf("cannot change a protected metatable")
	}
	table.metatable = meta.Table()
	return t.Return(table.Value())
}

// baseLoad implements Lua's load and loadstring, whose arguments are (source or
// reader, name, mode, env).
func baseLoad(t *Thread) int {
	source, isText := t.Arg(1).CoerceToString()
	name := t.OptString(2, source)
	if !isText {
		t.checkArgKind(1, KindFunction)
		name = t.OptString(2, "=(load)")
	}
	reader, env := t.Arg(1), t.Arg(4).Table()
	// Compiling in a separate call turns a syntax error into a result.
	frames := len(t.frames)
	top := t.stackTop
	nested := t.nativeDepth
	depth := t.goStackDepth
	fn, err := t.tryCall(t.NewFunction(func(t *Thread) int {
		if !isText {
			source = readSourceFromLuaCallback(t, reader)
		}
		return t.Return(t.Load(shortenChunkName(name), source, nil))
	}))
	switch {
	case err != nil && err.AbortReason != nil:
		panic(err)
	case err != nil:
		t.frames = t.frames[:frames]
		t.stackTop = top
		t.nativeDepth = nested
		t.goStackDepth = depth
		return t.Return(Value{}, err.value)
	case env != nil:
		fn.function().env = env
	}
	return t.Return(fn)
}

func readSourceFromLuaCallback(t *Thread, reader Value) string {
	b := stringBuilder{thread: t}
	for {
		v := t.Call(reader)
		chunk, ok := v.CoerceToString()
		if !ok && !v.IsNil() {
			t.Errorf("reader function must return a string")
		}
		if chunk == "" {
			return unsafeString(b.bytes)
		}
		b.write(chunk)
	}
}

// shortenChunkName shortens the name of a chunk for error messages.
func shortenChunkName(name string) string {
	const longest = 45
	if strings.HasPrefix(name, "=") || strings.HasPrefix(name, "@") {
		return name[1:min(len(name), 60)]
	}
	short := name[:min(len(name), longest)]
	if i := strings.IndexAny(short, "\r\n"); i >= 0 {
		short = short[:i]
	}
	if short != name {
		short += "..."
	}
	return `[string "` + short + `"]`
}

// fenvTargetFunction returns the function whose environment Lua's getfenv or
// setfenv should access, as given by their first argument. It returns nil if
// that argument is stack level 0, which refers to the global environment.
func fenvTargetFunction(t *Thread) *function {
	if fn := t.Arg(1).function(); fn != nil {
		return fn
	}
	level := t.OptInt(1, 1)
	if level == 0 {
		return nil
	}
	f := t.frameAt(level)
	if f == nil {
		t.ArgError(1, "invalid level")
		return nil
	}
	return f.fn
}

func baseGetfenv(t *Thread) int {
	if fn := fenvTargetFunction(t); fn != nil && fn.proto != nil {
		return t.Return(fn.env.Value())
	}
	return t.Return(t.globals.Value())
}

func baseSetfenv(t *Thread) int {
	env, fn := t.CheckTable(2), fenvTargetFunction(t)
	switch {
	case fn == nil:
		t.RaiseUnsupported("setfenv(0) is not supported")
	case fn.proto == nil:
		t.Errorf("'setfenv' cannot change environment of given object")
	default:
		fn.env = env
	}
	return t.Return(fn.value())
}

func collectGarbage(t *Thread) int {
	switch option := t.OptString(1, "collect"); option {
	case "collect":
		t.measureAndReserve(0)
	case "count":
		return t.Return(NumberValue(float64(t.usedBytes) / 1024))
	case "step":
		t.measureAndReserve(0)
		return t.Return(Bool(true))
	case "isrunning":
		return t.Return(Bool(true))
	case "stop", "restart", "setpause", "setstepmul":
	default:
		t.ArgError(1, "invalid option '"+option+"'")
	}
	return t.Return(Int(0))
}

// emptyUserdataPayload is the data of a userdata object that newproxy has
// created.
type emptyUserdataPayload struct{}

func baseNewproxy(t *Thread) int {
	var meta *Table
	if u := t.Arg(1).Userdata(); u != nil && u.Data == (emptyUserdataPayload{}) {
		meta = u.Metatable
	} else if t.Arg(1).Kind() == KindTrue {
		meta = t.NewTable(0, 0)
	} else if t.Arg(1).Truthy() {
		t.ArgError(1, "boolean or proxy expected")
	}
	return t.Return(t.NewUserdata(emptyUserdataPayload{}, meta, 0).AsLuaValue())
}
