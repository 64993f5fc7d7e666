package top

import (
	"context"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
)

// These are the escape sequences that a [Terminal] uses.
const (
	enterScreen = "\x1b[?1049h\x1b[?25l" // switch to the alternate screen and hide the cursor
	leaveScreen = "\x1b[?25h\x1b[?1049l"
	cursorHome  = "\x1b[H"
	eraseLine   = "\x1b[2K"
	eraseBelow  = "\x1b[J"
)

// A Terminal shows statistics on the whole screen, and redraws them when the
// window is resized. Its methods are safe for concurrent use.
type Terminal struct {
	out          *os.File
	maxRows      int
	signals      chan os.Signal
	restoreInput func()

	mu     sync.Mutex
	stats  *IntervalStats // nil during the first interval
	closed bool
}

// OpenTerminal takes over the terminal out, and reads keys from in. It calls
// quit when the user presses q or Ctrl-C. The caller must call
// [Terminal.Close].
func OpenTerminal(in, out *os.File, maxRows int, quit context.CancelFunc) *Terminal {
	t := &Terminal{out: out, maxRows: maxRows, signals: make(chan os.Signal, 4), restoreInput: func() {}}
	notifyOnResizeAndHangup(t.signals)
	go func() {
		for s := range t.signals {
			if isResize(s) {
				t.draw()
			} else {
				quit()
			}
		}
	}()
	if restore, ok := readSingleKeys(in); ok {
		t.restoreInput = restore
		go quitOnKey(in, quit)
	}
	t.write(enterScreen)
	t.draw()
	return t
}

func quitOnKey(in io.Reader, quit func()) {
	const quitKeys = "qQ\x03\x1c" // with Ctrl-C and Ctrl-\
	keys := make([]byte, 64)
	for {
		n, err := in.Read(keys)
		if err != nil {
			return
		}
		if strings.ContainsAny(string(keys[:n]), quitKeys) {
			quit()
			return
		}
	}
}

// Show replaces the screen's content with s.
func (t *Terminal) Show(s *IntervalStats) {
	t.mu.Lock()
	t.stats = s
	t.mu.Unlock()
	t.draw()
}

func (t *Terminal) draw() {
	t.mu.Lock()
	defer t.mu.Unlock()
	columns, height, ok := TerminalSize(t.out)
	if t.closed || !ok {
		return
	}
	lines := []string{truncate("Collecting the first interval. Press q to quit.", columns)}
	if t.stats != nil {
		lines = t.stats.Screen(columns, height, t.maxRows)
	}
	// A newline after the last line of a full screen would scroll it.
	text := cursorHome + eraseLine + strings.Join(lines, "\r\n"+eraseLine)
	if len(lines) < height {
		text += "\r\n" + eraseBelow
	}
	t.write(text)
}

func (t *Terminal) write(text string) {
	_, _ = t.out.WriteString(text) // a lost terminal also sends SIGHUP
}

// Close restores the terminal's previous content and settings.
func (t *Terminal) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	t.write(leaveScreen)
	t.restoreInput()
	signal.Stop(t.signals)
	close(t.signals)
}

// These are the dimensions of a terminal that does not report its size.
const defaultColumns, defaultHeight = 80, 24
