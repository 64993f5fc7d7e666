package accesslog

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestStdoutPipeBufferGrows verifies that a standard stream's buffer is
// enlarged if the stream is a pipe, and that a regular file works unchanged.
func TestStdoutPipeBufferGrows(t *testing.T) {
	r, w, err := os.Pipe()
	testutil.NoError(t, err)
	defer func() { _, _ = r.Close(), w.Close() }()
	plain, err := os.Create(t.TempDir() + "/log")
	testutil.NoError(t, err)
	defer func() { _ = plain.Close() }()
	files := NewFiles(FileOptions{Stdout: w, Stderr: plain})
	defer files.Close()
	for _, path := range []string{"/dev/stdout", "/dev/stderr"} {
		if _, err := files.Open(path); err != nil {
			t.Error(err)
		}
	}
	testutil.Eventually(t, "the pipe to grow", func() error {
		if got, err := unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0); got != maxPipeSize {
			return errors.Join(err, fmt.Errorf("pipe size = %d, want %d", got, maxPipeSize))
		}
		return nil
	})
}

// TestBlockedOpenBuffersLines verifies that Open does not hang on a file that
// cannot be opened yet, and that buffered lines are written once it can. A
// named pipe without a reader simulates an unreachable network disk.
func TestBlockedOpenBuffersLines(t *testing.T) {
	path := t.TempDir() + "/log"
	testutil.NoError(t, unix.Mkfifo(path, 0o600))
	files := NewFiles(FileOptions{FlushInterval: 10 * time.Millisecond})
	defer files.Close()
	file, err := files.Open(path)
	testutil.NoError(t, err)
	file.write([]byte("a line\n"))
	time.Sleep(50 * time.Millisecond) // let the flush block
	r, err := os.Open(path)
	testutil.NoError(t, err)
	defer func() { _ = r.Close() }()
	b := make([]byte, 100)
	if n, err := r.Read(b); string(b[:n]) != "a line\n" {
		t.Errorf("Read() = %q, %v, want \"a line\n\"", b[:n], err)
	}
}
