package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestContainerdImportsImage starts a private containerd and imports the image
// with the command that "kind load image-archive" runs on a node. Docker's
// newer image store is also based on containerd.
func TestContainerdImportsImage(t *testing.T) {
	if os.Getuid() != 0 && os.Getenv("CI") != "true" {
		t.Skip("NOT TRIED: containerd needs root")
	}
	daemon, dir := requireTool(t, "containerd", "containerd"), t.TempDir()
	socket, config := filepath.Join(dir, "socket"), filepath.Join(dir, "config.toml")
	settings := fmt.Sprintf(`version = 2
root = "%[1]s/root"
state = "%[1]s/state"
disabled_plugins = ["io.containerd.grpc.v1.cri"]
[grpc]
  address = "%[2]s"
[ttrpc]
  address = "%[2]s.ttrpc"
`, dir, socket)
	if err := os.WriteFile(config, []byte(settings), 0o600); err != nil {
		t.Fatal(err)
	}
	c := exec.CommandContext(t.Context(), daemon, "--config", config)
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = c.Process.Signal(os.Interrupt)
		_ = c.Wait()
	}()
	ctr := func(args ...string) (string, error) {
		return runInDir(t, dir, nil, append([]string{"ctr", "--address", socket, "--namespace", "k8s.io"}, args...)...)
	}
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		_, err := ctr("version")
		if err == nil {
			break
		}
		if time.Now().After(end) {
			t.Fatal(err)
		}
	}
	archive, version := releaseArtifact(t, "gowaypoint_VERSION_image.tar")
	out, err := ctr("images", "import", "--all-platforms", "--digests", "--snapshotter=native", archive)
	if err != nil {
		t.Fatalf("ctr images import failed: %v\n%v", err, out)
	}
	list, err := ctr("images", "ls", "name==localhost/gowaypoint/waypoint:"+version)
	if err != nil || !strings.Contains(list, "linux/"+strings.Join(linuxArchitectures(releasedTargets(t)), ",linux/")) {
		t.Errorf("ctr images ls = %s, %v, want every released architecture", list, err)
	}
}
