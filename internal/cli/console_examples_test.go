package cli

import (
	"context"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/consoletest"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// TestConsoleExamples runs the console examples in the documentation and
// verifies their output. It also runs the fixtures in testdata/authz, which
// have the same format: prose, files, and commands with their expected output.
func TestConsoleExamples(t *testing.T) {
	fixtures, err := filepath.Glob("testdata/authz/*.txt")
	if err != nil || len(fixtures) == 0 {
		t.Fatalf("found no fixtures, want at least one (Glob error: %v)", err)
	}
	pages, err := filepath.Glob("../../docs/*/*polic*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("found no pages, want at least one (Glob error: %v)", err)
	}
	// Skip the Go guide, which e2e/api/authzguide runs, and the guide that
	// needs a cluster, which e2e/lab runs.
	pages = slices.DeleteFunc(pages, func(page string) bool {
		return strings.HasSuffix(page, "-in-go.md") || strings.HasSuffix(page, "verify-policy-enforcement.md")
	})
	for _, file := range slices.Concat(fixtures, pages, []string{"testdata/preflight.txt"}) {
		t.Run(filepath.Base(file), func(t *testing.T) {
			consoletest.Run(t, file, "waypoint", func(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
				root := newRootCommand()
				root.SetArgs(args)
				root.SetIn(stdin)
				root.SetOut(stdout)
				root.SetErr(stderr)
				return execute(context.Background(), root)
			}, golden.Updating())
		})
	}
}
