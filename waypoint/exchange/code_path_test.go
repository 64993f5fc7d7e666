//go:build source

package exchange

import (
	"maps"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestSimpleGETRunsCodeInFewSourceFiles fails if a plain GET request executes
// code in more than ten source files of this package. The limit keeps the main
// request path easy to read. The test counts files in the coverage profile of
// TestPlainGet, excluding package initialization.
func TestSimpleGETRunsCodeInFewSourceFiles(t *testing.T) {
	const maxFiles = 10
	coveredBlocks := func(test string) map[string]bool { // keys are "file:line.column,line.column"
		profile := filepath.Join(t.TempDir(), "profile")
		out, err := exec.CommandContext(t.Context(), "go", "test", "-run", test, "-coverprofile", profile,
			".").CombinedOutput()
		if err != nil {
			t.Fatalf("go test failed: %v\n%s", err, out)
		}
		text := testutil.ReadFile(t, profile)
		places := map[string]bool{}
		for line := range strings.Lines(text) {
			if f := strings.Fields(line); len(f) == 3 && f[2] != "0" {
				places[f[0]] = true
			}
		}
		return places
	}
	files := map[string]bool{}
	start := coveredBlocks("^$")
	for place := range coveredBlocks("^TestPlainGet$") {
		if !start[place] {
			name, _, _ := strings.Cut(path.Base(place), ":")
			files[name] = true
		}
	}
	t.Logf("%d files: %v", len(files), slices.Sorted(maps.Keys(files)))
	if len(files) > maxFiles || len(files) < maxFiles/2 {
		t.Errorf("a GET runs code in %d files, want between half of %d and that number", len(files), maxFiles)
	}
}
