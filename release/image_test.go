package main

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

// An ociManifest holds the fields of an OCI manifest that the tests check.
type ociManifest struct {
	Config struct{ MediaType, Digest string }
	Layers []struct{ MediaType, Digest string }
}

// blobPath returns the path of a blob in a directory that skopeo has written.
// The file is named after its digest, which skopeo has verified.
func blobPath(dir, digest string) string {
	return filepath.Join(dir, strings.TrimPrefix(digest, "sha256:"))
}

// expectedIndexImageCount returns the expected number of images in the
// release's multi-architecture OCI image index. It returns 0 for a release with
// a single architecture, whose image has no index.
func expectedIndexImageCount(t *testing.T) int {
	t.Helper()
	if n := len(linuxArchitectures(releasedTargets(t))); n > 1 {
		return n
	}
	return 0
}

// TestImageLoadsAndRuns reads the image archive with skopeo, which shares its
// code with podman. It reads the whole index, each platform, and the older
// format that "docker load" accepts. It then runs the extracted binary as a
// container would.
func TestImageLoadsAndRuns(t *testing.T) {
	skopeo := requireTool(t, "skopeo", "skopeo")
	archive, version := releaseArtifact(t, "gowaypoint_VERSION_image.tar")
	skopeoCopy := func(source string, more ...string) string {
		dir := t.TempDir()
		mustRun(t, append(append([]string{skopeo, "copy", "--quiet", "--insecure-policy"}, more...),
			source, "dir:"+dir)...)
		return dir
	}
	both := skopeoCopy("oci-archive:"+archive, "--all")
	var index struct {
		Manifests []struct {
			Platform struct{ Architecture, OS string }
		}
	}
	err := json.Unmarshal(readFile(t, filepath.Join(both, "manifest.json")), &index)
	if err != nil || len(index.Manifests) != expectedIndexImageCount(t) {
		t.Fatalf("index = %+v, %v, want %v images", index, err, expectedIndexImageCount(t))
	}
	for _, arch := range linuxArchitectures(releasedTargets(t)) {
		t.Run(arch, func(t *testing.T) {
			var m ociManifest
			tag := version
			if expectedIndexImageCount(t) > 0 {
				tag += "-" + arch
			}
			for source, dir := range map[string]string{
				"the index":        skopeoCopy("oci-archive:"+archive, "--override-arch", arch),
				"a docker archive": skopeoCopy("docker-archive:" + archive + ":localhost/gowaypoint/waypoint:" + tag),
			} {
				err := json.Unmarshal(readFile(t, filepath.Join(dir, "manifest.json")), &m)
				if err != nil || len(m.Layers) != 1 {
					t.Fatalf("%s: manifest = %+v, %v, want one layer", source, m, err)
				}
				var config struct{ Architecture string }
				err = json.Unmarshal(readFile(t, blobPath(dir, m.Config.Digest)), &config)
				if err != nil || config.Architecture != arch {
					t.Errorf("%s: architecture = %q, %v, want %v", source, config.Architecture, err, arch)
				}
				root := t.TempDir()
				mustRun(t, "tar", "-xf", blobPath(dir, m.Layers[0].Digest), "-C", root)
				agent := filepath.Join(root, "usr/local/bin/pilot-agent")
				checkStaticELF(t, agent, arch)
				if arch == runtime.GOARCH && os.Getuid() == 0 {
					runInChroot(t, root, version)
				} else if got := mustRun(t,
					append(commandForArch(t, agent, arch), "version", "--short")...); got != version+"\n" {
					t.Errorf("%s: version = %q, want %v", source, got, version)
				}
			}
		})
	}
}

// runInChroot runs the image's binary as the image's user, in a chroot that
// contains only the image's files.
func runInChroot(t *testing.T, root, version string) {
	t.Helper()
	if err := os.Chmod(root, 0o755); err != nil { // the image's user needs access
		t.Fatal(err)
	}
	c := exec.CommandContext(t.Context(), "/usr/local/bin/pilot-agent", "version", "--short")
	c.Dir = "/"
	c.Env = []string{}
	c.SysProcAttr = &syscall.SysProcAttr{Chroot: root, Credential: &syscall.Credential{Uid: 1337, Gid: 1337}}
	out, err := c.CombinedOutput()
	if err != nil || string(out) != version+"\n" {
		t.Errorf("version in the image = %s, %v, want %v", out, err, version)
	}
}

// TestMakeImageCrossBuilds verifies that "make image" can build for another
// architecture.
func TestMakeImageCrossBuilds(t *testing.T) {
	other := "arm64"
	if runtime.GOARCH == other {
		other = "amd64"
	}
	skopeo, dir := requireTool(t, "skopeo", "skopeo"), t.TempDir()
	if out, err := runInDir(t, "..", nil, "make", "image", "ARCH="+other, "BIN="+dir); err != nil {
		t.Fatalf("make image failed: %v\n%v", err, out)
	}
	got := mustRun(t, skopeo, "inspect", "--override-arch", other,
		"oci-archive:"+filepath.Join(dir, "waypoint-image.tar"))
	if !strings.Contains(got, `"Architecture": "`+other+`"`) {
		t.Errorf("skopeo inspect = %s, want architecture %v", got, other)
	}
}

// TestOCIArtifactContainsHelmChart verifies that the OCI artifact contains the
// packed chart. e2e/chart tests such a package with Helm.
func TestOCIArtifactContainsHelmChart(t *testing.T) {
	skopeo := requireTool(t, "skopeo", "skopeo")
	packed, version := releaseArtifact(t, "waypoint-VERSION.tgz")
	archive, _ := releaseArtifact(t, "gowaypoint_VERSION_chart.tar")
	dir := t.TempDir()
	mustRun(t, skopeo, "copy", "--quiet", "--insecure-policy", "oci-archive:"+archive, "dir:"+dir)
	var m ociManifest
	if err := json.Unmarshal(readFile(t, filepath.Join(dir, "manifest.json")), &m); err != nil || len(m.Layers) != 1 {
		t.Fatalf("manifest = %+v, %v, want one layer", m, err)
	}
	if m.Config.MediaType != "application/vnd.cncf.helm.config.v1+json" ||
		m.Layers[0].MediaType != "application/vnd.cncf.helm.chart.content.v1.tar+gzip" {
		t.Errorf("manifest = %+v, want Helm's media types", m)
	}
	if !bytes.Equal(readFile(t, packed), readFile(t, blobPath(dir, m.Layers[0].Digest))) {
		t.Error("the artifact's layer differs from the packed chart")
	}
	chart := mustRun(t, "tar", "-xzOf", packed, "waypoint/Chart.yaml")
	if !strings.Contains(chart, "\nversion: "+version+"\nappVersion: "+version+"\n") {
		t.Errorf("Chart.yaml = %s, want version and appVersion %v", chart, version)
	}
}
