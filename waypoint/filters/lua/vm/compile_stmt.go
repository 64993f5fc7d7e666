package vm

import "slices"

// compileStatements compiles a list of statements. endsScope is false if the
// statements are followed by a condition that can see their variables, as in a
// repeat loop.
func (c *compiler) compileStatements(list []*stmt, endsScope bool) {
	end := len(list)
	for end > 0 && list[end-1].kind == stmtLabel {
		end--
	}
	for i, s := range list {
		if s.kind == stmtLabel {
			c.defineLabel(s, endsScope && i >= end)
		} else {
			c.compileStatement(s)
		}
	}
}

// compileScope compiles the statements in list as a new lexical block. The
// given local variables belong to the block and occupy its first registers.
func (c *compiler) compileScope(list []*stmt, variables []*variable, line int) {
	c.openBlock(false)
	c.assignRegisters(variables, c.reserveRegisters(len(variables), line), line)
	c.compileStatements(list, true)
	c.closeBlock()
}

func (c *compiler) compileStatement(s *stmt) {
	first := c.firstFreeRegister
	switch s.kind {
	case stmtLocal:
		c.compileExprsN(s.values, len(s.variables), s.line)
		c.assignRegisters(s.variables, first, s.line)
		return
	case stmtLocalFunction:
		c.emit(opLoadNil, c.reserveRegisters(1, s.line), 1, 0, s.line)
		c.assignRegisters(s.variables, first, s.line)
		c.compileSingleAssignment(&expr{kind: exprLocal, variable: s.variables[0]}, s.values[0], s.line)
		c.firstFreeRegister = first + 1
		return
	case stmtCall:
		c.compileCall(s.values[0], opCall, 0)
	case stmtAssign:
		c.compileAssignment(s)
	case stmtDo:
		c.compileScope(s.blocks[0], nil, s.line)
	case stmtIf:
		c.compileIf(s)
	case stmtWhile, stmtRepeat, stmtNumericFor, stmtGenericFor:
		c.openBlock(true)
		c.compileLoop(s)
		c.closeBlock()
	case stmtReturn:
		c.compileReturn(s)
	case stmtBreak:
		b := c.currentBlock
		for ; b != nil && !b.isLoop; b = b.parent {
		}
		if b == nil {
			c.errorAt(s.line, "no loop to break")
			return
		}
		b.breakJumps = append(b.breakJumps, c.emit(opJump, 0, 0, 0, s.line))
	case stmtGoto:
		c.resolveGoto(s.label, pendingGoto{c.emit(opJump, 0, 0, 0, s.line), s.line, c.firstFreeRegister})
	}
	c.firstFreeRegister = first
}

func (c *compiler) compileIf(s *stmt) {
	var done []int
	for i, body := range s.blocks {
		var skip []int
		if i < len(s.values) {
			skip = c.emitConditionalJump(s.values[i], false, nil)
		}
		c.compileScope(body, nil, s.line)
		if i < len(s.blocks)-1 {
			done = append(done, c.emit(opJump, 0, 0, 0, s.line))
		}
		c.patchJumps(c.nextPC(), skip...)
	}
	c.patchJumps(c.nextPC(), done...)
}

func (c *compiler) compileLoop(s *stmt) {
	start, control := c.nextPC(), c.firstFreeRegister
	switch s.kind {
	case stmtWhile:
		c.currentBlock.breakJumps = c.emitConditionalJump(s.values[0], false, nil)
		c.compileScope(s.blocks[0], nil, s.line)
		c.emit(opJump, 0, 0, int32(start), s.line)
	case stmtRepeat:
		c.openBlock(false)
		c.compileStatements(s.blocks[0], false)
		c.patchJumps(start, c.emitConditionalJump(s.values[0], false, nil)...)
		c.closeBlock()
	case stmtNumericFor:
		for _, e := range s.values {
			c.pushExpr(e)
		}
		prepare := c.emit(opForPrepare, control, 0, 0, s.line)
		c.compileScope(s.blocks[0], s.variables, s.line)
		c.emit(opForLoop, control, 0, int32(prepare+1), s.line)
		c.patchJumps(c.nextPC(), prepare)
	default:
		c.compileExprsN(s.values, 3, s.line)
		c.ensureRegisterCount(control+6, s.line)
		enter := c.emit(opJump, 0, 0, 0, s.line)
		c.compileScope(s.blocks[0], s.variables, s.line)
		c.patchJumps(c.emit(opGenericForCall, control, int32(len(s.variables)), 0, s.line), enter)
		c.emit(opGenericForLoop, control, 0, int32(enter+1), s.line)
	}
}

func (c *compiler) compileReturn(s *stmt) {
	first := c.firstFreeRegister
	switch {
	case len(s.values) == 1 && s.values[0].kind == exprCall:
		c.compileCall(s.values[0], opTailCall, multiResults)
		c.emit(opReturn, first, multiResults, 0, s.line)
	case len(s.values) == 1 && !s.values[0].isMultiValue():
		c.emit(opReturn, c.toRegister(c.evalOperand(s.values[0]), s.line), 1, 0, s.line)
	default:
		c.emit(opReturn, first, c.pushAllExprs(s.values), 0, s.line)
	}
}

// An assignmentLeftSide is the left side of an assignment, with its table and
// key evaluated.
type assignmentLeftSide struct {
	*expr
	table, key operand
}

func (c *compiler) evalAssignTarget(e *expr) assignmentLeftSide {
	if e.kind != exprIndex {
		return assignmentLeftSide{expr: e}
	}
	table := c.evalOperand(e.left)
	if table.registerOrConstant < 0 {
		table = operand{registerOrConstant: int32(c.toRegister(table, e.line))}
	}
	return assignmentLeftSide{e, table, c.evalOperand(e.right)}
}

func (c *compiler) emitStore(to assignmentLeftSide, value int32, line int) {
	first := c.firstFreeRegister
	v := to.variable
	switch {
	case to.kind == exprIndex:
		c.emit(opSetIndexed, c.toRegister(to.table, line), c.loadOperand(to.key, line), value, line,
			describeExpr(to.left, c.functionNode))
	case to.kind == exprGlobal:
		c.emit(opSetGlobal, 0, c.stringConstant(to.literalOrName), value, line)
	case v.declaringFunction != c.functionNode:
		c.emit(opSetUpvalue, int(c.upvalueIndex(v, line)), value, 0, line)
	case v.capturedByClosure:
		c.emit(opSetUpvalueCell, v.register, value, 0, line)
	default:
		c.emit(opMove, v.register, value, 0, line)
	}
	c.firstFreeRegister = first
}

func (c *compiler) compileSingleAssignment(to, value *expr, line int) {
	if v := to.variable; v != nil && !v.capturedByClosure {
		c.evalIntoRegister(value, v.register)
		return
	}
	target := c.evalAssignTarget(to)
	c.emitStore(target, c.loadOperand(c.evalOperand(value), line), line)
}

// compileAssignment evaluates all operands of a multiple assignment first, and
// then stores the values from right to left, as LuaJIT does.
func (c *compiler) compileAssignment(s *stmt) {
	if len(s.assignTargets) == 1 && len(s.values) == 1 {
		c.compileSingleAssignment(s.assignTargets[0], s.values[0], s.line)
		return
	}
	// A table or key that is itself assigned to needs a copy of its old value.
	preserve := func(e *expr, o operand) operand {
		v := withoutParens(e).variable
		if v != nil && slices.ContainsFunc(s.assignTargets, func(t *expr) bool { return t.variable == v }) {
			return operand{registerOrConstant: int32(c.pushExpr(&expr{kind: exprLocal, variable: v, line: e.line}))}
		}
		return o
	}
	targets := make([]assignmentLeftSide, len(s.assignTargets))
	for i, e := range s.assignTargets {
		targets[i] = c.evalAssignTarget(e)
		if e.kind == exprIndex {
			targets[i].table, targets[i].key = preserve(e.left, targets[i].table), preserve(e.right, targets[i].key)
		}
	}
	first := c.firstFreeRegister
	c.compileExprsN(s.values, len(targets), s.line)
	for i, to := range slices.Backward(targets) {
		c.emitStore(to, int32(first+i), s.line)
	}
}
