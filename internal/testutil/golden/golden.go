// Package golden compares the output of a test with the expected output in a
// file. With the -update flag, it rewrites the file instead; review the diff
// before you commit it.
package golden

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
)

// update is a package-level variable because flags must be registered before
// the tests start.
var update = flag.Bool("update", false, "rewrite golden files and generated documentation")

// Updating reports whether the -update flag is set.
func Updating() bool { return *update }

// Check fails the test if got differs from the contents of file. With the
// -update flag, it writes got to file instead.
func Check(t testing.TB, file, got string) {
	t.Helper()
	want, err := os.ReadFile(file)
	switch {
	case err == nil && got == string(want):
	case *update:
		write(t, file, got)
	case err != nil:
		t.Fatal(err)
	default:
		t.Errorf("output differs from %s (run with -update to rewrite it) at %s", file, Diff(got, string(want)))
	}
}

// Diff returns the lines around the first difference between got and want.
func Diff(got, want string) string {
	g, w := strings.Split(got, "\n"), strings.Split(want, "\n")
	i := 0
	for i < min(len(g), len(w)) && g[i] == w[i] {
		i++
	}
	context := func(lines []string) string { return strings.Join(lines[max(i-5, 0):min(i+10, len(lines))], "\n") }
	return fmt.Sprintf("line %d: got:\n%s\n\nwant:\n%s", i+1, context(g), context(w))
}

// RunScripts runs a subtest with a simulated clock for each script in the files
// that match pattern. A script starts with a line "# title" and contains its
// own expected output. The function run must return the script with the actual
// output in its place.
func RunScripts(t *testing.T, pattern string, run func(t *testing.T, script string) string) {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(%q) = %q, %v, want at least one file", pattern, files, err)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		parts := strings.Split(string(text), "\n# ")
		scripts := parts[1:]
		for i, want := range scripts {
			title, _, _ := strings.Cut(want, "\n")
			t.Run(strings.TrimSuffix(filepath.Base(file), ".txt")+"/"+title, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { scripts[i] = run(t, want) })
				if got := scripts[i]; got != want && !*update {
					t.Errorf("script output differs at %s\n\nfull output:\n%s", Diff(got, want), got)
				}
			})
		}
		if *update {
			write(t, file, strings.Join(parts, "\n# "))
		}
	}
}

func write(t testing.TB, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}
