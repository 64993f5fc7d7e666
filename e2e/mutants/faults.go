package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"slices"
	"strconv"
	"strings"
)

// fault is one change of a file's text.
type fault struct {
	in       *file
	node     ast.Node // that is changed
	line     int
	what     string
	from, to int // in the text
	with     string
	shown    string // the line
}

func (f fault) String() string {
	return fmt.Sprintf("%s:%d: %s: %s", f.in.name, f.line, f.what, f.shown)
}

// text returns the file with the fault.
func (f fault) text() []byte {
	return slices.Concat(f.in.text[:f.from], []byte(f.with), f.in.text[f.to:])
}

// operators are those that are easily taken for another.
var operators = map[token.Token]string{
	token.LSS: "<=", token.LEQ: "<", token.GTR: ">=", token.GEQ: ">", token.EQL: "!=", token.NEQ: "==", token.LAND: "||", token.LOR: "&&", token.ADD: "-", token.SUB: "+",
}

// faultsOf lists what may be planted in the functions of a file. Not all of it compiles.
func faultsOf(file *file) []fault {
	var all []fault
	var node ast.Node
	text, at := file.text, file.lines.Offset
	add := func(what string, from, to token.Pos, with string) {
		line := file.lines.Line(from)
		shown, _, _ := strings.Cut(string(text[at(file.lines.LineStart(line)):]), "\n")
		all = append(all, fault{in: file, node: node, line: line, what: what, from: at(from), to: at(to), with: with, shown: strings.TrimSpace(shown)})
	}
	remove := func(what string, n ast.Node) { add(what, n.Pos(), n.End(), "") }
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
			if other, ok := operators[n.Op]; ok {
				add("is "+other, n.OpPos, n.OpPos+token.Pos(len(n.Op.String())), other)
			}
		case *ast.ExprStmt:
			if !tellsPeople(n) {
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
	for _, d := range file.tree.Decls {
		if f, ok := d.(*ast.FuncDecl); ok && f.Body != nil {
			ast.Inspect(f.Body, visit)
		}
	}
	return all
}

// tellsPeople tells a call that writes a log line: what it says is for people to judge.
func tellsPeople(n *ast.ExprStmt) bool {
	call, ok := n.X.(*ast.CallExpr)
	if !ok {
		return false
	}
	method, ok := call.Fun.(*ast.SelectorExpr)
	return ok && slices.Contains([]string{"Debug", "Info", "Warn", "Error", "LogAttrs"}, method.Sel.Name)
}
