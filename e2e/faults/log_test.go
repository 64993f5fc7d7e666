package faults

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A node's log agent hangs, and the pipe that is the waypoint's standard output is full. The waypoint starts, takes its configuration,
// becomes ready, and ends when it is told to.
func TestBlockedStdoutDoesNotBlockWaypoint(t *testing.T) {
	reader, writer, err := os.Pipe()
	testutil.NoError(t, err)
	defer func() { _, _ = reader.Close(), writer.Close() }()
	fillPipe(t, writer)

	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	proxy := startWaypoint(t, binary, portalloc.Network(t), writer)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := proxy.(proxyproc.Terminator).End(ctx); err != nil {
		t.Errorf("after SIGTERM: %v", err)
	}
}

// fill writes until there is no room, in a pipe that is as large as the waypoint may make it.
func fillPipe(t *testing.T, pipe *os.File) {
	t.Helper()
	c, err := pipe.SyscallConn()
	testutil.NoError(t, err)
	var resized error
	testutil.NoError(t, c.Control(func(fd uintptr) { _, resized = unix.FcntlInt(fd, unix.F_SETPIPE_SZ, 1<<20) }))
	testutil.NoError(t, resized)
	testutil.NoError(t, pipe.SetWriteDeadline(time.Now().Add(time.Second)))
	for err == nil {
		_, err = pipe.WriteString(strings.Repeat("x", 4095) + "\n")
	}
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal(err)
	}
}
