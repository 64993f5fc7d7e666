package vm

import "unsafe"

// This file defines the syntax tree. The parser resolves names, so the compiler
// knows which variables closures capture before it emits their declarations.

// A variable is a local variable or a parameter.
type variable struct {
	name              string
	declaringFunction *functionNode
	capturedByClosure bool // it is stored in a cell
	register          int  // set by the compiler
}

type functionNode struct {
	params        []*variable
	variadic      bool
	body          []*stmt
	line, endLine int
}

type exprKind uint8

const (
	exprConstant exprKind = iota // value; a string is exprString
	exprString                   // text
	exprVarargs
	exprFunction // function
	exprTable    // list has a key and a value for each field; the key of an item is nil
	exprLocal    // variable, possibly of an enclosing function
	exprGlobal   // text
	exprIndex    // left[right]
	exprCall     // left(list), or left:right(list)
	exprParen    // (left)
	exprUnary    // operator left
	exprBinary   // left operator right
)

type expr struct {
	kind          exprKind
	line          int
	operator      token
	literalOrName string
	constantValue Value
	left, right   *expr
	subexprs      []*expr
	variable      *variable
	function      *functionNode
}

// isMultiValue reports whether e can have any number of values.
func (e *expr) isMultiValue() bool { return e.kind == exprCall || e.kind == exprVarargs }

type stmtKind uint8

const (
	stmtCall          stmtKind = iota // values[0]
	stmtLocal                         // local variables = values
	stmtLocalFunction                 // like stmtLocal, but the function can see the variable
	stmtAssign                        // targets = values
	stmtDo                            // do blocks[0] end
	// Values are the conditions of blocks; an extra block is the else part.
	stmtIf
	stmtWhile      // while values[0] do blocks[0] end
	stmtRepeat     // repeat blocks[0] until values[0]
	stmtNumericFor // for variables[0] = values do blocks[0] end
	stmtGenericFor // for variables in values do blocks[0] end
	stmtReturn     // return values
	stmtBreak
	stmtGoto  // goto label
	stmtLabel // ::label::
)

type stmt struct {
	kind                  stmtKind
	line                  int
	label                 string
	variables             []*variable
	assignTargets, values []*expr
	blocks                [][]*stmt
}

// estimatedBytesPerASTNode is the memory charged for each syntax tree node
// while a chunk is compiled, in bytes. It includes the code that is generated
// for the node.
const estimatedBytesPerASTNode = int(max(unsafe.Sizeof(expr{}), unsafe.Sizeof(stmt{}))) + 32
