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

// TestBlockedStdoutDoesNotBlockWaypoint simulates a hung log agent by filling
// the pipe that is the waypoint's standard output. It verifies that the
// waypoint still starts, applies its configuration, becomes ready, and exits on
// SIGTERM.
func TestBlockedStdoutDoesNotBlockWaypoint(t *testing.T) {
	reader, writer, err := os.Pipe()
	testutil.NoError(t, err)
	defer func() { _, _ = reader.Close(), writer.Close() }()
	fillPipe(t, writer)

	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	proxy := startWaypoint(t, binary, portalloc.ClaimLoopbackNetwork(t), writer)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := proxy.(proxyproc.ProxyWithGracefulShutdown).Terminate(ctx); err != nil {
		t.Errorf("Terminate() failed: %v", err)
	}
}

// fillPipe grows pipe to the largest size that the waypoint may set, and writes
// to it until it is full.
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
