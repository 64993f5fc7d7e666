package cel

import (
	"fmt"
	"strings"
	"sync"

	"cel.dev/cel-go/common"
	"cel.dev/cel-go/common/containers"
	"cel.dev/cel-go/common/stdlib"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/interpreter"
	"cel.dev/cel-go/parser"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// An Env compiles CEL expressions. Its methods are safe for concurrent use. The
// zero value is ready to use; its attribute xds.node describes an empty Envoy
// node.
type Env struct {
	node *corev3.Node

	mu                 sync.Mutex
	parser             *parser.Parser
	interp             interpreter.Interpreter
	regexOptimizations []*interpreter.RegexOptimization
	xdsNodeAttributes  lazyMap
}

// NewEnv returns an environment in which the attribute xds.node describes node.
// node may be nil.
func NewEnv(node *corev3.Node) *Env { return &Env{node: node} }

// maxExpressionLength is the maximum length of a CEL expression, in code
// points. It is a hundred times the length of typical expressions and keeps
// compile times in the milliseconds.
const maxExpressionLength = 16 << 10

// initOnce creates the parser and interpreter that all expressions share,
// unless they already exist. It is called on first use, so an unused Env stays
// small. The caller must hold e.mu.
func (e *Env) initOnce() error {
	if e.interp != nil {
		return nil
	}
	p, err := parser.NewParser(parser.Macros(parser.AllMacros...),
		parser.ExpressionSizeCodePointLimit(maxExpressionLength))
	if err != nil {
		return err
	}
	registry, err := types.NewRegistry()
	if err != nil {
		return err
	}
	d := interpreter.NewDispatcher()
	for _, f := range stdlib.Functions() {
		bindings, err := f.Bindings()
		if err != nil {
			return err
		}
		if err := d.Add(bindings...); err != nil {
			return err
		}
	}
	if e.regexOptimizations, err = addRegexFunctions(d); err != nil {
		return err
	}
	e.regexOptimizations = append(e.regexOptimizations, interpreter.MatchesRegexOptimization)
	attributes := interpreter.NewAttributeFactory(containers.DefaultContainer, registry, registry)
	e.parser = p
	e.xdsNodeAttributes = nodeMap(e.node)
	e.interp = interpreter.NewInterpreter(d, containers.DefaultContainer, registry, registry, attributes)
	return nil
}

// Compile parses expression and prepares it for evaluation. It returns an error
// that gives the position of a syntax error, or names an unknown function or
// unsupported construct.
func (e *Env) Compile(expression string) (p *Program, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	// cel-go may panic, as in eval, because constants are evaluated at compile
	// time.
	defer func() {
		if r := recover(); r != nil {
			p = nil
			err = fmt.Errorf("CEL expression %q: %v", expression, r)
		}
	}()
	if err := e.initOnce(); err != nil {
		return nil, fmt.Errorf("CEL: %w", err)
	}
	parsed, issues := e.parser.Parse(common.NewTextSource(expression))
	if list := issues.GetErrors(); len(list) > 0 {
		first := list[0]
		return nil, fmt.Errorf("CEL expression %q, column %d: %s", expression, first.Location.Column()+1,
			strings.TrimPrefix(first.Message, "Syntax error: "))
	}
	names, err := checkExpr(parsed.Expr())
	if err != nil {
		return nil, fmt.Errorf("CEL expression %q: %w", expression, err)
	}
	plan, err := e.interp.NewInterpretable(parsed, interpreter.Optimize(),
		interpreter.CompileRegexConstants(e.regexOptimizations...))
	if err != nil {
		return nil, fmt.Errorf("CEL expression %q: %w", expression, err)
	}
	return &Program{env: e, compiledExpr: plan, referencedUnavailableAttributes: names}, nil
}
