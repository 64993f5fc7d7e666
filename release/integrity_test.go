package main

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spdx/tools-golang/json"
	"github.com/spdx/tools-golang/spdx"
	"github.com/spdx/tools-golang/spdxlib"
)

// TestReleaseIsReproducible verifies that building the same commit in another
// directory yields identical artifacts.
func TestReleaseIsReproducible(t *testing.T) {
	sums, version := releaseArtifact(t, "SHA256SUMS")
	root := ".."
	if changed := mustRun(t, "git", "-C", checkoutRoot(t), "status", "--porcelain"); changed == "" {
		root = filepath.Join(t.TempDir(), "elsewhere")
		mustRun(t, "git", "clone", "--quiet", checkoutRoot(t), root)
	} else {
		t.Log("NOT TRIED in another clone, since this one has changes that are not committed")
	}
	out := filepath.Join(t.TempDir(), "dist")
	if err := run(t.Context(), releasedTargets(t), root, out, version); err != nil {
		t.Fatal(err)
	}
	if got, want := string(readFile(t, filepath.Join(out, "SHA256SUMS"))), string(readFile(t, sums)); got != want {
		t.Errorf("checksums of the second build:\n%s\nwant:\n%s", got, want)
	}
}

func TestChecksumsMatchArtifacts(t *testing.T) {
	sums, _ := releaseArtifact(t, "SHA256SUMS")
	releaseDir, _ := releaseArtifact(t, "")
	out, err := runInDir(t, releaseDir, nil, "sha256sum", "--strict", "--check", sums)
	if err != nil {
		t.Fatal(err)
	}
	files, err := os.ReadDir(releaseDir)
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Count(out, ": OK\n"); got != len(files)-1 {
		t.Errorf("verified %d checksums, want %d:\n%s", got, len(files)-1, out)
	}
}

// TestSBOMListsDependencies verifies that the SBOM is valid SPDX and lists the
// binary's main dependencies with their licenses.
func TestSBOMListsDependencies(t *testing.T) {
	file, version := releaseArtifact(t, "gowaypoint_VERSION.spdx.json")
	doc, err := json.Read(bytes.NewReader(readFile(t, file)))
	if err != nil {
		t.Fatal(err)
	}
	if err := spdxlib.ValidateDocument(doc); err != nil {
		t.Error(err)
	}
	described, err := spdxlib.GetDescribedPackageIDs(doc)
	if err != nil || !slices.Equal(described, []spdx.ElementID{"Package-gowaypoint"}) {
		t.Errorf("described packages = %v, %v, want only Package-gowaypoint", described, err)
	}
	for name, want := range map[string]string{
		"gowaypoint": version, "stdlib": "1.", "google.golang.org/grpc": "v1.", "istio.io/api": "v1.",
	} {
		if !slices.ContainsFunc(doc.Packages, func(p *spdx.Package) bool {
			return p.PackageName == name && strings.HasPrefix(p.PackageVersion, want)
		}) {
			t.Errorf("the SBOM does not list %s", name)
		}
	}
	for _, p := range doc.Packages {
		if p.PackageLicenseDeclared == "" || p.PackageLicenseDeclared == "NOASSERTION" {
			t.Errorf("%s has no declared license", p.PackageName)
		}
	}
}
