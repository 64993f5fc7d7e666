package apicompat

import (
	"bytes"
	"go/token"
	"go/types"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/exp/apidiff"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const modulePathPrefix = "github.com/gowaypoint/gowaypoint/"

// TestStableAPIIsBackwardCompatible verifies that the exported API of the
// stable packages is compatible with every earlier release.
//
// Each release is represented by a file testdata/COMMIT.txt, named after the
// release's commit. The file lists known incompatible changes since that
// release that can no longer be reverted. Any other incompatible change fails
// the test.
func TestStableAPIIsBackwardCompatible(t *testing.T) {
	releases := testutil.Glob(t, "testdata/*.txt")
	l := &loader{files: token.NewFileSet(), checked: map[string]*types.Package{}}
	current := l.loadStablePackages(t, "../../..")
	for _, file := range releases {
		commit := strings.TrimSuffix(filepath.Base(file), ".txt")
		t.Run(commit, func(t *testing.T) {
			found := incompatibleChanges(l.loadStablePackages(t, checkOutCommit(t, commit)), current)
			known := readKnownIncompatibilities(t, file)
			for _, change := range found {
				if !slices.Contains(known, change) {
					t.Errorf("incompatible change: %s", change)
				}
			}
			for _, change := range known {
				if !slices.Contains(found, change) {
					t.Errorf("%s lists a change that no longer exists: %s", file, change)
				}
			}
		})
	}
}

// incompatibleChanges returns one line for each change from released to current
// that can break a program.
func incompatibleChanges(released, current map[string]*types.Package) []string {
	var changes []string
	for dir, old := range released {
		if current[dir] == nil {
			changes = append(changes, dir+": package removed")
			continue
		}
		for _, change := range apidiff.Changes(old, current[dir]).Changes {
			if !change.Compatible {
				changes = append(changes, dir+": "+change.Message)
			}
		}
	}
	slices.Sort(changes)
	return changes
}

// isStablePackage reports whether the package in dir has a compatibility
// guarantee.
func isStablePackage(dir string) bool {
	parts := strings.Split(dir, "/")
	return slices.Contains([]string{"authz", "extend", "telemetry", "xdsclient"}, parts[0]) &&
		!slices.Contains(parts, "internal") && !strings.HasPrefix(dir, "authz/x/")
}

// checkOutCommit copies the files of commit to a temporary directory and
// returns it.
func checkOutCommit(t *testing.T, commit string) string {
	t.Helper()
	dir := t.TempDir()
	runCommand(t, dir, runCommand(t, "../../..", nil, "git", "archive", commit), "tar", "-x")
	return dir
}

func readKnownIncompatibilities(t *testing.T, file string) []string {
	t.Helper()
	text := testutil.ReadFile(t, file)
	var changes []string
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			changes = append(changes, line)
		}
	}
	return changes
}

func runCommand(t *testing.T, dir string, stdin []byte, name string, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	cmd.Stdin = bytes.NewReader(stdin)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s %s failed: %v\n%s", name, args[0], err, stderr.Bytes())
	}
	return out
}
