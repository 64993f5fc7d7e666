package apicompat

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A loader type-checks declarations from source. Compiling each release with its
// own dependencies would take minutes.
type loader struct {
	files *token.FileSet
	// checked lets releases share a dependency if its imports are shared too.
	checked map[string]*types.Package
}

// A listedPackage is an element of the output of `go list -json`.
type listedPackage struct {
	ImportPath, Dir  string
	GoFiles, Imports []string
	ImportMap        map[string]string
}

// loadStablePackages returns the stable packages of the checkout in root, by
// directory.
func (l *loader) loadStablePackages(t *testing.T, root string) map[string]*types.Package {
	t.Helper()
	t.Setenv("CGO_ENABLED", "0") // so that GoFiles is complete
	args := []string{"list", "-deps", "-json=ImportPath,Dir,GoFiles,Imports,ImportMap"}
	for path := range strings.FieldsSeq(string(runCommand(t, root, nil, "go", "list", "-find", "./..."))) {
		if isStablePackage(strings.TrimPrefix(path, modulePathPrefix)) {
			args = append(args, path)
		}
	}
	byPath := map[string]*types.Package{"unsafe": types.Unsafe}
	stable := map[string]*types.Package{}
	// Each package is listed after its dependencies.
	for d := json.NewDecoder(bytes.NewReader(runCommand(t, root, nil, "go", args...))); d.More(); {
		var p listedPackage
		testutil.NoError(t, d.Decode(&p))
		if byPath[p.ImportPath] == nil {
			byPath[p.ImportPath] = l.check(t, p, byPath)
		}
		if dir, ok := strings.CutPrefix(p.ImportPath, modulePathPrefix); ok && isStablePackage(dir) {
			stable[dir] = byPath[p.ImportPath]
		}
	}
	if stable["authz"] == nil {
		t.Fatalf("package authz not found in %s", root)
	}
	return stable
}

// check type-checks p, whose dependencies are in byPath.
func (l *loader) check(t *testing.T, p listedPackage, byPath map[string]*types.Package) *types.Package {
	t.Helper()
	key := []byte(p.Dir)
	for _, path := range p.Imports {
		key = fmt.Appendf(key, " %p", byPath[path])
	}
	if known := l.checked[string(key)]; known != nil {
		return known
	}
	var files []*ast.File
	for _, name := range p.GoFiles {
		file, err := parser.ParseFile(l.files, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		testutil.NoError(t, err)
		files = append(files, file)
	}
	config := types.Config{
		IgnoreFuncBodies: true,
		Importer: importerFunc(func(path string) *types.Package {
			return byPath[cmp.Or(p.ImportMap[path], path)]
		}),
	}
	checked, err := config.Check(p.ImportPath, l.files, files, nil)
	testutil.NoError(t, err)
	l.checked[string(key)] = checked
	return checked
}

type importerFunc func(path string) *types.Package

func (f importerFunc) Import(path string) (*types.Package, error) { return f(path), nil }
