package h2

import (
	"bytes"
	"errors"
	"io"
	"sync"
	"time"
)

// A memoryTransport is the in-memory transport of the connection that a test
// script drives.
type memoryTransport struct {
	onWrite                         func([]byte) // receives the written bytes
	onClose                         func(string) // receives "closed" or "half-closed"
	supportsBulk, supportsHalfClose bool

	mu                      sync.Mutex
	changed                 sync.Cond
	rtt                     time.Duration
	in                      []byte
	readErr, writeErr       error
	stalled                 bool // the peer is not reading
	closed                  bool
	lastReadSize            int // buffer size of the last Read
	bytesRead, bytesWritten int64
	lastWriteSizes          []int // slice sizes of the last WriteBuffers
}

var errWireBroken = errors.New("the wire is broken")

func newMemoryTransport(onWrite func([]byte), onClose func(string)) *memoryTransport {
	w := &memoryTransport{onWrite: onWrite, onClose: onClose}
	w.changed.L = &w.mu
	return w
}

func (w *memoryTransport) update(f func(*memoryTransport)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w)
	w.changed.Broadcast()
}

func (w *memoryTransport) Read(p []byte) (int, error) { return w.readInput(p, true) }

func (w *memoryTransport) ReadReady(p []byte) (int, error) { return w.readInput(p, false) }

func (w *memoryTransport) readInput(p []byte, wait bool) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.lastReadSize = len(p); ; w.changed.Wait() {
		switch {
		case w.closed:
			return 0, io.ErrClosedPipe
		case len(w.in) > 0:
			n := copy(p, w.in)
			w.in = w.in[n:]
			w.bytesRead += int64(n)
			return n, nil
		case w.readErr != nil:
			return 0, w.readErr
		case !wait:
			return 0, ErrNotReady
		}
	}
}

func (w *memoryTransport) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; ; w.changed.Wait() {
		switch {
		case w.closed:
			return 0, io.ErrClosedPipe
		case w.writeErr != nil:
			return 0, w.writeErr
		case !w.stalled:
			w.bytesWritten += int64(len(p))
			w.onWrite(p)
			return len(p), nil
		}
	}
}

func (w *memoryTransport) WriteBuffers(bufs [][]byte) (int64, error) {
	w.update(func(w *memoryTransport) {
		w.lastWriteSizes = nil
		for _, b := range bufs {
			w.lastWriteSizes = append(w.lastWriteSizes, len(b))
		}
	})
	n, err := w.Write(bytes.Join(bufs, nil))
	return int64(n), err
}

func (w *memoryTransport) SupportsBulk() bool { return w.supportsBulk }

func (w *memoryTransport) RoundTrip() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rtt
}

func (w *memoryTransport) CloseWrite() error {
	if !w.supportsHalfClose {
		return errors.ErrUnsupported
	}
	w.onClose("half-closed")
	return nil
}

func (w *memoryTransport) Close() error {
	w.update(func(w *memoryTransport) {
		if !w.closed {
			w.closed = true
			w.onClose("closed")
		}
	})
	return nil
}
