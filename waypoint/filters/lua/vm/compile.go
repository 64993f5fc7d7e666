package vm

import (
	"slices"
	"strings"
	"unsafe"
)

// Load compiles Lua source code into a function, or raises a syntax error.
// chunk is the name of the source in error messages. If the callback observe is
// not nil, it is called for each name that the source uses without declaring
// it.
func (t *Thread) Load(chunk, source string, observe func(UndeclaredReference)) Value {
	scratch := t.scratchBytes
	t.ChargeScratch(3 * len(source)) // the contents of string literals
	source = strings.TrimPrefix(source, "\ufeff")
	p := parser{
		lexer:        lexer{thread: t, chunkName: strings.Clone(chunk), source: source, line: 1},
		onUndeclared: observe,
	}
	if p.peek(0) == '#' { // a "#!" line
		p.skipLine()
	}
	tree := p.parseChunk()
	main := (&compiler{
		chunkCompileState: &chunkCompileState{lexer: &p.lexer, stringConstants: map[string]Value{}},
	}).compileFunction(tree)
	fn := t.newClosure(&function{env: t.globals}, main, nil)
	t.scratchBytes = scratch
	return fn
}

// A chunkCompileState holds the state that all functions of a chunk share
// during compilation.
type chunkCompileState struct {
	*lexer
	stringConstants map[string]Value // equal constants share one object
	exprDepth       int
}

// A compiler generates the code of one function.
//
// Registers are allocated like a stack: local variables are first, and
// temporary values follow them.
type compiler struct {
	*chunkCompileState
	parent             *compiler
	functionNode       *functionNode
	proto              *funcProto
	firstFreeRegister  int
	currentBlock       *lexicalBlock
	constantIndexes    map[Value]int32
	upvalueIndexes     map[*variable]int32
	operandNameIndexes map[string]int32
}

// A lexicalBlock is a lexical scope that is being compiled.
type lexicalBlock struct {
	parent          *lexicalBlock
	firstRegister   int
	isLoop          bool
	breakJumps      []int
	labelPCs        map[string]int           // positions in the code
	unresolvedGotos map[string][]pendingGoto // unresolved gotos, by label
}

// A pendingGoto is a goto statement whose label has not been found yet.
type pendingGoto struct {
	pc, line       int
	registersInUse int
}

const (
	maxRegisters = 1000 // LuaJIT has 250
	// maxExprDepth limits chains such as a+b+c+..., which the parser reads in a
	// loop but which make the syntax tree deep.
	maxExprDepth = 5000
)

func (c *compiler) compileFunction(node *functionNode) *funcProto {
	p := &funcProto{
		chunkName:      c.chunkName,
		definitionLine: node.line,
		paramCount:     len(node.params),
		variadic:       node.variadic,
		operandNames:   []string{""},
	}
	c.functionNode = node
	c.proto = p
	c.constantIndexes = map[Value]int32{}
	c.upvalueIndexes = map[*variable]int32{}
	c.operandNameIndexes = map[string]int32{"": 0}
	c.openBlock(false)
	c.reserveRegisters(len(node.params), node.line)
	c.assignRegisters(node.params, 0, node.line)
	c.compileStatements(node.body, true)
	c.closeBlock()
	c.emit(opReturn, 0, 0, 0, node.endLine)

	p.code = slices.Clone(p.code)
	p.sourcePositions = slices.Clone(p.sourcePositions)
	p.sizeBytes += int(unsafe.Sizeof(*p)) + len(p.chunkName) + cap(p.constants)*valueSize + cap(p.operandNames)*16 +
		cap(p.code)*int(unsafe.Sizeof(instruction{})+unsafe.Sizeof(sourcePos{})) +
		8*(cap(p.nestedFunctions)+cap(p.upvalueSources))
	c.thread.ChargeScratch(p.sizeBytes)
	return p
}

// emit appends an instruction and returns its position. names describe its
// operands for error messages.
func (c *compiler) emit(op opcode, a int, b, cc int32, line int, names ...string) int {
	o := sourcePos{line: int32(line)}
	for i, name := range names {
		index, ok := c.operandNameIndexes[name]
		if !ok {
			index = c.addVariableNameForErrors(name)
			c.operandNameIndexes[name] = index
		}
		o.operandNames[i] = index
	}
	c.proto.code = append(c.proto.code, instruction{op, uint16(a), b, cc})
	c.proto.sourcePositions = append(c.proto.sourcePositions, o)
	return len(c.proto.code) - 1
}

func (c *compiler) addVariableNameForErrors(name string) int32 {
	c.proto.operandNames = append(c.proto.operandNames, name)
	c.proto.sizeBytes += len(name)
	return int32(len(c.proto.operandNames) - 1)
}

func (c *compiler) nextPC() int { return len(c.proto.code) }

// patchJumps sets the target of the jump instructions at the given positions.
func (c *compiler) patchJumps(target int, jumps ...int) {
	for _, pc := range jumps {
		c.proto.code[pc].c = int32(target)
	}
}

// reserveRegisters allocates n registers and returns the first.
func (c *compiler) reserveRegisters(n, line int) int {
	c.firstFreeRegister += n
	c.ensureRegisterCount(c.firstFreeRegister, line)
	return c.firstFreeRegister - n
}

// ensureRegisterCount records that the function being compiled needs at least
// end registers. It raises a syntax error if that number exceeds maxRegisters.
func (c *compiler) ensureRegisterCount(end, line int) {
	if end > maxRegisters {
		c.errorAt(line, "function or expression too complex")
	}
	c.proto.registerCount = max(c.proto.registerCount, end)
}

// assignRegisters assigns consecutive registers to the given local variables,
// starting at register number first. A variable that a closure captures is
// moved into an upvalue cell, which the closure can share.
func (c *compiler) assignRegisters(variables []*variable, first, line int) {
	for i, v := range variables {
		v.register = first + i
		if v.capturedByClosure {
			c.emit(opNewUpvalueCell, v.register, 0, 0, line)
		}
	}
}

// constantOperand adds v to the function's constants if necessary, and returns
// the instruction operand that refers to that constant. See [instruction] for
// the encoding.
func (c *compiler) constantOperand(v Value) int32 {
	index, ok := c.constantIndexes[v]
	if !ok {
		index = int32(len(c.proto.constants))
		c.constantIndexes[v] = index
		c.proto.constants = append(c.proto.constants, v)
	}
	return ^index
}

func (c *compiler) stringConstant(text string) int32 {
	v, ok := c.stringConstants[text]
	if !ok {
		v = c.thread.String(text)
		c.stringConstants[text] = v
	}
	return c.constantOperand(v)
}

// upvalueIndex returns the index of the upvalue for v, a variable of an
// enclosing function. It adds the upvalue if necessary.
func (c *compiler) upvalueIndex(v *variable, line int) int32 {
	index, ok := c.upvalueIndexes[v]
	if ok {
		return index
	}
	from := upvalueSource{int32(v.register), true}
	if v.declaringFunction != c.parent.functionNode {
		from = upvalueSource{index: c.parent.upvalueIndex(v, line)}
	}
	if index = int32(len(c.proto.upvalueSources)); index == maxLocals {
		c.errorAt(line, "function at line %d has more than %d upvalues", c.functionNode.line, maxLocals)
	}
	c.upvalueIndexes[v] = index
	c.proto.upvalueSources = append(c.proto.upvalueSources, from)
	return index
}

func (c *compiler) openBlock(loop bool) {
	c.currentBlock = &lexicalBlock{parent: c.currentBlock, firstRegister: c.firstFreeRegister, isLoop: loop}
}

// closeBlock ends the current block. The block's break statements jump to the
// next instruction, and its unresolved gotos move to the enclosing block.
func (c *compiler) closeBlock() {
	b := c.currentBlock
	c.currentBlock = b.parent
	c.firstFreeRegister = b.firstRegister
	c.patchJumps(c.nextPC(), b.breakJumps...)
	for label, jumps := range b.unresolvedGotos {
		for _, j := range jumps {
			if c.currentBlock == nil {
				c.errorAt(j.line, "undefined label '%s'", label)
			}
			j.registersInUse = b.firstRegister
			c.resolveGoto(label, j)
		}
	}
}

// resolveGoto makes the goto statement j jump to the given label if the current
// block has already defined it. Otherwise it saves j until the label is
// defined.
func (c *compiler) resolveGoto(label string, j pendingGoto) {
	c.thread.CheckTime()
	b := c.currentBlock
	if target, ok := b.labelPCs[label]; ok {
		c.patchJumps(target, j.pc)
		return
	}
	if b.unresolvedGotos == nil {
		b.unresolvedGotos = map[string][]pendingGoto{}
	}
	b.unresolvedGotos[label] = append(b.unresolvedGotos[label], j)
}

// defineLabel compiles the label statement s and points the earlier goto
// statements for that label at it. atEnd is true if the label is the last
// statement of its block, where the block's variables are already out of scope.
func (c *compiler) defineLabel(s *stmt, atEnd bool) {
	b := c.currentBlock
	if _, ok := b.labelPCs[s.label]; ok {
		c.errorAt(s.line, "duplicate label '%s'", s.label)
	}
	if b.labelPCs == nil {
		b.labelPCs = map[string]int{}
	}
	b.labelPCs[s.label] = c.nextPC()
	for _, j := range b.unresolvedGotos[s.label] {
		if j.registersInUse < c.firstFreeRegister && !atEnd {
			c.errorAt(j.line, "<goto %s> jumps into the scope of a local variable", s.label)
		}
		c.patchJumps(c.nextPC(), j.pc)
	}
	delete(b.unresolvedGotos, s.label)
}
