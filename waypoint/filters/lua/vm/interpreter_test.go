package vm

import (
	"cmp"
	"errors"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// fixedBudget is a Budget of limit bytes.
type fixedBudget struct{ limit, reserved int }

func (b *fixedBudget) Reserve(n int) bool {
	if b.reserved+n > b.limit {
		return false
	}
	b.reserved += n
	return true
}

func (b *fixedBudget) Release(n int) { b.reserved -= n }

// evaluateLuaSource runs Lua source code in a new thread of s, limited to the
// given CPU time. It returns the results, separated by spaces.
func evaluateLuaSource(s *State, limit time.Duration, source string, args ...string) (string, error) {
	task := s.NewRootThread(nil)
	defer s.CloseRootThread(task)
	_, err := task.Resume(limit, func(t *Thread) {
		t.Push(t.Load("test", source, nil))
		for _, arg := range args {
			t.Push(t.String(arg))
		}
	})
	if err != nil {
		return "", err
	}
	var results []string
	for _, v := range task.stack[:task.stackTop] {
		text, ok := v.CoerceToString()
		if !ok {
			text = cmp.Or(map[Kind]string{KindFalse: "false", KindTrue: "true"}[v.Kind()], v.Kind().String())
		}
		results = append(results, text)
	}
	return strings.Join(results, " "), nil
}

// ErrStepLimit is an alias for tests that name the limit after its checks.
var ErrStepLimit = ErrTimeLimit

func newState() *State { return New(&fixedBudget{limit: 64 << 20}) }

// runGeneratedProgram runs a program with testdata/driver.lua. As under the
// luajit command, the program cannot yield outside of its own coroutines.
func runGeneratedProgram(t *testing.T, source string) string {
	t.Helper()
	driver, err := os.ReadFile("testdata/driver.lua")
	testutil.NoError(t, err)
	const main = `local driver, source = ...
		local result
		string.gsub("x", "x", function() result = loadstring(driver)()(source) end)
		return result`
	result, err := evaluateLuaSource(newState(), time.Minute, main, string(driver), source)
	if err != nil {
		return err.Error()
	}
	return result
}

// TestGeneratedProgramsMostlyRunToTheEnd verifies that most generated programs
// finish. The comparison with LuaJIT is worthless if they stop early.
func TestGeneratedProgramsMostlyRunToTheEnd(t *testing.T) {
	const programs = 100
	finished := 0
	for seed := range uint64(programs) {
		outputs := strings.Split(runGeneratedProgram(t, generateProgram(seed)), " ; ")
		if last := outputs[len(outputs)-1]; strings.HasPrefix(last, "true ") {
			finished++
		} else if !strings.HasPrefix(last, "false ") {
			t.Errorf("seed %d: last output = %s, want it to start with true or false", seed, last)
		}
	}
	if finished < programs*2/3 {
		t.Errorf("%d of %d programs ran to the end, want at least two thirds", finished, programs)
	}
}

func TestLanguageEdgeCases(t *testing.T) {
	for _, c := range []struct{ name, source, want string }{
		{"deep recursion", `local function f(n) return n == 0 and 0 or 1 + f(n - 1) end return f(19000)`, "19000"},
		{
			"tail calls",
			`local function f(n) if n == 0 then return "done" end return f(n - 1) end return f(1e5)`, "done",
		},
		{"stack overflow", `local function f() return 1 + f() end return pcall(f)`, "false test:1: stack overflow"},
		{"handler after overflow", `local function f() return 1 + f() end return xpcall(f, string.len)`, "false 22"},
		{"failing handler", `return xpcall(error, error)`, "false error in error handling"},
		{
			"recursive __index",
			`local t = setmetatable({[0] = 0}, {__index = function(t, n) return t[n - 1] + 1 end}) return t[5000]`,
			"5000",
		},
		{"length with holes", `return #{1, nil, 3}, #{nil, nil}, #{unpack({1, nil, 3}, 1, 3)}`, "3 0 3"},
		{
			"filled backward",
			`local t = {} for i = 100, 1, -1 do t[i] = i end return #t, table.concat(t, "", 98)`, "100 9899100",
		},
		{"__pairs and __len",
			`local t = setmetatable({}, {__pairs = function() return ipairs{7} end, __len = function() return 9 end})
			for _, v in pairs(t) do return v, #t end`, "7 9"},
		{"weak table", `local t, kept = setmetatable({}, {__mode = "v"}), {}
			;(function() t.a, t.b, t.c = {}, kept, "text" end)() collectgarbage() return t.a, t.b == kept, t.c`,
			"nil true text"},
		{"yield in a callback",
			`return coroutine.wrap(function() return pcall(string.gsub, "a", ".", coroutine.yield) end)()`,
			"false attempt to yield across C-call boundary"},
		{
			"resuming the task", `return coroutine.wrap(coroutine.resume)(coroutine.running())`,
			"false cannot resume running coroutine",
		},
		{"modules", `package.preload.m = function() return {x = 1} end
			return require("m").x, require("bit") == bit, #require("table.new")(4, 0), (pcall(require, "ffi"))`,
			"1 true 0 false"},
		{"environments", `local f = load("return x", "=f", "t", {x = 1}) return f(), setfenv(f, {x = 2})()`, "1 2"},
		{"appending leaves the original", `local a = ("x"):rep(300) .. "1" local b, c = a .. "2", a .. "3"
			return a:sub(-2), b:sub(-2), c:sub(-2)`, "x1 12 13"},
		{
			"line endings",
			"\ufeff#!/bin/lua\r\nlocal s = [[\r\na\r\nb]]\r\nreturn #s, debug.getinfo(1).currentline", "3 5",
		},
		{"log10", `return math.floor(math.log10(1000)), math.log10(1e15)`, "3 15"},
		{"syntax error", `return loadstring("x = = 1", "=s")`, "nil s:1: unexpected symbol near '='"},
		{
			"goto into a scope", `return loadstring("goto a; local x; ::a:: print(x)", "=s")`,
			"nil s:1: <goto a> jumps into the scope of a local variable",
		},
		{
			"deep syntax", `return loadstring(("("):rep(1e4), "=s")`,
			"nil s:1: chunk has too many syntax levels near '('",
		},
		{
			"long chain", `return loadstring("return a" .. ("+a"):rep(1e4), "=s")`,
			"nil s:1: function or expression too complex",
		},
	} {
		if got, err := evaluateLuaSource(newState(), time.Minute, c.source); err != nil || got != c.want {
			t.Errorf("%s: got %q, %v; want %q", c.name, got, err, c.want)
		}
	}
}

// TestTableKeepsValuesMovedBetweenArrayAndHash verifies that no value is lost
// when integer keys move between a Lua table's array part and its hash part. It
// applies the same random writes to two tables and compares them. The second
// table uses string keys, so its entries never move.
func TestTableKeepsValuesMovedBetweenArrayAndHash(t *testing.T) {
	const source = `math.randomseed(1)
		for round = 1, 60 do
			local t, model, size = {}, {}, math.random(300)
			for _ = 1, 2000 do
				local k = ({math.random(size), #t + 1, #t + 1, #t, next(t) or 1})[math.random(4 + round % 2)]
				local v = math.random(3) > 1 and k ~= next(t) and k or nil
				t[k], model["k" .. k] = v, v
				assert(t[#t + 1] == nil and (#t == 0 or t[#t] ~= nil), "invalid length")
			end
			for k, v in pairs(t) do
				assert(model["k" .. k] == v and t[k] == v, "wrong or repeated entry")
				t[k], model["k" .. k] = nil, nil
			end
			assert(next(model) == nil and next(t) == nil, "missing entry")
		end`
	if _, err := evaluateLuaSource(newState(), time.Minute, source); err != nil {
		t.Error(err)
	}
}

func TestScriptCannotCatchLimitErrors(t *testing.T) {
	const big = `local big = ("x"):rep(1e5) `
	for source, want := range map[string]error{
		`while true do end`:                                            ErrTimeLimit,
		`::again:: goto again`:                                         ErrTimeLimit,
		`local function f() return f() end f()`:                        ErrTimeLimit,
		`("a"):rep(1e4):match("a*a*a*a*b")`:                            ErrTimeLimit,
		`table.move({}, 1, 2e9, 1)`:                                    ErrTimeLimit,
		`table.insert({}, -2e9, 1)`:                                    ErrTimeLimit,
		big + `while true do big:upper() end`:                          ErrTimeLimit,
		big + `while true do big:find("y") end`:                        ErrTimeLimit,
		big + `while true do tonumber(big) end`:                        ErrTimeLimit,
		big + `while true do local _ = big < big end`:                  ErrTimeLimit,
		big + `big:find("[" .. ("y"):rep(1e4) .. "x]*z")`:              ErrTimeLimit,
		`local s = "x" while true do s = s .. s end`:                   ErrMemoryLimit,
		`("x"):rep(1e10)`:                                              ErrMemoryLimit,
		`require("table.new")(2e9, 2e9)`:                               ErrMemoryLimit,
		`local t = {} for i = 1, 1e9 do t[i] = i end`:                  ErrMemoryLimit,
		`local t while true do t = {t} end`:                            ErrMemoryLimit,
		`local f while true do local g = f f = function() g() end end`: ErrMemoryLimit,
		big + `big:gsub("x", big)`:                                     ErrMemoryLimit,
		big + `table.concat({big:byte(1, 1000)}, big)`:                 ErrMemoryLimit,
		`loadstring(("f()"):rep(3e4))`:                                 ErrMemoryLimit,
		`local function f() ("x"):gsub(".", f) end f()`:                ErrNestingLimit,
		`local function f() coroutine.wrap(f)() end f()`:               ErrNestingLimit,
	} {
		limit := time.Minute
		if errors.Is(want, ErrTimeLimit) {
			limit = time.Millisecond
		}
		for _, catch := range []string{
			"pcall(f)", "xpcall(f, print)", "coroutine.resume(coroutine.create(f))", "load(f)",
		} {
			_, err := evaluateLuaSource(New(&fixedBudget{limit: 4 << 20}), limit,
				"local function f() "+source+" end "+catch)
			if !errors.Is(err, want) {
				t.Errorf("%s with %s: got %v, want %v", source, catch, err, want)
			}
		}
	}
}

// TestGarbageDoesNotCountAgainstBudget verifies that unreachable objects do not
// count against the budget, however many there are.
func TestGarbageDoesNotCountAgainstBudget(t *testing.T) {
	for _, source := range []string{
		`for i = 1, 1000 do local s = ("x"):rep(1e5) end`,
		`local all = {} for i = 1, 40 do all[i] = {[1e6] = true} end`,
		`local queue = {} for i = 1, 2e5 do queue[i] = i queue[i - 10] = nil end`,
		`local cache = setmetatable({}, {__mode = "k"}) for i = 1, 1e5 do cache[{}] = i end`,
		`local s = "" for i = 1, 2e5 do s = s .. "x" end`,
	} {
		if _, err := evaluateLuaSource(New(&fixedBudget{limit: 1 << 20}), time.Minute, source); err != nil {
			t.Errorf("evaluating %q: %v", source, err)
		}
	}
}

func heapInUse() int {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// TestReservedMemoryCoversActualHeapUse verifies, for every kind of Lua object,
// that the interpreter reserves at least as much memory as the objects use on
// the Go heap. It also verifies that the memory is released when the objects
// are.
func TestReservedMemoryCoversActualHeapUse(t *testing.T) {
	if testutil.Isolate(t) {
		return
	}
	for _, object := range []string{
		`i`, `{}`, `{i, i, i}`, `{a = i, [i] = i}`, `tostring(i)`, `("x"):rep(100)`, `("x"):rep(2000):sub(1, 20)`,
		`("x"):rep(300) .. i`, `function() return i end`, `coroutine.create(print)`, `loadstring("return 1 + x")`,
		`("x"):rep(200):gmatch(".")`, `coroutine.wrap(print)`, `newproxy(true)`,
	} {
		budget := &fixedBudget{limit: 64 << 20}
		s := New(budget)
		before := heapInUse()
		if _, err := evaluateLuaSource(s, time.Minute, `all = {} for i = 1, 2e4 do all[i] = `+object+` end`); err != nil {
			t.Fatalf("evaluating %q: %v", object, err)
		}
		if heap := heapInUse() - before; budget.reserved < heap || budget.reserved > 3*heap {
			t.Errorf("%s: reserved %d bytes for a heap of %d, want one to three times the heap",
				object, budget.reserved, heap)
		}
		if _, err := evaluateLuaSource(s, time.Minute, `all = nil collectgarbage()`); err != nil || budget.reserved > 100<<10 {
			t.Errorf("%s: %d bytes are still reserved (%v), want at most 100 KiB", object, budget.reserved, err)
		}
		s.Close()
		if budget.reserved != 0 {
			t.Errorf("%s: %d bytes are reserved after Close, want 0", object, budget.reserved)
		}
	}
}

func TestGoPanicBecomesError(t *testing.T) {
	s := newState()
	s.registerLibrary(s.Globals(), NativeFuncsByName{"broken": func(*Thread) int { panic("bug") }})
	if _, err := evaluateLuaSource(s, time.Minute, `pcall(broken)`); !errors.Is(err, ErrInternal) {
		t.Errorf("evaluation error = %v, want %v", err, ErrInternal)
	}
}

// FuzzLoad verifies that no source code causes an internal error.
func FuzzLoad(f *testing.F) {
	f.Add(programPrelude + "return o .. 1, o < o, ('%5.2f'):format(2)")
	f.Add(`for i = 1, 3 do local x = {i, [[a]], "\x41\u{48}"} goto b ::b:: end return ("a=1"):gsub("(%w)=%b()", "%1")`)
	f.Fuzz(func(t *testing.T, source string) {
		if _, err := evaluateLuaSource(New(&fixedBudget{limit: 4 << 20}), time.Millisecond, source); errors.Is(err, ErrInternal) {
			t.Error(err)
		}
	})
}
