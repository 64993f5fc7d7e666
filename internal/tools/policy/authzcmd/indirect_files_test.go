package authzcmd

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func lfsPointer(id int) string {
	return fmt.Sprintf("version https://git-lfs.github.com/spec/v1\noid sha256:%064d\nsize 300\n", id)
}

// tarball returns a compressed archive in which each named file holds text.
func tarball(t *testing.T, text string, modified int64, names ...string) string {
	t.Helper()
	var b bytes.Buffer
	compressed := gzip.NewWriter(&b)
	archive := tar.NewWriter(compressed)
	for _, name := range names {
		header := &tar.Header{Name: name, Size: int64(len(text)), ModTime: time.Unix(modified, 0)}
		testutil.NoError(t, archive.WriteHeader(header))
		if _, err := archive.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	testutil.NoError(t, archive.Close())
	testutil.NoError(t, compressed.Close())
	return b.String()
}

func TestFilesWhoseContentIsElsewhere(t *testing.T) {
	mesh := map[string]string{"m.yaml": sidecarMesh(), "p.yaml": policyYAML("all", cartSelector+", rules: [{}]")}
	with := func(name, text string) map[string]string { return mergeFiles(mesh, oneFile(name, text)) }
	edit := func(name, before, after string) map[string]string {
		return commit(with(name, before), oneFile(name, after))
	}
	listed := mergeFiles(mesh, map[string]string{
		"kustomization.yaml": "resources: [m.yaml, p.yaml, base]",
		"base":               "shared",
		"shared/README":      "A directory that base links to.",
	})
	const diff, check = "diff a b", "check ." + checkAdmin
	chart := func(text string, modified int64) string {
		return tarball(t, text, modified, "c/Chart.yaml", "c/templates/p.yaml")
	}
	runCommandCases(t, []commandCase{
		{"chart with a policy", with("c.tgz", chart(policyAsHelmTemplate, 1)), check, exitError, "DEPENDS"},
		{"chart without policies", with("c.tgz", chart(deploymentTemplate, 1)), check, exitOK, "ALLOW"},
		{"chart gains a policy", edit("c.tgz", chart("a", 1), chart(policyAsHelmTemplate, 1)), diff, exitError, "packaged Helm chart"},
		{"chart is packaged again", edit("c.tgz", chart(policyAsHelmTemplate, 1), chart(policyAsHelmTemplate, 2)), diff, exitOK, "no "},
		{"unrelated chart changes", edit("c.tgz", chart("a", 1), chart("b", 1)), diff + " -v", exitOK, "b/c.tgz"},
		{"submodule", edit(".gitmodules", "path = p", "path = p"), diff, exitOK, "b/p may have changed"},
		{"submodule is not known to be identical", edit(".gitmodules", "path = p", "path = p"), diff, exitOK, "!no changes"},
		{"pointer may hold a policy", with("deny.yaml", lfsPointer(1)), check, exitError, "DEPENDS"},
		{"pointer is excluded", with("deny.yaml", lfsPointer(1)), check + " --exclude deny.yaml", exitOK, "ALLOW"},
		{"pointer changes", edit("deny.yaml", lfsPointer(1), lfsPointer(2)), diff, exitError, "Git LFS pointer"},
		{"pointer is unchanged", edit("deny.yaml", lfsPointer(1), lfsPointer(1)), diff, exitOK, "no changes"},
		{"pointer to a chart", edit("c.tgz", lfsPointer(1), lfsPointer(2)), diff + " -v", exitOK, "b/c.tgz"},
		{"pointer to data", edit("model.bin", lfsPointer(1), lfsPointer(2)), diff + " -v", exitOK, "b/model.bin"},
		{"pointer to JSON data", with("train.json", lfsPointer(1)), check, exitOK, "ALLOW"},
		{"link as text", with("deny.yaml", "../shared/deny.yaml"), check, exitError, "DEPENDS"},
		{"link as text changes", edit("deny.yaml", "../1.yaml", "../2.yaml"), diff, exitError,
			"git -C b -c core.symlinks=true checkout ./deny.yaml"},
		{"link to a base as text", listed, check, exitError, "DEPENDS"},
		{"link to a directory as text", edit("current", "../a", "../b"), diff + " -v", exitOK, "b/current"},
		{"list without a line end", with("files.yaml", "- a.yaml"), check, exitOK, "ALLOW"},
		{"file without a line end", edit("VERSION", "1.0", "1.1"), diff + " -v", exitOK, "b/VERSION"},
		{"pointer is no longer listed", commit(
			mergeFiles(with("deny.yaml", lfsPointer(1)), oneFile("kustomization.yaml", "resources: [m.yaml, deny.yaml]")),
			oneFile("kustomization.yaml", "resources: [m.yaml]")), diff, exitError, "a/deny.yaml changed"},
	})
}

func TestDiffWithHiddenLinks(t *testing.T) {
	for _, tt := range []struct {
		name, before, after string
		want                string
		wantCode            int
	}{
		{".p.yaml", "../1/p.yaml", "../2/p.yaml", "pass --include ./.p.yaml", exitError},
		{".p.yaml", "../1/p.yaml", "../1/p.yaml", "no changes", exitOK},
		{".policies", "../1", "../2", "b/.policies", exitOK},
		{".#m.yaml", "editor.1", "editor.2", "no changes", exitOK},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			testutil.WriteFile(t, "1/p.yaml", policyYAML("deny", cartSelector+denyAdminSpec))
			testutil.WriteFile(t, "2/p.yaml", policyYAML("deny", cartSelector+denyAllSpec))
			for side, target := range map[string]string{"a/": tt.before, "b/": tt.after} {
				testutil.WriteFile(t, side+"m.yaml", sidecarMesh())
				testutil.NoError(t, os.Symlink(target, side+tt.name))
			}
			out, code := runForStdout(t, "diff", "a", "b", "-v")
			if code != tt.wantCode {
				t.Errorf("exit code = %d, want %d", code, tt.wantCode)
			}
			if !strings.Contains(out, tt.want) {
				t.Errorf("output lacks %q:\n%s", tt.want, out)
			}
		})
	}
}
