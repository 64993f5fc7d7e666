package testutil

import (
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// A Buffer collects the output of a logger or a command. It is safe for
// concurrent use. The zero value is an empty buffer.
type Buffer struct {
	mu   sync.Mutex
	text strings.Builder
}

// Write appends p to the buffer. It never fails.
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

// String returns the contents of the buffer.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// Take returns the contents of the buffer and empties it.
func (b *Buffer) Take() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	text := b.text.String()
	b.text.Reset()
	return text
}

// Count returns the number of occurrences of text in the buffer.
func (b *Buffer) Count(text string) int { return strings.Count(b.String(), text) }

// WaitFor waits until the buffer contains text. It has the timeout of
// [Eventually].
func (b *Buffer) WaitFor(t testing.TB, text string) {
	t.Helper()
	Eventually(t, strconv.Quote(text), func() error {
		if output := b.String(); !strings.Contains(output, text) {
			return fmt.Errorf("the output is:\n%s", output)
		}
		return nil
	})
}

// Logger returns a logger that writes lines of text without timestamps to b.
func (b *Buffer) Logger() *slog.Logger {
	omitTime := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Attr{}
		}
		return a
	}
	return slog.New(slog.NewTextHandler(b, &slog.HandlerOptions{ReplaceAttr: omitTime}))
}
