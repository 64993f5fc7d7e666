package proxyproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// ModuleRoot returns the directory of gowaypoint's main module. It searches
// upward from the module of the current directory.
func ModuleRoot(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOMOD: %w", err)
	}
	dir := filepath.Dir(strings.TrimSpace(string(out)))
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		text, err := os.ReadFile(filepath.Join(dir, "go.mod"))
		if err == nil && strings.HasPrefix(string(text), "module github.com/gowaypoint/gowaypoint\n") {
			return dir, nil
		}
	}
	return "", errors.New("cannot find the gowaypoint module: run this command in its e2e directory")
}

// Build compiles the package pkg of the module in dir and writes the executable
// to binary. Like a release build, it disables cgo, because linking with the
// system's C library makes the binary larger.
func Build(ctx context.Context, dir, pkg, binary string, flags ...string) error {
	args := slices.Concat([]string{"build", "-trimpath", "-ldflags=-s -w", "-o", binary}, flags, []string{pkg})
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go build %s in %s: %w\n%s", pkg, dir, err, out)
	}
	return nil
}

// WaypointBinary returns the path of a waypoint binary. It uses the environment
// variable WAYPOINT_BINARY if that is set, analogous to ENVOY_BINARY, and
// otherwise builds the binary in dir. The variable saves time, because linking
// takes seconds and many tests need the binary.
func WaypointBinary(ctx context.Context, dir string) (string, error) {
	if path := os.Getenv("WAYPOINT_BINARY"); path != "" {
		return path, nil
	}
	root, err := ModuleRoot(ctx)
	if err != nil {
		return "", err
	}
	binary := filepath.Join(dir, "waypoint")
	return binary, Build(ctx, root, "./cmd/waypoint", binary)
}
