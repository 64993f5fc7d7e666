package main

import (
	"bytes"
	"compress/gzip"
	"debug/elf"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestMultiArchIndex verifies that two binaries yield one OCI image with two
// platforms, and two images in the Docker manifest.
func TestMultiArchIndex(t *testing.T) {
	out := filepath.Join(t.TempDir(), "image.tar")
	arm64, amd64 := writeELFStub(t, elf.EM_AARCH64, elf.PT_LOAD), writeELFStub(t, elf.EM_X86_64, elf.PT_LOAD)
	err := runImageCommand([]string{"-binary", arm64, "-binary", amd64, "-tag", "a/b:1", "-out", out, "-ca", ""}, "")
	testutil.NoError(t, err)
	files, _ := readTarArchive(t, readFile(t, out))
	top := decodeJSON[ociIndex](t, files["index.json"].data)
	if len(top.Manifests) != 1 || top.Manifests[0].Annotations["io.containerd.image.name"] != "docker.io/a/b:1" {
		t.Fatalf("index.json = %+v, want one entry named docker.io/a/b:1", top)
	}
	images := decodeJSON[ociIndex](t, resolveBlob(t, files, top.Manifests[0], indexMediaType))
	docker := decodeJSON[[]dockerManifest](t, files["manifest.json"].data)
	for i, want := range []struct {
		arch, binary string
	}{{"arm64", arm64}, {"amd64", amd64}} {
		at := images.Manifests[i]
		if *at.Platform != (platform{want.arch, "linux"}) ||
			!slices.Equal(docker[i].RepoTags, []string{"a/b:1", "a/b:1-" + want.arch}) {
			t.Errorf("image = %+v with Docker tags %v, want linux/%v and both tags", at, docker[i].RepoTags, want.arch)
		}
		m := decodeJSON[ociManifest](t, resolveBlob(t, files, at, manifestMediaType))
		c := decodeJSON[imageConfig](t, resolveBlob(t, files, m.Config, configMediaType))
		if c.Architecture != want.arch || !slices.Contains(c.Config.Env,
			"ISTIO_META_ISTIO_PROXY_SHA=gowaypoint:"+sha256Hex(readFile(t, want.binary))) {
			t.Errorf("config = %+v, want architecture %v and its binary's hash", c, want.arch)
		}
	}
	err = runImageCommand([]string{"-binary", amd64, "-binary", amd64, "-tag", "a/b:1", "-out", out, "-ca", ""}, "")
	if err == nil || !strings.Contains(err.Error(), "two binaries were given for "+"linux/amd64") {
		t.Errorf("runImageCommand() = %v, want an error about two binaries for linux/amd64", err)
	}
}

// TestChartArtifact verifies that the OCI artifact contains the packed chart,
// and that the chart has the tag's version. e2e/chart tests the package with
// Helm.
func TestChartArtifact(t *testing.T) {
	dir := t.TempDir()
	out, packed := filepath.Join(dir, "chart.tar"), filepath.Join(dir, "waypoint-9.8.7.tgz")
	err := runImageCommand([]string{"-chart", packed, "-tag", "charts/waypoint:9.8.7", "-out", out}, "")
	testutil.NoError(t, err)
	files, _ := readTarArchive(t, readFile(t, out))
	m := decodeJSON[ociManifest](t,
		resolveBlob(t, files, decodeJSON[ociIndex](t, files["index.json"].data).Manifests[0], manifestMediaType))
	if got := resolveBlob(t, files, m.Layers[0], chartLayerMediaType); !bytes.Equal(got, readFile(t, packed)) {
		t.Error("the layer differs from the packed chart, want identical bytes")
	}
	got := string(resolveBlob(t, files, m.Config, chartConfigMediaType))
	if !strings.Contains(got, `"appVersion":"9.8.7"`) || !strings.Contains(got, `"version":"9.8.7"`) {
		t.Errorf("chart config = %s, want version and appVersion 9.8.7", got)
	}
	zip, err := gzip.NewReader(bytes.NewReader(readFile(t, packed)))
	testutil.NoError(t, err)
	raw, err := io.ReadAll(zip)
	testutil.NoError(t, err)
	content, _ := readTarArchive(t, raw)
	if !strings.Contains(string(content["waypoint/Chart.yaml"].data), "\nversion: 9.8.7\nappVersion: 9.8.7\n") ||
		len(content["waypoint/templates/deployment.yaml"].data) == 0 {
		t.Error("the package lacks version 9.8.7 or the Deployment template")
	}
}
