package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// module is the code that faults are planted in.
type module struct {
	dir       string
	packages  map[string]*listed // by the folder below dir
	importers map[string][]string
	patience  map[string]time.Duration // for the short tests of a package, by its import path
}

// listed is what go list says of a package.
type listed struct {
	ImportPath, Dir                    string
	GoFiles                            []string
	Imports, TestImports, XTestImports []string
}

func newModule(ctx context.Context, dir string) (*module, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	list := exec.CommandContext(ctx, "go", "list", "-json=ImportPath,Dir,GoFiles,Imports,TestImports,XTestImports", "./...")
	list.Dir, list.Stderr = dir, os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	m := &module{dir: dir, packages: map[string]*listed{}, importers: map[string][]string{}, patience: map[string]time.Duration{}}
	for d := json.NewDecoder(strings.NewReader(string(out))); d.More(); {
		p := &listed{}
		if err := d.Decode(p); err != nil {
			return nil, err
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
				m.importers[path] = append(m.importers[path], p.ImportPath)
			}
		}
	}
	return m, nil
}

// faults lists all that may be planted in some packages.
func (m *module) faults(packages []string) ([]fault, error) {
	var all []fault
	for _, name := range packages {
		p := m.packages[name]
		if p == nil {
			return nil, fmt.Errorf("there is no package %s", name)
		}
		for _, file := range p.GoFiles {
			text, err := os.ReadFile(filepath.Join(p.Dir, file))
			if err != nil {
				return nil, err
			}
			faults, err := faultsOf(text)
			if err != nil {
				return nil, fmt.Errorf("%s/%s: %w", name, file, err)
			}
			for _, f := range faults {
				f.pkg, f.file = p.ImportPath, name+"/"+file
				all = append(all, f)
			}
		}
	}
	return all, nil
}

// baseline runs the short tests of some packages without a fault. Tests that fail by themselves would notice everything. Their time says when a test hangs.
func (m *module) baseline(ctx context.Context, packages []string) error {
	for _, name := range packages {
		path := m.packages[name].ImportPath
		began := time.Now()
		r, err := m.test(ctx, "-count=1", "-short", path)
		if err != nil {
			return err
		}
		if r != survives {
			return fmt.Errorf("the tests of %s fail without a fault", name)
		}
		m.patience[path] = 3*time.Since(began) + 20*time.Second
	}
	return nil
}

// result is what became of a fault.
type result int

const (
	survives result = iota
	isNoticed
	doesNotCompile
)

// plant runs the tests with a fault.
func (m *module) plant(ctx context.Context, f fault, alone bool) (result, error) {
	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	original := filepath.Join(m.dir, filepath.FromSlash(f.file))
	text, err := os.ReadFile(original)
	if err != nil {
		return 0, err
	}
	changed, overlay := filepath.Join(dir, "changed.go"), filepath.Join(dir, "overlay.json")
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {original: changed}})
	if err != nil {
		return 0, err
	}
	if err := errors.Join(os.WriteFile(changed, f.in(text), 0o600), os.WriteFile(overlay, replace, 0o600)); err != nil {
		return 0, err
	}
	// With few random cases first: most faults need no more.
	r, err := m.test(ctx, "-overlay", overlay, "-timeout", m.patience[f.pkg].String(), "-short", f.pkg)
	if alone || err != nil || r != survives {
		return r, err
	}
	return m.test(ctx, append([]string{"-overlay", overlay, f.pkg}, m.importers[f.pkg]...)...)
}

// test runs go test. A test that hangs, or takes all memory, has noticed.
func (m *module) test(ctx context.Context, args ...string) (result, error) {
	test := exec.CommandContext(ctx, "go", append([]string{"test", "-failfast", "-vet=off", "-timeout", "5m", "-parallel", "8"}, args...)...)
	test.Dir = m.dir
	test.Cancel = func() error { return test.Process.Signal(os.Interrupt) } // killed, go test would leave its tests running
	out, err := test.CombinedOutput()
	var failed *exec.ExitError
	switch {
	case err == nil:
		return survives, nil
	case ctx.Err() != nil:
		return 0, ctx.Err()
	case !errors.As(err, &failed):
		return 0, err
	case strings.Contains(string(out), "[build failed]"):
		return doesNotCompile, nil
	}
	return isNoticed, nil
}
