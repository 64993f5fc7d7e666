//go:build source

package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/runtime/protoimpl"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

const modulePath = "github.com/gowaypoint/gowaypoint/"

// TestEverySupportedXDSFieldIsReadByCode verifies that each supported field is
// read by the package that fields.txt names for it. Reading means calling the
// getter, selecting the field, or referring to its oneof type. The packages are
// type-checked, so a getter of the same name on another message does not count.
func TestEverySupportedXDSFieldIsReadByCode(t *testing.T) {
	si := getPackageIndex(t)
	for _, path := range slices.Sorted(maps.Keys(xdsfields.Load().Rules)) {
		r := xdsfields.Load().Rules[path]
		if r.SupportLevel != xdsfields.Supported || strings.HasPrefix(path, "struct:") {
			continue
		}
		where, _, _ := strings.Cut(r.Reason, ": ")
		where, _, _ = strings.Cut(where, " + ")
		if where == "fields" {
			fd := findMessageDescriptor(t, path[:strings.LastIndexByte(path,
				'.')]).Fields().ByName(protoreflect.Name(path[strings.LastIndexByte(path, '.')+
				1:]))
			if fd.Message() == nil {
				t.Errorf("%s is not a message, so it has no fields to check", path)
			}
			continue
		}
		if path == "envoy.config.listener.v3.Listener.filter_chains" || path == typeHCM+".http_filters" {
			continue // they are read in the wire format
		}
		dirs, err := si.findPackagesImplementingField(where)
		if err != nil {
			t.Errorf("finding the packages that implement %s: %v", path, err)
			continue
		}
		names, err := fieldAccessorNames(path)
		if err != nil {
			t.Errorf("fieldAccessorNames(%q) failed: %v", path, err)
			continue
		}
		if !slices.ContainsFunc(dirs, func(d string) bool {
			return slices.ContainsFunc(names, func(n string) bool { return si.symbolsUsedByEachPackage[d][n] })
		}) {
			t.Errorf("%s: %q uses none of %v, want the field read", path, where, names)
		}
	}
}

// findPackagesImplementingField returns the import paths to search for code
// that reads an xDS field. Its argument is the field's implementation as listed
// in fields.txt, the table of supported xDS fields, for example
// "compiled.Cluster.Outlier".
//
// For a name in package config or compiled, the result is just package config.
// For other names, the result is the named package and the packages of this
// module that it imports.
func (si *goSourceIndex) findPackagesImplementingField(where string) ([]string, error) {
	kind, name, scoped := strings.Cut(where, ":")
	if !scoped {
		kind, _, _ = strings.Cut(where, ".")
	}
	switch kind {
	case "config", "compiled":
		return []string{modulePath + "waypoint/config"}, nil
	case "route", "identity":
		return si.transitiveImports(modulePath + "waypoint/" + kind)
	case "filter":
		return si.transitiveImports(modulePath + "waypoint/filters/" + name)
	case "telemetry":
		return si.transitiveImports(modulePath + "telemetry/" + name)
	}
	return nil, fmt.Errorf("%q names no package", where)
}

// fieldAccessorNames returns the names of the generated Go struct field and
// getter method for a protobuf field. The argument path is the full name of the
// protobuf field. Each result is qualified by import path and type, as in
// "importpath.Cluster.GetName".
func fieldAccessorNames(path string) ([]string, error) {
	i := strings.LastIndexByte(path, '.')
	mt, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName(path[:i]))
	if err != nil {
		return nil, err
	}
	field := path[i+1:]
	typ := reflect.TypeOf(mt.Zero().Interface()).Elem()
	own := typ.PkgPath() + "." + typ.Name() + "."
	if f, ok := goFieldNameForProtoField(typ, field); ok {
		return []string{own + f, own + "Get" + f}, nil
	}
	if mi, ok := mt.(*protoimpl.MessageInfo); ok {
		for _, w := range mi.OneofWrappers {
			wt := reflect.TypeOf(w).Elem()
			if f, ok := goFieldNameForProtoField(wt, field); ok {
				return []string{own + "Get" + f, typ.PkgPath() + "." + wt.Name()}, nil
			}
		}
	}
	return nil, errors.New("no Go field")
}

// goFieldNameForProtoField returns the name of the Go field in the struct type
// t whose protobuf tag has the given field name. It returns false if there is
// none.
func goFieldNameForProtoField(t reflect.Type, field string) (string, bool) {
	for i := range t.NumField() {
		if slices.Contains(strings.Split(t.Field(i).Tag.Get("protobuf"), ","), "name="+field) {
			return t.Field(i).Name, true
		}
	}
	return "", false
}

// A goSourceIndex holds the results of type-checking this module's packages.
type goSourceIndex struct {
	imports map[string][]string
	// symbolsUsedByEachPackage maps each package to the identifiers that it
	// uses, in the forms "import path.Type.Method", "import path.Type.Field"
	// and "import path.Type".
	symbolsUsedByEachPackage map[string]map[string]bool
}

type goListPackage struct {
	ImportPath, Dir, Export string
	GoFiles, Imports        []string
}

func getPackageIndex(t *testing.T) *goSourceIndex {
	t.Helper()
	if cachedPackageIndex == nil {
		cachedPackageIndex = loadPackages(t)
	}
	return cachedPackageIndex
}

// cachedPackageIndex is loaded once for all tests, which run sequentially.
var cachedPackageIndex *goSourceIndex

func loadPackages(t *testing.T) *goSourceIndex {
	t.Helper()
	// Use the same flags as make test, so that most packages are already in the
	// build cache.
	cmd := exec.Command("go", "list", "-gcflags=all=-dwarf=false", "-export", "-deps",
		"-json=ImportPath,Dir,Export,GoFiles,Imports",
		modulePath+"waypoint/...", modulePath+"telemetry/...")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	testutil.NoError(t, err)
	all := map[string]*goListPackage{}
	for dec := json.NewDecoder(strings.NewReader(string(out))); ; {
		p := &goListPackage{}
		if err := dec.Decode(p); err == io.EOF {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		all[p.ImportPath] = p
	}
	si := &goSourceIndex{imports: map[string][]string{}, symbolsUsedByEachPackage: map[string]map[string]bool{}}
	fset := token.NewFileSet()
	imp := importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(all[path].Export)
	})
	for path, p := range all {
		if strings.HasPrefix(path, modulePath) {
			si.imports[path] = p.Imports
			si.symbolsUsedByEachPackage[path] = collectUsedNames(t, fset, imp, p)
		}
	}
	return si
}

// transitiveImports returns path and all packages of this module that it
// imports, directly or indirectly.
func (si *goSourceIndex) transitiveImports(path string) ([]string, error) {
	if si.symbolsUsedByEachPackage[path] == nil {
		return nil, fmt.Errorf("there is no package %s", path)
	}
	out := []string{path}
	for i := 0; i < len(out); i++ {
		for _, p := range si.imports[out[i]] {
			if strings.HasPrefix(p, modulePath) && !slices.Contains(out, p) {
				out = append(out, p)
			}
		}
	}
	return out, nil
}

// collectUsedNames type-checks the Go package p and returns the set of names
// that its source code uses. The set contains the types that p mentions, and
// the struct fields and methods that p reads.
func collectUsedNames(t *testing.T, fset *token.FileSet, imp types.Importer, p *goListPackage) map[string]bool {
	t.Helper()
	var files []*ast.File
	for _, name := range p.GoFiles {
		f, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
		testutil.NoError(t, err)
		files = append(files, f)
	}
	info := &types.Info{
		Types:      map[ast.Expr]types.TypeAndValue{},
		Uses:       map[*ast.Ident]types.Object{},
		Selections: map[*ast.SelectorExpr]*types.Selection{},
	}
	conf := types.Config{Importer: imp}
	if _, err := conf.Check(p.ImportPath, fset, files, info); err != nil {
		t.Fatal(err)
	}
	assigned := map[*ast.SelectorExpr]bool{}
	passed := map[types.Type][]types.Type{} // argument types by parameter type
	for _, f := range files {
		ast.Inspect(f, func(n ast.Node) bool {
			if call, ok := n.(*ast.CallExpr); ok {
				if f, ok := info.TypeOf(call.Fun).(*types.Signature); ok {
					for i := range min(f.Params().Len(), len(call.Args)) {
						if to := f.Params().At(i).Type(); types.IsInterface(to) {
							passed[to] = append(passed[to], info.TypeOf(call.Args[i]))
						}
					}
				}
			}
			if a, ok := n.(*ast.AssignStmt); ok && a.Tok == token.ASSIGN {
				for _, x := range a.Lhs {
					if s, ok := x.(*ast.SelectorExpr); ok {
						assigned[s] = true
					}
				}
			}
			return true
		})
	}
	out := map[string]bool{}
	for e, s := range info.Selections {
		if assigned[e] {
			continue
		}
		// A getter called on an interface counts for every message passed as
		// that interface.
		for _, recv := range append(passed[s.Recv()], s.Recv()) {
			if ptr, ok := recv.(*types.Pointer); ok {
				recv = ptr.Elem()
			}
			if n, ok := recv.(*types.Named); ok && n.Obj().Pkg() != nil {
				out[n.Obj().Pkg().Path()+"."+n.Obj().Name()+"."+s.Obj().Name()] = true
			}
		}
	}
	for _, o := range info.Uses {
		if tn, ok := o.(*types.TypeName); ok && tn.Pkg() != nil {
			out[tn.Pkg().Path()+"."+tn.Name()] = true
		}
	}
	return out
}
