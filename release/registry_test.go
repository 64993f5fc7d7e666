package main

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestPushToRegistry pushes the image and the chart to a private registry,
// with "make image" and with skopeo.
func TestPushToRegistry(t *testing.T) {
	skopeo, registry, dir := requireTool(t, "skopeo", "skopeo"),
		requireTool(t, "docker-registry", "docker-registry"), t.TempDir()
	address := unusedAddress(t)
	config := filepath.Join(dir, "config.yml")
	text := fmt.Sprintf("version: 0.1\nstorage: {filesystem: {rootdirectory: %q}}\nhttp: {addr: %q}\n", dir, address)
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	c := exec.CommandContext(t.Context(), registry, "serve", config)
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = c.Process.Kill()
		_ = c.Wait()
	}()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			_ = conn.Close()
			break
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
	pushed := address + "/lab/waypoint:1"
	mustRun(t, "make", "-C", checkoutRoot(t), "image", "BIN="+t.TempDir(), "PUSH="+pushed)
	mustRun(t, skopeo, "copy", "--insecure-policy", "--src-tls-verify=false", "docker://"+pushed, "dir:"+t.TempDir())

	image := "application/vnd.oci.image.index.v1+json"
	if expectedIndexImageCount(t) == 0 {
		image = "application/vnd.oci.image.layer.v1.tar+gzip"
	}
	for part, want := range map[string]string{
		"gowaypoint_VERSION_image.tar": image,
		"gowaypoint_VERSION_chart.tar": "application/vnd.cncf.helm.chart.content.v1.tar+gzip",
	} {
		archive, version := releaseArtifact(t, part)
		name := "docker://" + address + "/gowaypoint/waypoint:" + version
		mustRun(t, skopeo, "copy", "--insecure-policy", "--dest-tls-verify=false", "--all",
			"oci-archive:"+archive, name)
		if got := mustRun(t, skopeo, "inspect", "--tls-verify=false", "--raw", name); !strings.Contains(got, want) {
			t.Errorf("manifest in the registry = %s, want it to contain %v", got, want)
		}
	}
}

// unusedAddress returns an unused local address. Its port is below the ephemeral
// range, so that the system does not assign it to a concurrent test in the
// meantime.
func unusedAddress(t *testing.T) string {
	t.Helper()
	for range 100 {
		address := fmt.Sprint("127.0.0.1:", 2000+rand.IntN(8000))
		if l, err := net.Listen("tcp", address); err == nil {
			_ = l.Close()
			return address
		}
	}
	t.Fatal("no free port")
	return ""
}
