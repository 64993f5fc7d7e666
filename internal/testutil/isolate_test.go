package testutil

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

func TestIsolateRunsTestInAnotherProcess(t *testing.T) {
	t.Run("a (sub)test", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "pid")
		if !Isolate(t, func(c *exec.Cmd) { c.Env = append(c.Env, "PID_FILE="+file) }) {
			NoError(t, os.WriteFile(os.Getenv("PID_FILE"), []byte(strconv.Itoa(os.Getpid())), 0o600))
			return
		}
		pid, err := os.ReadFile(file)
		NoError(t, err)
		if string(pid) == strconv.Itoa(os.Getpid()) {
			t.Errorf("the test ran in process %s, want a new one", pid)
		}
	})
}

func TestIsolateReportsFailure(t *testing.T) {
	if os.Getenv("FAIL_ISOLATED") != "" {
		if !Isolate(t) {
			t.Error("the planted failure")
		}
		return
	}
	cmd := exec.CommandContext(t.Context(), Must(os.Executable()), "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), "FAIL_ISOLATED=1")
	out, err := cmd.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "the planted failure") {
		t.Errorf("the test binary returned %v, want the planted failure:\n%s", err, out)
	}
}
