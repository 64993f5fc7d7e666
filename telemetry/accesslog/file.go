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

// FileOptions configures [NewFiles]. The zero value selects the defaults.
type FileOptions struct {
	// Buffer is the maximum number of bytes buffered for one file. The default
	// is 4 MiB, which holds several seconds of a busy proxy's log at 400 bytes
	// per line and is small compared with the proxy's memory.
	Buffer int
	// FlushInterval is the maximum time that a line stays in the buffer. The
	// default is 1 second, because operators follow logs live.
	FlushInterval time.Duration
	// Stdout and Stderr receive the lines for /dev/stdout and /dev/stderr. They
	// default to os.Stdout and os.Stderr. The paths are not opened, because
	// opening /dev/stdout fails if it is a socket.
	Stdout, Stderr io.Writer
}

// closeTimeout is the total time that [Files.Close] waits for the buffers to be
// written. A working log agent reads a full buffer much faster, and the
// kubelet's grace period is limited.
const closeTimeout = 2 * time.Second

// Files is the set of log files that a process writes to. It holds one [File]
// per path, which all access loggers with that path share. A file stays open
// until [Files.Close], even if no configuration uses it any longer.
type Files struct {
	opts             FileOptions
	onLinesDropped   func(path string, lines uint64) // see OnLost
	mu               sync.Mutex
	filesByPath      map[string]*File
	closed           bool
	droppedLineCount atomic.Uint64
	writeErrors      atomic.Uint64
}

// NewFiles returns an empty set of log files.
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
	return &Files{opts: o, filesByPath: map[string]*File{}}
}

// OnLost registers fn to be called when a file accepts writes again after lines
// were dropped because its reader was absent or too slow. fn receives the
// file's path and the number of dropped lines, and must not block.
//
// OnLost must be called before [Files.Open]. Without a callback, drops are not
// reported, but [Files.Dropped] still counts them.
func (f *Files) OnLost(fn func(path string, lines uint64)) { f.onLinesDropped = fn }

// Dropped returns the number of lines that were dropped because a file's buffer
// was full or the file was closed.
func (f *Files) Dropped() uint64 { return f.droppedLineCount.Load() }

// WriteErrors returns the number of failed writes to log files.
func (f *Files) WriteErrors() uint64 { return f.writeErrors.Load() }

// openTimeout is how long [Files.Open] waits for a file to open. Opening blocks
// indefinitely on an unreachable network disk or on a named pipe without a
// reader.
const openTimeout = time.Second

// Open returns the file with the given path, and opens it for appending on the
// first call. A call for a file that is already open never waits for another
// file to be opened.
//
// If opening takes longer than one second, Open returns the file anyway, and
// lines are buffered until the file is open. Open returns an error if the file
// cannot be opened or f is closed.
func (f *Files) Open(path string) (*File, error) {
	if file, err := f.lookup(path); file != nil || err != nil {
		return file, err
	}
	file := &File{
		owner:          f,
		path:           path,
		flushRequested: make(chan struct{}, 1),
		quit:           make(chan struct{}),
		done:           make(chan struct{}),
		openedAt:       time.Now(),
		flushTimer:     time.NewTimer(f.opts.FlushInterval),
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
	if first := f.filesByPath[path]; first != nil || f.closed {
		go file.closeOSFile() // may block on an unresponsive disk
		if first != nil {
			return first, nil
		}
		return nil, newLogFilesClosedError(path)
	}
	f.filesByPath[path] = file
	go file.flushLoop()
	return file, nil
}

func (f *Files) lookup(path string) (*File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, newLogFilesClosedError(path)
	}
	return f.filesByPath[path], nil
}

func newLogFilesClosedError(path string) error { return fmt.Errorf("%s: log files are closed", path) }

// Stdout returns a buffered writer for /dev/stdout. Each Write must contain
// exactly one complete line. Writes never block; a line that does not fit in
// the buffer is dropped and counted. The file is opened on the first write.
func (f *Files) Stdout() io.Writer { return stdoutWriter{f, false} }

// Log returns a non-blocking writer for /dev/stdout that triggers a flush after
// each line. It is meant for the process's own log, which operators read during
// an incident. As with [Files.Stdout], each Write must contain one complete
// line.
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

// Reopen reopens every file by its path, for use after logrotate has moved the
// files (admin endpoint POST /reopen_logs). A file that cannot be reopened
// keeps its old descriptor, and its error is included in the result.
func (f *Files) Reopen() error {
	f.mu.Lock()
	files := slices.Collect(maps.Values(f.filesByPath))
	f.mu.Unlock()
	var failed []error
	for _, file := range files {
		if !file.isStdStream() { // stdout and stderr are never rotated
			failed = append(failed, file.reopen())
		}
	}
	return errors.Join(failed...)
}

// Close flushes and closes all files. It waits at most two seconds, and lines
// that have not been written by then are lost. Lines that are logged after
// Close are dropped and counted.
func (f *Files) Close() {
	f.mu.Lock()
	f.closed = true
	files := f.filesByPath
	f.filesByPath = map[string]*File{}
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

// A File is one buffered log file, obtained from [Files.Open].
type File struct {
	owner *Files
	path  string

	mu              sync.Mutex
	buf             []byte // lines waiting to be written
	unreportedDrops uint64
	closed          bool
	flushTimerSet   bool // since the last flush

	openedAt   time.Time
	flushTimer *time.Timer

	outMu  sync.Mutex // held while writing; never held with mu
	out    io.Writer
	osFile *os.File // nil for stdout and stderr

	flushRequested chan struct{}
	quit, done     chan struct{}
}

// flushThreshold is the number of buffered bytes above which a file is flushed
// without waiting for the flush interval. Waking the reader of a pipe costs as
// much as copying 32 KiB. Larger chunks gain little and evict request data from
// the CPU cache.
const flushThreshold = 64 << 10

// write copies line into the file's buffer without blocking. It drops and
// counts the line if the buffer is full or the file is closed.
func (f *File) write(line []byte) {
	f.mu.Lock()
	if !f.flushTimerSet {
		// Flush at multiples of the interval, as a ticker would. A ticker would
		// also wake an idle process.
		interval := f.owner.opts.FlushInterval
		f.flushTimer.Reset(interval - time.Since(f.openedAt)%interval)
		f.flushTimerSet = true
	}
	if f.closed || len(f.buf)+len(line) > f.owner.opts.Buffer {
		f.unreportedDrops++
		f.mu.Unlock()
		f.owner.droppedLineCount.Add(1)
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
	case f.flushRequested <- struct{}{}:
	default: // a flush is already requested
	}
}

// flushLoop flushes the file's buffer when flushTimer fires and on request,
// until the file is closed. It runs in the file's own goroutine, the only one
// that blocks on writes to the disk.
func (f *File) flushLoop() {
	defer close(f.done)
	defer f.flushTimer.Stop()
	var spare []byte
	for {
		select {
		case <-f.flushTimer.C:
		case <-f.flushRequested:
		case <-f.quit:
			f.mu.Lock()
			f.closed = true
			f.mu.Unlock()
			f.flush(spare)
			f.closeOSFile()
			return
		}
		spare = f.flush(spare)
		f.reportDroppedLines()
	}
}

func (f *File) closeOSFile() {
	f.outMu.Lock()
	defer f.outMu.Unlock()
	if f.osFile != nil {
		// Everything has been written, and there is no caller to return an
		// error to.
		_ = f.osFile.Close()
	}
}

// reportDroppedLines passes the number of lines dropped since the last report
// to the [Files.OnLost] callback. It is called after a flush, when the buffer
// has space again.
func (f *File) reportDroppedLines() {
	f.mu.Lock()
	lost := f.unreportedDrops
	f.unreportedDrops = 0
	f.mu.Unlock()
	if lost > 0 && f.owner.onLinesDropped != nil {
		f.owner.onLinesDropped(f.path, lost)
	}
}

// isStdStream reports whether f is standard output or standard error. Those
// streams are used directly instead of being opened by path.
func (f *File) isStdStream() bool { return f.path == "/dev/stdout" || f.path == "/dev/stderr" }

// flush writes the buffered log lines to the file. It uses two alternating
// buffers, so that logging can continue during the write. spare becomes the
// buffer for new lines. The buffer that was just written is returned, and
// should be passed as spare to the next call.
func (f *File) flush(spare []byte) []byte {
	f.mu.Lock()
	full := f.buf
	f.buf = spare[:0]
	f.flushTimerSet = false
	f.mu.Unlock()
	if len(full) > 0 {
		if !f.writeToUnderlyingFile(full) {
			// The disk may be full. The lines are lost, but the proxy keeps
			// running.
			f.owner.writeErrors.Add(1)
		}
	}
	if cap(full) > 1<<20 {
		return nil // release the memory after a burst
	}
	return full
}

// writeToUnderlyingFile writes lines to the underlying file and reports whether
// it succeeded. It blocks during the write, and also while the file is still
// being opened.
func (f *File) writeToUnderlyingFile(lines []byte) bool {
	f.outMu.Lock()
	defer f.outMu.Unlock()
	if f.out == nil {
		// Opening the file failed after Open had already returned.
		return false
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
		_ = f.osFile.Close() // the old file has been rotated away
	}
	f.osFile = file
	f.out = file
	return nil
}
