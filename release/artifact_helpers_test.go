package main

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// releaseArtifact returns the path of the named artifact of the release under
// test, and the release's version. It replaces VERSION in name with that
// version.
func releaseArtifact(t *testing.T, name string) (file, version string) {
	t.Helper()
	releaseDir, version := os.Getenv("RELEASE"), os.Getenv("RELEASE_VERSION")
	if releaseDir == "" || version == "" {
		t.Fatal("RELEASE and RELEASE_VERSION must name a built release and its version; run make release")
	}
	return filepath.Join(releaseDir, strings.ReplaceAll(name, "VERSION", version)), version
}

// releasedTargets returns the platforms of the release under test. They are
// read from RELEASE_PLATFORMS, which has the value that was passed to
// -platforms.
func releasedTargets(t *testing.T) []targetPlatform {
	t.Helper()
	targets, err := parseTargets(os.Getenv("RELEASE_PLATFORMS"))
	if err != nil {
		t.Fatal(err)
	}
	return targets
}

// requireTool returns the path of the program name from the Debian package pkg.
// If the program is missing, the test is skipped, or fails under CI.
func requireTool(t *testing.T, name, pkg string) string {
	t.Helper()
	if path, err := exec.LookPath(name); err == nil {
		return path
	}
	if os.Getenv("CI") == "true" {
		t.Fatalf("%s is not installed (Debian package %s)", name, pkg)
	}
	t.Skipf("%s is not installed (Debian package %s); run make install-deps", name, pkg)
	return ""
}

// mustRun runs a command outside the checkout and returns its output. It fails
// the test if the command fails.
func mustRun(t *testing.T, args ...string) string {
	t.Helper()
	out, err := runInDir(t, t.TempDir(), nil, args...)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func runInDir(t *testing.T, dir string, env []string, args ...string) (string, error) {
	t.Helper()
	c := exec.CommandContext(t.Context(), args[0], args[1:]...)
	c.Dir = dir
	c.Env = append(os.Environ(), env...)
	var out, log bytes.Buffer
	c.Stdout = &out
	c.Stderr = &log
	if err := c.Run(); err != nil {
		return out.String(), errors.Join(errors.New(strings.Join(args, " ")+": "+out.String()+log.String()), err)
	}
	return out.String(), nil
}

func readFile(t *testing.T, name string) []byte {
	t.Helper()
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// checkoutRoot returns the absolute path of the checkout.
func checkoutRoot(t *testing.T) string {
	t.Helper()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	return root
}
