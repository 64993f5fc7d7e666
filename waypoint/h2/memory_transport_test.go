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
	onWrite                           func([]byte) // receives the written bytes
	onClose                           func(string) // receives "closed" or "half-closed"
	supportsBulkIO, supportsHalfClose bool

	mu                      sync.Mutex
	stateChanged            sync.Cond
	rtt                     time.Duration
	unreadInput             []byte
	readErr, writeErr       error
	peerStoppedReading      bool // the peer is not reading
	closed                  bool
	lastReadSize            int // buffer size of the last Read
	bytesRead, bytesWritten int64
	lastWriteSizes          []int // slice sizes of the last WriteBuffers
}

var errFakeTransportBroken = errors.New("the wire is broken")

func newMemoryTransport(onWrite func([]byte), onClose func(string)) *memoryTransport {
	w := &memoryTransport{onWrite: onWrite, onClose: onClose}
	w.stateChanged.L = &w.mu
	return w
}

func (w *memoryTransport) mutateAndWakeWaiters(f func(*memoryTransport)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(w)
	w.stateChanged.Broadcast()
}

func (w *memoryTransport) Read(p []byte) (int, error) { return w.readInput(p, true) }

func (w *memoryTransport) ReadNonBlocking(p []byte) (int, error) { return w.readInput(p, false) }

func (w *memoryTransport) readInput(p []byte, wait bool) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.lastReadSize = len(p); ; w.stateChanged.Wait() {
		switch {
		case w.closed:
			return 0, io.ErrClosedPipe
		case len(w.unreadInput) > 0:
			n := copy(p, w.unreadInput)
			w.unreadInput = w.unreadInput[n:]
			w.bytesRead += int64(n)
			return n, nil
		case w.readErr != nil:
			return 0, w.readErr
		case !wait:
			return 0, ErrWouldBlock
		}
	}
}

func (w *memoryTransport) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ; ; w.stateChanged.Wait() {
		switch {
		case w.closed:
			return 0, io.ErrClosedPipe
		case w.writeErr != nil:
			return 0, w.writeErr
		case !w.peerStoppedReading:
			w.bytesWritten += int64(len(p))
			w.onWrite(p)
			return len(p), nil
		}
	}
}

func (w *memoryTransport) WriteBuffers(bufs [][]byte) (int64, error) {
	w.mutateAndWakeWaiters(func(w *memoryTransport) {
		w.lastWriteSizes = nil
		for _, b := range bufs {
			w.lastWriteSizes = append(w.lastWriteSizes, len(b))
		}
	})
	n, err := w.Write(bytes.Join(bufs, nil))
	return int64(n), err
}

func (w *memoryTransport) SupportsVectoredIO() bool { return w.supportsBulkIO }

func (w *memoryTransport) RoundTripTime() time.Duration {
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
	w.mutateAndWakeWaiters(func(w *memoryTransport) {
		if !w.closed {
			w.closed = true
			w.onClose("closed")
		}
	})
	return nil
}
