package main

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// TestDebianPackageInstallsAndRuns verifies that the binary works when
// installed from each package. As root, the test installs the package with dpkg
// into a separate root directory. Otherwise it only extracts the package.
func TestDebianPackageInstallsAndRuns(t *testing.T) {
	dpkg := requireTool(t, "dpkg", "dpkg")
	for _, arch := range linuxArchitectures(releasedTargets(t)) {
		t.Run(arch, func(t *testing.T) {
			pkg, version := releaseArtifact(t, "gowaypoint_VERSION_"+arch+".deb")
			root := t.TempDir()
			if os.Getuid() == 0 {
				for _, dir := range []string{"updates", "info", "triggers"} {
					if err := os.MkdirAll(filepath.Join(root, "var/lib/dpkg", dir), 0o750); err != nil {
						t.Fatal(err)
					}
				}
				for _, file := range []string{"status", "available"} {
					if err := os.WriteFile(filepath.Join(root, "var/lib/dpkg", file), nil, 0o600); err != nil {
						t.Fatal(err)
					}
				}
				mustRun(t, dpkg, "--root="+root, "--log=/dev/null", "--force-architecture", "--install", pkg)
				got := mustRun(t, dpkg, "--root="+root, "--status", "gowaypoint")
				if !strings.Contains(got, "Status: install ok installed") ||
					!strings.Contains(got, "Version: "+version) {
					t.Errorf("dpkg --status = %s, want version %v installed", got, version)
				}
			} else {
				mustRun(t, "dpkg-deb", "--extract", pkg, root)
			}
			smokeTest(t, version, commandForArch(t, filepath.Join(root, "usr/bin/waypoint"), arch)...)
			page := mustRun(t, "gzip", "-dc", filepath.Join(root, "usr/share/man/man1/waypoint.1.gz"))
			if !strings.Contains(page, `.TH "WAYPOINT" "1"`) {
				t.Errorf("man page = %.200s, want the title WAYPOINT(1)", page)
			}
			completion := filepath.Join(root, "usr/share/bash-completion/completions/waypoint")
			got := mustRun(t, "bash", "-c", ". "+completion+" && complete -p waypoint")
			if !strings.Contains(got, "waypoint") {
				t.Errorf("complete -p waypoint = %q, want a completion for waypoint", got)
			}
			if arch == runtime.GOARCH {
				script := "PATH=" + filepath.Join(root, "usr/bin") + ":$PATH; waypoint __complete authz ''"
				got := mustRun(t, "bash", "-c", script)
				if !strings.Contains(got, "check\t") || !strings.Contains(got, "lint\t") {
					t.Errorf(`completions of "waypoint authz" = %s, want check and lint`, got)
				}
			}
			text := string(readFile(t, filepath.Join(root, "usr/share/doc/gowaypoint/copyright")))
			if !strings.Contains(text, "Apache License") || !strings.Contains(text, "google.golang.org/grpc") {
				t.Error("the copyright file lacks the Apache License or the gRPC entry")
			}
		})
	}
}
