package vm

import "slices"

// statements compiles a list of statements. endsScope is false if a condition
// that sees their variables follows.
func (c *compiler) statements(list []*stmt, endsScope bool) {
	end := len(list)
	for end > 0 && list[end-1].kind == stmtLabel {
		end--
	}
	for i, s := range list {
		if s.kind == stmtLabel {
			c.label(s, endsScope && i >= end)
		} else {
			c.statement(s)
		}
	}
}

// scope compiles a block whose first registers are the given variables.
func (c *compiler) scope(list []*stmt, variables []*variable, line int) {
	c.openBlock(false)
	c.bind(variables, c.reserve(len(variables), line), line)
	c.statements(list, true)
	c.closeBlock()
}

func (c *compiler) statement(s *stmt) {
	first := c.free
	switch s.kind {
	case stmtLocal:
		c.pushList(s.values, len(s.variables), s.line)
		c.bind(s.variables, first, s.line)
		return
	case stmtLocalFunction:
		c.emit(opNil, c.reserve(1, s.line), 1, 0, s.line)
		c.bind(s.variables, first, s.line)
		c.assignOne(&expr{kind: exprLocal, variable: s.variables[0]}, s.values[0], s.line)
		c.free = first + 1
		return
	case stmtCall:
		c.call(s.values[0], opCall, 0)
	case stmtAssign:
		c.assign(s)
	case stmtDo:
		c.scope(s.blocks[0], nil, s.line)
	case stmtIf:
		c.ifStatement(s)
	case stmtWhile, stmtRepeat, stmtNumericFor, stmtGenericFor:
		c.openBlock(true)
		c.loop(s)
		c.closeBlock()
	case stmtReturn:
		c.returnStatement(s)
	case stmtBreak:
		b := c.block
		for ; b != nil && !b.loop; b = b.parent {
		}
		if b == nil {
			c.failAt(s.line, "no loop to break")
			return
		}
		b.breaks = append(b.breaks, c.emit(opJump, 0, 0, 0, s.line))
	case stmtGoto:
		c.resolveGoto(s.label, jump{c.emit(opJump, 0, 0, 0, s.line), s.line, c.free})
	}
	c.free = first
}

func (c *compiler) ifStatement(s *stmt) {
	var done []int
	for i, body := range s.blocks {
		var skip []int
		if i < len(s.values) {
			skip = c.jumpIf(s.values[i], false, nil)
		}
		c.scope(body, nil, s.line)
		if i < len(s.blocks)-1 {
			done = append(done, c.emit(opJump, 0, 0, 0, s.line))
		}
		c.patch(c.here(), skip...)
	}
	c.patch(c.here(), done...)
}

func (c *compiler) loop(s *stmt) {
	start, control := c.here(), c.free
	switch s.kind {
	case stmtWhile:
		c.block.breaks = c.jumpIf(s.values[0], false, nil)
		c.scope(s.blocks[0], nil, s.line)
		c.emit(opJump, 0, 0, int32(start), s.line)
	case stmtRepeat:
		c.openBlock(false)
		c.statements(s.blocks[0], false)
		c.patch(start, c.jumpIf(s.values[0], false, nil)...)
		c.closeBlock()
	case stmtNumericFor:
		for _, e := range s.values {
			c.push(e)
		}
		prepare := c.emit(opForPrepare, control, 0, 0, s.line)
		c.scope(s.blocks[0], s.variables, s.line)
		c.emit(opForLoop, control, 0, int32(prepare+1), s.line)
		c.patch(c.here(), prepare)
	default:
		c.pushList(s.values, 3, s.line)
		c.use(control+6, s.line)
		enter := c.emit(opJump, 0, 0, 0, s.line)
		c.scope(s.blocks[0], s.variables, s.line)
		c.patch(c.emit(opIterate, control, int32(len(s.variables)), 0, s.line), enter)
		c.emit(opIterateLoop, control, 0, int32(enter+1), s.line)
	}
}

func (c *compiler) returnStatement(s *stmt) {
	first := c.free
	switch {
	case len(s.values) == 1 && s.values[0].kind == exprCall:
		c.call(s.values[0], opTailCall, allResults)
		c.emit(opReturn, first, allResults, 0, s.line)
	case len(s.values) == 1 && !s.values[0].multiple():
		c.emit(opReturn, c.register(c.operand(s.values[0]), s.line), 1, 0, s.line)
	default:
		c.emit(opReturn, first, c.pushAll(s.values), 0, s.line)
	}
}

// target is the left side of an assignment, with its table and key evaluated.
type target struct {
	*expr
	table, key operand
}

func (c *compiler) target(e *expr) target {
	if e.kind != exprIndex {
		return target{expr: e}
	}
	table := c.operand(e.left)
	if table.rk < 0 {
		table = operand{rk: int32(c.register(table, e.line))}
	}
	return target{e, table, c.operand(e.right)}
}

func (c *compiler) store(to target, value int32, line int) {
	first := c.free
	switch v := to.variable; {
	case to.kind == exprIndex:
		c.emit(opSet, c.register(to.table, line), c.load(to.key, line), value, line, describe(to.left, c.node))
	case to.kind == exprGlobal:
		c.emit(opSetGlobal, 0, c.stringConstant(to.text), value, line)
	case v.owner != c.node:
		c.emit(opSetUpvalue, int(c.upvalue(v, line)), value, 0, line)
	case v.captured:
		c.emit(opSetCell, v.register, value, 0, line)
	default:
		c.emit(opMove, v.register, value, 0, line)
	}
	c.free = first
}

func (c *compiler) assignOne(to, value *expr, line int) {
	if v := to.variable; v != nil && !v.captured {
		c.into(value, v.register)
		return
	}
	target := c.target(to)
	c.store(target, c.load(c.operand(value), line), line)
}

// assign evaluates all operands of a multiple assignment first, and then stores
// the values from right to left, as LuaJIT does.
func (c *compiler) assign(s *stmt) {
	if len(s.targets) == 1 && len(s.values) == 1 {
		c.assignOne(s.targets[0], s.values[0], s.line)
		return
	}
	// A table or key that is itself assigned to needs a copy of its old value.
	preserve := func(e *expr, o operand) operand {
		v := withoutParens(e).variable
		if v != nil && slices.ContainsFunc(s.targets, func(t *expr) bool { return t.variable == v }) {
			return operand{rk: int32(c.push(&expr{kind: exprLocal, variable: v, line: e.line}))}
		}
		return o
	}
	targets := make([]target, len(s.targets))
	for i, e := range s.targets {
		if targets[i] = c.target(e); e.kind == exprIndex {
			targets[i].table, targets[i].key = preserve(e.left, targets[i].table), preserve(e.right, targets[i].key)
		}
	}
	first := c.free
	c.pushList(s.values, len(targets), s.line)
	for i, to := range slices.Backward(targets) {
		c.store(to, int32(first+i), s.line)
	}
}
