package top

import (
	"context"
	"io"
	"os"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestTerminal verifies on a pseudoterminal that a resize redraws the screen,
// that q quits, and that Close restores the settings.
func TestTerminal(t *testing.T) {
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	testutil.NoError(t, err)
	defer func() { _ = user.Close() }()
	fd := int(user.Fd())
	testutil.NoError(t, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	n, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	testutil.NoError(t, err)
	tty, err := os.OpenFile("/dev/pts/"+strconv.Itoa(n), os.O_RDWR|unix.O_NOCTTY, 0)
	testutil.NoError(t, err)
	defer func() { _ = tty.Close() }()
	screen := &testutil.Buffer{}
	go func() { _, _ = io.Copy(screen, user) }()
	before, err := unix.IoctlGetTermios(fd, getTermios)
	testutil.NoError(t, err)

	ctx, quit := context.WithCancel(t.Context())
	terminal := OpenTerminal(tty, tty, 20, quit)
	screen.WaitFor(t, "Press q to quit.")
	testutil.NoError(t, unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Col: 11, Row: 5}))
	testutil.NoError(t, unix.Kill(os.Getpid(), unix.SIGWINCH))
	screen.WaitFor(t, "Collecting…")
	_, err = user.WriteString("q")
	testutil.NoError(t, err)
	<-ctx.Done()
	terminal.Close()

	screen.WaitFor(t, leaveScreen)
	after, err := unix.IoctlGetTermios(fd, getTermios)
	testutil.NoError(t, err)
	if *after != *before {
		t.Errorf("terminal settings = %+v, want %+v", after, before)
	}
}
