package sink

import (
	"bytes"
	"os"
	"sync"
	"sync/atomic"
)

// LineCounter counts the lines written to a pipe. It reads the pipe as a
// container runtime reads the standard output of a process.
type LineCounter struct {
	pipeReader, pipeWriter *os.File
	count                  atomic.Int64
	readDone               chan struct{}

	mu            sync.Mutex
	initialOutput []byte
}

// maxInitialOutputBytes is how much of the initial output is kept for error
// messages.
const maxInitialOutputBytes = 8 << 10

// NewLineCounter creates a pipe and starts counting the lines written to it.
func NewLineCounter() (*LineCounter, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	l := &LineCounter{pipeReader: r, pipeWriter: w, readDone: make(chan struct{})}
	go l.readLoop()
	return l, nil
}

func (l *LineCounter) readLoop() {
	defer close(l.readDone)
	buf := make([]byte, 64<<10) // the capacity of a pipe
	for {
		n, err := l.pipeReader.Read(buf)
		l.count.Add(int64(bytes.Count(buf[:n], []byte("\n"))))
		if room := maxInitialOutputBytes - len(l.initialOutput); room > 0 {
			l.mu.Lock()
			l.initialOutput = append(l.initialOutput, buf[:min(n, room)]...)
			l.mu.Unlock()
		}
		if err != nil {
			return
		}
	}
}

// PipeWriter returns the write end of the pipe, to be passed to a process.
func (l *LineCounter) PipeWriter() *os.File { return l.pipeWriter }

// Count returns the number of lines read so far.
func (l *LineCounter) Count() int64 { return l.count.Load() }

// FirstBytesReceived returns the first 8 KiB of the output.
func (l *LineCounter) FirstBytesReceived() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.initialOutput)
}

// Close stops reading and closes the pipe. A process that still writes to the
// pipe receives SIGPIPE.
func (l *LineCounter) Close() {
	_, _ = l.pipeWriter.Close(), l.pipeReader.Close() // unread data does not matter
	<-l.readDone
}
