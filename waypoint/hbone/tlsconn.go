package hbone

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/h1"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// TLSConn is a TLS connection over TCP that writes many records with one system call. crypto/tls has one for each record, of
// 16 KiB at most, and with bodies under way system calls are a third of a proxy's work.
type TLSConn struct {
	*tls.Conn
	batcher *recordBatcher // nil: below is not TCP, nothing is gained
}

// TLSServer is tls.Server for a connection that writes much.
func TLSServer(conn net.Conn, cfg *tls.Config) *TLSConn { return newTLSConn(tls.Server, conn, cfg) }

// TLSClient is tls.Client for a connection that writes much.
func TLSClient(conn net.Conn, cfg *tls.Config) *TLSConn { return newTLSConn(tls.Client, conn, cfg) }

func newTLSConn(side func(net.Conn, *tls.Config) *tls.Conn, conn net.Conn, cfg *tls.Config) *TLSConn {
	if s := asSocket(conn); s != nil {
		r := &recordBatcher{socket: s}
		return &TLSConn{Conn: side(r, cfg), batcher: r}
	}
	return &TLSConn{Conn: side(conn, cfg)}
}

// maxRecord is the most that crypto/tls puts into a record (RFC 8446, 5.1).
const maxRecordSize = 16 << 10

// Write writes p. One goroutine at a time may call it.
func (c *TLSConn) Write(p []byte) (int, error) {
	if c.batcher == nil || len(p) <= maxRecordSize {
		return c.Conn.Write(p)
	}
	n, err := c.WriteBuffers([][]byte{p})
	return int(n), err
}

// Bulk implements [h2.Bulk].
func (c *TLSConn) SupportsBulk() bool { return c.batcher != nil }

// RoundTrip implements [h2.Timed].
func (c *TLSConn) RoundTrip() time.Duration {
	if c.batcher == nil {
		return 0
	}
	return c.batcher.minRTT()
}

// ReadReady implements [h2.Bulk]. Who reads calls it.
func (c *TLSConn) ReadReady(p []byte) (int, error) {
	c.batcher.nonBlocking = true
	n, err := c.Conn.Read(p)
	c.batcher.nonBlocking = false
	if n > 0 && err == h2.ErrNotReady { //nolint:errorlint // the socket's, which crypto/tls does not wrap
		err = nil // a part of an alert follows
	}
	return n, err
}

// WriteBuffers implements [h2.Bulk].
func (c *TLSConn) WriteBuffers(bufs [][]byte) (n int64, err error) {
	if c.batcher != nil {
		c.batcher.beginBatch()
	}
	for _, p := range bufs {
		k, writeErr := c.Conn.Write(p)
		n += int64(k)
		if err = writeErr; err != nil {
			break
		}
	}
	if c.batcher != nil {
		if flushErr := c.batcher.flush(); err == nil && flushErr != nil {
			return 0, flushErr
		}
	}
	return n, err
}

// Close is tls.Conn's: it sends close_notify, unless a Write is in progress, which it interrupts. crypto/tls does not know of a
// Write that waits here.
func (c *TLSConn) Close() error {
	if c.batcher != nil && c.batcher.flushing.Load() {
		return c.batcher.socket.Close()
	}
	return c.Conn.Close()
}

// Reset implements [message.Conn].
func (c *TLSConn) Reset(message.ResetCode) { resetConn(c.NetConn()) }

// OnReset implements [message.Conn].
func (c *TLSConn) OnReset(func(*message.ResetError)) {}

// Readable is that of a TCP connection. Any record that waits counts. In a tunnel what TLS holds cannot be asked for, since a deadline would end that.
func (c *TLSConn) Readable() bool {
	s, ok := c.NetConn().(tcpConn)
	return !ok || h1.Poll(s) || c.hasBufferedData()
}

// holds tells whether the TLS layer has bytes, or records, that it has taken from the socket already. It offers no way to ask but
// to read what must not be waited for. A byte that this takes is lost, but then the connection is not used again.
func (c *TLSConn) hasBufferedData() bool {
	if c.SetReadDeadline(time.Unix(1, 0)) != nil {
		return true
	}
	var b [1]byte
	_, err := c.Read(b[:])
	return !errors.Is(err, os.ErrDeadlineExceeded) || c.SetReadDeadline(time.Time{}) != nil
}

// NetConn returns the connection below.
func (c *TLSConn) NetConn() net.Conn {
	if c.batcher != nil {
		return c.batcher.TCPConn
	}
	return c.Conn.NetConn()
}

// joinUpTo is how many bytes leave in one system call: what the kernel cuts into packets in one go (GSO).
const maxBatchSize = 64 << 10

// recordBuffers have room for the record that goes beyond joinUpTo, with its header and tag. They hold memory, no state.
var batchBufferPool = sync.Pool{New: func() any {
	return new(make([]byte, 0, maxBatchSize+maxRecordSize+256))
}}

// recordConn keeps the records that come between hold and flush, and sends them together. An alert or a KeyUpdate that the
// reading side writes meanwhile keeps its place among them.
type recordBatcher struct {
	*socket
	flushing    atomic.Bool
	nonBlocking bool // the reader does not want to wait

	mu       sync.Mutex
	batching bool
	buf      *[]byte // nil when empty
	err      error   // the socket's, for all Writes to come
}

func (c *recordBatcher) Read(p []byte) (int, error) {
	if c.nonBlocking {
		return c.socket.readReady(p)
	}
	return c.socket.Read(p)
}

func (c *recordBatcher) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, c.err
	}
	if !c.batching {
		return c.socket.Write(p)
	}
	if c.buf == nil {
		c.buf = batchBufferPool.Get().(*[]byte)
	}
	*c.buf = append(*c.buf, p...)
	if len(*c.buf) >= maxBatchSize {
		return len(p), c.sendLocked()
	}
	return len(p), nil
}

func (c *recordBatcher) beginBatch() {
	c.mu.Lock()
	c.batching = true
	c.mu.Unlock()
}

func (c *recordBatcher) flush() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.batching = false
	return c.sendLocked()
}

func (c *recordBatcher) sendLocked() error {
	if c.buf == nil || c.err != nil {
		return c.err
	}
	c.flushing.Store(true)
	_, c.err = c.socket.Write(*c.buf)
	c.flushing.Store(false)
	*c.buf = (*c.buf)[:0]
	batchBufferPool.Put(c.buf)
	c.buf = nil
	return c.err
}

var _ h2.BulkTransport = (*TLSConn)(nil)
