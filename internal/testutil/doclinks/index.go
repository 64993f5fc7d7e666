package main

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// An index resolves names in the repository and in the standard library. It
// parses each package on first use.
type index struct {
	root     string
	stdlib   string
	fset     *token.FileSet
	packages map[string]*pkg // by directory
	err      error           // the first syntax error
}

// A pkg holds the declarations of one directory, including its tests.
type pkg struct {
	files []*ast.File
	// names has the keys "Name" and "Type.Member".
	names map[string]bool
	// bases lists, for each type, the types whose members it also has: its
	// embedded fields, or the type that it is declared as.
	bases map[string][]ast.Expr
}

// resolves reports whether target, a link in a file of p, names a declaration
// or a package.
func (x *index) resolves(p *pkg, file *ast.File, target string) bool {
	if x.declares(p, target) {
		return true
	}
	dir, last := path.Split(target)
	name, symbol, _ := strings.Cut(last, ".")
	paths := []string{dir + name}
	if dir == "" {
		// Like go doc, accept a package that any file of p imports.
		if imported := importPaths(name, p.files); len(imported) > 0 {
			paths = imported
		} else if name == strings.TrimSuffix(file.Name.Name, "_test") {
			return symbol == "" || x.declares(p, symbol)
		}
	}
	return x.anyDeclares(paths, symbol)
}

// anyDeclares reports whether one of the packages with the given import paths
// declares symbol or, if symbol is empty, exists. A third-party package is
// assumed to declare everything.
func (x *index) anyDeclares(paths []string, symbol string) bool {
	return slices.ContainsFunc(paths, func(importPath string) bool {
		dir := filepath.Join(x.stdlib, importPath)
		if rest, ok := strings.CutPrefix(importPath+"/", modulePath+"/"); ok {
			dir = filepath.Join(x.root, rest)
		} else if host, _, _ := strings.Cut(importPath, "/"); strings.Contains(host, ".") {
			return true
		}
		p := x.load(dir)
		return len(p.files) > 0 && (symbol == "" || x.declares(p, symbol))
	})
}

// declares reports whether p declares symbol, which is "Name" or "Type.Member".
func (x *index) declares(p *pkg, symbol string) bool {
	if p.names[symbol] {
		return true
	}
	typ, member, ok := strings.Cut(symbol, ".")
	if !ok {
		return false
	}
	// Types can embed each other through pointers, so hide this one meanwhile.
	bases := p.bases[typ]
	delete(p.bases, typ)
	defer func() { p.bases[typ] = bases }()
	return slices.ContainsFunc(bases, func(base ast.Expr) bool {
		qualifier, name := typeName(base)
		if qualifier == "" {
			return x.declares(p, name+"."+member)
		}
		return x.anyDeclares(importPaths(qualifier, p.files), name+"."+member)
	})
}

// load returns the package in dir. It has no files if there is none.
func (x *index) load(dir string) *pkg {
	if p := x.packages[dir]; p != nil {
		return p
	}
	p := &pkg{names: map[string]bool{}, bases: map[string][]ast.Expr{}}
	x.packages[dir] = p
	entries, _ := os.ReadDir(dir) // a link can name a directory that does not exist
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), ".go") {
			continue
		}
		name := filepath.Join(dir, e.Name())
		file, err := parser.ParseFile(x.fset, name, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			x.err = cmp.Or(x.err, err)
			continue
		}
		p.files = append(p.files, file)
		ast.Inspect(file, p.add)
	}
	return p
}

// add records the names that n declares at the top level of p. It reports
// whether the children of n can declare more.
func (p *pkg) add(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.File, *ast.GenDecl:
		return true
	case *ast.FuncDecl:
		name := n.Name.Name
		if n.Recv != nil {
			_, receiver := typeName(n.Recv.List[0].Type)
			name = receiver + "." + name
		}
		p.names[name] = true
	case *ast.ValueSpec:
		for _, name := range n.Names {
			p.names[name.Name] = true
		}
	case *ast.TypeSpec:
		p.addType(n.Name.Name, n.Type)
	}
	return false
}

func (p *pkg) addType(name string, typ ast.Expr) {
	p.names[name] = true
	var members []*ast.Field
	switch typ := typ.(type) {
	case *ast.StructType:
		members = typ.Fields.List
	case *ast.InterfaceType:
		members = typ.Methods.List
	default:
		p.bases[name] = append(p.bases[name], typ)
	}
	for _, m := range members {
		for _, member := range m.Names {
			p.names[name+"."+member.Name] = true
		}
		if len(m.Names) == 0 {
			_, embedded := typeName(m.Type)
			p.names[name+"."+embedded] = true
			p.bases[name] = append(p.bases[name], m.Type)
		}
	}
}

// typeName returns the package qualifier and the name of a named type, without
// its pointer and type arguments. Both are empty for any other type.
func typeName(typ ast.Expr) (qualifier, name string) {
	switch typ := typ.(type) {
	case *ast.Ident:
		return "", typ.Name
	case *ast.SelectorExpr:
		_, qualifier = typeName(typ.X)
		return qualifier, typ.Sel.Name
	case *ast.StarExpr:
		return typeName(typ.X)
	case *ast.IndexExpr:
		return typeName(typ.X)
	case *ast.IndexListExpr:
		return typeName(typ.X)
	}
	return "", ""
}

var majorVersion = regexp.MustCompile(`/v\d+$`)

// importPaths returns the paths that files import under the given name.
func importPaths(name string, files []*ast.File) (paths []string) {
	for _, file := range files {
		for _, spec := range file.Imports {
			importPath := strings.Trim(spec.Path.Value, `"`)
			local := path.Base(majorVersion.ReplaceAllString(importPath, ""))
			if spec.Name != nil {
				local = spec.Name.Name
			}
			if local == name {
				paths = append(paths, importPath)
			}
		}
	}
	return paths
}
