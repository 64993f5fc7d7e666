package sink

import (
	"bytes"
	"os"
	"sync"
	"sync/atomic"
)

// Lines counts the lines written to a pipe. It reads the pipe as a container
// runtime reads the standard output of a process.
type Lines struct {
	r, w     *os.File
	count    atomic.Int64
	readDone chan struct{}

	mu     sync.Mutex
	prefix []byte
}

// maxPrefixBytes is how much of the initial output is kept for error messages.
const maxPrefixBytes = 8 << 10

// NewLines creates a pipe and starts counting the lines written to it.
func NewLines() (*Lines, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	l := &Lines{r: r, w: w, readDone: make(chan struct{})}
	go l.readLoop()
	return l, nil
}

func (l *Lines) readLoop() {
	defer close(l.readDone)
	buf := make([]byte, 64<<10) // the capacity of a pipe
	for {
		n, err := l.r.Read(buf)
		l.count.Add(int64(bytes.Count(buf[:n], []byte("\n"))))
		if room := maxPrefixBytes - len(l.prefix); room > 0 {
			l.mu.Lock()
			l.prefix = append(l.prefix, buf[:min(n, room)]...)
			l.mu.Unlock()
		}
		if err != nil {
			return
		}
	}
}

// File returns the write end of the pipe, to be passed to a process.
func (l *Lines) File() *os.File { return l.w }

// Count returns the number of lines read so far.
func (l *Lines) Count() int64 { return l.count.Load() }

// Prefix returns the first 8 KiB of the output.
func (l *Lines) Prefix() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.prefix)
}

// Close stops reading and closes the pipe. A process that still writes to the
// pipe receives SIGPIPE.
func (l *Lines) Close() {
	_, _ = l.w.Close(), l.r.Close() // unread data does not matter
	<-l.readDone
}
