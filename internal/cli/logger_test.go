package cli

import (
	"bufio"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestLoggingDoesNotBlockOnStalledReader verifies that logging does not block
// when the log's reader stalls, and that the number of dropped lines is logged
// once the reader resumes.
func TestLoggingDoesNotBlockOnStalledReader(t *testing.T) {
	reader, writer, err := os.Pipe()
	testutil.NoError(t, err)
	defer func() { _, _ = reader.Close(), writer.Close() }()
	log, files := newProcessLogger(writer, false, new(slog.LevelVar))

	written := make(chan struct{})
	go func() {
		defer close(written)
		text := strings.Repeat("x", 1000)
		for range 10_000 { // 10 MB, more than pipe and buffer hold
			log.Info(text)
		}
	}()
	select {
	case <-written:
	case <-time.After(30 * time.Second):
		t.Fatal("logging blocked on a stalled reader, want it to return")
	}

	lines := bufio.NewScanner(reader)
	for lines.Scan() {
		if strings.Contains(lines.Text(), "dropped log lines") && strings.Contains(lines.Text(), "file=/dev/stdout") {
			break
		}
	}
	if lines.Err() != nil {
		t.Fatal(lines.Err())
	}

	log.Info("the last one")
	go files.Close()
	for lines.Scan() {
		if strings.Contains(lines.Text(), "the last one") {
			return
		}
	}
	t.Error("the last line logged before shutdown is missing")
}

// TestLogCloseDoesNotBlockOnStalledReader verifies that the process can exit
// even if its log is not being read.
func TestLogCloseDoesNotBlockOnStalledReader(t *testing.T) {
	reader, writer, err := os.Pipe()
	testutil.NoError(t, err)
	log, files := newProcessLogger(writer, false, new(slog.LevelVar))
	for range 10_000 {
		log.Info(strings.Repeat("x", 1000))
	}
	closed := make(chan struct{})
	go func() {
		files.Close()
		close(closed)
	}()
	select {
	case <-closed:
	case <-time.After(30 * time.Second):
		t.Error("Close() blocked on a stalled reader, want it to return")
	}
	_, _ = reader.Close(), writer.Close()
}
