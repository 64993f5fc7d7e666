//go:build releases

package clientgo

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// oldestVersion is of the last minor version that needs a kube-openapi with
// structured-merge-diff v4.
const oldestVersion = "v0.33.2"

func TestLibraryBuildsBesideClientGo(t *testing.T) {
	root, err := filepath.Abs("../../..")
	testutil.NoError(t, err)
	for _, version := range append(newestMinorVersions(t, 4), oldestVersion) {
		t.Run(version, func(t *testing.T) {
			dir := t.TempDir()
			testutil.NoError(t, os.CopyFS(dir, os.DirFS("testdata")))
			runGo(t, dir, "mod", "init", "example.com/app")
			runGo(t, dir, "mod", "edit", "-require=k8s.io/client-go@"+version, "-replace=github.com/gowaypoint/gowaypoint="+root)
			runGo(t, dir, "mod", "tidy")
			for _, module := range []string{"k8s.io/client-go", "k8s.io/apimachinery"} {
				if got := runGo(t, dir, "list", "-m", "-f={{.Version}}", module); got != version {
					t.Errorf("the library changed %s to %s", module, got)
				}
			}
			// The library keeps its flags, so that it comes from the build cache.
			if got := runGo(t, dir, "run", "-gcflags=k8s.io/...=-dwarf=false -N -l", "."); got != "allowed: false" {
				t.Errorf(`the program printed %q, want "allowed: false"`, got)
			}
		})
	}
}

// newestMinorVersions returns the last release of each of the n newest minor
// versions of client-go.
func newestMinorVersions(t *testing.T, n int) []string {
	t.Helper()
	versions := strings.Fields(runGo(t, t.TempDir(), "list", "-m", "-versions", "k8s.io/client-go"))
	versions = slices.DeleteFunc(versions, func(v string) bool {
		return !strings.HasPrefix(v, "v0.") || strings.Contains(v, "-")
	})
	slices.Reverse(versions)
	minor := func(v string) string { return strings.Split(v, ".")[1] }
	versions = slices.CompactFunc(versions, func(a, b string) bool { return minor(a) == minor(b) })
	if len(versions) < n {
		t.Fatalf("client-go has the versions %v, want at least %d", versions, n)
	}
	return versions[:n]
}

func runGo(t *testing.T, dir string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, &stderr)
	}
	return strings.TrimSpace(string(out))
}
