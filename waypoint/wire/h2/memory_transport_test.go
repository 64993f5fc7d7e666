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
	mt := &memoryTransport{onWrite: onWrite, onClose: onClose}
	mt.stateChanged.L = &mt.mu
	return mt
}

func (mt *memoryTransport) mutateAndWakeWaiters(f func(*memoryTransport)) {
	mt.mu.Lock()
	defer mt.mu.Unlock()
	f(mt)
	mt.stateChanged.Broadcast()
}

func (mt *memoryTransport) Read(p []byte) (int, error) { return mt.readInput(p, true) }

func (mt *memoryTransport) ReadNonBlocking(p []byte) (int, error) { return mt.readInput(p, false) }

func (mt *memoryTransport) readInput(p []byte, wait bool) (int, error) {
	mt.mu.Lock()
	defer mt.mu.Unlock()
	for mt.lastReadSize = len(p); ; mt.stateChanged.Wait() {
		switch {
		case mt.closed:
			return 0, io.ErrClosedPipe
		case len(mt.unreadInput) > 0:
			n := copy(p, mt.unreadInput)
			mt.unreadInput = mt.unreadInput[n:]
			mt.bytesRead += int64(n)
			return n, nil
		case mt.readErr != nil:
			return 0, mt.readErr
		case !wait:
			return 0, ErrWouldBlock
		}
	}
}

func (mt *memoryTransport) Write(p []byte) (int, error) {
	mt.mu.Lock()
	defer mt.mu.Unlock()
	for ; ; mt.stateChanged.Wait() {
		switch {
		case mt.closed:
			return 0, io.ErrClosedPipe
		case mt.writeErr != nil:
			return 0, mt.writeErr
		case !mt.peerStoppedReading:
			mt.bytesWritten += int64(len(p))
			mt.onWrite(p)
			return len(p), nil
		}
	}
}

func (mt *memoryTransport) WriteBuffers(bufs [][]byte) (int64, error) {
	mt.mutateAndWakeWaiters(func(w *memoryTransport) {
		w.lastWriteSizes = nil
		for _, b := range bufs {
			w.lastWriteSizes = append(w.lastWriteSizes, len(b))
		}
	})
	n, err := mt.Write(bytes.Join(bufs, nil))
	return int64(n), err
}

func (mt *memoryTransport) SupportsVectoredIO() bool { return mt.supportsBulkIO }

func (mt *memoryTransport) RoundTripTime() time.Duration {
	mt.mu.Lock()
	defer mt.mu.Unlock()
	return mt.rtt
}

func (mt *memoryTransport) CloseWrite() error {
	if !mt.supportsHalfClose {
		return errors.ErrUnsupported
	}
	mt.onClose("half-closed")
	return nil
}

func (mt *memoryTransport) Close() error {
	mt.mutateAndWakeWaiters(func(w *memoryTransport) {
		if !w.closed {
			w.closed = true
			w.onClose("closed")
		}
	})
	return nil
}
