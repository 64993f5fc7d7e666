//go:build linux || darwin

package top

import (
	"cmp"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"
)

// TerminalSize returns the size of f. It returns false if f is not a terminal.
func TerminalSize(f *os.File) (columns, height int, ok bool) {
	size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	if err != nil {
		return 0, 0, false
	}
	return cmp.Or(int(size.Col), defaultColumns), cmp.Or(int(size.Row), defaultHeight), true
}

// readSingleKeys makes the terminal in deliver each key at once, without echo.
// Keys such as Ctrl-Z no longer send signals, which would leave the terminal in
// that state. It returns false if in is not a terminal.
func readSingleKeys(in *os.File) (restore func(), ok bool) {
	fd := int(in.Fd())
	previous, err := unix.IoctlGetTermios(fd, getTermios)
	if err != nil {
		return nil, false
	}
	mode := *previous
	mode.Lflag &^= unix.ICANON | unix.ECHO | unix.ISIG
	mode.Cc[unix.VMIN] = 1
	mode.Cc[unix.VTIME] = 0
	if unix.IoctlSetTermios(fd, setTermios, &mode) != nil {
		return nil, false
	}
	return func() {
		_ = unix.IoctlSetTermios(fd, setTermios, previous) // fails only if the terminal is gone
	}, true
}

func notifyOnResizeAndHangup(c chan<- os.Signal) {
	signal.Notify(c, unix.SIGWINCH, unix.SIGHUP, unix.SIGQUIT)
}

func isResize(s os.Signal) bool { return s == unix.SIGWINCH }
