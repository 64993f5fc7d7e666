// Package guidetest follows a guide for Go programmers as a reader would.
package guidetest

import (
	"bufio"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var (
	// filePattern matches a code block that follows a file name and a colon.
	filePattern    = regexp.MustCompile("(?s)`([\\w/]+\\.(?:go|yaml|sh))`:\n\n```\\w+\n(.*?)```")
	commandPattern = regexp.MustCompile(`(?m)^((?:go|sh|curl) .*?)(?: +# (.*))?$`)
)

// The servers in the guides listen at printedAddress, and may serve probes at printedProbeAddress.
const (
	printedAddress      = "localhost:8080"
	printedProbeAddress = "localhost:8081"
)

// Follow saves the files of a page in an empty directory next to the checkout
// at root, runs its go, sh and curl commands, and returns the directory.
// The output of a command must contain the comment that follows it. A "go run"
// without a comment is a server, which runs until the test ends.
//
// The commands run as printed, except that free ports replace the ports 8080 and 8081.
func Follow(t *testing.T, root, page string) string {
	t.Helper()
	root, err := filepath.Abs(root)
	testutil.NoError(t, err)
	text, err := os.ReadFile(filepath.Join(root, page))
	testutil.NoError(t, err)
	home := t.TempDir()
	testutil.NoError(t, os.Symlink(root, filepath.Join(home, "gowaypoint")))
	dir := filepath.Join(home, "reader")
	for _, file := range filePattern.FindAllStringSubmatch(string(text), -1) {
		path := filepath.Join(dir, file[1])
		testutil.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		testutil.NoError(t, os.WriteFile(path, []byte(file[2]), 0o600))
	}
	address, checked := testutil.UnusedAddress(t), 0
	probeAddress := testutil.UnusedAddress(t)
	for _, m := range commandPattern.FindAllStringSubmatch(string(text), -1) {
		line := strings.NewReplacer(printedAddress, address, printedProbeAddress, probeAddress).Replace(m[1])
		want := m[2]
		cmd := exec.Command("sh", "-c", line)
		cmd.Dir = dir
		cmd.Env = append(os.Environ(), "TMPDIR="+home)
		if strings.HasPrefix(line, "go run ") && want == "" {
			address = startServer(t, cmd, address)
			continue
		}
		if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
			t.Fatalf("%s: %v, with output:\n%s\nwant success and %q", line, err, out, want)
		}
		if want != "" {
			checked++
		}
	}
	if checked == 0 {
		t.Fatalf("%s has no command with an expected output", page)
	}
	return dir
}

// startServer runs cmd until the test ends, and returns the address on which it
// listens. That is the given one, unless cmd is the demo, which prints its own.
func startServer(t *testing.T, cmd *exec.Cmd, address string) string {
	t.Helper()
	out, err := cmd.StdoutPipe()
	testutil.NoError(t, err)
	cmd.Stderr = cmd.Stdout
	kill := inProcessGroup(cmd) // "go run" does not pass signals on
	testutil.NoError(t, cmd.Start())
	var output strings.Builder
	printed, exited := make(chan string, 1), make(chan struct{})
	go func() {
		defer close(exited)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			output.WriteString(lines.Text() + "\n")
			if _, at, ok := strings.Cut(lines.Text(), "  listen   http://"); ok && len(printed) == 0 {
				printed <- strings.Fields(at)[0]
			}
		}
	}()
	t.Cleanup(func() {
		kill()
		<-exited
		_ = cmd.Wait() // exits because of the signal
	})
	for {
		select {
		case at := <-printed:
			return at
		case <-exited:
			t.Fatalf("%s exited, want a running server:\n%s", cmd, &output)
		case <-time.After(50 * time.Millisecond):
			if conn, err := net.Dial("tcp", address); err == nil {
				_ = conn.Close()
				return address
			}
		}
	}
}
