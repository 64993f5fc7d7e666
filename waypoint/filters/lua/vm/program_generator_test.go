package vm

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
)

// A programGenerator writes random Lua programs whose behavior is well defined.
// The programs do not depend on addresses, on the order of pairs, on the length
// of a table with holes, or on LuaJIT's Lua 5.2 option, which Debian's build
// lacks.
//
// A template is Lua code in which $N, $S and so on are replaced with a random
// expression of that type, and @N, @S and so on with a variable of that type.
type programGenerator struct {
	*rand.Rand
	source             strings.Builder
	visibleVariables   []scopedVariable
	nameCount          int
	inLoop             bool
	inVariadicFunction bool
}

type scopedVariable struct {
	name        string
	luaTypeCode byte
}

// randomExprTemplatesByType lists the templates for random Lua expressions,
// keyed by a letter that identifies the result type. The templates under a
// lowercase letter contain no nested expressions.
var randomExprTemplatesByType = map[byte][]string{
	'n': {
		"@N", "@N", "@N", "0", "1", "2", "3", "7", "-1", "-4", "0.5", "2.25", "255", "1e3", "0x10", "010", "3e9", "0.1",
		"123456789012345", "1e100",
	},
	's': {
		"@S", "@S", "@S", `""`, `"a"`, `"abc"`, `'10'`, `"010"`, `" 0x1F "`, `"1e2"`, `"a=1&b=(2)"`, `"Hello, World"`,
		`"/api/v1/%41"`, `"\0\1\255\n"`, `[[x\y]]`, `"\x41\z  b\u{e9}"`,
	},
	'i': {"0", "1", "2", "3", "5", "-1", "-2", "-7", "20", `"2"`, "1.5"},
	// The result beyond the end of a string depends on the 5.2 option.
	'j': {"1", "0", "-1", "-3", "-20"},
	'p': {
		`"a"`, `""`, `"."`, `"%a+"`, `"%d*"`, `"(%w+)=(%w+)"`, `"^%s*(.-)%s*$"`, `"[^/]+"`, `"()"`, `"%b()"`, `"(.)%1"`,
		`"%f[%w]%w+"`, `"[%a-]"`, `"l?o"`, `"%%(%x%x)"`, `"^."`, `".$"`, `"[a-f%d]-0"`, `"%z"`,
		`"(a*(.)%w(%s*))"`, `"b*"`,
	},
	'f': {
		`"%d"`, `"%5d"`, `"%-5d|"`, `"%+.3d"`, `"%05d"`, `"%f"`, `"%.0f"`, `"%.1f"`, `"%8.2f"`, `"%e"`,
		`"%.2E"`, `"%g"`,
		`"%.3g"`, `"%#g"`, `"% 012.4g"`, `"%s"`, `"%10.4s"`, `"%q"`,
	},
	'b': {"true", "false", "nil", "@B"},
	'l': {"@L", "@L", "{}", "{3, 1, 2}"},
	'r': {"@R", "@R", "{x = 1, y = 'b'}"},
	'o': {"@O"},
	'a': {"$n", "$s", "$b", "@A", "@A", "@L", "@R", "nil"},
	'm': {"$a", "$a, $a"},
	'N': {
		"$N + $N", "$N - $N", "$N * $N", "($N) / ($N)", "($N) % ($N)", "($N + $N) * $n", "- ($N)", "-2 ^ 2", "($i) ^ 2",
		"2 ^ 3 ^ 2", "#@S", "#($S)", "#@L", "(tonumber($S) or 0)", "(tonumber($S, 16) and 1 or 0)", "($i + $i)",
		"math.floor($N)", "math.ceil($N)", "math.abs($N)", "math.max($i, $i, $i)", "math.min($i, $i)",
		"math.fmod($N, 3)",
		"(math.modf($N))", "math.sqrt($N)", "bit.band($N, $N)", "bit.bxor($N, $N, $i)",
		"bit.bor($N, $i)", "bit.bnot($N)",
		"bit.lshift($N, $i)", "bit.arshift($N, $i)", "bit.rol($N, $i)", "select('#', $M)", "($B and $N or $N)",
		"(@L[$i] or 0)", "(($S):byte($i) or 0)", "(($S):find($p) or 0)", "(@O + $N).v", "($N * @O).v", "(-@O).v",
		"@O.missing", "@O($N)", "@O:add($N)", "(out($N))", "bump()", "(@N + bump())", "(counter - bump())",
	},
	'S': {
		"$S .. $c", "$S .. $c .. $c", "($N) .. $c", "($S):upper()", "($S):lower()", "($S):reverse()", "($S):sub($i)",
		"($S):sub($i, $i)", "($c .. ''):rep($i)", "string.rep($c, 2, ',')", "tostring($N)", "tostring($B)", "type($A)",
		"string.format($f, $i * 1.25)", "('%s|%5s|%x'):format($c, $B, 255)", "(($c .. ''):gsub($p, '<%0>'))",
		"(($S):gsub($p, '', $i))", "(($S):gsub('%a', string.upper))", "(($S):gsub($p, {a = 1, b = false}))",
		"(($c .. ''):gsub($p, function(x, ...) return $B and $c end))", "(($S):match($p) or '') .. ''", "bit.tohex($N)",
		"table.concat(@L, ','):sub(1, 30)", "($B and $S or $S)", "(@O .. $c)", "($c .. $c .. @O .. $c)", "tostring(@O)",
		"string.char(65, 0, 200)", "(out($S))",
	},
	// Short, so that strings grow only linearly.
	'c': {"($S):sub(1, 8)", "'/'", "'%'", "($N)", "12"},
	'B': {
		"($N < $N)", "($N <= $N)", "($N > $N)", "($N >= $N)", "(($A) == ($A))", "(($A) ~= ($A))",
		"($N == $N)", "($S < $S)",
		"($S >= $S)", "($S == $S)", "not ($A)", "($B and $B)", "($B or $B)", "($B and $B or $B)",
		"not ($B or $B and $B)",
		"(@O < @O)", "(@O <= @O)", "(@O > @O)", "(@O == @O)", "(@O ~= @O)", "rawequal($A, $A)", "(pcall(@F, $M))",
	},
	'L': {
		"{$N, $N, $N}", "{$N; $N,}", "{unpack(@L, 1, math.min(#@L, 0))}", "{($c .. ''):byte(1, -1)}",
		"{$i + 0, pair($N)}",
	},
	'R': {
		"{x = $A, y = $A}", "{[ $S ] = $A, z = $R}", "{$A, $A, n = $N}", "{[-1] = $A, [1.5] = $A, $M}", "{[true] = $L}",
	},
	'O': {"object($N)", "(@O + $N)"},
	'A': {
		"$N", "$S", "$B", "$L", "$R", "(($A) and ($A))", "(($A) or ($A))", "(($A) and ($A) or ($A))",
		"@R.x", "@R[ $S ]",
		"@L[$i]", "(@F($M))", "rawget(@R, 'y')", "(select($i + 9, $M))",
	},
	'M': { // a list of values
		"$A", "$A, $A", "$A, $M", "@F($M)", "@F($M), $A", "$V", "$A, $V", "($V)", "pair($N)", "unpack(@L)",
		"select(-1, $a, $M)",
		"($S):find($p, $j)", "($S):match($p, $j)", "($S):find($s, $j, true)", "($S):byte($i, $i)", "pcall(@F, $M)",
		"math.modf($N)", "math.frexp($N)", "table.remove(@L)", "table.remove(@L, 1)", "tonumber($A)",
	},
	'E': { // an expression that may fail
		"@A + @A", "@A .. 'x'", "'x' .. @A .. @S", "#@N", "-@A", "@N < @A", "@A >= @S", "@N.x", "@R.x.y.z",
		"@N()", "@R.w()",
		"@S:missing()", "undefined()", "undefined.x", "@S + 1", "error($A)", "error($S, 2)", "error()",
		"assert($B, $N)", "assert($B, 'why')",
		"assert($B)", "@S:rep()", "@S:find('[a')", "@S:gsub('.', '%2')", "math.floor(@A)", "ipairs()",
		"table.concat({{}})",
		"setmetatable(1, {})", "('%y'):format(1)",
	},
}

// simpleStatements are templates for statements without a block.
var simpleStatements = []string{
	"out($M)", "out($M)", "out($A)", "@N = $N", "@N = $N", "@S = $S", "@S = $S", "@B = $B", "@A = $A", "@A = $A",
	"@L = $L", "@R = $R", "@O = $O", "@N, @S = $N, $S", "@A, @A = $M", "@A, @A, @A = $M", "@N, @N = @N, @N, out($A)",
	"@R.x = $A", "@R[ $S ] = $A", "@R[$i] = $A", "@R.x, @R.y = @R.y, $A", "table.insert(@L, $N)",
	"table.insert(@L, 1, $N)",
	"do local l = @L; l[#l] = nil end", "do local l, v = @L, $N; l[#l + 1] = v end", "@O.extra = $N", "@F($M)",
	"do local r, i = @R, 1; i, r[i], r = i + 1, $A, {}; out(i, r) end", "counter = counter + bump()",
	"do local l = {$i + 0, 4, $i + 0, 1, 9, $i + 0}; table.sort(l); out(l) end",
	"do local l = {5, $i + 0, 8, 3, 6, $i + 0, 11, 2}; table.sort(l, function(a, b) return a % 3 > b % 3 " +
		"end); out(l) end",
	"do local n = 0; for _ in pairs(@R) do n = n + 1 end; out(n) end", "out(table.move({1, 2, 3, 4}, 1, 3, $i))",
	"do local r = @R; for k in pairs(r) do r[k] = nil end; out(next(r)) end",
	"out(pcall(function(...) local v = $E; return type(v) end))",
	"out(pcall(function(...) local v = $E; return type(v) end))",
	"out(xpcall(function(...) local v = $E; return ... end, function(e) return {e} end, 1, 2))",
	"out(pcall(function() @R[@B] = 1 end))", "if coroutine.isyieldable() then out(coroutine.yield($M)) end",
	"out(loadstring('local a = ...; return a, ' .. $i)($A))", "do local a, b, c = $M; out(a, b, c) end",
}

// programPrelude is the Lua code at the start of every randomly generated test
// program. It declares a variable of each type. Its metamethods call
// coroutine.yield where possible, to test that a script can be suspended inside
// any operator.
const programPrelude = `local n, s, b, l, r, a, counter = 1, "s", true, {1, 2}, {x = 1}, nil, 0
local function bump() counter = counter + 1; n = n + 1; return counter end
local function pair(x) return x, x end
local function f(...) return ... end
local meta = {}
local function object(v) return setmetatable({v = v}, meta) end
local function value(x) tick(); if suspend and coroutine.isyieldable() then coroutine.yield("meta") end; return type(x) == "table" and x.v or x end
meta.__add = function(x, y) return object(value(x) + value(y)) end
meta.__mul = function(x, y) return object(value(x) * value(y)) end
meta.__unm = function(x) return object(-value(x)) end
meta.__concat = function(x, y) return value(x) .. "+" .. value(y) end
meta.__eq = function(x, y) return value(x) == value(y) and 1 end
meta.__lt = function(x, y) return value(x) < value(y) or nil end
meta.__call = function(self, x) return value(self) - x end
meta.__index = function(self, k) if k == "add" then return function(o, x) return o.v + x end end return value(#k) end
meta.__newindex = function(self, k, v) rawset(self, k, value(v) + 1) end
meta.__tostring = function(self) return "object " .. self.v end
local o = object(2)
gn, gs, ga = 5, "global", false
`

// generateProgram returns the random program for a seed.
func generateProgram(seed uint64) string {
	g := &programGenerator{Rand: rand.New(rand.NewPCG(seed, 0)), inVariadicFunction: true}
	g.visibleVariables = []scopedVariable{
		{"n", 'N'}, {"s", 'S'}, {"b", 'B'}, {"l", 'L'}, {"r", 'R'}, {"a", 'A'}, {"f", 'F'}, {"o", 'O'},
		{"gn", 'N'}, {"gs", 'S'}, {"ga", 'A'},
	}
	g.source.WriteString(programPrelude)
	g.writeLine(fmt.Sprint("suspend = ", g.IntN(2) == 0))
	for range 8 + g.IntN(12) {
		g.writeStatement(3)
	}
	g.writeLine("return n, s, b, l, r, a, o, gn, gs, ga, counter")
	return g.source.String()
}

func pickRandom[T any](g *programGenerator, list []T) T { return list[g.IntN(len(list))] }

var templatePlaceholder = regexp.MustCompile(`[$@][A-Za-z]`)

func (g *programGenerator) expandTemplate(template string, depth int) string {
	return templatePlaceholder.ReplaceAllStringFunc(template, func(p string) string {
		kind := p[1]
		simple := toLowerASCII(kind)
		switch {
		case p[0] == '@':
			return g.pickVariable(kind)
		case kind == 'V' && g.inVariadicFunction:
			return "..."
		case kind == 'V':
			return "pair(0)"
		case kind != 'E' && (depth <= 0 || g.IntN(4) == 0):
			kind = simple
		}
		return g.expandTemplate(pickRandom(g, randomExprTemplatesByType[kind]), depth-1)
	})
}

// pickVariable returns the name of a visible variable of the given type. It
// prefers recently declared variables.
func (g *programGenerator) pickVariable(kind byte) string {
	var name string
	for _, v := range slices.Backward(g.visibleVariables) {
		if v.luaTypeCode == kind {
			if name = v.name; g.IntN(2) == 0 {
				break
			}
		}
	}
	return name
}

func (g *programGenerator) writeLine(template string) {
	g.source.WriteString(g.expandTemplate(template, 3) + "\n")
}

// newVariable returns a variable of the given type that is not in scope yet.
// Sometimes it shadows another variable of that type.
func (g *programGenerator) newVariable(kind byte) scopedVariable {
	if g.nameCount++; g.IntN(6) == 0 {
		return scopedVariable{g.pickVariable(kind), kind}
	}
	return scopedVariable{fmt.Sprintf("%c%d", toLowerASCII(kind), g.nameCount), kind}
}

// writeBlock writes a block of random statements in which the given variables
// are in scope. The lines in the argument end follow the statements.
func (g *programGenerator) writeBlock(depth int, variables []scopedVariable, end ...string) {
	outer := len(g.visibleVariables)
	g.visibleVariables = append(g.visibleVariables, variables...)
	for range 1 + g.IntN(4) {
		g.writeStatement(depth - 1)
	}
	for _, line := range end {
		g.writeLine(line)
	}
	g.visibleVariables = g.visibleVariables[:outer]
}

func (g *programGenerator) writeLoop(depth int, header, end string, variables ...scopedVariable) {
	inLoop := g.inLoop
	g.inLoop = true
	g.writeLine(header + " tick()")
	g.writeBlock(depth, variables, end)
	g.inLoop = inLoop
}

// writeFunction generates a random Lua function that accepts any arguments. The
// two string arguments are the source code to write in front of the function
// and after it.
func (g *programGenerator) writeFunction(depth int, before, after string) {
	inLoop, variadic := g.inLoop, g.inVariadicFunction
	g.inVariadicFunction = g.IntN(2) == 0
	g.inLoop = false
	first, number, text := g.newVariable('A'), g.newVariable('N'), g.newVariable('S')
	rest := map[bool]string{true: ", ..."}[g.inVariadicFunction]
	g.writeLine(fmt.Sprintf("%s(%s, %s, %s%s) tick()", before, first.name, number.name, text.name, rest))
	g.writeLine(fmt.Sprintf("%[1]s = tonumber(%[1]s) or 2; if type(%[2]s) ~= 'string' then %[2]s = 'arg' end",
		number.name, text.name))
	result := pickRandom(g, []string{"", "return", "return $M", "return $M", "return $A"})
	g.writeBlock(depth, []scopedVariable{first, number, text}, result)
	g.inLoop = inLoop
	g.inVariadicFunction = variadic
	g.writeLine("end" + after)
}

func (g *programGenerator) writeStatement(depth int) {
	choice := g.IntN(32)
	if depth <= 0 {
		choice = 13 + g.IntN(19)
	}
	g.nameCount++
	switch label := fmt.Sprint("label", g.nameCount); choice {
	case 0, 1:
		g.writeLine("if $B then")
		for g.IntN(3) == 0 {
			g.writeBlock(depth, nil)
			g.writeLine("elseif $A then")
		}
		g.writeBlock(depth, nil)
		g.writeLine("else")
		g.writeBlock(depth, nil, "end")
	case 2:
		i := g.newVariable('N')
		g.writeLoop(depth,
			"for "+i.name+" = "+pickRandom(g, []string{"1, 3", "$i, 3, 2", "3, $i, -2", "0, 1, 0.5"})+" do", "end", i)
	case 3:
		i, v := g.newVariable('N'), g.newVariable('A')
		iterator := pickRandom(g, []string{
			"ipairs({$A, $A})", "ipairs($L)", "function(_, i) if i < 2 then return i + 1, i end end, nil, 0",
		})
		g.writeLoop(depth, fmt.Sprintf("for %s, %s in %s do", i.name, v.name, iterator), "end", i, v)
	case 4:
		word := g.newVariable('A')
		g.writeLoop(depth, "for "+word.name+" in ($c .. ''):gmatch($p) do", "end", word)
	case 5:
		g.writeLine("local " + label + " = 0")
		g.writeLoop(depth, fmt.Sprintf("while %[1]s < 3 and ($B or $B) do %[1]s = %[1]s + 1", label), "end")
	case 6:
		g.writeLine("local " + label + " = 0")
		g.writeLoop(depth, fmt.Sprintf("repeat %[1]s = %[1]s + 1; local done = %[1]s > 2;", label),
			"until (function() return done end)() or $B")
	case 7:
		g.writeLine("for _ = 1, 2 do if $B then goto " + label + " end")
		g.writeBlock(depth, nil, "::"+label+":: end")
	case 8:
		g.writeLine(fmt.Sprintf("do local again = 0; ::%s:: again = again + 1; tick()", label))
		g.writeBlock(depth, nil, "if again < 3 then goto "+label+" end end")
	case 9, 10:
		fn := scopedVariable{fmt.Sprint("f", g.nameCount), 'F'}
		g.writeFunction(depth, "local function "+fn.name, "")
		g.visibleVariables = append(g.visibleVariables, fn)
		g.writeLine("out(" + fn.name + "($M))")
	case 11:
		g.writeFunction(depth, "out(pcall(function", ", $M))")
	case 12:
		g.writeFunction(depth, "do local co = coroutine.create(function", ")")
		g.writeLine("for _ = 1, 6 do out(coroutine.resume(co, $M)); out(coroutine.status(co)) end end")
	case 13: // a closure that outlives the block of its variables
		g.writeFunction(0, "f = function", "")
	case 14:
		if g.inLoop {
			g.writeLine("if $B then break end")
		}
	case 15, 16, 17, 18:
		v := g.newVariable(pickRandom(g, []byte("NNSSBLROAA")))
		g.writeLine(fmt.Sprintf("local %s = $%c", v.name, v.luaTypeCode))
		g.visibleVariables = append(g.visibleVariables, v)
	default:
		g.writeLine(pickRandom(g, simpleStatements))
	}
}
