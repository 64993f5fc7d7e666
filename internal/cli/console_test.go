package cli

import (
	"context"
	"flag"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/consoletest"
)

var update = flag.Bool("update", false, "rewrite what the examples of the documents and of testdata print")

// Every example of the documents is run, and so are the fixtures of testdata/authz, which have the same form: prose, files,
// and commands with what they print.
func TestConsoleExamples(t *testing.T) {
	fixtures, err := filepath.Glob("testdata/authz/*.txt")
	if err != nil || len(fixtures) == 0 {
		t.Fatal("no fixtures", err)
	}
	pages, err := filepath.Glob("../../docs/*/*polic*.md")
	if err != nil || len(pages) == 0 {
		t.Fatal("no pages", err)
	}
	// authz/internal/outside runs the Go guide, and the lab runs the guide that needs a cluster.
	pages = slices.DeleteFunc(pages, func(page string) bool {
		return strings.HasSuffix(page, "-in-go.md") || strings.HasSuffix(page, "verify-policy-enforcement.md")
	})
	for _, file := range slices.Concat(fixtures, pages, []string{"testdata/preflight.txt", "../../README.md"}) {
		t.Run(filepath.Base(file), func(t *testing.T) {
			consoletest.Run(t, file, "waypoint", func(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
				root := newRootCommand()
				root.SetArgs(args)
				root.SetIn(stdin)
				root.SetOut(stdout)
				root.SetErr(stderr)
				return execute(context.Background(), root)
			}, *update)
		})
	}
}
