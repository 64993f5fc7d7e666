package vm

import "strings"

// An operand tells the Lua compiler where the value of an expression is stored.
// The value is in a register, in a constant, or in the heap cell of a local
// variable that a closure has captured.
//
// A captured variable is not copied from its cell until loadOperand is called.
// The delay matches LuaJIT, which reads a local variable only when the
// instruction runs. For example, if f assigns to a, then a + f() uses the new
// value of a.
type operand struct {
	registerOrConstant int32
	inUpvalueCell      bool // rk is the register of a cell
}

func withoutParens(e *expr) *expr {
	for e.kind == exprParen {
		e = e.left
	}
	return e
}

// evalOperand emits code that evaluates e. It reserves a register unless e is a
// constant or a local variable.
func (c *compiler) evalOperand(e *expr) operand {
	inner := withoutParens(e)
	switch {
	case inner.kind == exprConstant:
		return operand{registerOrConstant: c.constantOperand(inner.constantValue)}
	case inner.kind == exprString:
		return operand{registerOrConstant: c.stringConstant(inner.literalOrName)}
	case inner.kind == exprLocal && inner.variable.declaringFunction == c.functionNode:
		return operand{int32(inner.variable.register), inner.variable.capturedByClosure}
	}
	return operand{registerOrConstant: int32(c.pushExpr(e))}
}

// loadOperand returns o encoded as an instruction operand, which refers to a
// register or a constant. If o is a variable captured by a closure, it first
// emits code that loads the value into a new register.
func (c *compiler) loadOperand(o operand, line int) int32 {
	if !o.inUpvalueCell {
		return o.registerOrConstant
	}
	r := c.reserveRegisters(1, line)
	c.emit(opGetUpvalueCell, r, o.registerOrConstant, 0, line)
	return int32(r)
}

// toRegister returns a register that holds the value of o.
func (c *compiler) toRegister(o operand, line int) int {
	if o.registerOrConstant >= 0 {
		return int(c.loadOperand(o, line))
	}
	r := c.reserveRegisters(1, line)
	c.emit(opMove, r, o.registerOrConstant, 0, line)
	return r
}

// compileOperands emits code that evaluates both sides of the binary expression
// e. It returns them encoded as instruction operands, each of which refers to a
// register or a constant.
func (c *compiler) compileOperands(e *expr) (left, right int32) {
	x := c.evalOperand(e.left)
	y := c.evalOperand(e.right)
	return c.loadOperand(x, e.line), c.loadOperand(y, e.line)
}

// pushExpr evaluates e into the next free register, and reserves and returns
// that register.
func (c *compiler) pushExpr(e *expr) int {
	c.evalIntoRegister(e, c.firstFreeRegister)
	return c.reserveRegisters(1, e.line)
}

// pushAllExprs evaluates a list of expressions into consecutive registers. It
// returns the number of values, or multiResults if the last expression has a
// variable number of values.
func (c *compiler) pushAllExprs(list []*expr) int32 {
	for i, e := range list {
		if i == len(list)-1 && e.isMultiValue() {
			c.evalMultiValue(e, multiResults)
			return multiResults
		}
		c.pushExpr(e)
	}
	return int32(len(list))
}

// compileExprsN evaluates a list of expressions into exactly n registers. It
// drops extra values and pads with nil.
func (c *compiler) compileExprsN(list []*expr, n, line int) {
	end := c.firstFreeRegister + n
	c.ensureRegisterCount(end, line)
	for i, e := range list {
		if i == len(list)-1 && e.isMultiValue() {
			c.evalMultiValue(e, int32(max(n-i, 0)))
			c.firstFreeRegister = end
		} else {
			c.pushExpr(e)
		}
	}
	if c.firstFreeRegister < end {
		c.emit(opLoadNil, c.firstFreeRegister, int32(end-c.firstFreeRegister), 0, line)
	}
	c.firstFreeRegister = end
}

// evalMultiValue emits code that evaluates e, which is a function call or the
// vararg expression "...". The resulting values are stored in consecutive
// registers, starting at the first free one. These registers are not reserved.
func (c *compiler) evalMultiValue(e *expr, want int32) {
	c.ensureRegisterCount(c.firstFreeRegister+1, e.line)
	if e.kind == exprCall {
		c.compileCall(e, opCall, want)
	} else {
		c.emit(opVarargs, c.firstFreeRegister, want, 0, e.line)
	}
}

func (c *compiler) compileCall(e *expr, op opcode, want int32) {
	slot, name := c.firstFreeRegister, describeExpr(e.left, c.functionNode)
	if e.right == nil {
		c.pushExpr(e.left)
	} else {
		object := c.loadOperand(c.evalOperand(e.left), e.line)
		c.firstFreeRegister = slot
		c.emit(opLoadMethod, c.reserveRegisters(2, e.line), object, c.stringConstant(e.right.literalOrName),
			e.right.line, name)
		name = "method '" + e.right.literalOrName + "'"
	}
	args := c.pushAllExprs(e.subexprs)
	if args != multiResults {
		args = int32(c.firstFreeRegister - slot - 1)
	}
	c.emit(op, slot, args, want, e.line, name)
	c.firstFreeRegister = slot
}

// describeExpr returns a description of e for error messages, such as "global
// 'x'". It returns "" if e has no name.
func describeExpr(e *expr, in *functionNode) string {
	e = withoutParens(e)
	switch {
	case e.kind == exprGlobal:
		return "global '" + e.literalOrName + "'"
	case e.kind == exprLocal && e.variable.declaringFunction == in:
		return "local '" + e.variable.name + "'"
	case e.kind == exprLocal:
		return "upvalue '" + e.variable.name + "'"
	case e.kind == exprIndex && withoutParens(e.right).kind == exprString:
		return "field '" + withoutParens(e.right).literalOrName + "'"
	}
	return ""
}

func (c *compiler) incExprDepth(e *expr) {
	c.exprDepth++
	if c.exprDepth > maxExprDepth {
		c.errorAt(e.line, "function or expression too complex")
	}
}

// evalIntoRegister emits bytecode that evaluates the expression e and stores
// the result in the given register. If e has several values, only the first is
// kept.
//
// The register must be a local variable's register or the first free register.
// A variable's register is not written until the last instruction, because e
// may read the variable's old value.
func (c *compiler) evalIntoRegister(e *expr, to int) {
	c.incExprDepth(e)
	first := c.firstFreeRegister
	c.ensureRegisterCount(first+1, e.line)
	e = withoutParens(e)
	switch e.kind {
	case exprConstant, exprString:
		c.emit(opMove, to, c.evalOperand(e).registerOrConstant, 0, e.line)
	case exprLocal:
		v := e.variable
		switch {
		case v.declaringFunction != c.functionNode:
			c.emit(opGetUpvalue, to, c.upvalueIndex(v, e.line), 0, e.line)
		case v.capturedByClosure:
			c.emit(opGetUpvalueCell, to, int32(v.register), 0, e.line)
		default:
			c.emit(opMove, to, int32(v.register), 0, e.line)
		}
	case exprGlobal:
		c.emit(opGetGlobal, to, c.stringConstant(e.literalOrName), 0, e.line)
	case exprIndex:
		table, key := c.compileOperands(e)
		c.emit(opGetIndexed, to, table, key, e.line, describeExpr(e.left, c.functionNode))
	case exprFunction:
		c.proto.nestedFunctions = append(c.proto.nestedFunctions,
			(&compiler{chunkCompileState: c.chunkCompileState, parent: c}).compileFunction(e.function))
		c.emit(opClosure, to, int32(len(c.proto.nestedFunctions)-1), 0, e.line)
	case exprUnary:
		op, x := opNegate, c.loadOperand(c.evalOperand(e.left), e.line)
		switch e.operator {
		case "not":
			op = opNot
		case "#":
			op = opLen
		}
		c.emit(op, to, x, x, e.line, describeExpr(e.left, c.functionNode))
	default:
		if i := strings.Index("+-*/%^", string(e.operator)); e.kind == exprBinary && i >= 0 {
			x, y := c.compileOperands(e)
			c.emit(opAdd+opcode(i), to, x, y, e.line, describeExpr(e.left, c.functionNode),
				describeExpr(e.right, c.functionNode))
		} else {
			c.evalIntoFreeRegister(e)
			if to != first {
				c.emit(opMove, to, int32(first), 0, e.line)
			}
		}
	}
	c.firstFreeRegister = first
	c.exprDepth--
}

// evalIntoFreeRegister emits code that evaluates e into the first free
// register. It is used for expressions that need several instructions to build
// their result.
func (c *compiler) evalIntoFreeRegister(e *expr) {
	to := c.firstFreeRegister
	switch {
	case e.isMultiValue():
		c.evalMultiValue(e, 1)
	case e.kind == exprTable:
		c.compileTable(e)
	case e.operator == "..":
		c.compileConcat(e)
	case e.operator == "and", e.operator == "or":
		c.evalIntoRegister(e.left, to)
		done := c.emit(conditionalJumpOp(e.operator == "or"), 0, int32(to), 0, e.line)
		c.evalIntoRegister(e.right, to)
		c.patchJumps(c.nextPC(), done)
	default: // a comparison
		isTrue := c.emitConditionalJump(e, true, nil)
		c.emit(opMove, to, c.constantOperand(Bool(false)), 0, e.line)
		c.emit(opJump, 0, 0, int32(c.nextPC()+2), e.line)
		c.patchJumps(c.emit(opMove, to, c.constantOperand(Bool(true)), 0, e.line), isTrue...)
	}
}

func (c *compiler) compileConcat(e *expr) {
	first, line := c.firstFreeRegister, e.line
	var parts []*expr
	for ; e.kind == exprBinary && e.operator == ".."; e = withoutParens(e.right) {
		parts = append(parts, e.left)
		if withoutParens(e.right).operator != ".." {
			parts = append(parts, e.right)
		}
	}
	for _, part := range parts {
		c.pushExpr(part)
	}
	names := int32(len(c.proto.operandNames))
	for _, part := range parts {
		c.addVariableNameForErrors(describeExpr(part, c.functionNode))
	}
	c.emit(opConcat, first, int32(c.firstFreeRegister-1), names, line)
}

func (c *compiler) compileTable(e *expr) {
	table := c.reserveRegisters(1, e.line)
	create := c.emit(opNewTable, table, 0, 0, e.line)
	var items, entries int32
	for i := 0; i < len(e.subexprs); i += 2 {
		key, value := e.subexprs[i], e.subexprs[i+1]
		switch {
		case key != nil:
			k, v := c.compileOperands(&expr{left: key, right: value, line: value.line})
			c.emit(opSetIndexed, table, k, v, value.line)
			entries++
		case i == len(e.subexprs)-2 && value.isMultiValue():
			c.evalMultiValue(value, multiResults)
			c.emit(opSetTableLiteralItems, table, items+1, 0, value.line)
		default:
			items++
			c.emit(opSetTableLiteralItem, table, items, c.loadOperand(c.evalOperand(value), value.line), value.line)
		}
		c.firstFreeRegister = table + 1
	}
	c.proto.code[create].b = items
	c.proto.code[create].c = entries
}

func conditionalJumpOp(truthy bool) opcode {
	if truthy {
		return opJumpIfTrue
	}
	return opJumpIfFalse
}

// emitConditionalJump emits code that jumps if the truth value of e equals
// want, and otherwise falls through. It appends the positions of the jump
// instructions to the slice jumps and returns the result.
func (c *compiler) emitConditionalJump(e *expr, want bool, jumps []int) []int {
	c.incExprDepth(e)
	first := c.firstFreeRegister
	e = withoutParens(e)
	switch e.operator {
	case "not":
		jumps = c.emitConditionalJump(e.left, !want, jumps)
	case "and", "or":
		if decisive := e.operator == "or"; want == decisive {
			jumps = c.emitConditionalJump(e.right, want, c.emitConditionalJump(e.left, want, jumps))
		} else {
			skip := c.emitConditionalJump(e.left, decisive, nil)
			jumps = c.emitConditionalJump(e.right, want, jumps)
			c.patchJumps(c.nextPC(), skip...)
		}
	case "==", "~=", "<", "<=", ">", ">=":
		op, expected := opEqual, 0
		x, y := c.compileOperands(e)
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
		jumps = append(jumps, c.emit(conditionalJumpOp(want), 0, c.loadOperand(c.evalOperand(e), e.line), 0, e.line))
	}
	c.firstFreeRegister = first
	c.exprDepth--
	return jumps
}
