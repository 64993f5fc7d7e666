package lua

import (
	"sync"

	lua "github.com/yuin/gopher-lua"
)

// protectedCalls makes pcall and xpcall of coroutines. After a mistake in gopher-lua's own, the caller's closures no longer share its variables; and a script cannot
// rest inside of one, for a piece of a body.
const protectedCalls = `
local begin, over = ...
local resume, status, yield = coroutine.resume, coroutine.status, coroutine.yield
local function all(...) return ... end
local function settle(thread, handler, ok, ...)
  if ok and status(thread) ~= "dead" then return settle(thread, handler, resume(thread, yield(...))) end
  over()
  if ok or not handler then return ok, ... end
  return false, (handler(...))
end
function xpcall(f, handler, ...)
  local thread = begin(function(...) return all(f(...)) end)
  return settle(thread, handler, resume(thread, ...))
end
local xpcall = xpcall
function pcall(f, ...) return xpcall(f, nil, ...) end
`

var protectedCode = sync.OnceValue(func() *lua.FunctionProto {
	proto, _, err := translate("pcall", protectedCalls)
	if err != nil {
		panic(err)
	}
	return proto
})

// maxProtected is how many protected calls may be under way, one inside the other.
const maxProtected = 100

// threadSize is what a coroutine of a script's counts as, in bytes: its stacks.
const threadSize = 16 << 10

// coroutines makes those that a script begins count their steps, too, and gives it pcall and xpcall.
func (m *machine) coroutines() {
	l := m.l
	library := l.GetGlobal("coroutine").(*lua.LTable)
	create, wrap := library.RawGetString("create").(*lua.LFunction).GFunction, library.RawGetString("wrap").(*lua.LFunction).GFunction
	counted := func(l *lua.LState) int {
		create(l)
		l.CheckThread(l.GetTop()).SetContext(m)
		return 1
	}
	l.SetFuncs(library, map[string]lua.LGFunction{
		"create": func(l *lua.LState) int { m.spend(threadSize); return counted(l) },
		"wrap": func(l *lua.LState) int {
			m.spend(threadSize)
			wrap(l)
			l.CheckFunction(l.GetTop()).Upvalues[0].Value().(*lua.LState).SetContext(m)
			return 1
		},
	})
	l.Push(l.NewFunctionFromProto(protectedCode()))
	l.Push(l.NewFunction(func(l *lua.LState) int {
		if m.protecting == maxProtected {
			l.RaiseError("stack overflow")
		}
		m.protecting++
		m.steps += 100 // what it takes to make one
		return counted(l)
	}))
	l.Push(l.NewFunction(func(*lua.LState) int { m.protecting--; return 0 }))
	l.Call(2, 0)
}
