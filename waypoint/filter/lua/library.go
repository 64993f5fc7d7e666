package lua

import (
	"fmt"
	"log/slog"
	"math"
	"math/bits"
	"os"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// open gives a state the libraries that scripts for Envoy use: Lua 5.1's without files and processes, and of LuaJIT's bit.
func (m *machine) open() {
	l := m.l
	for name, open := range map[string]lua.LGFunction{
		lua.BaseLibName: lua.OpenBase, lua.TabLibName: lua.OpenTable, lua.StringLibName: lua.OpenString, lua.MathLibName: lua.OpenMath, lua.OsLibName: lua.OpenOs,
		lua.CoroutineLibName: lua.OpenCoroutine,
	} {
		l.Push(l.NewFunction(open))
		l.Push(lua.LString(name))
		l.Call(1, 0)
	}
	for _, name := range []string{"dofile", "loadfile", "require", "module", "newproxy", "_printregs"} {
		l.SetGlobal(name, lua.LNil)
	}
	for _, name := range []string{"execute", "exit", "remove", "rename", "setenv", "tmpname", "setlocale"} {
		l.SetField(l.GetGlobal("os"), name, lua.LNil)
	}
	l.SetGlobal("bit", m.bit())
	l.SetGlobal("EnvoyTimestampResolution", m.constants(map[string]lua.LValue{"MILLISECOND": lua.LNumber(0), "MICROSECOND": lua.LNumber(1)}))
	for library, functions := range map[string]map[string]lua.LGFunction{
		"_G": m.baseFunctions(), "string": m.textFunctions(), "table": m.tableFunctions(), "os": {"date": m.date, "getenv": getenv}, "math": {"log": logarithm},
	} {
		l.SetFuncs(l.GetGlobal(library).(*lua.LTable), functions)
	}
	for name, first := range map[string]int{"string.sub": 2, "string.byte": 2, "string.char": 1, "math.random": 1, "table.remove": 2} {
		library, name, _ := strings.Cut(name, ".")
		lenient(l.GetField(l.GetGlobal(library), name).(*lua.LFunction), first)
	}
	m.coroutines()
}

func (m *machine) constants(all map[string]lua.LValue) *lua.LTable {
	t := m.l.NewTable()
	for name, v := range all {
		t.RawSetString(name, v)
	}
	return t
}

// getenv is os.getenv: a container's settings are no secret to who writes its configuration.
func getenv(l *lua.LState) int {
	v, ok := os.LookupEnv(l.CheckString(1))
	return found(l, v, ok)
}

// baseFunctions are globals that gopher-lua has otherwise than LuaJIT, or not at all.
func (m *machine) baseFunctions() map[string]lua.LGFunction {
	plainPairs := m.l.GetGlobal("pairs")
	return map[string]lua.LGFunction{
		// It goes through headers and metadata, too: the library's passes over __pairs, which is of Lua 5.2, and of Envoy's objects.
		"pairs": func(l *lua.LState) int {
			v, f := l.CheckAny(1), plainPairs
			if own := l.GetMetaField(v, "__pairs"); own != lua.LNil {
				f = own
			}
			l.Push(f)
			l.Push(v)
			l.Call(1, 3)
			return 3
		},
		"print": func(l *lua.LState) int {
			var words []string
			for i := 1; i <= l.GetTop(); i++ {
				words = append(words, shown(l, l.Get(i)))
			}
			m.log(slog.LevelInfo, strings.Join(words, "\t"))
			return 0
		},
		"collectgarbage": func(l *lua.LState) int { l.Push(lua.LNumber(0)); return 1 },
		concat:           m.concat, "tonumber": toNumber, "load": m.load, "loadstring": m.load,
		"tostring": func(l *lua.LState) int { l.Push(lua.LString(shown(l, l.CheckAny(1)))); return 1 },
		"rawlen": func(l *lua.LState) int {
			if t, ok := l.Get(1).(*lua.LTable); ok {
				l.Push(lua.LNumber(t.Len()))
			} else {
				l.Push(lua.LNumber(len(l.CheckString(1))))
			}
			return 1
		},
	}
}

// lenient makes a function take texts that spell numbers, from that argument on, as all of LuaJIT's do: headers are texts.
func lenient(f *lua.LFunction, first int) {
	strict := f.GFunction
	f.GFunction = func(l *lua.LState) int {
		for i := first; i <= l.GetTop(); i++ {
			if l.Get(i).Type() == lua.LTString {
				l.Replace(i, lua.LNumber(numberAt(l, i)))
			}
		}
		return strict(l)
	}
}

// load makes a function of a text, within the same bounds as the script.
func (m *machine) load(l *lua.LState) int {
	text := textAt(l, 1)
	m.spend(16 * len(text)) // its tree and its code
	proto, _, err := translate("script", text)
	if err != nil {
		l.Push(lua.LNil)
		l.Push(lua.LString(err.Error()))
		return 2
	}
	l.Push(l.NewFunctionFromProto(proto))
	return 1
}

// tableFunctions are those of the library table, likewise.
func (m *machine) tableFunctions() map[string]lua.LGFunction {
	return map[string]lua.LGFunction{
		"unpack": m.l.GetGlobal("unpack").(*lua.LFunction).GFunction,
		"foreach": func(l *lua.LState) int {
			t, f := l.CheckTable(1), l.CheckFunction(2)
			for k, v := t.Next(lua.LNil); k != lua.LNil; k, v = t.Next(k) {
				if m.visit(l, f, k, v) {
					return 1
				}
			}
			return 0
		},
		"foreachi": func(l *lua.LState) int {
			t, f := l.CheckTable(1), l.CheckFunction(2)
			for i := range t.Len() {
				if m.visit(l, f, lua.LNumber(i+1), t.RawGetInt(i+1)) {
					return 1
				}
			}
			return 0
		},
		"pack": func(l *lua.LState) int {
			t := m.constants(map[string]lua.LValue{"n": lua.LNumber(l.GetTop())})
			for i := 1; i <= l.GetTop(); i++ {
				t.RawSetInt(i, l.Get(i))
			}
			l.Push(t)
			return 1
		},
		"move": func(l *lua.LState) int {
			from := l.CheckTable(1)
			first, last, at, to := l.CheckInt(2), l.CheckInt(3), l.CheckInt(4), l.OptTable(5, from)
			var moved []lua.LValue
			for i := first; i <= last; i++ {
				m.spend(16)
				moved = append(moved, from.RawGetInt(i))
			}
			for i, v := range moved {
				to.RawSetInt(at+i, v)
			}
			l.Push(to)
			return 1
		},
		"concat": func(l *lua.LState) int {
			t, between := l.CheckTable(1), anyText(l, 2)
			var all []string
			for i, last := l.OptInt(3, 1), l.OptInt(4, t.Len()); i <= last; i++ {
				text, ok := textOf(t.RawGetInt(i))
				if !ok {
					l.RaiseError("invalid value (at index %d) in table for 'concat'", i)
				}
				m.spend(len(text) + len(between))
				all = append(all, text)
			}
			l.Push(lua.LString(strings.Join(all, between)))
			return 1
		},
	}
}

// visit calls f for an entry of a table, and tells whether it has returned something: that is then on the stack.
func (m *machine) visit(l *lua.LState, f *lua.LFunction, k, v lua.LValue) bool {
	m.compare(comparisons) // a step, which a function of the library would not count
	l.Push(f)
	l.Push(k)
	l.Push(v)
	l.Call(2, 1)
	if l.Get(-1) != lua.LNil {
		return true
	}
	l.Pop(1)
	return false
}

// logarithm is math.log, with a base.
func logarithm(l *lua.LState) int {
	n := math.Log(numberAt(l, 1))
	if l.Get(2) != lua.LNil {
		n = math.Log2(numberAt(l, 1)) / math.Log2(numberAt(l, 2))
	}
	l.Push(lua.LNumber(n))
	return 1
}

// bit is LuaJIT's library for 32-bit numbers.
func (m *machine) bit() *lua.LTable {
	number := func(l *lua.LState, i int) uint32 { return uint32(int64(numberAt(l, i))) }  //nolint:gosec // it wraps, as LuaJIT's does
	push := func(l *lua.LState, v uint32) int { l.Push(lua.LNumber(int32(v))); return 1 } //nolint:gosec // the same
	fold := func(f func(a, b uint32) uint32) lua.LGFunction {
		return func(l *lua.LState) int {
			out := number(l, 1)
			for i := 2; i <= l.GetTop(); i++ {
				out = f(out, number(l, i))
			}
			return push(l, out)
		}
	}
	shift := func(f func(a, n uint32) uint32) lua.LGFunction {
		return func(l *lua.LState) int { return push(l, f(number(l, 1), number(l, 2)&31)) }
	}
	return m.l.SetFuncs(m.l.NewTable(), map[string]lua.LGFunction{
		"tobit": fold(func(a, _ uint32) uint32 { return a }), "bnot": func(l *lua.LState) int { return push(l, ^number(l, 1)) },
		"band": fold(func(a, b uint32) uint32 { return a & b }), "bor": fold(func(a, b uint32) uint32 { return a | b }), "bxor": fold(func(a, b uint32) uint32 { return a ^ b }),
		"lshift": shift(func(a, n uint32) uint32 { return a << n }), "rshift": shift(func(a, n uint32) uint32 { return a >> n }),
		"arshift": shift(func(a, n uint32) uint32 { return uint32(int32(a) >> n) }), //nolint:gosec // its sign counts
		"rol":     shift(func(a, n uint32) uint32 { return bits.RotateLeft32(a, int(n)) }), "ror": shift(func(a, n uint32) uint32 { return bits.RotateLeft32(a, -int(n)) }),
		"bswap": func(l *lua.LState) int { return push(l, bits.ReverseBytes32(number(l, 1))) },
		"tohex": func(l *lua.LState) int {
			format, n := "%08x", l.OptInt(2, 8)
			if n < 0 {
				format, n = "%08X", -n
			}
			l.Push(lua.LString(fmt.Sprintf(format, number(l, 1))[8-min(n, 8):]))
			return 1
		},
	})
}
