package vm

// A funcProto is a compiled Lua function, from which closures are created.
type funcProto struct {
	code            []instruction
	sourcePositions []sourcePos // one for each instruction
	operandNames    []string    // for error messages; element 0 is ""
	constants       []Value
	nestedFunctions []*funcProto
	upvalueSources  []upvalueSource // the upvalues of a new closure
	chunkName       string
	definitionLine  int
	paramCount      int
	registerCount   int
	variadic        bool
	sizeBytes       int // in bytes, without children and string constants
	gcMark          uint32
}

// A sourcePos maps an instruction to its place in the source code.
type sourcePos struct {
	line         int32
	operandNames [2]int32 // the operands' indexes in funcProto.operandNames
}

// An upvalueSource identifies the register or the upvalue of the enclosing
// function that a closure captures.
type upvalueSource struct {
	index      int32
	inRegister bool
}

// An instruction is one bytecode instruction of the Lua VM, with an opcode and
// the operands a, b and c.
//
// The comments on the opcodes use this notation: R[x] is register x, and K[x]
// is constant x. RK[x] is R[x] if x >= 0, and K[^x] otherwise. If an operand
// that counts values equals multiResults, the values extend to the top of the
// stack.
type instruction struct {
	op       opcode
	operandA uint16
	b, c     int32
}

type opcode uint8

const (
	opMove                 opcode = iota // R[a] = RK[b]
	opLoadNil                            // R[a], ..., R[a+b-1] = nil
	opNewUpvalueCell                     // R[a] = a new cell that holds R[a]
	opGetUpvalueCell                     // R[a] = the cell in R[b]
	opSetUpvalueCell                     // the cell in R[a] = RK[b]
	opGetUpvalue                         // R[a] = upvalue b
	opSetUpvalue                         // upvalue a = RK[b]
	opGetGlobal                          // R[a] = env[RK[b]]
	opSetGlobal                          // env[RK[b]] = RK[c]
	opGetIndexed                         // R[a] = RK[b][RK[c]]
	opSetIndexed                         // R[a][RK[b]] = RK[c]
	opLoadMethod                         // R[a], R[a+1] = RK[b][RK[c]], RK[b]
	opNewTable                           // R[a] = a table with room for b elements and c entries
	opSetTableLiteralItem                // R[a][b] = RK[c], in a constructor
	opSetTableLiteralItems               // R[a][b], ... = R[a+1], ..., in a constructor

	// The arithmetic opcodes compute R[a] = RK[b] op RK[c]. They are in the
	// same order as their metamethod events.
	opAdd
	opSub
	opMul
	opDiv
	opMod
	opPow
	opNegate // c equals b

	opNot    // R[a] = not RK[b]
	opLen    // R[a] = #RK[b]
	opConcat // R[a] = R[a] .. ... .. R[b]; the names of the operands start at c

	// The next instruction is an opJump. It is skipped unless the result of
	// comparing RK[b] with RK[c] is a (0 or 1).
	opEqual
	opLess
	opLessEqual

	opJump           // go to c
	opJumpIfTrue     // go to c if RK[b] is truthy
	opJumpIfFalse    // go to c if RK[b] is not truthy
	opCall           // c results from R[a] on = R[a](b arguments)
	opTailCall       // return R[a](b arguments); an opReturn follows for natives
	opReturn         // return b values from R[a] on
	opForPrepare     // check the counter, limit and step from R[a] on; go to c if the loop is empty
	opForLoop        // advance the counter, copy it to R[a+3] and go to c unless the loop is done
	opGenericForCall // b results from R[a+3] on = R[a](R[a+1], R[a+2])
	opGenericForLoop // if R[a+3] is not nil, copy it to R[a+2] and go to c
	opClosure        // R[a] = a closure of child b
	opVarargs        // b values from R[a] on = ...
)
