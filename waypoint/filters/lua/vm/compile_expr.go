package vm

import "strings"

// operand is an evaluated expression that an instruction will use.
//
// LuaJIT reads a local variable when the instruction runs, so in a + f() it
// sees a value that f has assigned to a. To match that, a captured variable
// stays in its cell until load is called.
type operand struct {
	rk     int32
	inCell bool // rk is the register of a cell
}

func withoutParens(e *expr) *expr {
	for e.kind == exprParen {
		e = e.left
	}
	return e
}

// operand evaluates e. It reserves a register unless e is a constant or a local
// variable.
func (c *compiler) operand(e *expr) operand {
	switch inner := withoutParens(e); {
	case inner.kind == exprConstant:
		return operand{rk: c.constant(inner.value)}
	case inner.kind == exprString:
		return operand{rk: c.stringConstant(inner.text)}
	case inner.kind == exprLocal && inner.variable.owner == c.node:
		return operand{int32(inner.variable.register), inner.variable.captured}
	}
	return operand{rk: int32(c.push(e))}
}

// load returns the RK operand for o.
func (c *compiler) load(o operand, line int) int32 {
	if !o.inCell {
		return o.rk
	}
	r := c.reserve(1, line)
	c.emit(opGetCell, r, o.rk, 0, line)
	return int32(r)
}

// register returns a register that holds o.
func (c *compiler) register(o operand, line int) int {
	if o.rk >= 0 {
		return int(c.load(o, line))
	}
	r := c.reserve(1, line)
	c.emit(opMove, r, o.rk, 0, line)
	return r
}

// operands evaluates the two operands of e and returns them as RK operands.
func (c *compiler) operands(e *expr) (left, right int32) {
	x := c.operand(e.left)
	y := c.operand(e.right)
	return c.load(x, e.line), c.load(y, e.line)
}

// push evaluates e into the next free register, and reserves and returns it.
func (c *compiler) push(e *expr) int {
	c.into(e, c.free)
	return c.reserve(1, e.line)
}

// pushAll pushes all values of a list and returns their number, or allResults
// if the last expression has a variable number of values.
func (c *compiler) pushAll(list []*expr) int32 {
	for i, e := range list {
		if i == len(list)-1 && e.multiple() {
			c.multiple(e, allResults)
			return allResults
		}
		c.push(e)
	}
	return int32(len(list))
}

// pushList pushes exactly n values. It drops extra values and pads with nil.
func (c *compiler) pushList(list []*expr, n, line int) {
	end := c.free + n
	c.use(end, line)
	for i, e := range list {
		if i == len(list)-1 && e.multiple() {
			c.multiple(e, int32(max(n-i, 0)))
			c.free = end
		} else {
			c.push(e)
		}
	}
	if c.free < end {
		c.emit(opNil, c.free, int32(end-c.free), 0, line)
	}
	c.free = end
}

// multiple evaluates a call or "..." into the registers from c.free on, without
// reserving them.
func (c *compiler) multiple(e *expr, want int32) {
	c.use(c.free+1, e.line)
	if e.kind == exprCall {
		c.call(e, opCall, want)
	} else {
		c.emit(opVarargs, c.free, want, 0, e.line)
	}
}

func (c *compiler) call(e *expr, op opcode, want int32) {
	slot, name := c.free, describe(e.left, c.node)
	if e.right == nil {
		c.push(e.left)
	} else {
		object := c.load(c.operand(e.left), e.line)
		c.free = slot
		c.emit(opMethod, c.reserve(2, e.line), object, c.stringConstant(e.right.text), e.right.line, name)
		name = "method '" + e.right.text + "'"
	}
	args := c.pushAll(e.list)
	if args != allResults {
		args = int32(c.free - slot - 1)
	}
	c.emit(op, slot, args, want, e.line, name)
	c.free = slot
}

// describe names e for error messages, or returns "".
func describe(e *expr, in *functionNode) string {
	switch e = withoutParens(e); {
	case e.kind == exprGlobal:
		return "global '" + e.text + "'"
	case e.kind == exprLocal && e.variable.owner == in:
		return "local '" + e.variable.name + "'"
	case e.kind == exprLocal:
		return "upvalue '" + e.variable.name + "'"
	case e.kind == exprIndex && withoutParens(e.right).kind == exprString:
		return "field '" + withoutParens(e.right).text + "'"
	}
	return ""
}

func (c *compiler) descend(e *expr) {
	if c.depth++; c.depth > maxExprDepth {
		c.failAt(e.line, "function or expression too complex")
	}
}

// into evaluates the first value of e into register to, which is either a
// variable or c.free. A variable is written only by the last instruction,
// because the expression may read it.
func (c *compiler) into(e *expr, to int) {
	c.descend(e)
	first := c.free
	c.use(first+1, e.line)
	switch e = withoutParens(e); e.kind {
	case exprConstant, exprString:
		c.emit(opMove, to, c.operand(e).rk, 0, e.line)
	case exprLocal:
		switch v := e.variable; {
		case v.owner != c.node:
			c.emit(opGetUpvalue, to, c.upvalue(v, e.line), 0, e.line)
		case v.captured:
			c.emit(opGetCell, to, int32(v.register), 0, e.line)
		default:
			c.emit(opMove, to, int32(v.register), 0, e.line)
		}
	case exprGlobal:
		c.emit(opGetGlobal, to, c.stringConstant(e.text), 0, e.line)
	case exprIndex:
		table, key := c.operands(e)
		c.emit(opGet, to, table, key, e.line, describe(e.left, c.node))
	case exprFunction:
		c.out.children = append(c.out.children, (&compiler{unit: c.unit, parent: c}).compile(e.function))
		c.emit(opClosure, to, int32(len(c.out.children)-1), 0, e.line)
	case exprUnary:
		op, x := opNegate, c.load(c.operand(e.left), e.line)
		switch e.operator {
		case "not":
			op = opNot
		case "#":
			op = opLen
		}
		c.emit(op, to, x, x, e.line, describe(e.left, c.node))
	default:
		if i := strings.Index("+-*/%^", string(e.operator)); e.kind == exprBinary && i >= 0 {
			x, y := c.operands(e)
			c.emit(opAdd+opcode(i), to, x, y, e.line, describe(e.left, c.node), describe(e.right, c.node))
		} else if c.intoFree(e); to != first {
			c.emit(opMove, to, int32(first), 0, e.line)
		}
	}
	c.free = first
	c.depth--
}

// intoFree evaluates into c.free the expressions that write their result in
// several steps.
func (c *compiler) intoFree(e *expr) {
	to := c.free
	switch {
	case e.multiple():
		c.multiple(e, 1)
	case e.kind == exprTable:
		c.constructor(e)
	case e.operator == "..":
		c.concat(e)
	case e.operator == "and", e.operator == "or":
		c.into(e.left, to)
		done := c.emit(testOpcode(e.operator == "or"), 0, int32(to), 0, e.line)
		c.into(e.right, to)
		c.patch(c.here(), done)
	default: // a comparison
		isTrue := c.jumpIf(e, true, nil)
		c.emit(opMove, to, c.constant(Bool(false)), 0, e.line)
		c.emit(opJump, 0, 0, int32(c.here()+2), e.line)
		c.patch(c.emit(opMove, to, c.constant(Bool(true)), 0, e.line), isTrue...)
	}
}

func (c *compiler) concat(e *expr) {
	first, line := c.free, e.line
	var parts []*expr
	for ; e.kind == exprBinary && e.operator == ".."; e = withoutParens(e.right) {
		if parts = append(parts, e.left); withoutParens(e.right).operator != ".." {
			parts = append(parts, e.right)
		}
	}
	for _, part := range parts {
		c.push(part)
	}
	names := int32(len(c.out.names))
	for _, part := range parts {
		c.addName(describe(part, c.node))
	}
	c.emit(opConcat, first, int32(c.free-1), names, line)
}

func (c *compiler) constructor(e *expr) {
	table := c.reserve(1, e.line)
	create := c.emit(opNewTable, table, 0, 0, e.line)
	var items, entries int32
	for i := 0; i < len(e.list); i += 2 {
		switch key, value := e.list[i], e.list[i+1]; {
		case key != nil:
			k, v := c.operands(&expr{left: key, right: value, line: value.line})
			c.emit(opSet, table, k, v, value.line)
			entries++
		case i == len(e.list)-2 && value.multiple():
			c.multiple(value, allResults)
			c.emit(opSetItems, table, items+1, 0, value.line)
		default:
			items++
			c.emit(opSetItem, table, items, c.load(c.operand(value), value.line), value.line)
		}
		c.free = table + 1
	}
	c.out.code[create].b, c.out.code[create].c = items, entries
}

func testOpcode(truthy bool) opcode {
	if truthy {
		return opJumpIfTrue
	}
	return opJumpIfFalse
}

// jumpIf emits code that jumps if the truth of e equals want, and otherwise
// falls through. It appends the positions of the jumps to jumps.
func (c *compiler) jumpIf(e *expr, want bool, jumps []int) []int {
	c.descend(e)
	first := c.free
	switch e = withoutParens(e); e.operator {
	case "not":
		jumps = c.jumpIf(e.left, !want, jumps)
	case "and", "or":
		if decisive := e.operator == "or"; want == decisive {
			jumps = c.jumpIf(e.right, want, c.jumpIf(e.left, want, jumps))
		} else {
			skip := c.jumpIf(e.left, decisive, nil)
			jumps = c.jumpIf(e.right, want, jumps)
			c.patch(c.here(), skip...)
		}
	case "==", "~=", "<", "<=", ">", ">=":
		op, expected := opEqual, 0
		x, y := c.operands(e)
		switch e.operator {
		case "~=":
			want = !want
		case "<":
			op = opLess
		case "<=":
			op = opLessEqual
		case ">":
			op, x, y = opLess, y, x
		case ">=":
			op, x, y = opLessEqual, y, x
		}
		if want {
			expected = 1
		}
		c.emit(op, expected, x, y, e.line)
		jumps = append(jumps, c.emit(opJump, 0, 0, 0, e.line))
	default:
		jumps = append(jumps, c.emit(testOpcode(want), 0, c.load(c.operand(e), e.line), 0, e.line))
	}
	c.free = first
	c.depth--
	return jumps
}
