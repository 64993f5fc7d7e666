package testutil

import (
	"bytes"
	"flag"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"
)

// isolatedEnv is the environment variable that names the test for which
// [Isolate] started the process.
const isolatedEnv = "GOWAYPOINT_ISOLATED_TEST"

// Isolate runs the calling test in a process of its own, and returns true when
// that process has ended. In the new process, it returns false. A test that
// inspects the heap or the goroutines needs this, because other tests leave
// both behind:
//
//	if testutil.Isolate(t) {
//		return
//	}
//
// The functions in configure can edit the command before it starts.
func Isolate(t *testing.T, configure ...func(*exec.Cmd)) bool {
	t.Helper()
	if os.Getenv(isolatedEnv) == t.Name() {
		return false
	}
	binary, err := os.Executable()
	NoError(t, err)
	cmd := exec.CommandContext(t.Context(), binary,
		"-test.run="+runPattern(t.Name(), flag.Lookup("test.run").Value.String()),
		"-test.short="+strconv.FormatBool(testing.Short()),
		"-test.timeout="+flag.Lookup("test.timeout").Value.String(),
		"-test.v="+strconv.FormatBool(testing.Verbose()))
	cmd.Env = append(os.Environ(), isolatedEnv+"="+t.Name())
	for _, edit := range configure {
		edit(cmd)
	}
	out, err := cmd.CombinedOutput()
	if err != nil || bytes.Contains(out, []byte("no tests to run")) {
		t.Errorf("the test failed in its own process: %v\n%s", err, out)
	} else {
		t.Logf("%s", out)
	}
	return true
}

// IsIsolated reports whether [Isolate] started this process.
func IsIsolated() bool { return os.Getenv(isolatedEnv) != "" }

// runPattern returns a value for -test.run that selects the named test, and
// those of its subtests that the pattern selected selects.
func runPattern(name, selected string) string {
	levels := strings.Split(name, "/")
	for i, level := range levels {
		levels[i] = "^" + regexp.QuoteMeta(level) + "$"
	}
	if given := strings.Split(selected, "/"); len(given) > len(levels) && !strings.Contains(selected, "|") {
		levels = append(levels, given[len(levels):]...)
	}
	return strings.Join(levels, "/")
}

// LiveHeap collects garbage and returns the size of the heap in bytes. The result
// includes the memory of concurrent tests, unless the caller uses [Isolate].
func LiveHeap() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
