package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// A goModule is the Go module whose code is mutated.
type goModule struct {
	dir                string
	packages           map[string]*listedPackage // by directory relative to dir
	importersByPackage map[string][]string
	fileSet            *token.FileSet
	importer           types.Importer
}

// A listedPackage is the output of go list -json for one package.
type listedPackage struct {
	DepOnly                            bool
	ImportPath, Dir, Export            string
	GoFiles                            []string
	Imports, TestImports, XTestImports []string
}

func newModule(ctx context.Context, dir string) (*goModule, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	list := exec.CommandContext(ctx, "go", "list", "-export", "-deps",
		"-json=DepOnly,ImportPath,Dir,Export,GoFiles,Imports,TestImports,XTestImports", "./...")
	list.Dir = dir
	list.Stderr = os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	m := &goModule{
		dir:                dir,
		packages:           map[string]*listedPackage{},
		importersByPackage: map[string][]string{},
		fileSet:            token.NewFileSet(),
	}
	exports := map[string]string{}
	m.importer = importer.ForCompiler(m.fileSet, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(exports[path])
	})
	for d := json.NewDecoder(strings.NewReader(string(out))); d.More(); {
		p := &listedPackage{}
		if err := d.Decode(p); err != nil {
			return nil, err
		}
		exports[p.ImportPath] = p.Export
		if p.DepOnly {
			continue
		}
		below, err := filepath.Rel(dir, p.Dir)
		if err != nil {
			return nil, err
		}
		m.packages[filepath.ToSlash(below)] = p
		imports := slices.Concat(p.Imports, p.TestImports, p.XTestImports)
		slices.Sort(imports)
		for _, path := range slices.Compact(imports) {
			if path != p.ImportPath {
				m.importersByPackage[path] = append(m.importersByPackage[path], p.ImportPath)
			}
		}
	}
	return m, nil
}

// loadPackage parses and type-checks the package in pkgDir, which is relative
// to the module's root.
func (m *goModule) loadPackage(pkgDir string) (*sourcePackage, error) {
	p := m.packages[pkgDir]
	if p == nil {
		return nil, fmt.Errorf("there is no package %s", pkgDir)
	}
	return loadSourcePackage(p, pkgDir, m.fileSet, m.importer)
}

// writeOverlay writes files, which maps original paths to new contents, to dir.
// It returns the path of an overlay file that makes the compiler use them in
// place of the originals.
func writeOverlay(dir string, files map[string][]byte) (string, error) {
	replace := map[string]string{}
	for path, text := range files {
		replace[path] = filepath.Join(dir, filepath.Base(path))
		if err := os.WriteFile(replace[path], text, 0o600); err != nil {
			return "", err
		}
	}
	overlay := filepath.Join(dir, "overlay.json")
	text, err := json.Marshal(map[string]map[string]string{"Replace": replace})
	return overlay, errors.Join(err, os.WriteFile(overlay, text, 0o600))
}

// testsKillMutation compiles the code with only the mutation mu, runs go test
// with args, and reports whether a test failed.
func (m *goModule) testsKillMutation(ctx context.Context, mu mutation, args ...string) (bool, error) {
	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return false, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	overlay, err := writeOverlay(dir, map[string][]byte{mu.file.path: mu.mutatedSource()})
	if err != nil {
		return false, err
	}
	out, err := m.goTest(ctx, append([]string{"-overlay", overlay, "-failfast", "-parallel", "8"}, args...)...)
	if _, failed := errors.AsType[*exec.ExitError](err); ctx.Err() != nil || (err != nil && !failed) {
		return false, cmp.Or(ctx.Err(), err)
	}
	// A build failure, such as an import that the mutation left unused, does
	// not count as detection by a test.
	return err != nil && !strings.Contains(string(out), "[build failed]"), nil
}

func (m *goModule) goTest(ctx context.Context, args ...string) ([]byte, error) {
	test := exec.CommandContext(ctx, "go", append([]string{"test", "-vet=off"}, args...)...)
	test.Dir = m.dir
	// SIGKILL would orphan the test binaries.
	test.Cancel = func() error { return test.Process.Signal(os.Interrupt) }
	return test.CombinedOutput()
}
