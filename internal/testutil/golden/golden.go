// Package golden reads fixtures, and compares the output of a test with the
// expected output in a file. With the -update flag, it rewrites the file instead;
// review the diff before you commit it.
package golden

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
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
		testutil.WriteFile(t, file, got)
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

// RunFiles runs a subtest for each file that matches pattern. A file contains its
// own expected output. The function run must return the file's text with the
// actual output in its place.
func RunFiles(t *testing.T, pattern string, run func(t *testing.T, text string) string) {
	t.Helper()
	for _, file := range testutil.Glob(t, pattern) {
		t.Run(testName(file), func(t *testing.T) { Check(t, file, run(t, testutil.ReadFile(t, file))) })
	}
}

// RunArchives is like [RunFiles] for files with sections.
func RunArchives(t *testing.T, pattern string, run func(t *testing.T, in Archive) Archive) {
	t.Helper()
	for _, file := range testutil.Glob(t, pattern) {
		t.Run(testName(file), func(t *testing.T) { Check(t, file, run(t, Read(t, file)).String()) })
	}
}

// RunScripts is like [RunFiles], but runs a subtest with a simulated clock for
// each section. The blank line between sections is not part of a script.
func RunScripts(t *testing.T, pattern string, run func(t *testing.T, script string) string) {
	t.Helper()
	for _, file := range testutil.Glob(t, pattern) {
		a := Read(t, file)
		for i, s := range a.Sections {
			t.Run(testName(file)+"/"+s.Name, func(t *testing.T) {
				script, separator := s.Text, ""
				if i < len(a.Sections)-1 && strings.HasSuffix(script, "\n\n") {
					script = strings.TrimSuffix(script, "\n")
					separator = "\n"
				}
				got := script
				synctest.Test(t, func(t *testing.T) { got = run(t, script) })
				a.Sections[i].Text = got + separator
				if got != script && !*update {
					t.Errorf("%s:%d: the script differs at its %s\n\nfull output:\n%s", file, s.Line, Diff(got, script), got)
				}
			})
		}
		if *update {
			Check(t, file, a.String())
		}
	}
}

func testName(file string) string { return strings.TrimSuffix(filepath.Base(file), ".txt") }
