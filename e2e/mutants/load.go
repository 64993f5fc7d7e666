package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
)

// A sourcePackage is a parsed and type-checked package to be mutated.
type sourcePackage struct {
	*listedPackage
	relDir   string // relative to the module root
	files    []*sourceFile
	fileSet  *token.FileSet
	importer types.Importer
	typeInfo types.Info
	typesPkg *types.Package
}

// A sourceFile is a parsed file of a sourcePackage.
type sourceFile struct {
	pkg                 *sourcePackage
	name                string // relative to the module root
	path                string
	src                 []byte
	syntax              *ast.File
	tokenFile           *token.File
	syntaxWithoutBodies *ast.File
}

func loadSourcePackage(
	p *listedPackage, relDir string, fileSet *token.FileSet, importer types.Importer,
) (*sourcePackage, error) {
	s := &sourcePackage{
		listedPackage: p,
		relDir:        relDir,
		fileSet:       fileSet,
		importer:      importer,
		typeInfo:      types.Info{Types: map[ast.Expr]types.TypeAndValue{}},
	}
	var trees []*ast.File
	for _, name := range p.GoFiles {
		f := &sourceFile{pkg: s, name: relDir + "/" + name, path: filepath.Join(p.Dir, name)}
		var err error
		if f.src, err = os.ReadFile(f.path); err != nil {
			return nil, err
		}
		if f.syntax, err = s.parse(f.path, f.src); err != nil {
			return nil, err
		}
		f.tokenFile = fileSet.File(f.syntax.Pos())
		f.syntaxWithoutBodies = stripFuncBodies(f.syntax, token.NoPos)
		s.files = append(s.files, f)
		trees = append(trees, f.syntax)
	}
	var err error
	s.typesPkg, err = (&types.Config{Importer: importer}).Check(p.ImportPath, fileSet, trees, &s.typeInfo)
	return s, err
}

func (s *sourcePackage) parse(path string, text []byte) (*ast.File, error) {
	return parser.ParseFile(s.fileSet, path, text, parser.SkipObjectResolution)
}

// typeErrors type-checks the package with the given syntax trees in place of
// its own files, and returns the errors.
func (s *sourcePackage) typeErrors(trees []*ast.File) (all []types.Error) {
	c := types.Config{
		Importer: s.importer,
		//nolint:errorlint // go/types documents this type
		Error: func(err error) { all = append(all, err.(types.Error)) },
	}
	_, _ = c.Check(s.ImportPath, s.fileSet, trees, nil) // errors are collected by c.Error
	return all
}

// stripFuncBodies returns a copy of the syntax tree in which only the function
// that contains the given position has a body.
func stripFuncBodies(tree *ast.File, keep token.Pos) *ast.File {
	out := *tree
	out.Decls = nil
	for _, d := range tree.Decls {
		if f, ok := d.(*ast.FuncDecl); ok && (keep < f.Pos() || keep >= f.End()) {
			bare := *f
			d = &bare
			bare.Body = nil
		}
		out.Decls = append(out.Decls, d)
	}
	return &out
}

// compiles reports whether the mutated code type-checks. It checks only the
// mutated function, which takes milliseconds.
func (mu mutation) compiles() bool {
	s := mu.file.pkg
	changed, err := s.parse(mu.file.path, mu.mutatedSource())
	if err != nil {
		return false
	}
	lines := s.fileSet.File(changed.Pos())
	defer s.fileSet.RemoveFile(lines)
	changed = stripFuncBodies(changed, lines.Pos(mu.startOffset))
	trees := []*ast.File{changed}
	for _, other := range s.files {
		if other != mu.file {
			trees = append(trees, other.syntaxWithoutBodies)
		}
	}
	typeErrs := s.typeErrors(trees)
	for _, d := range changed.Decls {
		if fn, ok := d.(*ast.FuncDecl); ok && fn.Body != nil {
			for _, m := range typeErrs {
				if fn.Body.Pos() <= m.Pos && m.Pos <= fn.Body.End() {
					return false
				}
			}
		}
	}
	return true
}
