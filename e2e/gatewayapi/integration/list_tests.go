package integration

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
)

// IstioTestPackagePath is the path, within Istio's Go module, of the package
// that holds Istio's ambient integration tests.
const IstioTestPackagePath = "tests/integration/ambient"

// ListTests returns the sorted names of the tests in dir and its subdirectories.
// A test in a subdirectory is named like "pqc.TestWaypoint". It parses the source
// files, because Istio's tests are behind a build tag and their binary always
// starts with an installation, even when it only lists tests.
func ListTests(dir string) (names []string, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		return nil, err
	}
	below, err := filepath.Glob(filepath.Join(dir, "*", "*_test.go"))
	if err != nil {
		return nil, err
	}
	for _, name := range append(files, below...) {
		var prefix string
		if slices.Contains(below, name) {
			prefix = filepath.Base(filepath.Dir(name)) + "."
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		for _, d := range file.Decls {
			f, ok := d.(*ast.FuncDecl)
			if ok && f.Recv == nil && strings.HasPrefix(f.Name.Name, "Test") && f.Name.Name != "TestMain" {
				names = append(names, prefix+f.Name.Name)
			}
		}
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("%s: no tests", dir)
	}
	slices.Sort(names)
	return names, nil
}
