package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strconv"
)

// Compiling and linking takes seconds, whereas most tests take milliseconds.
// Each package is therefore compiled only once, with every sampled mutation
// behind a run-time switch. The environment variable MUTANT selects the active
// switch.

// injectedMutationHelperCode is the Go source of a file that is added to the
// package under test. Its helpers enable one mutation at run time, so that all
// mutations can share one test binary.
const injectedMutationHelperCode = `
import (
	mutantCmp "cmp"
	mutantOS "os"
	mutantStrconv "strconv"
	mutantAtomic "sync/atomic"
)

var (
	mutantChosen, _ = mutantStrconv.Atoi(mutantOS.Getenv("MUTANT"))
	mutantLog, _    = mutantOS.OpenFile(mutantOS.Getenv("MUTANT_LOG"), mutantOS.O_WRONLY|mutantOS.O_APPEND, 0)
	mutantReached   [%d]mutantAtomic.Bool
)

func mutantOn(n int) bool {
	if mutantLog != nil && !mutantReached[n].Load() && !mutantReached[n].Swap(true) {
		mutantLog.WriteString(mutantStrconv.Itoa(n) + " ")
	}
	return n == mutantChosen
}

func mutantPick[T any](n int, fault, right T) T {
	if mutantOn(n) {
		return fault
	}
	return right
}

func mutantLSS[T mutantCmp.Ordered](n int, a, b T) bool { return mutantPick(n, a <= b, a < b) }
func mutantLEQ[T mutantCmp.Ordered](n int, a, b T) bool { return mutantPick(n, a < b, a <= b) }
func mutantGTR[T mutantCmp.Ordered](n int, a, b T) bool { return mutantPick(n, a >= b, a > b) }
func mutantGEQ[T mutantCmp.Ordered](n int, a, b T) bool { return mutantPick(n, a > b, a >= b) }

type mutantNumber interface {
	~int | ~int8 | ~int16 | ~int32 | ~int64 |
		~uint | ~uint8 | ~uint16 | ~uint32 | ~uint64 | ~uintptr | ~float32 | ~float64
}

func mutantADD[T mutantNumber](n int, a, b T) T { return mutantPick(n, a-b, a+b) }
func mutantSUB[T mutantNumber](n int, a, b T) T { return mutantPick(n, a+b, a-b) }
`

var helperNameByOperator = map[token.Token]string{
	token.LSS: "LSS", token.LEQ: "LEQ", token.GTR: "GTR", token.GEQ: "GEQ", token.ADD: "ADD", token.SUB: "SUB",
}

// A codeInsertion is source code to insert before and after a syntax node. It
// contains no line breaks, so that line numbers are preserved.
type codeInsertion struct {
	node                  ast.Node
	codeBefore, codeAfter string
	// replacementOperator, if not empty, replaces the operator of a binary
	// expression.
	replacementOperator string
}

// generateRuntimeToggleCode returns the code to insert around the mutated
// syntax node. With that code, the mutation takes effect only when mutation
// number n is enabled at run time.
func (mu mutation) generateRuntimeToggleCode(n int) codeInsertion {
	on := fmt.Sprintf("mutantOn(%d)", n)
	if whole := mu.enclosingConstExpr(); whole != nil && mu.kind != "turned round" {
		from, to := mu.file.tokenFile.Offset(whole.Pos()), mu.file.tokenFile.Offset(whole.End())
		changed := string(mu.file.src[from:mu.startOffset]) + mu.replacement + string(mu.file.src[mu.endOffset:to])
		return codeInsertion{
			node: whole,
			codeBefore: fmt.Sprintf("mutantPick[%s](%d, %s, ",
				mu.file.typeString(mu.file.pkg.typeInfo.TypeOf(whole)), n, changed),
			codeAfter: ")",
		}
	}
	switch node := mu.node.(type) {
	case *ast.IfStmt:
		return codeInsertion{node: node.Cond, codeBefore: "(bool(", codeAfter: ") != " + on + ")"}
	case *ast.BinaryExpr:
		switch node.Op {
		case token.EQL, token.NEQ:
			return codeInsertion{node: node, codeBefore: "((", codeAfter: ") != " + on + ")"}
		case token.LAND, token.LOR:
			// Use De Morgan's law, so that each operand is written only once.
			return codeInsertion{
				node:                node,
				codeBefore:          "(((bool(",
				replacementOperator: ") != " + on + ") " + node.Op.String() + " (bool(",
				codeAfter:           ") != " + on + ")) != " + on + ")",
			}
		}
		return codeInsertion{
			node:                node,
			codeBefore:          fmt.Sprintf("mutant%s(%d, ", helperNameByOperator[node.Op], n),
			replacementOperator: ",",
			codeAfter:           ")",
		}
	}
	if path := mu.enclosingNodes(); len(path) > 1 && isInStmtHeader(path[len(path)-2]) {
		return codeInsertion{node: mu.node, codeBefore: "func() { if !" + on + " { ", codeAfter: " } }()"}
	}
	return codeInsertion{node: mu.node, codeBefore: "if !" + on + " { ", codeAfter: " }"}
}

// isInStmtHeader reports whether a statement with the given parent is part of
// the parent's header, like the init statement of an if or a for.
func isInStmtHeader(parent ast.Node) bool {
	switch parent.(type) {
	case *ast.BlockStmt, *ast.CaseClause, *ast.CommClause, *ast.LabeledStmt:
		return false
	}
	return true
}

// enclosingNodes returns the syntax nodes from the file down to the mutated
// node.
func (mu mutation) enclosingNodes() (nodes []ast.Node) {
	ast.Inspect(mu.file.syntax, func(n ast.Node) bool {
		around := n != nil && n.Pos() <= mu.node.Pos() && mu.node.End() <= n.End() && !slices.Contains(nodes, mu.node)
		if around {
			nodes = append(nodes, n)
		}
		return around
	})
	return nodes
}

// enclosingConstExpr returns the largest constant expression that contains the
// mutation, or nil if there is none.
func (mu mutation) enclosingConstExpr() ast.Expr {
	for _, n := range mu.enclosingNodes() {
		if e, ok := n.(ast.Expr); ok && mu.file.pkg.typeInfo.Types[e].Value != nil {
			return e
		}
	}
	return nil
}

// typeString returns t as it must be written in f, using the file's import
// names.
func (f *sourceFile) typeString(t types.Type) string {
	return types.TypeString(types.Default(t), func(p *types.Package) string {
		if p == f.pkg.typesPkg {
			return ""
		}
		for _, i := range f.syntax.Imports {
			if i.Name != nil && i.Path.Value == strconv.Quote(p.Path()) {
				return i.Name.Name
			}
		}
		return p.Name()
	})
}

// sourceWithInsertions returns the source of f with the code of each given
// insertion added around its syntax node. Insertions for outer nodes must
// precede those for inner nodes in the slice.
func (f *sourceFile) sourceWithInsertions(wraps []codeInsertion) []byte {
	type edit struct {
		at, length int
		order      int // among edits at the same offset
		text       string
	}
	var edits []edit
	for i, w := range wraps {
		edits = append(edits, edit{f.tokenFile.Offset(w.node.Pos()), 0, i + 1, w.codeBefore},
			edit{f.tokenFile.Offset(w.node.End()), 0, -i - 1, w.codeAfter})
		if b, ok := w.node.(*ast.BinaryExpr); ok && w.replacementOperator != "" {
			edits = append(edits, edit{f.tokenFile.Offset(b.OpPos), len(b.Op.String()), 0, w.replacementOperator})
		}
	}
	slices.SortFunc(edits, func(a, b edit) int { return cmp.Or(a.at-b.at, a.order-b.order) })
	var out []byte
	done := 0
	for _, e := range edits {
		out = append(append(out, f.src[done:e.at]...), e.text...)
		done = e.at + e.length
	}
	return append(out, f.src[done:]...)
}

// instrumentFilesWithMutations instruments the package for mutation testing. It
// rewrites the source so that one binary contains all mutations, each of which
// can be turned on at run time by its number.
//
// The result files maps each file path to its rewritten source, and numbers
// maps each mutation to its number. A mutation is omitted if it cannot be
// selected at run time, as in a constant array length.
func (s *sourcePackage) instrumentFilesWithMutations(
	mutations []mutation,
) (files map[string][]byte, numbers map[mutation]int, err error) {
	numbers = map[mutation]int{}
	for i, mu := range mutations {
		numbers[mu] = i + 1
	}
	for {
		files = map[string][]byte{
			filepath.Join(s.Dir,
				"mutants.go"): fmt.Appendf(nil, "package "+s.typesPkg.Name()+injectedMutationHelperCode,
				len(mutations)+1),
		}
		for _, file := range s.files {
			var wraps []codeInsertion
			for _, f := range listMutations(file) { // lists outer nodes first
				if n := numbers[f]; n > 0 {
					wraps = append(wraps, f.generateRuntimeToggleCode(n))
				}
			}
			files[file.path] = file.sourceWithInsertions(wraps)
		}
		var trees []*ast.File
		for path, text := range files {
			tree, err := s.parse(path, text)
			if err != nil {
				return nil, nil, err
			}
			trees = append(trees, tree)
		}
		typeErrs, before := s.typeErrors(trees), len(numbers)
		if len(typeErrs) == 0 {
			return files, numbers, nil
		}
		for _, m := range typeErrs {
			at := s.fileSet.Position(m.Pos)
			for f := range numbers {
				if f.file.path == at.Filename && f.line == at.Line {
					delete(numbers, f)
				}
			}
		}
		if len(numbers) == before {
			return nil, nil, typeErrs[0]
		}
	}
}
