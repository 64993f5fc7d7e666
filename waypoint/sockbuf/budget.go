// Package sockbuf keeps the kernel's socket buffers within a memory budget.
//
// Linux grows a TCP socket's buffers to several megabytes while data moves
// quickly. If the proxy's other peer then slows down, the buffers stay full,
// and cgroup v2 charges them to the pod. A [Budget] leaves the kernel's
// automatic tuning alone while the buffers of all busy sockets fit, so distant
// peers keep their throughput. When they no longer fit, it shrinks them.
package sockbuf

import (
	"sync"
	"syscall"
	"time"
)

const (
	// bytesBeforeFirstSizeCheck is the number of bytes that a socket transfers
	// before its buffer counts against the budget. Sockets that carry only
	// small messages never cost a system call.
	bytesBeforeFirstSizeCheck = 16 << 10
	// maxBytesBetweenSizeChecks is the maximum number of bytes transferred
	// between two checks of a buffer. The kernel at most doubles a buffer per
	// round trip, so it cannot grow far in that time.
	maxBytesBetweenSizeChecks = 256 << 10
	// minBufferSize is the smallest size to which a buffer is shrunk. It holds
	// about ten Ethernet segments.
	minBufferSize = 16 << 10
	// minSegmentsPerBuffer is the minimum number of TCP segments that a buffer
	// must hold, which matters on links with large segments. If the window is
	// smaller than a segment, the sender pauses for 200 ms before each one.
	minSegmentsPerBuffer = 4
	// idleSweepInterval is the minimum time between scans for idle buffers,
	// which take one system call per socket.
	idleSweepInterval = time.Second
)

// A Budget limits the kernel memory for the send and receive buffers of all
// active sockets, by shrinking the buffers when their total is too large. No
// buffer is shrunk below 16 KiB or four TCP segments, whichever is larger, so
// the total can exceed the limit by that much per buffer. A Budget is safe for
// concurrent use.
type Budget struct {
	limitBytesFunc func() int64

	mu                     sync.Mutex
	activeBufferSizes      map[*Buffer]int64 // size of each counted buffer
	totalSocketBufferBytes int64
	lastIdleSweep          time.Time
}

// NewBudget returns a budget of limit() bytes. The limit may change over time.
func NewBudget(limit func() int64) *Budget {
	return &Budget{limitBytesFunc: limit, activeBufferSizes: map[*Buffer]int64{}}
}

// TotalBytes returns the total size, in bytes, of the buffers that count
// against the budget.
func (b *Budget) TotalBytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.totalSocketBufferBytes
}

// A BufferDirection selects the receive buffer or the send buffer of a socket.
type BufferDirection uint8

// The directions of a socket buffer.
const (
	Receive BufferDirection = iota
	Send
)

// A Buffer manages the size of one kernel socket buffer, for sending or
// receiving, within a [Budget]. All methods do nothing on a nil Buffer.
type Buffer struct {
	budget *Budget
	kernel socketBufferControl

	// Only the goroutine that calls RecordBytesTransferred uses these fields.
	bytesUntilNextResizeCheck int
	autotuneOff               bool

	// These fields are guarded by budget.mu.
	lastSizeCheck time.Time
	closed        bool
}

// socketBufferControl reads and changes the settings of a socket buffer in the
// kernel. Its methods return zero values on errors, for example if the socket
// is closed.
type socketBufferControl interface {
	size() int64
	segmentSize() int64
	isEmpty() bool
	// setSize also turns automatic tuning off.
	setSize(bytes int64)
	// enableAutotuning turns automatic tuning back on, and reports whether that
	// worked.
	enableAutotuning() bool
}

// Track starts tracking one buffer of a socket. It returns nil if b is nil or
// the operating system is not Linux.
func (b *Budget) Track(socket syscall.RawConn, d BufferDirection) *Buffer {
	kernel := newKernelBuffer(socket, d)
	if b == nil || kernel == nil {
		return nil
	}
	return &Buffer{budget: b, kernel: kernel, bytesUntilNextResizeCheck: bytesBeforeFirstSizeCheck}
}

// RecordBytesTransferred records that n bytes were read from or written to the
// socket, and periodically adjusts the buffer's size to the budget. Calls for
// one Buffer must not overlap.
func (f *Buffer) RecordBytesTransferred(n int) {
	if f == nil {
		return
	}
	if f.bytesUntilNextResizeCheck -= n; f.bytesUntilNextResizeCheck <= 0 {
		f.resizeToFitMemoryBudget()
	}
}

// resizeToFitMemoryBudget shrinks the buffer if the budget requires it, and
// lets it grow again when the budget allows.
func (f *Buffer) resizeToFitMemoryBudget() {
	size := f.kernel.size()
	allowed, scarce := f.budget.recordSizeAndGetLimit(f, size,
		max(minBufferSize, minSegmentsPerBuffer*f.kernel.segmentSize()))
	switch {
	case scarce && (!f.autotuneOff || allowed != size):
		f.kernel.setSize(allowed)
		f.autotuneOff = true
	case !scarce && f.autotuneOff:
		if f.autotuneOff = !f.kernel.enableAutotuning(); f.autotuneOff {
			f.kernel.setSize(min(2*size, allowed)) // Linux before 5.14 cannot undo setSize
		}
	}
	// A small buffer is checked often, so that it recovers when memory is free.
	f.bytesUntilNextResizeCheck = int(min(max(min(size, allowed)/4, bytesBeforeFirstSizeCheck),
		maxBytesBetweenSizeChecks))
}

// recordSizeAndGetLimit records that the kernel socket buffer f now has the
// given size, and returns the size that f is allowed to have. If all buffers
// together are near the memory limit, scarce is true, and the caller must
// resize f to the allowed size. That size is never less than floor.
func (b *Budget) recordSizeAndGetLimit(f *Buffer, size, floor int64) (allowed int64, scarce bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if f.closed {
		return size, false
	}
	now, limit := time.Now(), b.limitBytesFunc()
	f.lastSizeCheck = now
	// A buffer can double before its next check, so there must be room for
	// that.
	if b.totalSocketBufferBytes-b.activeBufferSizes[f]+2*size > limit {
		b.sweepIdleBuffersLocked(now)
	}
	others := b.totalSocketBufferBytes - b.activeBufferSizes[f]
	b.activeBufferSizes[f] = size
	allowed, scarce = limit-others, others+2*size > limit
	if scarce {
		allowed = max(min(allowed, limit/int64(len(b.activeBufferSizes)))&^(minBufferSize-1), floor)
		b.activeBufferSizes[f] = allowed
	}
	b.totalSocketBufferBytes = others + b.activeBufferSizes[f]
	return allowed, scarce
}

// sweepIdleBuffersLocked removes idle, empty socket buffers from the budget's
// total, because they use no kernel memory. The buffers of pooled connections
// are an example. A buffer is counted again when its socket transfers data. The
// caller must hold b.mu.
func (b *Budget) sweepIdleBuffersLocked(now time.Time) {
	if now.Sub(b.lastIdleSweep) < idleSweepInterval {
		return
	}
	b.lastIdleSweep = now
	for f, size := range b.activeBufferSizes {
		if now.Sub(f.lastSizeCheck) >= idleSweepInterval && f.kernel.isEmpty() {
			b.totalSocketBufferBytes -= size
			delete(b.activeBufferSizes, f)
		}
	}
}

// Close removes the buffer from the budget. It may be called at any time, and
// more than once.
func (f *Buffer) Close() {
	if f == nil {
		return
	}
	b := f.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	f.closed = true
	b.totalSocketBufferBytes -= b.activeBufferSizes[f]
	delete(b.activeBufferSizes, f)
}
