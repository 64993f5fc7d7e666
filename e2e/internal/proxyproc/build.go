package proxyproc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Root is the directory of this project's main module: the parent of the module that holds this package.
func ModuleRoot(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOMOD: %w", err)
	}
	dir := filepath.Dir(strings.TrimSpace(string(out)))
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		text, err := os.ReadFile(filepath.Join(dir, "go.mod")) //nolint:gosec // a go.mod
		if err == nil && strings.HasPrefix(string(text), "module github.com/gowaypoint/gowaypoint\n") {
			return dir, nil
		}
	}
	return "", errors.New("not inside gowaypoint: run this in its e2e directory")
}

// Build compiles a package of the module in dir to a binary, as releases are: without the system's C library, whose linker puts more into it.
func Build(ctx context.Context, dir, pkg, binary string) error {
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-ldflags=-s -w", "-o", binary,
		pkg) //nolint:gosec // our own packages
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go build %s in %s: %w\n%s", pkg, dir, err, out)
	}
	return nil
}

// Built is the waypoint's binary: the one that the environment variable WAYPOINT_BINARY names, as ENVOY_BINARY names an Envoy, or else one that
// is compiled into dir. Linking it takes seconds, and many tests need it.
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
