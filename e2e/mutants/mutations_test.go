package main

import (
	"fmt"
	"go/importer"
	"go/token"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// loadSingleFilePackage returns a package whose only file has the source text.
func loadSingleFilePackage(t *testing.T, text string) *sourcePackage {
	t.Helper()
	dir, fileSet := t.TempDir(), token.NewFileSet()
	writeModule(t, dir, map[string][]byte{"p.go": []byte(text)})
	s, err := loadSourcePackage(&listedPackage{ImportPath: "p", Dir: dir, GoFiles: []string{"p.go"}}, "p", fileSet,
		importer.ForCompiler(fileSet, "gc", openExportData))
	testutil.NoError(t, err)
	return s
}

// openExportData asks the go command for a package's types. The default lookup
// needs GOROOT, which a test that is built with -trimpath does not know.
func openExportData(path string) (io.ReadCloser, error) {
	file, err := exec.Command("go", "list", "-export", "-f", "{{.Export}}", path).Output()
	if err != nil {
		return nil, err
	}
	return os.Open(strings.TrimSpace(string(file)))
}

func writeModule(t *testing.T, dir string, files map[string][]byte) {
	t.Helper()
	files["go.mod"] = []byte("module p\n\ngo 1.27\n")
	for name, text := range files {
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, filepath.Base(name)), text, 0o600))
	}
}

// TestEachMutationCanBeEnabledAtRunTime instruments a sample program for
// mutation testing and runs it once with each mutation enabled. The program is
// in testdata/faults.txt. The rest of that file lists each mutation's kind, the
// mutated line, and the output that the program must print.
func TestEachMutationCanBeEnabledAtRunTime(t *testing.T) {
	program, want, _ := strings.Cut(testutil.ReadFile(t, "testdata/faults.txt"), "\n---\n")
	s := loadSingleFilePackage(t, program)
	all := listMutations(s.files[0])
	var mutations []mutation
	for _, mu := range all {
		if mu.compiles() {
			mutations = append(mutations, mu)
		}
	}
	files, numbers, err := s.instrumentFilesWithMutations(mutations)
	testutil.NoError(t, err)
	dir := t.TempDir()
	writeModule(t, dir, files)
	build := exec.Command("go", "build", "-o", "p")
	build.Dir = dir
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build failed: %v: %s", err, out)
	}
	prints := func(n int) string {
		run := exec.Command(filepath.Join(dir, "p"))
		run.Env = []string{fmt.Sprint("MUTANT=", n)}
		out, _ := run.CombinedOutput() // a mutation may crash the program
		return strings.Join(strings.Fields(string(out)), " ")
	}
	got := "none: " + prints(0) + "\n"
	for _, f := range all {
		outcome := "has no switch"
		if !f.compiles() {
			outcome = "does not compile"
		} else if n := numbers[f]; n > 0 {
			outcome = prints(n)
		}
		got += fmt.Sprintf("%s: %s => %s\n", f.kind,
			strings.TrimSpace(strings.Split(string(f.mutatedSource()), "\n")[f.line-1]), outcome)
	}
	if got != want {
		t.Errorf("mutant outputs:\n%s\nwant:\n%v", got, want)
	}
}
