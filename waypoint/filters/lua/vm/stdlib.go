package vm

import (
	"maps"
	"slices"
	"strings"
)

// A NativeFuncsByName is a set of [NativeFunc] functions, keyed by name.
type NativeFuncsByName map[string]NativeFunc

// registerLibrary adds the functions of a library to a table.
func (s *State) registerLibrary(t *Table, library NativeFuncsByName) {
	for _, name := range slices.Sorted(maps.Keys(library)) {
		s.SetField(t, name, s.NewFunction(library[name]))
	}
}

// NewLibrary returns a table with the functions of a library.
func (s *State) NewLibrary(library NativeFuncsByName) *Table {
	t := s.NewTable(0, len(library))
	s.registerLibrary(t, library)
	return t
}

func (s *State) openLibraries() {
	loaded := s.NewTable(0, 12)
	define := func(name string, t *Table) *Table {
		s.SetField(s.globals, name, t.Value())
		s.SetField(loaded, name, t.Value())
		return t
	}
	s.openBaseLibrary()
	define("_G", s.globals)
	define("coroutine", s.NewLibrary(coroutineLibrary()))
	define("table", s.NewLibrary(tableLibrary()))
	define("os", s.NewLibrary(osLibrary()))
	define("bit", s.NewLibrary(bitLibrary()))
	define("debug", s.NewLibrary(debugLibrary()))
	define("math", s.newMathLibrary())
	define("io", s.newIOLibrary())
	define("package", s.newPackageLibrary(loaded))
	s.typeMetatables[KindString] = s.NewTable(0, 1)
	s.RawSet(s.typeMetatables[KindString], s.metamethodNames[eventIndex],
		define("string", s.NewLibrary(stringLibrary())).Value())
	for _, feature := range unsupportedFunctions() {
		table := s.globals
		for _, name := range strings.Fields(feature.functionNames) {
			field := name
			if library, rest, ok := strings.Cut(name, "."); ok {
				table = s.globals.Field(library).Table()
				field = rest
			}
			s.SetField(table, field, s.NewFunction(func(t *Thread) int {
				t.RaiseUnsupported("%s is not supported: %s", name, feature.reason)
				return 0
			}))
		}
	}
}

type unsupportedFeature struct{ functionNames, reason string }

// unsupportedFunctions lists the LuaJIT functions that raise an error in this
// interpreter. They are still defined, because libraries often store them
// without ever calling them.
func unsupportedFunctions() [4]unsupportedFeature {
	return [...]unsupportedFeature{
		{
			"dofile loadfile io.open io.lines io.read io.close io.input io.output io.tmpfile " +
				"os.remove os.rename os.tmpname",
			"scripts cannot access files",
		},
		{"io.popen os.execute os.exit package.loadlib", "scripts cannot control processes or load C code"},
		{"string.dump", "gowaypoint's Lua interpreter does not produce bytecode"},
		{
			"debug.debug debug.getlocal debug.setlocal debug.getupvalue debug.setupvalue debug.getregistry",
			"scripts cannot inspect the interpreter",
		},
	}
}

// UnsupportedMessage returns a message if r refers to a part of LuaJIT that is
// not available, and "" otherwise.
func (r UndeclaredReference) UnsupportedMessage() string {
	if module, ok := strings.CutPrefix(r.Name, "require "); ok {
		if slices.Contains(strings.Fields(builtinModules), module) {
			return ""
		}
		return "module " + module + " is not available unless the script defines it in package.preload"
	}
	if r.Name == "jit" {
		return "jit is not supported: the interpreter is not LuaJIT"
	}
	if !strings.Contains(r.Name, ".") && !strings.HasSuffix(r.Name, "file") {
		return ""
	}
	for _, feature := range unsupportedFunctions() {
		if slices.Contains(strings.Fields(feature.functionNames), r.Name) {
			return r.Name + " is not supported: " + feature.reason
		}
	}
	return ""
}

const builtinModules = "_G bit coroutine debug io math os package string table table.new table.clear"

// newPackageLibrary returns the package table and defines require and module.
// Modules come only from package.loaded and package.preload.
func (s *State) newPackageLibrary(loaded *Table) *Table {
	pkg, preload := s.NewTable(0, 8), s.NewTable(0, 2)
	s.SetField(pkg, "loaded", loaded.Value())
	s.SetField(pkg, "preload", preload.Value())
	s.SetField(pkg, "path", s.String(""))
	s.SetField(pkg, "cpath", s.String(""))
	s.SetField(pkg, "config", s.String("/\n;\n?\n!\n-\n"))
	s.SetField(pkg, "seeall", s.NewFunction(luaBuiltinPackageSeeall))
	for name, f := range (NativeFuncsByName{"new": tableNew, "clear": tableClear}) {
		s.SetField(preload, "table."+name, s.NewFunction(func(t *Thread) int {
			t.Push(t.NewFunction(f))
			if table := loaded.Field("table").Table(); table != nil {
				t.SetField(table, name, t.stack[t.stackTop-1])
			}
			return 1
		}, loaded.Value()))
	}
	s.SetField(s.globals, "require", s.NewFunction(func(t *Thread) int {
		text := t.CheckString(1)
		name := t.String(text)
		if v := loaded.Get(name); v.Truthy() {
			return t.Return(v)
		}
		loader := preload.Get(name)
		if loader.function() == nil {
			t.RaiseUnsupported("module '%s' not found: it is neither built in nor in package.preload", text)
		}
		if v := t.Call(loader, name); !v.IsNil() {
			t.RawSet(loaded, name, v)
		} else if loaded.Get(name).IsNil() {
			t.RawSet(loaded, name, Bool(true))
		}
		return t.Return(loaded.Get(name))
	}, loaded.Value(), preload.Value()))
	s.SetField(s.globals, "module", s.NewFunction(func(t *Thread) int {
		return luaBuiltinModule(t, loaded)
	}, loaded.Value()))
	return pkg
}

// luaBuiltinModule implements Lua 5.1's module(name, ...).
func luaBuiltinModule(t *Thread, loaded *Table) int {
	name := t.CheckString(1)
	m := loaded.Field(name).Table()
	if m == nil {
		m = t.globals
		for part := range strings.SplitSeq(name, ".") {
			if m.Field(part).IsNil() {
				t.SetField(m, part, t.NewTable(0, 0).Value())
			}
			if m = m.Field(part).Table(); m == nil {
				t.Errorf("name conflict for module '%s'", name)
			}
		}
		t.SetField(loaded, name, m.Value())
	}
	if m.Field("_NAME").IsNil() {
		t.SetField(m, "_M", m.Value())
		t.SetField(m, "_NAME", t.String(name))
		t.SetField(m, "_PACKAGE", t.String(name[:strings.LastIndexByte(name, '.')+1]))
	}
	if caller := t.frameAt(1); caller.currentPos() != nil {
		caller.fn.env = m
	}
	for i := 2; i <= t.argCount; i++ {
		t.Call(t.Arg(i), m.Value())
	}
	return 0
}

func luaBuiltinPackageSeeall(t *Thread) int {
	m := t.CheckTable(1)
	if m.metatable == nil {
		m.metatable = t.NewTable(0, 1)
	}
	t.RawSet(m.metatable, t.metamethodNames[eventIndex], t.globals.Value())
	return 0
}

// newIOLibrary returns the part of Lua's io library that scripts use for
// logging.
func (s *State) newIOLibrary() *Table {
	write := func(first int) NativeFunc {
		return func(t *Thread) int {
			b := stringBuilder{thread: t}
			for i := first; i <= t.argCount; i++ {
				b.write(t.CheckString(i))
			}
			t.print(strings.TrimSuffix(unsafeString(b.bytes), "\n"))
			return t.Return(t.Arg(1))
		}
	}
	flush := func(t *Thread) int { return t.Return(Bool(true)) }
	io := s.NewLibrary(NativeFuncsByName{"write": write(1), "flush": flush})
	stream := s.NewLibrary(NativeFuncsByName{"write": write(2), "flush": flush, "setvbuf": flush}).Value()
	s.SetField(io, "stdout", stream)
	s.SetField(io, "stderr", stream)
	return io
}

func (t *Thread) print(text string) {
	if t.Print != nil {
		t.Print(t, text)
	}
}

// debugLibrary returns the part of Lua's debug library that error handlers use.
func debugLibrary() NativeFuncsByName {
	return NativeFuncsByName{
		"getmetatable": func(t *Thread) int {
			if meta := t.metatable(t.CheckArgPresent(1)); meta != nil {
				return t.Return(meta.Value())
			}
			return t.Return(Value{})
		},
		"setmetatable": func(t *Thread) int {
			switch v, meta := t.Arg(1), t.Arg(2).Table(); v.Kind() {
			case KindTable:
				v.Table().metatable = meta
			case KindUserdata:
				v.Userdata().Metatable = meta
			case KindFalse, KindTrue:
				t.typeMetatables[KindFalse] = meta
				t.typeMetatables[KindTrue] = meta
			default:
				t.typeMetatables[v.Kind()] = meta
			}
			return t.Return(t.Arg(1))
		},
		// Libraries save and restore the debug hook. No hook is ever set here.
		"gethook": func(t *Thread) int { return t.Return(Value{}) },
		"sethook": func(t *Thread) int {
			if !t.Arg(1).IsNil() {
				t.RaiseUnsupported("debug hooks are not supported")
			}
			return 0
		},
		"getinfo":   debugGetInfo,
		"traceback": debugTraceback,
	}
}

func debugGetInfo(t *Thread) int {
	fn, line := t.Arg(1).function(), -1
	if fn == nil {
		f := t.frameAt(t.CheckInt(1))
		if f == nil {
			return t.Return(Value{})
		}
		fn = f.fn
		if f.currentPos() != nil {
			line = int(f.currentPos().line)
		}
	}
	what := "C"
	source := "[C]"
	defined := -1
	if p := fn.proto; p != nil {
		what = "Lua"
		source = p.chunkName
		defined = p.definitionLine
		if defined == 0 {
			what = "main"
		}
	}
	info := t.NewTable(0, 6)
	t.Push(info.Value())
	t.SetField(info, "func", fn.value())
	t.SetField(info, "what", t.String(what))
	t.SetField(info, "source", t.String("="+source))
	t.SetField(info, "short_src", t.String(source))
	t.SetField(info, "linedefined", Int(defined))
	t.SetField(info, "currentline", Int(line))
	return 1
}

func debugTraceback(t *Thread) int {
	const head, tail = 12, 10 // The levels between these are omitted.
	of := t
	arg := 1
	level := 1
	if other := t.Arg(1).thread(); other != nil {
		of = other
		arg = 2
		level = 0
	}
	b := stringBuilder{thread: t}
	if message, ok := t.Arg(arg).CoerceToString(); ok {
		b.write(message)
		b.write("\n")
	} else if !t.Arg(arg).IsNil() {
		return t.Return(t.Arg(arg))
	}
	b.write("stack traceback:")
	level = t.OptInt(arg+1, level)
	for gap := level + head; of.frameAt(level) != nil; level++ {
		if level == gap && level < len(of.frames)-tail {
			b.write("\n\t...")
			level = len(of.frames) - tail
		}
		where, name := of.errorPrefix(level), of.operandName(level+1, 0)
		if where == "" {
			where = "[C]: "
		}
		_, name, _ = strings.Cut(name, " ")
		b.write("\n\t" + where + strings.TrimSpace("in function "+name))
	}
	return t.Return(b.finish())
}
