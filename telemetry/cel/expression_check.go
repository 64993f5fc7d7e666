package cel

import (
	"errors"
	"fmt"
	"slices"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/stdlib"
	"cel.dev/cel-go/common/types"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/telemetry"
)

// checkExpr walks a parsed CEL expression and returns the attributes in it that
// are never available for any request or connection. It returns an error for an
// unknown function, which the CEL planner would detect only at run time, and
// for unsupported constructs.
func checkExpr(e ast.Expr) (unavailable []string, err error) {
	c := exprChecker{}
	c.walk(e, nil)
	return c.unavailable, c.err
}

type exprChecker struct {
	unavailable []string
	err         error
}

func (c *exprChecker) recordUnavailableAttribute(name string) {
	if !slices.Contains(c.unavailable, name) {
		c.unavailable = append(c.unavailable, name)
	}
}

// walk checks e and its subexpressions. locals holds the variables of the
// enclosing comprehensions.
func (c *exprChecker) walk(e ast.Expr, locals []string) {
	if e == nil || e.Kind() == ast.UnspecifiedExprKind {
		return
	}
	switch e.Kind() {
	case ast.IdentKind:
		name := e.AsIdent()
		if !slices.Contains(locals, name) && !isVariable(name) && !isStandardType(name) {
			c.recordUnavailableAttribute(name)
		}
	case ast.SelectKind:
		s := e.AsSelect()
		if !c.checkAttribute(s.Operand(), s.FieldName(), locals) {
			c.walk(s.Operand(), locals)
		}
	case ast.CallKind:
		call := e.AsCall()
		target, name := call.Target(), call.FunctionName()
		if target.Kind() == ast.IdentKind && regexFunctions[target.AsIdent()+"."+name] != nil {
			// The parser treats a dotted function name as a member call.
			target, name = nil, target.AsIdent()+"."+name
		}
		if !isKnownFunction(name) && c.err == nil {
			c.err = fmt.Errorf("unknown function %q", name)
		}
		if call.FunctionName() == operators.Index && len(call.Args()) == 2 && call.Args()[1].Kind() == ast.LiteralKind {
			name, ok := call.Args()[1].AsLiteral().(types.String)
			if ok && c.checkAttribute(call.Args()[0], string(name), locals) {
				return
			}
		}
		c.walk(target, locals) // the receiver of a member function
		for _, a := range call.Args() {
			c.walk(a, locals)
		}
	case ast.ListKind:
		for _, v := range e.AsList().Elements() {
			c.walk(v, locals)
		}
	case ast.MapKind:
		for _, v := range e.AsMap().Entries() {
			c.walk(v.AsMapEntry().Key(), locals)
			c.walk(v.AsMapEntry().Value(), locals)
		}
	case ast.StructKind:
		if c.err == nil {
			c.err = fmt.Errorf("constructing messages such as %q %s",
				e.AsStruct().TypeName(), configwarning.IsUnsupported)
		}
	case ast.ComprehensionKind:
		f := e.AsComprehension()
		c.walk(f.IterRange(), locals)
		c.walk(f.AccuInit(), locals)
		if len(locals) > 0 && c.err == nil {
			// The cost of nested macros would be quadratic in the size of
			// client input. Envoy's access log supports no macros at all.
			c.err = errors.New("nested macros (all, exists, map, filter) " + configwarning.AreUnsupported)
		}
		inner := []string{f.IterVar(), f.AccuVar(), f.IterVar2()}
		c.walk(f.LoopCondition(), inner)
		c.walk(f.LoopStep(), inner)
		c.walk(f.Result(), inner)
	}
}

// checkAttribute checks whether the proxy supports a CEL attribute such as
// request.path, where operand is "request" and name is "path". It adds an
// unsupported attribute to c.unavailable.
//
// It returns false without checking if operand is not a built-in variable with
// a fixed set of attributes, for example if it is one of locals.
func (c *exprChecker) checkAttribute(operand ast.Expr, name string, locals []string) bool {
	if operand.Kind() != ast.IdentKind || slices.Contains(locals, operand.AsIdent()) {
		return false
	}
	variable := operand.AsIdent()
	get := attributeFuncFor(variable)
	if get == nil {
		return false
	}
	if _, known := get(&activation{env: &Env{}, record: &telemetry.Record{}}, name); !known {
		c.recordUnavailableAttribute(variable + "." + name)
	}
	return true
}

func isStandardType(name string) bool {
	for _, t := range stdlib.Types() {
		if t.Name() == name {
			return true
		}
	}
	return false
}

// isKnownFunction reports whether a CEL expression may call the function name.
// The known functions are the CEL standard library, Envoy's regex functions,
// and the operators that are built into the CEL interpreter, such as && and ==.
func isKnownFunction(name string) bool {
	switch name {
	case operators.LogicalAnd, operators.LogicalOr, operators.Conditional, operators.Equals, operators.NotEquals,
		operators.Index,
		operators.NotStrictlyFalse, operators.In:
		return true
	}
	for _, f := range stdlib.Functions() {
		if f.Name() == name {
			return true
		}
	}
	return regexFunctions[name] != nil
}
