package sink

import (
	"bytes"
	"os"
	"sync"
	"sync/atomic"
)

// Lines reads a pipe, as a container's runtime reads the standard output of its process, and counts the lines.
type Lines struct {
	r, w     *os.File
	count    atomic.Int64
	readDone chan struct{}

	mu     sync.Mutex
	prefix []byte
}

// kept is how much of the beginning is kept, for errors.
const maxPrefixBytes = 8 << 10

// NewLines makes a pipe.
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
	buf := make([]byte, 64<<10) // a pipe holds no more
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

// File is the end that a process gets.
func (l *Lines) File() *os.File { return l.w }

// Count is the number of lines so far.
func (l *Lines) Count() int64 { return l.count.Load() }

// Head is how it began.
func (l *Lines) Prefix() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.prefix)
}

// Close ends the reading. Who still has File gets SIGPIPE.
func (l *Lines) Close() {
	_, _ = l.w.Close(), l.r.Close() // nothing is lost that counts
	<-l.readDone
}
