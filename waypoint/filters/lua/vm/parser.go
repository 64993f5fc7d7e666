package vm

import "slices"

// These limits are the same as in LuaJIT.
const (
	maxSyntaxDepth = 200
	maxLocals      = 200
)

// An UndeclaredReference is a use of a name that the Lua script does not
// declare.
type UndeclaredReference struct {
	Line int
	// Name is a global ("jit"), a field of a global ("io.open"), a method
	// (":headers"), or a module that is loaded by name ("require ffi").
	Name string
}

// A parser builds the syntax tree of a chunk.
type parser struct {
	lexer
	fn               *functionNode
	visibleVariables []*variable // the visible variables, innermost last
	// firstLocalIndex is the index in scope of the current function's first
	// variable.
	firstLocalIndex int
	nestingDepth    int
	onUndeclared    func(UndeclaredReference) // may be nil
}

func (p *parser) reportUndeclared(name string) {
	if p.onUndeclared != nil {
		p.onUndeclared(UndeclaredReference{p.previousTokenLine, name})
	}
}

func (p *parser) chargeNode() {
	p.thread.ChargeScratch(estimatedBytesPerASTNode)
	p.thread.CheckTime()
}

func (p *parser) newExpr(e expr) *expr {
	p.chargeNode()
	if e.line == 0 {
		e.line = p.previousTokenLine
	}
	return &e
}

func (p *parser) accept(t token) bool {
	if p.token != t {
		return false
	}
	p.next()
	return true
}

func (p *parser) expect(t token) {
	if !p.accept(t) {
		p.raiseSyntaxError("'%s' expected", t)
	}
}

// expectClosing consumes the token that closes a construct, such as "end".
// opening and line give the token that began the construct and its line. It
// raises a syntax error if the closing token is missing.
func (p *parser) expectClosing(closing, opening token, line int) {
	if p.token != closing && line != p.line {
		p.raiseSyntaxError("'%s' expected (to close '%s' at line %d)", closing, opening, line)
	}
	p.expect(closing)
}

func (p *parser) parseName() string {
	name := p.tokenText
	p.expect(tokenName)
	return name
}

// lookahead returns the token after the current one.
func (p *parser) lookahead() token {
	ahead := p.lexer
	ahead.next()
	return ahead.token
}

func (p *parser) incNestingDepth() {
	p.nestingDepth++
	if p.nestingDepth > maxSyntaxDepth {
		p.raiseSyntaxError("chunk has too many syntax levels")
	}
}

func (p *parser) newVariable(name string) *variable {
	p.chargeNode()
	return &variable{name: name, declaringFunction: p.fn}
}

// parseVariables parses a list of variable names. The variables are not visible
// until they are declared.
func (p *parser) parseVariables() []*variable {
	list := []*variable{p.newVariable(p.parseName())}
	for p.accept(",") {
		list = append(list, p.newVariable(p.parseName()))
	}
	return list
}

func (p *parser) declareLocals(list ...*variable) {
	p.visibleVariables = append(p.visibleVariables, list...)
	if len(p.visibleVariables)-p.firstLocalIndex > maxLocals {
		p.errorAt(p.line, "function at line %d has more than %d local variables", p.fn.line, maxLocals)
	}
}

func (p *parser) resolveName(name string) *expr {
	p.thread.CheckTime()
	for _, v := range slices.Backward(p.visibleVariables) {
		if v.name == name {
			v.capturedByClosure = v.capturedByClosure || v.declaringFunction != p.fn
			return p.newExpr(expr{kind: exprLocal, variable: v})
		}
	}
	p.reportUndeclared(name)
	return p.newExpr(expr{kind: exprGlobal, literalOrName: name})
}

// parseChunk parses the whole source as the body of a function.
func (p *parser) parseChunk() *functionNode {
	p.fn = &functionNode{variadic: true}
	p.next()
	p.fn.body = p.parseStatements()
	p.fn.endLine = p.previousTokenLine
	p.expect(tokenEOF)
	return p.fn
}

func (p *parser) atBlockEnd() bool {
	return p.token == tokenEOF || p.token == "end" || p.token == "else" || p.token == "elseif" || p.token == "until"
}

// parseStatements parses the statements of a block and leaves the block's
// variables in scope.
func (p *parser) parseStatements() []*stmt {
	p.incNestingDepth()
	var list []*stmt
	for !p.atBlockEnd() {
		if p.accept(";") {
			continue
		}
		p.chargeNode()
		s := &stmt{line: p.line}
		p.parseStatement(s)
		list = append(list, s)
		if s.kind == stmtReturn {
			p.accept(";")
			break
		}
	}
	p.nestingDepth--
	return list
}

// parseBlock parses a block in which the given variables are visible, and
// appends it to s.blocks.
func (p *parser) parseBlock(s *stmt, variables ...*variable) {
	outer := len(p.visibleVariables)
	p.declareLocals(variables...)
	s.blocks = append(s.blocks, p.parseStatements())
	p.visibleVariables = p.visibleVariables[:outer]
}

func (p *parser) parseStatement(s *stmt) {
	opening := p.token
	switch {
	case p.accept("if"):
		s.kind = stmtIf
		for more := true; more; more = p.accept("elseif") {
			s.values = append(s.values, p.parseExpr())
			p.expect("then")
			p.parseBlock(s)
		}
		if p.accept("else") {
			p.parseBlock(s)
		}
		p.expectClosing("end", opening, s.line)
	case p.accept("while"):
		s.kind = stmtWhile
		s.values = []*expr{p.parseExpr()}
		p.parseLoopBody(s, opening)
	case p.accept("do"):
		s.kind = stmtDo
		p.parseBlock(s)
		p.expectClosing("end", opening, s.line)
	case p.accept("for"):
		p.parseForHeader(s)
		p.parseLoopBody(s, opening)
	case p.accept("repeat"):
		outer := len(p.visibleVariables)
		s.kind = stmtRepeat
		s.blocks = [][]*stmt{p.parseStatements()}
		p.expectClosing("until", opening, s.line)
		s.values = []*expr{p.parseExpr()}
		p.visibleVariables = p.visibleVariables[:outer]
	case p.accept("function"):
		p.parseFunctionStatement(s)
	case p.accept("local"):
		p.parseLocalStatement(s)
	case p.accept("return"):
		s.kind = stmtReturn
		if !p.atBlockEnd() && p.token != ";" {
			s.values = p.parseExprList()
		}
	case p.accept("break"):
		s.kind = stmtBreak
	case p.accept("::"):
		s.kind = stmtLabel
		s.label = p.parseName()
		p.expect("::")
	case p.token == tokenName && p.tokenText == "goto" && p.lookahead() == tokenName:
		p.next()
		s.kind = stmtGoto
		s.label = p.parseName()
	default:
		p.parseCallOrAssignment(s)
	}
}

func (p *parser) parseLoopBody(s *stmt, opening token) {
	p.expect("do")
	p.parseBlock(s, s.variables...)
	p.expectClosing("end", opening, s.line)
}

func (p *parser) parseForHeader(s *stmt) {
	s.variables = p.parseVariables()
	switch {
	case len(s.variables) == 1 && p.accept("="):
		s.kind = stmtNumericFor
		s.values = []*expr{p.parseExpr()}
		p.expect(",")
		s.values = append(s.values, p.parseExpr())
		if p.accept(",") {
			s.values = append(s.values, p.parseExpr())
		} else {
			s.values = append(s.values, p.newExpr(expr{constantValue: Int(1)}))
		}
	case p.accept("in"):
		s.kind = stmtGenericFor
		s.values = p.parseExprList()
	default:
		p.raiseSyntaxError("'=' or 'in' expected")
	}
}

func (p *parser) parseFunctionStatement(s *stmt) {
	target := p.resolveName(p.parseName())
	for p.accept(".") {
		target = p.parseField(target)
	}
	method := p.accept(":")
	if method {
		target = p.parseField(target)
	}
	s.kind = stmtAssign
	s.assignTargets = []*expr{target}
	s.values = []*expr{p.parseFunctionBody(s.line, method)}
}

func (p *parser) parseLocalStatement(s *stmt) {
	if p.accept("function") {
		s.kind = stmtLocalFunction
		s.variables = []*variable{p.newVariable(p.parseName())}
		p.declareLocals(s.variables...)
		s.values = []*expr{p.parseFunctionBody(s.line, false)}
		return
	}
	s.kind = stmtLocal
	s.variables = p.parseVariables()
	if p.accept("=") {
		s.values = p.parseExprList()
	}
	p.declareLocals(s.variables...)
}

func (p *parser) parseCallOrAssignment(s *stmt) {
	e := p.parseSuffixedExpr()
	if e.kind == exprCall {
		s.kind = stmtCall
		s.values = []*expr{e}
		return
	}
	for s.kind = stmtAssign; ; e = p.parseSuffixedExpr() {
		if e.kind != exprLocal && e.kind != exprGlobal && e.kind != exprIndex {
			p.raiseSyntaxError("syntax error")
		}
		s.assignTargets = append(s.assignTargets, e)
		if len(s.assignTargets) > maxSyntaxDepth {
			p.raiseSyntaxError("too many variables in an assignment")
		}
		if !p.accept(",") {
			break
		}
	}
	p.expect("=")
	s.values = p.parseExprList()
	s.line = p.previousTokenLine
}

func (p *parser) parseFunctionBody(line int, method bool) *expr {
	p.chargeNode()
	f := &functionNode{line: line}
	outer := p.fn
	first := p.firstLocalIndex
	p.fn = f
	p.firstLocalIndex = len(p.visibleVariables)
	if method {
		f.params = append(f.params, p.newVariable("self"))
	}
	p.expect("(")
	for more := p.token != ")"; more; more = !f.variadic && p.accept(",") {
		f.variadic = p.accept("...")
		if !f.variadic {
			f.params = append(f.params, p.newVariable(p.parseName()))
		}
	}
	p.expect(")")
	p.declareLocals(f.params...)
	f.body = p.parseStatements()
	f.endLine = p.line
	p.expectClosing("end", "function", line)
	p.fn = outer
	p.visibleVariables = p.visibleVariables[:p.firstLocalIndex]
	p.firstLocalIndex = first
	return p.newExpr(expr{kind: exprFunction, function: f})
}

func (p *parser) parseExprList() []*expr {
	list := []*expr{p.parseExpr()}
	for p.accept(",") {
		list = append(list, p.parseExpr())
	}
	return list
}

func (p *parser) parseExpr() *expr { return p.parseOperatorExpr(0) }

const unaryPrecedence = 7

// precedence returns how tightly a binary operator binds, or 0 for other
// tokens.
func precedence(t token) int {
	switch t {
	case "or":
		return 1
	case "and":
		return 2
	case "<", ">", "<=", ">=", "~=", "==":
		return 3
	case "..":
		return 4
	case "+", "-":
		return 5
	case "*", "/", "%":
		return 6
	case "^":
		return 8
	}
	return 0
}

// parseOperatorExpr parses an expression with unary and binary operators. It
// stops at the first binary operator whose precedence is at most
// precedenceLimit.
func (p *parser) parseOperatorExpr(precedenceLimit int) *expr {
	p.incNestingDepth()
	var e *expr
	if operator := p.token; p.accept("not") || p.accept("-") || p.accept("#") {
		e = p.parseOperatorExpr(unaryPrecedence)
		if operator == "-" && e.constantValue.isNumber() {
			e.constantValue = NumberValue(-e.constantValue.float())
		} else {
			e = p.newExpr(expr{kind: exprUnary, operator: operator, left: e})
		}
	} else {
		e = p.parseOperand()
	}
	for operator := p.token; precedence(operator) > precedenceLimit; operator = p.token {
		p.next()
		level := precedence(operator)
		if operator == ".." || operator == "^" { // These associate to the right.
			level--
		}
		e = p.newExpr(expr{kind: exprBinary, operator: operator, left: e, right: p.parseOperatorExpr(level)})
	}
	p.nestingDepth--
	return e
}

func (p *parser) parseOperand() *expr {
	var e expr
	switch line := p.line; p.token {
	case "nil":
	case "true", "false":
		e.constantValue = Bool(p.token == "true")
	case tokenNumber:
		e.constantValue = NumberValue(p.tokenNumber)
	case tokenString:
		e.kind = exprString
		e.literalOrName = p.tokenText
	case "...":
		e.kind = exprVarargs
		if !p.fn.variadic {
			p.raiseSyntaxError("cannot use '...' outside a vararg function")
		}
	case "{":
		return p.parseTable()
	case "function":
		p.next()
		return p.parseFunctionBody(line, false)
	default:
		return p.parseSuffixedExpr()
	}
	p.next()
	return p.newExpr(e)
}

// parseNameKey parses a name that is used as a string key.
func (p *parser) parseNameKey() *expr {
	return p.newExpr(expr{kind: exprString, literalOrName: p.parseName()})
}

func (p *parser) parseField(object *expr) *expr {
	key := p.parseNameKey()
	if object.kind == exprGlobal && p.onUndeclared != nil {
		p.reportUndeclared(object.literalOrName + "." + key.literalOrName)
	}
	return p.newExpr(expr{kind: exprIndex, left: object, right: key})
}

// parseSuffixedExpr parses a name or a parenthesized expression, and the
// indexes and calls that follow it.
func (p *parser) parseSuffixedExpr() *expr {
	var e *expr
	line := p.line
	switch {
	case p.token == tokenName:
		e = p.resolveName(p.parseName())
	case p.accept("("):
		e = p.newExpr(expr{kind: exprParen, left: p.parseExpr()})
		p.expectClosing(")", "(", line)
	default:
		p.raiseSyntaxError("unexpected symbol")
	}
	for {
		switch {
		case p.accept("."):
			e = p.parseField(e)
		case p.accept("["):
			e = p.newExpr(expr{kind: exprIndex, left: e, right: p.parseExpr()})
			p.expect("]")
		case p.accept(":"):
			method := p.parseNameKey()
			p.reportUndeclared(":" + method.literalOrName)
			e = p.parseCall(e, method)
		case p.token == "(", p.token == "{", p.token == tokenString:
			e = p.parseCall(e, nil)
		default:
			return e
		}
	}
}

func (p *parser) parseCall(callee, method *expr) *expr {
	e := p.newExpr(expr{kind: exprCall, line: p.line, left: callee, right: method})
	switch p.token {
	case "(":
		if p.line != p.previousTokenLine {
			p.raiseSyntaxError("ambiguous syntax (function call x new statement)")
		}
		p.next()
		if p.token != ")" {
			e.subexprs = p.parseExprList()
		}
		p.expectClosing(")", "(", e.line)
	case "{", tokenString:
		e.subexprs = []*expr{p.parseOperand()}
	default:
		p.raiseSyntaxError("function arguments expected")
	}
	if callee.kind == exprGlobal && callee.literalOrName == "require" && len(e.subexprs) > 0 &&
		e.subexprs[0].kind == exprString {
		p.reportUndeclared("require " + e.subexprs[0].literalOrName)
	}
	return e
}

func (p *parser) parseTable() *expr {
	e := p.newExpr(expr{kind: exprTable, line: p.line})
	p.expect("{")
	for p.token != "}" {
		var key *expr
		if p.accept("[") {
			key = p.parseExpr()
			p.expect("]")
			p.expect("=")
		} else if p.token == tokenName && p.lookahead() == "=" {
			key = p.parseNameKey()
			p.next()
		}
		e.subexprs = append(e.subexprs, key, p.parseExpr())
		if !p.accept(",") && !p.accept(";") {
			break
		}
	}
	p.expectClosing("}", "{", e.line)
	return e
}
