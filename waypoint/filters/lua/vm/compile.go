package vm

import (
	"slices"
	"strings"
	"unsafe"
)

// Load compiles source into a function, or raises a syntax error. chunk names
// the source in error messages. observe, if not nil, is called for each name
// that the source uses without declaring it.
func (t *Thread) Load(chunk, source string, observe func(UndeclaredReference)) Value {
	scratch := t.temporaryBytes
	t.ChargeTemporaryMemory(3 * len(source)) // the contents of string literals
	t.SpendSteps(len(source))
	source = strings.TrimPrefix(source, "\ufeff")
	p := parser{lexer: lexer{t: t, chunkName: strings.Clone(chunk), source: source, line: 1}, onReference: observe}
	if p.peek(0) == '#' { // a "#!" line
		p.skipLine()
	}
	tree := p.parseChunk()
	main := (&compiler{compileUnit: &compileUnit{lexer: &p.lexer, strings: map[string]Value{}}}).compile(tree)
	fn := t.newClosure(&function{env: t.globals}, main, nil)
	t.temporaryBytes = scratch
	return fn
}

// A compileUnit holds the state that all functions of a chunk share during
// compilation.
type compileUnit struct {
	*lexer
	strings map[string]Value // equal constants share one object
	depth   int              // current expression nesting
}

// A compiler generates the code of one function.
//
// Registers are allocated like a stack: local variables are first, and
// temporary values follow them.
type compiler struct {
	*compileUnit
	parent             *compiler
	node               *functionNode
	proto              *funcProto
	freeRegister       int // the first unused register
	block              *lexicalBlock
	constants          map[Value]int32
	upvalues           map[*variable]int32
	operandNameIndexes map[string]int32
}

// A lexicalBlock is a lexical scope that is being compiled.
type lexicalBlock struct {
	parent        *lexicalBlock
	firstRegister int // its first register
	isLoop        bool
	breakJumps    []int
	labels        map[string]int           // positions in the code
	gotos         map[string][]pendingGoto // unresolved gotos, by label
}

// A pendingGoto is a goto statement whose label has not been found yet.
type pendingGoto struct {
	pc, line       int
	registersInUse int // registers in use at the goto
}

const (
	maxRegisters = 1000 // LuaJIT has 250
	// maxExprDepth limits chains such as a+b+c+..., which the parser reads in a
	// loop but which make the syntax tree deep.
	maxExprDepth = 5000
)

func (c *compiler) compile(node *functionNode) *funcProto {
	p := &funcProto{
		chunkName: c.chunkName, line: node.line, paramCount: len(node.params), variadic: node.variadic,
		operandNames: []string{""},
	}
	c.node, c.proto = node, p
	c.constants, c.upvalues, c.operandNameIndexes = map[Value]int32{}, map[*variable]int32{}, map[string]int32{"": 0}
	c.openBlock(false)
	c.reserveRegisters(len(node.params), node.line)
	c.bindVariables(node.params, 0, node.line)
	c.compileStatements(node.body, true)
	c.closeBlock()
	c.emit(opReturn, 0, 0, 0, node.endLine)

	p.code, p.positions = slices.Clone(p.code), slices.Clone(p.positions)
	p.sizeBytes += int(unsafe.Sizeof(*p)) + len(p.chunkName) + cap(p.constants)*valueSize + cap(p.operandNames)*16 +
		cap(p.code)*int(unsafe.Sizeof(instruction{})+unsafe.Sizeof(sourcePos{})) +
		8*(cap(p.children)+cap(p.upvalueSources))
	c.t.ChargeTemporaryMemory(p.sizeBytes)
	return p
}

// emit appends an instruction and returns its position. names describe its
// operands for error messages.
func (c *compiler) emit(op opcode, a int, b, cc int32, line int, names ...string) int {
	o := sourcePos{line: int32(line)}
	for i, name := range names {
		index, ok := c.operandNameIndexes[name]
		if !ok {
			index = c.addOperandName(name)
			c.operandNameIndexes[name] = index
		}
		o.operandNameIndexes[i] = index
	}
	c.proto.code = append(c.proto.code, instruction{op, uint16(a), b, cc})
	c.proto.positions = append(c.proto.positions, o)
	return len(c.proto.code) - 1
}

func (c *compiler) addOperandName(name string) int32 {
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
	c.freeRegister += n
	c.recordRegisterUse(c.freeRegister, line)
	return c.freeRegister - n
}

// recordRegisterUse records that the function uses the registers below end. It
// raises a syntax error if end exceeds maxRegisters.
func (c *compiler) recordRegisterUse(end, line int) {
	if end > maxRegisters {
		c.failAt(line, "function or expression too complex")
	}
	c.proto.registerCount = max(c.proto.registerCount, end)
}

// bindVariables assigns consecutive registers to the given local variables,
// starting at register number first. A variable that a closure captures is
// moved into an upvalue cell, which the closure can share.
func (c *compiler) bindVariables(variables []*variable, first, line int) {
	for i, v := range variables {
		if v.register = first + i; v.captured {
			c.emit(opNewCell, v.register, 0, 0, line)
		}
	}
}

// constantOperand adds v to the function's constants if necessary, and returns
// the instruction operand that refers to that constant. See [instruction] for
// the encoding.
func (c *compiler) constantOperand(v Value) int32 {
	index, ok := c.constants[v]
	if !ok {
		index = int32(len(c.proto.constants))
		c.constants[v], c.proto.constants = index, append(c.proto.constants, v)
	}
	return ^index
}

func (c *compiler) stringConstant(text string) int32 {
	v, ok := c.strings[text]
	if !ok {
		v = c.t.String(text)
		c.strings[text] = v
	}
	return c.constantOperand(v)
}

// upvalueIndex returns the index of the upvalue for v, a variable of an
// enclosing function. It adds the upvalue if necessary.
func (c *compiler) upvalueIndex(v *variable, line int) int32 {
	index, ok := c.upvalues[v]
	if ok {
		return index
	}
	from := upvalueSource{int32(v.register), true}
	if v.owner != c.parent.node {
		from = upvalueSource{index: c.parent.upvalueIndex(v, line)}
	}
	if index = int32(len(c.proto.upvalueSources)); index == maxLocals {
		c.failAt(line, "function at line %d has more than %d upvalues", c.node.line, maxLocals)
	}
	c.upvalues[v], c.proto.upvalueSources = index, append(c.proto.upvalueSources, from)
	return index
}

func (c *compiler) openBlock(loop bool) {
	c.block = &lexicalBlock{parent: c.block, firstRegister: c.freeRegister, isLoop: loop}
}

// closeBlock ends the current block. The block's break statements jump to the
// next instruction, and its unresolved gotos move to the enclosing block.
func (c *compiler) closeBlock() {
	b := c.block
	c.block, c.freeRegister = b.parent, b.firstRegister
	c.patchJumps(c.nextPC(), b.breakJumps...)
	for label, jumps := range b.gotos {
		for _, j := range jumps {
			if c.block == nil {
				c.failAt(j.line, "undefined label '%s'", label)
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
	c.t.SpendSteps(10)
	b := c.block
	if target, ok := b.labels[label]; ok {
		c.patchJumps(target, j.pc)
		return
	}
	if b.gotos == nil {
		b.gotos = map[string][]pendingGoto{}
	}
	b.gotos[label] = append(b.gotos[label], j)
}

// defineLabel defines the label of s and resolves the gotos that are waiting
// for it. atEnd is true if the label is at the end of its block, where the
// block's variables are already out of scope.
func (c *compiler) defineLabel(s *stmt, atEnd bool) {
	b := c.block
	if _, ok := b.labels[s.label]; ok {
		c.failAt(s.line, "duplicate label '%s'", s.label)
	}
	if b.labels == nil {
		b.labels = map[string]int{}
	}
	b.labels[s.label] = c.nextPC()
	for _, j := range b.gotos[s.label] {
		if j.registersInUse < c.freeRegister && !atEnd {
			c.failAt(j.line, "<goto %s> jumps into the scope of a local variable", s.label)
		}
		c.patchJumps(c.nextPC(), j.pc)
	}
	delete(b.gotos, s.label)
}
