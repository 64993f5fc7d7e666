package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
)

// source is a package that faults are planted in, with the types of its expressions.
type source struct {
	*listed
	folder   string // below the module's
	files    []*file
	fileSet  *token.FileSet
	importer types.Importer
	info     types.Info
	types    *types.Package
}

// file is one of a package.
type file struct {
	of      *source
	name    string // below the module's folder
	path    string
	text    []byte
	tree    *ast.File
	lines   *token.File
	outline *ast.File // the tree without the bodies of functions
}

func readSource(p *listed, folder string, fileSet *token.FileSet, importer types.Importer) (*source, error) {
	s := &source{listed: p, folder: folder, fileSet: fileSet, importer: importer, info: types.Info{Types: map[ast.Expr]types.TypeAndValue{}}}
	var trees []*ast.File
	for _, name := range p.GoFiles {
		f := &file{of: s, name: folder + "/" + name, path: filepath.Join(p.Dir, name)}
		var err error
		if f.text, err = os.ReadFile(f.path); err != nil {
			return nil, err
		}
		if f.tree, err = s.parse(f.path, f.text); err != nil {
			return nil, err
		}
		f.lines, f.outline = fileSet.File(f.tree.Pos()), outline(f.tree, token.NoPos)
		s.files, trees = append(s.files, f), append(trees, f.tree)
	}
	var err error
	s.types, err = (&types.Config{Importer: importer}).Check(p.ImportPath, fileSet, trees, &s.info)
	return s, err
}

func (s *source) parse(path string, text []byte) (*ast.File, error) {
	return parser.ParseFile(s.fileSet, path, text, parser.SkipObjectResolution)
}

// mistakes returns where the compiler would find fault with the package if these were its files.
func (s *source) mistakes(trees []*ast.File) (all []types.Error) {
	c := types.Config{Importer: s.importer, Error: func(err error) { all = append(all, err.(types.Error)) }} //nolint:errorlint // as documented
	_, _ = c.Check(s.ImportPath, s.fileSet, trees, nil)                                                      // the first of all
	return all
}

// outline returns a tree in which only the function around a position has a body.
func outline(tree *ast.File, keep token.Pos) *ast.File {
	out := *tree
	out.Decls = nil
	for _, d := range tree.Decls {
		if f, ok := d.(*ast.FuncDecl); ok && (keep < f.Pos() || keep >= f.End()) {
			bare := *f
			bare.Body, d = nil, &bare
		}
		out.Decls = append(out.Decls, d)
	}
	return &out
}

// compiles tells whether anybody could commit the fault. It checks that one function, which takes milliseconds.
func (f fault) compiles() bool {
	s := f.in.of
	changed, err := s.parse(f.in.path, f.text())
	if err != nil {
		return false
	}
	lines := s.fileSet.File(changed.Pos())
	defer s.fileSet.RemoveFile(lines)
	changed = outline(changed, lines.Pos(f.from))
	trees := []*ast.File{changed}
	for _, other := range s.files {
		if other != f.in {
			trees = append(trees, other.outline)
		}
	}
	mistakes := s.mistakes(trees)
	for _, d := range changed.Decls {
		if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil {
			for _, m := range mistakes {
				if fn.Body.Pos() <= m.Pos && m.Pos <= fn.Body.End() {
					return false
				}
			}
		}
	}
	return true
}
