package hbone

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A TLSConn is a TLS connection that writes several records with one system
// call if it runs over TCP. crypto/tls makes one system call for each record of
// at most 16 KiB, and during large transfers system calls are a third of the
// proxy's work.
type TLSConn struct {
	*tls.Conn
	tlsRecordBatcher *tlsRecordBatcher // nil if the transport is not TCP
	// readsMustNotBlock points to the flag that makes the transport's Read
	// return h2.ErrWouldBlock. It is nil unless that is TCP or a tunnel.
	readsMustNotBlock *bool
}

// TLSServer is like [tls.Server], but returns a connection that batches large
// writes.
func TLSServer(conn net.Conn, cfg *tls.Config) *TLSConn { return newTLSConn(tls.Server, conn, cfg) }

// TLSClient is like [tls.Client], but returns a connection that batches large
// writes.
func TLSClient(conn net.Conn, cfg *tls.Config) *TLSConn { return newTLSConn(tls.Client, conn, cfg) }

func newTLSConn(side func(net.Conn, *tls.Config) *tls.Conn, conn net.Conn, cfg *tls.Config) *TLSConn {
	if s := asSocket(conn); s != nil {
		r := &tlsRecordBatcher{socket: s}
		return &TLSConn{Conn: side(r, cfg), tlsRecordBatcher: r, readsMustNotBlock: &r.readsMustNotBlock}
	}
	c := &TLSConn{Conn: side(conn, cfg)}
	if t, ok := conn.(*tunnelConn); ok {
		if _, ok := t.TransportConn.(h1.ConnWithReadinessCheck); ok {
			c.readsMustNotBlock = &t.readsMustNotBlock
		}
	}
	return c
}

// maxRecordSize is the largest amount of plaintext that crypto/tls puts into
// one record (RFC 8446, 5.1).
const maxRecordSize = 16 << 10

// Write writes p, and batches its records if it needs more than one. It must
// not be called concurrently.
func (c *TLSConn) Write(p []byte) (int, error) {
	if c.tlsRecordBatcher == nil || len(p) <= maxRecordSize {
		return c.Conn.Write(p)
	}
	n, err := c.WriteBuffers([][]byte{p})
	return int(n), err
}

// SupportsVectoredIO implements [h2.LargeBodyTransport].
func (c *TLSConn) SupportsVectoredIO() bool { return c.tlsRecordBatcher != nil }

// RoundTripTime implements [h2.RTTReporter].
func (c *TLSConn) RoundTripTime() time.Duration {
	if c.tlsRecordBatcher == nil {
		return 0
	}
	return c.tlsRecordBatcher.minRTT()
}

// LockBuffer implements [h2.BufferLocker].
func (c *TLSConn) LockBuffer(lock bool) {
	if c.tlsRecordBatcher != nil {
		c.tlsRecordBatcher.lockBuffer(lock)
	}
}

// ReadNonBlocking implements [h2.LargeBodyTransport]. Only the reading
// goroutine may call it.
func (c *TLSConn) ReadNonBlocking(p []byte) (int, error) {
	*c.readsMustNotBlock = true
	n, err := c.Conn.Read(p)
	*c.readsMustNotBlock = false
	if n > 0 && err == h2.ErrWouldBlock { //nolint:errorlint // crypto/tls does not wrap this error
		err = nil // part of an alert follows the data
	}
	return n, err
}

// WriteBuffers implements [h2.LargeBodyTransport].
func (c *TLSConn) WriteBuffers(bufs [][]byte) (n int64, err error) {
	if c.tlsRecordBatcher != nil {
		c.tlsRecordBatcher.beginBatch()
	}
	for _, p := range bufs {
		k, writeErr := c.Conn.Write(p)
		n += int64(k)
		err = writeErr
		if err != nil {
			break
		}
	}
	if c.tlsRecordBatcher != nil {
		if flushErr := c.tlsRecordBatcher.flush(); err == nil && flushErr != nil {
			return 0, flushErr
		}
	}
	return n, err
}

// WriteNonBlocking implements [h2.NonBlockingWriter]. It may be called only if
// SupportsVectoredIO returns true, and not concurrently with another write.
func (c *TLSConn) WriteNonBlocking(p []byte) (sent bool) {
	c.tlsRecordBatcher.beginBatch()
	_, err := c.Conn.Write(p)
	return c.tlsRecordBatcher.tryFlush(err)
}

// FinishWrite implements [h2.NonBlockingWriter].
func (c *TLSConn) FinishWrite() error { return c.tlsRecordBatcher.flush() }

// Close sends close_notify and closes the connection. Like [tls.Conn.Close], it
// skips the alert and interrupts a Write that is in progress. That includes a
// blocked flush of batched records, which crypto/tls does not know about.
func (c *TLSConn) Close() error {
	if c.tlsRecordBatcher != nil && c.tlsRecordBatcher.flushing.Load() {
		return c.tlsRecordBatcher.socket.Close()
	}
	return c.Conn.Close()
}

// Reset implements [message.TransportConn].
func (c *TLSConn) Reset(message.ResetCode) {
	if c.tlsRecordBatcher != nil {
		resetConn(c.tlsRecordBatcher.socket) // which returns its buffer to the budget
		return
	}
	resetConn(c.NetConn())
}

// OnReset implements [message.TransportConn].
func (c *TLSConn) OnReset(func(*message.ResetError)) {}

// CanReadWithoutBlocking reports whether Read would return immediately. It may
// consume a byte of data. Session tickets do not count, because a TLS 1.3
// server sends them on a connection that has not been used yet.
func (c *TLSConn) CanReadWithoutBlocking() bool {
	if c.readsMustNotBlock == nil {
		return true
	}
	var b [1]byte
	if _, err := c.ReadNonBlocking(b[:]); !errors.Is(err, h2.ErrWouldBlock) {
		return true
	}
	// Only Linux can read from a socket without blocking.
	return runtime.GOOS != "linux" && c.tlsRecordBatcher != nil && h1.IsSocketReadable(c.tlsRecordBatcher)
}

// NetConn returns the underlying connection.
func (c *TLSConn) NetConn() net.Conn {
	if c.tlsRecordBatcher != nil {
		return c.tlsRecordBatcher.TCPConn
	}
	return c.Conn.NetConn()
}

// maxRecordBatchBytes is the most bytes that one system call reads or writes.
// It fits five full records and a few short ones. Twice the size saves only 1%
// of CPU time, and a connection whose peer has stalled keeps its buffer.
const maxRecordBatchBytes = 88 << 10

// batchBufferPool holds buffers with space for maxRecordBatchBytes bytes. The
// buffers carry no state between uses.
var batchBufferPool = sync.Pool{New: func() any { return new(make([]byte, 0, maxRecordBatchBytes)) }}

func freeBatchBuffer(buf *[]byte) {
	*buf = (*buf)[:0]
	batchBufferPool.Put(buf)
}

// A tlsRecordBatcher is a connection wrapper below crypto/tls that combines
// several TLS records into one socket write. It buffers all records written
// between beginBatch and flush. That includes an alert or KeyUpdate that a
// concurrent read triggers, so the records always stay in order.
type tlsRecordBatcher struct {
	*socket
	flushing          atomic.Bool
	readsMustNotBlock bool // Read returns instead of blocking
	records           tlsRecordReader

	mu                sync.Mutex
	isBufferingWrites bool
	buf               *[]byte // nil while no records are buffered
	err               error   // sticky write error from the socket
}

func (b *tlsRecordBatcher) Read(p []byte) (int, error) {
	return b.records.read(b.socket, p, !b.readsMustNotBlock)
}

func (b *tlsRecordBatcher) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err != nil {
		return 0, b.err
	}
	if !b.isBufferingWrites {
		return b.socket.Write(p)
	}
	// Send only when the next record does not fit. A batch often ends with a
	// short record, which then needs no system call of its own.
	if b.buf != nil && len(*b.buf)+len(p) > maxRecordBatchBytes {
		if err := b.sendLocked(); err != nil {
			return 0, err
		}
	}
	if b.buf == nil {
		b.buf = batchBufferPool.Get().(*[]byte)
	}
	*b.buf = append(*b.buf, p...)
	return len(p), nil
}

func (b *tlsRecordBatcher) beginBatch() {
	b.mu.Lock()
	b.isBufferingWrites = true
	b.mu.Unlock()
}

func (b *tlsRecordBatcher) flush() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isBufferingWrites = false
	return b.sendLocked()
}

// tryFlush sends as much of the batch as the socket accepts without blocking,
// and reports whether that was all of it. Otherwise the batch stays open until
// flush is called. A non-nil tlsErr fails the batch, and flush returns it.
func (b *tlsRecordBatcher) tryFlush(tlsErr error) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.err = cmp.Or(b.err, tlsErr)
	if b.err != nil {
		return false
	}
	if b.buf != nil {
		var n int
		n, b.err = b.socket.writeReady(*b.buf)
		if b.err != nil || n < len(*b.buf) {
			*b.buf = slices.Delete(*b.buf, 0, n)
			return false
		}
		b.releaseBuffer()
	}
	b.isBufferingWrites = false
	return true
}

func (b *tlsRecordBatcher) sendLocked() error {
	if b.buf == nil || b.err != nil {
		return b.err
	}
	b.flushing.Store(true)
	_, b.err = b.socket.Write(*b.buf)
	b.flushing.Store(false)
	b.releaseBuffer()
	return b.err
}

func (b *tlsRecordBatcher) releaseBuffer() {
	freeBatchBuffer(b.buf)
	b.buf = nil
}

var (
	_ h2.LargeBodyTransport = (*TLSConn)(nil)
	_ h2.NonBlockingWriter  = (*TLSConn)(nil)
)
