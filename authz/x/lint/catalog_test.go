package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// TestReportedRulesAreInCatalog checks each literal that the package passes for a
// parameter named rule. The linter drops the findings of an unknown rule, as it
// does those of a disabled one.
func TestReportedRulesAreInCatalog(t *testing.T) {
	names, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	ruleParam := map[string]int{} // by function name
	var calls []*ast.CallExpr
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fset, name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			switch n := node.(type) {
			case *ast.CallExpr:
				calls = append(calls, n)
			case *ast.FuncDecl:
				if i := paramIndex(n, "rule"); i >= 0 {
					ruleParam[n.Name.Name] = i
				}
			}
		}
	}

	checked := 0
	for _, call := range calls {
		method, ok := call.Fun.(*ast.SelectorExpr)
		if !ok {
			continue
		}
		i, ok := ruleParam[method.Sel.Name]
		if !ok || i >= len(call.Args) {
			continue
		}
		literal, ok := call.Args[i].(*ast.BasicLit)
		if !ok || literal.Kind != token.STRING {
			continue
		}
		checked++
		isReported := func(r RuleDefinition) bool { return strconv.Quote(r.ID) == literal.Value }
		if !slices.ContainsFunc(AllRuleDefinitions(), isReported) {
			t.Errorf("%s: rule %s is missing from catalog.go", fset.Position(literal.Pos()), literal.Value)
		}
	}
	if checked < 30 {
		t.Errorf("found %d calls that report a rule, want at least 30", checked)
	}
}

// paramIndex returns the position of the named parameter of f, or -1.
func paramIndex(f *ast.FuncDecl, name string) int {
	var params []string
	for _, field := range f.Type.Params.List {
		for _, ident := range field.Names {
			params = append(params, ident.Name)
		}
	}
	return slices.Index(params, name)
}
