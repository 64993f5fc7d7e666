package accesslog

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// FileOptions configure [NewFiles]. The zero value is usable.
type FileOptions struct {
	// Buffer bounds the bytes that wait for one file. Default 4 MiB: some seconds of a busy proxy at 400 bytes a line,
	// and little beside its memory.
	Buffer int
	// FlushInterval is how long a line may wait. Default 1 s: people follow logs with their eyes.
	FlushInterval time.Duration
	// Stdout and Stderr stand for /dev/stdout and /dev/stderr. Default: those of the process, which are used as they are
	// rather than opened anew, since opening /dev/stdout fails when it is a socket.
	Stdout, Stderr io.Writer
}

// closeWait is how long Close waits for whoever reads the files, in all. A log agent that reads at all takes a full buffer in far less,
// and the kubelet does not wait for ever.
const closeTimeout = 2 * time.Second

// Files is the set of log files of a process, one per path, whatever number of configurations write to it. A file stays
// open until Close: configurations come and go, and their lines with them.
type Files struct {
	opts        FileOptions
	onLost      func(path string, lines uint64) // see OnLost
	mu          sync.Mutex
	byPath      map[string]*File
	closed      bool
	dropped     atomic.Uint64
	writeErrors atomic.Uint64
}

// NewFiles returns an empty set.
func NewFiles(o FileOptions) *Files {
	if o.Buffer <= 0 {
		o.Buffer = 4 << 20
	}
	if o.FlushInterval <= 0 {
		o.FlushInterval = time.Second
	}
	if o.Stdout == nil {
		o.Stdout = os.Stdout
	}
	if o.Stderr == nil {
		o.Stderr = os.Stderr
	}
	return &Files{opts: o, byPath: map[string]*File{}}
}

// OnLost has tell called when a file takes lines again after some were lost, because nobody read it, or not fast enough: with the file's
// path, and how many. It must not wait. Call it before Open. Without it nobody is told; Dropped counts them all the same.
func (f *Files) OnLost(fn func(path string, lines uint64)) { f.onLost = fn }

// Dropped counts the lines that were lost because a file's buffer was full.
func (f *Files) Dropped() uint64 { return f.dropped.Load() }

// WriteErrors counts the writes that failed.
func (f *Files) WriteErrors() uint64 { return f.writeErrors.Load() }

// openWait is how long Open waits for a disk to say whether there is such a file. A network disk that is gone, or a named pipe that nobody reads, says
// nothing for as long as that lasts.
const openTimeout = time.Second

// Open returns the file of that path, opened for appending at the first call. Who has a file already never waits for a disk on which
// another one is opened. Where the disk does not answer, lines wait in the file's buffer until it does.
func (f *Files) Open(path string) (*File, error) {
	if file, err := f.lookup(path); file != nil || err != nil {
		return file, err
	}
	file := &File{
		owner: f, path: path, wake: make(chan struct{}, 1), quit: make(chan struct{}), done: make(chan struct{}),
	}
	opened := make(chan error, 1)
	go func() { opened <- file.reopen() }()
	select {
	case err := <-opened:
		if err != nil {
			return nil, err
		}
	case <-time.After(openTimeout):
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if first := f.byPath[path]; first != nil || f.closed {
		go file.closeOSFile() // which waits for the disk, if it does not answer
		if first != nil {
			return first, nil
		}
		return nil, closedError(path)
	}
	f.byPath[path] = file
	go file.flushLoop()
	return file, nil
}

func (f *Files) lookup(path string) (*File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, closedError(path)
	}
	return f.byPath[path], nil
}

func closedError(path string) error { return fmt.Errorf("%s: log files are closed", path) }

// Stdout returns a writer to /dev/stdout for whoever has whole lines to write, one in each Write. It never waits: a line that
// there is no room for is dropped and counted. The file is opened at the first line.
func (f *Files) Stdout() io.Writer { return stdoutWriter{f, false} }

// Log returns a writer like Stdout for the process's own log, which people read while something happens: each line is written at once.
func (f *Files) Log() io.Writer { return stdoutWriter{f, true} }

type stdoutWriter struct {
	files            *Files
	flushImmediately bool
}

func (s stdoutWriter) Write(line []byte) (int, error) {
	file, err := s.files.Open("/dev/stdout")
	if err != nil {
		return 0, err
	}
	file.write(line)
	if s.flushImmediately {
		file.requestFlush()
	}
	return len(line), nil
}

// Reopen opens every file anew, after logrotate has moved it away (admin POST /reopen_logs). One that cannot be opened stays as it is.
func (f *Files) Reopen() error {
	f.mu.Lock()
	files := slices.Collect(maps.Values(f.byPath))
	f.mu.Unlock()
	var failed []error
	for _, file := range files {
		if !file.isStdStream() { // nobody moves those
			failed = append(failed, file.reopen())
		}
	}
	return errors.Join(failed...)
}

// Close writes what is buffered and closes the files. It waits for two seconds at most: what nobody reads until then is lost. Lines
// that come later are dropped and counted.
func (f *Files) Close() {
	f.mu.Lock()
	f.closed = true
	files := f.byPath
	f.byPath = map[string]*File{}
	f.mu.Unlock()
	for _, file := range files {
		close(file.quit)
	}
	timeout := time.After(closeTimeout)
	for _, file := range files {
		select {
		case <-file.done:
		case <-timeout:
			return
		}
	}
}

// File is one log file.
type File struct {
	owner *Files
	path  string

	mu        sync.Mutex
	buf       []byte // what waits
	lostLines uint64 // lines for which there was no room, since that was last told
	closed    bool

	outMu  sync.Mutex // held while writing; never together with mu
	out    io.Writer
	osFile *os.File // to be closed; nil for stdout and stderr

	wake       chan struct{}
	quit, done chan struct{}
}

// writeAt is how many bytes are written without waiting for the interval. To wake the reader of a pipe costs as much as copying 32 KiB.
// Larger pieces gain little, and drive the requests' memory out of the processor's cache.
const flushThreshold = 64 << 10

// write takes a line over. It copies and returns.
func (f *File) write(line []byte) {
	f.mu.Lock()
	if f.closed || len(f.buf)+len(line) > f.owner.opts.Buffer {
		f.lostLines++
		f.mu.Unlock()
		f.owner.dropped.Add(1)
		return
	}
	f.buf = append(f.buf, line...)
	shouldFlush := len(f.buf) > f.owner.opts.Buffer/2 || len(f.buf) > flushThreshold
	f.mu.Unlock()
	if shouldFlush {
		f.requestFlush()
	}
}

func (f *File) requestFlush() {
	select {
	case f.wake <- struct{}{}:
	default: // it is awake
	}
}

// run is the file's own goroutine: the only one that waits for the disk.
func (f *File) flushLoop() {
	defer close(f.done)
	tick := time.NewTicker(f.owner.opts.FlushInterval)
	defer tick.Stop()
	var spare []byte
	for {
		select {
		case <-tick.C:
		case <-f.wake:
		case <-f.quit:
			f.mu.Lock()
			f.closed = true
			f.mu.Unlock()
			f.flush(spare)
			f.closeOSFile()
			return
		}
		spare = f.flush(spare)
		f.reportLost()
	}
}

func (f *File) closeOSFile() {
	f.outMu.Lock()
	defer f.outMu.Unlock()
	if f.osFile != nil {
		_ = f.osFile.Close() // all is written; there is nobody to tell
	}
}

// tellLost says what was lost before the last flush, now that there is room again.
func (f *File) reportLost() {
	f.mu.Lock()
	lost := f.lostLines
	f.lostLines = 0
	f.mu.Unlock()
	if lost > 0 && f.owner.onLost != nil {
		f.owner.onLost(f.path, lost)
	}
}

// isStandard tells whether the file is standard output or error, which are used as they are.
func (f *File) isStdStream() bool { return f.path == "/dev/stdout" || f.path == "/dev/stderr" }

// flush swaps the buffers and writes the full one. It returns a buffer to be used next time.
func (f *File) flush(spare []byte) []byte {
	f.mu.Lock()
	full := f.buf
	f.buf = spare[:0]
	f.mu.Unlock()
	if len(full) > 0 {
		if !f.writeOut(full) {
			f.owner.writeErrors.Add(1) // a full disk: the lines are lost, the proxy goes on
		}
	}
	if cap(full) > 1<<20 {
		return nil // after a burst, give the memory back
	}
	return full
}

// writeOut waits for the disk, also while the file is being opened.
func (f *File) writeOut(lines []byte) bool {
	f.outMu.Lock()
	defer f.outMu.Unlock()
	if f.out == nil {
		return false // it could not be opened, which was known too late to say so
	}
	_, err := f.out.Write(lines)
	return err == nil
}

func (f *File) reopen() error {
	f.outMu.Lock()
	defer f.outMu.Unlock()
	switch f.path {
	case "/dev/stdout":
		f.out = f.owner.opts.Stdout
		growPipeBuffer(f.out)
		return nil
	case "/dev/stderr":
		f.out = f.owner.opts.Stderr
		growPipeBuffer(f.out)
		return nil
	}
	file, err := os.OpenFile(f.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	if f.osFile != nil {
		_ = f.osFile.Close() // the old one has been moved away
	}
	f.osFile, f.out = file, file
	return nil
}
