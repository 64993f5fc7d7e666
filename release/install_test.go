package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const importingProgramSource = `package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
)

func main() {
	policies, err := policyfile.Load("policy.yaml")
	if err != nil {
		panic(err)
	}
	guarded := httpauthz.Middleware(http.NotFoundHandler(), policies)
	for _, method := range []string{"GET", "POST"} {
		w := httptest.NewRecorder()
		guarded.ServeHTTP(w, httptest.NewRequest(method, "/", nil))
		fmt.Println(method, w.Code)
	}
}
`

// TestInstallAndImportFromGit verifies that the command can be installed, and
// the library imported, by the documented module path. The test redirects that
// path to a clone of this checkout, so uncommitted changes are not included.
func TestInstallAndImportFromGit(t *testing.T) {
	home := t.TempDir()
	clone := filepath.Join(home, "gowaypoint.git")
	root := checkoutRoot(t)
	config := "[safe]\n\tdirectory = *\n[url \"file://" + clone +
		"\"]\n\tinsteadOf = https://github.com/gowaypoint/gowaypoint\n"
	if err := os.WriteFile(filepath.Join(home, "gitconfig"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	// This module is fetched only from git, and other modules from their usual
	// source. Using the release's build flags reuses its build cache.
	env := []string{
		"GIT_CONFIG_GLOBAL=" + filepath.Join(home, "gitconfig"), "GOPRIVATE=github.com/gowaypoint",
		"GOFLAGS=-trimpath " + os.Getenv("GOFLAGS"), "GOWORK=off", "GOBIN=" + filepath.Join(home, "bin"),
		"CGO_ENABLED=0",
	}
	run := func(dir string, args ...string) string {
		out, err := runInDir(t, dir, env, args...)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	run(home, "git", "clone", "--quiet", "--bare", "--no-tags", root, clone)
	commit := strings.TrimSpace(run(root, "git", "rev-parse", "HEAD"))

	run(home, "go", "install", "github.com/gowaypoint/gowaypoint/cmd/waypoint@latest")
	if got := run(home, filepath.Join(home, "bin/waypoint"), "version"); !strings.Contains(got, commit[:12]) {
		t.Errorf("installed is %s, want commit %s", got, commit)
	}

	dir := t.TempDir()
	for name, text := range map[string]string{"main.go": importingProgramSource, "policy.yaml": policyYAML} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	run(dir, "go", "mod", "init", "example.com/reader")
	run(dir, "go", "get", "github.com/gowaypoint/gowaypoint@"+commit)
	run(dir, "go", "mod", "tidy")
	if got := run(dir, "go", "run", "."); got != "GET 404\nPOST 403\n" {
		t.Errorf("the program printed %q, want GET 404 and POST 403", got)
	}
}
