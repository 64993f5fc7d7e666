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

// content is the part of a manifest that the tests look at.
type ociManifest struct {
	Config struct{ MediaType, Digest string }
	Layers []struct{ MediaType, Digest string }
}

// blob is a file of what skopeo has copied to a folder: it is named after its digest, which skopeo has compared.
func blobPath(dir, digest string) string {
	return filepath.Join(dir, strings.TrimPrefix(digest, "sha256:"))
}

// indexed is how many images the index lists. An image for one architecture has no index.
func indexEntryCount(t *testing.T) int {
	t.Helper()
	if n := len(linuxArchitectures(releasedTargets(t))); n > 1 {
		return n
	}
	return 0
}

// skopeo reads the archive as podman does, each platform alone and both as an index, and in the older form that `docker load` takes. What comes out starts as a container would.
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
	if err := json.Unmarshal(readFile(t, filepath.Join(both, "manifest.json")), &index); err != nil ||
		len(index.Manifests) != indexEntryCount(t) {
		t.Fatalf("index %+v, %v", index, err)
	}
	for _, arch := range linuxArchitectures(releasedTargets(t)) {
		t.Run(arch, func(t *testing.T) {
			var m ociManifest
			tag := version
			if indexEntryCount(t) > 0 {
				tag += "-" + arch
			}
			for source, dir := range map[string]string{
				"the index":        skopeoCopy("oci-archive:"+archive, "--override-arch", arch),
				"a docker archive": skopeoCopy("docker-archive:" + archive + ":docker.io/gowaypoint/waypoint:" + tag),
			} {
				if err := json.Unmarshal(readFile(t, filepath.Join(dir, "manifest.json")), &m); err != nil ||
					len(m.Layers) != 1 {
					t.Fatalf("%s: manifest %+v, %v", source, m, err)
				}
				var config struct{ Architecture string }
				if err := json.Unmarshal(readFile(t, blobPath(dir, m.Config.Digest)), &config); err != nil ||
					config.Architecture != arch {
					t.Errorf("%s: architecture %q, %v", source, config.Architecture, err)
				}
				root := t.TempDir()
				mustRun(t, "tar", "-xf", blobPath(dir, m.Layers[0].Digest), "-C", root)
				agent := filepath.Join(root, "usr/local/bin/pilot-agent")
				checkStaticELF(t, agent, arch)
				if arch == runtime.GOARCH && os.Getuid() == 0 {
					runInChroot(t, root, version)
				} else if got := mustRun(t,
					append(commandForArch(t, agent, arch), "version", "--short")...); got != version+"\n" {
					t.Errorf("%s: version %q", source, got)
				}
			}
		})
	}
}

// contained runs the image's program with nothing but the image around it, as the image's user.
func runInChroot(t *testing.T, root, version string) {
	t.Helper()
	if err := os.Chmod(root, 0o755); err != nil { //nolint:gosec // the image's user has to enter
		t.Fatal(err)
	}
	c := exec.CommandContext(t.Context(), "/usr/local/bin/pilot-agent", "version", "--short")
	c.Dir, c.Env = "/", []string{}
	c.SysProcAttr = &syscall.SysProcAttr{Chroot: root, Credential: &syscall.Credential{Uid: 1337, Gid: 1337}}
	out, err := c.CombinedOutput()
	if err != nil || string(out) != version+"\n" {
		t.Errorf("in the image: %s, %v", out, err)
	}
}

// `make image` works for a machine of another kind.
func TestMakeImage(t *testing.T) {
	arch := linuxArchitectures(releasedTargets(t))
	other := arch[len(arch)-1]
	skopeo, dir := requireTool(t, "skopeo", "skopeo"), t.TempDir()
	if out, err := runInDir(t, "..", nil, "make", "image", "ARCH="+other, "BIN="+dir); err != nil {
		t.Fatal(out, err)
	}
	got := mustRun(t, skopeo, "inspect", "--override-arch", other,
		"oci-archive:"+filepath.Join(dir, "waypoint-image.tar"))
	if !strings.Contains(got, `"Architecture": "`+other+`"`) {
		t.Errorf("skopeo inspect: %s", got)
	}
}

// The chart's artefact is the packed chart. e2e/chart has Helm open such a package.
func TestChartArtifact(t *testing.T) {
	skopeo := requireTool(t, "skopeo", "skopeo")
	packed, version := releaseArtifact(t, "waypoint-VERSION.tgz")
	archive, _ := releaseArtifact(t, "gowaypoint_VERSION_chart.tar")
	dir := t.TempDir()
	mustRun(t, skopeo, "copy", "--quiet", "--insecure-policy", "oci-archive:"+archive, "dir:"+dir)
	var m ociManifest
	if err := json.Unmarshal(readFile(t, filepath.Join(dir, "manifest.json")), &m); err != nil || len(m.Layers) != 1 {
		t.Fatalf("manifest %+v, %v", m, err)
	}
	if m.Config.MediaType != "application/vnd.cncf.helm.config.v1+json" ||
		m.Layers[0].MediaType != "application/vnd.cncf.helm.chart.content.v1.tar+gzip" {
		t.Errorf("Helm does not know %+v", m)
	}
	if !bytes.Equal(readFile(t, packed), readFile(t, blobPath(dir, m.Layers[0].Digest))) {
		t.Error("the artifact has another chart")
	}
	if chart := mustRun(t, "tar", "-xzOf", packed,
		"waypoint/Chart.yaml"); !strings.Contains(chart, "\nversion: "+version+"\nappVersion: "+version+"\n") {
		t.Errorf("Chart.yaml %s", chart)
	}
}
