package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"slices"
	"strconv"
	"strings"
)

// A mutation is a single change to the source of a file.
type mutation struct {
	file                   *sourceFile
	node                   ast.Node
	line                   int
	kind                   string
	startOffset, endOffset int
	replacement            string
	sourceLine             string // the original line, for display
}

func (mu mutation) String() string {
	return fmt.Sprintf("%s:%d: %s: %s", mu.file.name, mu.line, mu.kind, mu.sourceLine)
}

// mutatedSource returns the contents of the file with the mutation applied.
func (mu mutation) mutatedSource() []byte {
	return slices.Concat(mu.file.src[:mu.startOffset], []byte(mu.replacement), mu.file.src[mu.endOffset:])
}

// operatorSwaps maps each operator to one that it is easily confused with.
var operatorSwaps = map[token.Token]string{
	token.LSS:  "<=",
	token.LEQ:  "<",
	token.GTR:  ">=",
	token.GEQ:  ">",
	token.EQL:  "!=",
	token.NEQ:  "==",
	token.LAND: "||",
	token.LOR:  "&&",
	token.ADD:  "-",
	token.SUB:  "+",
}

// listMutations returns all possible mutations of the function bodies in file.
// Some of them do not compile.
func listMutations(file *sourceFile) []mutation {
	var all []mutation
	var node ast.Node
	text, at := file.src, file.tokenFile.Offset
	add := func(kind string, from, to token.Pos, with string) {
		line := file.tokenFile.Line(from)
		shown, _, _ := strings.Cut(string(text[at(file.tokenFile.LineStart(line)):]), "\n")
		all = append(all, mutation{
			file:        file,
			node:        node,
			line:        line,
			kind:        kind,
			startOffset: at(from),
			endOffset:   at(to),
			replacement: with,
			sourceLine:  strings.TrimSpace(shown),
		})
	}
	remove := func(kind string, n ast.Node) { add(kind, n.Pos(), n.End(), "") }
	visit := func(n ast.Node) bool {
		node = n
		switch n := n.(type) {
		case *ast.IfStmt:
			add("turned round", n.Cond.Pos(), n.Cond.End(), "!("+string(text[at(n.Cond.Pos()):at(n.Cond.End())])+")")
			if len(n.Body.List) > 0 {
				switch last := n.Body.List[len(n.Body.List)-1].(type) {
				case *ast.ReturnStmt, *ast.BranchStmt:
					node = last
					remove("goes on", last)
				}
			}
		case *ast.BinaryExpr:
			if other, ok := operatorSwaps[n.Op]; ok {
				add("is "+other, n.OpPos, n.OpPos+token.Pos(len(n.Op.String())), other)
			}
		case *ast.ExprStmt:
			if !isLogCall(n) {
				remove("missing", n)
			}
		case *ast.DeferStmt, *ast.IncDecStmt:
			remove("missing", n)
		case *ast.AssignStmt:
			if n.Tok != token.DEFINE {
				remove("missing", n)
			}
		case *ast.BasicLit:
			if i, err := strconv.Atoi(n.Value); err == nil && n.Kind == token.INT {
				add("one more", n.Pos(), n.End(), strconv.Itoa(i+1))
			}
		case *ast.Ident:
			if other, ok := map[string]string{"true": "false", "false": "true"}[n.Name]; ok {
				add("is "+other, n.Pos(), n.End(), other)
			}
		}
		return true
	}
	for _, d := range file.syntax.Decls {
		if f, ok := d.(*ast.FuncDecl); ok && f.Body != nil {
			ast.Inspect(f.Body, visit)
		}
	}
	return all
}

// isLogCall reports whether n is a logging call. Such calls are not removed,
// because log output is for people to review and not for tests to check.
func isLogCall(n *ast.ExprStmt) bool {
	call, ok := n.X.(*ast.CallExpr)
	if !ok {
		return false
	}
	method, ok := call.Fun.(*ast.SelectorExpr)
	return ok && slices.Contains([]string{"Debug", "Info", "Warn", "Error", "LogAttrs"}, method.Sel.Name)
}
