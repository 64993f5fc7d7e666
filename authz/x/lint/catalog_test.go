package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestReportedRulesAreInCatalog checks each literal that the package passes for a
// parameter named rule. The linter drops the findings of an unknown rule, as it
// does those of a disabled one.
func TestReportedRulesAreInCatalog(t *testing.T) {
	names, err := filepath.Glob("*.go")
	testutil.NoError(t, err)
	fset := token.NewFileSet()
	ruleParam := map[string]int{} // by function name
	var calls []*ast.CallExpr
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fset, name, nil, 0)
		testutil.NoError(t, err)
		for node := range ast.Preorder(file) {
			switch n := node.(type) {
			case *ast.CallExpr:
				calls = append(calls, n)
			case *ast.FuncDecl:
				if i := paramIndex(n, "rule string"); i >= 0 {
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
		// A caller's rule is checked there, and fixture_test.go checks the IDs that
		// come from package istio.
		if arg := types.ExprString(call.Args[i]); arg == "rule" || arg == "t.ID" {
			continue
		}
		literal, ok := call.Args[i].(*ast.BasicLit)
		if !ok {
			t.Errorf("%s: the rule must be a string literal, so that this test can check it", fset.Position(call.Pos()))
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

// paramIndex returns the position of a parameter of f, which is given with its
// type, or -1.
func paramIndex(f *ast.FuncDecl, param string) int {
	var params []string
	for _, field := range f.Type.Params.List {
		for _, ident := range field.Names {
			params = append(params, ident.Name+" "+types.ExprString(field.Type))
		}
	}
	return slices.Index(params, param)
}
