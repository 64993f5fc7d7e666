//go:build !linux && !darwin

package top

import "os"

// TerminalSize returns the default size. It returns false if f is not a
// terminal.
func TerminalSize(f *os.File) (columns, height int, ok bool) {
	info, err := f.Stat()
	return defaultColumns, defaultHeight, err == nil && info.Mode()&os.ModeCharDevice != 0
}

// On this platform, Ctrl-C is the only way to quit.
func readSingleKeys(*os.File) (restore func(), ok bool) { return nil, false }

func notifyOnResizeAndHangup(chan<- os.Signal) {}

func isResize(os.Signal) bool { return false }
