package accesslog

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Standard output is given room if it is a pipe, and is used as it is if not.
func TestStdoutPipeBufferGrows(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = r.Close(), w.Close() }()
	plain, err := os.Create(t.TempDir() + "/log")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = plain.Close() }()
	files := NewFiles(FileOptions{Stdout: w, Stderr: plain})
	defer files.Close()
	for _, path := range []string{"/dev/stdout", "/dev/stderr"} {
		if _, err := files.Open(path); err != nil {
			t.Error(err)
		}
	}
	if got, err := unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0); got != maxPipeSize {
		t.Errorf("the pipe has room for %d bytes (%v)", got, err)
	}
}

// A named pipe that nobody reads cannot be opened, like a file on a network disk that is gone. Whoever asks for it does not wait, and lines come when
// somebody reads.
func TestBlockedOpenBuffersLines(t *testing.T) {
	path := t.TempDir() + "/log"
	if err := unix.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	files := NewFiles(FileOptions{FlushInterval: 10 * time.Millisecond})
	defer files.Close()
	file, err := files.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	file.write([]byte("a line\n"))
	time.Sleep(50 * time.Millisecond) // it waits by then
	r, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = r.Close() }()
	b := make([]byte, 100)
	if n, err := r.Read(b); string(b[:n]) != "a line\n" {
		t.Errorf("%q, %v", b[:n], err)
	}
}
