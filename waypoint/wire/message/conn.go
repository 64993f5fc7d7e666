package message

import (
	"errors"
	"io"
)

// A TransportConn is the byte stream underneath a codec: a tunnel, a TCP or TLS
// connection, or one of these inside another.
//
// One goroutine may read while another writes. Close and Reset may be called
// from any goroutine.
type TransportConn interface {
	io.Reader
	io.Writer

	// CloseWrite closes the sending direction with a TCP half-close, END_STREAM
	// or TLS close_notify. The peer can still send.
	CloseWrite() error

	// Close closes both directions gracefully. Data that was already written is
	// still delivered.
	Close() error

	// Reset aborts both directions immediately with RST_STREAM or a TCP RST, so
	// that the peer can distinguish the abort from a graceful close.
	Reset(code ResetCode)

	// OnReset registers f to be called once when the peer aborts the
	// connection; see [Stream.OnReset]. A transport that detects an abort only
	// by reading never calls f.
	OnReset(f func(*ResetError))
}

// A ReadSideCloser is a [TransportConn] or [Stream] that can stop reading while
// it continues to write.
type ReadSideCloser interface {
	// StopReading makes pending and future Read calls fail, and discards
	// further data from the peer. Writing is not affected. It returns false and
	// changes nothing if the transport does not support this. It may be called
	// from any goroutine.
	StopReading() bool
}

// A ReadResumer is a [ReadSideCloser] that can read again.
type ReadResumer interface {
	// ResumeReading ends the effect of StopReading, if it was called. The data
	// that was discarded in between is lost.
	ResumeReading()
}

// A HalfCloser is a [TransportConn] that learns of the peer's half-close
// without being read.
type HalfCloser interface {
	// AllowHalfClose sets whether the peer may close its sending direction and
	// keep receiving, which is the default. If it may not, a half-close is
	// reported to the OnReset callback as a lost connection with the cause
	// [ErrPeerClosed], even if it has already arrived. Received data stays
	// readable, and a write fails only if it would have to wait for the peer.
	AllowHalfClose(allow bool)
}

// ErrPeerClosed is the cause of a [ResetError] for a half-close that is not
// allowed. Everything that the peer sent before it has arrived.
var ErrPeerClosed = errors.New("the peer closed the connection")

// ErrEvicted is the cause of a [ResetError] for a transfer that the proxy has
// ended to free memory. Neither peer is at fault.
var ErrEvicted = errors.New("the proxy is low on memory")

// A Block is a buffer of body bytes that passes from one connection to another
// without being copied. A Read followed by a Write would copy the bytes twice.
// Those copies are the main cost of a large body, because the bytes have left
// the CPU cache in between.
//
// A Block has one owner at a time. The owner either passes it to WriteBlock or
// calls Free, and must not use it afterwards.
type Block interface {
	Bytes() []byte
	Free()
}

// A SharedBlock is a [Block] that can have further owners.
type SharedBlock interface {
	Block
	// Retain adds an owner, and returns the size of the block's buffer in
	// bytes. The new owner may read the bytes and must call Free. It must not
	// pass the block to WriteBlock, because a writer uses the buffer's spare
	// bytes.
	Retain() int
}

// A ZeroCopyReader is a [TransportConn] or [Stream] that can return received
// bytes without copying them.
type ZeroCopyReader interface {
	// ReadBlock blocks like Read and returns the next received bytes, at most
	// limit of them. If it returns a nil Block and a nil error, the caller must
	// use Read for the next bytes. That Read blocks no longer than ReadBlock
	// would have.
	ReadBlock(limit int64) (Block, error)
}

// A BlockWriter is a [TransportConn] or [Stream] that accepts a [Block] without
// copying it.
type BlockWriter interface {
	// WriteBlock is like Write for the bytes of b. It takes ownership of b,
	// even if it fails.
	WriteBlock(b Block) error
}

// A FramedBodyWriter is a [TransportConn] that can write part of a body
// together with its framing, such as a chunk-size line and the trailing CRLF.
// If the connection itself uses frames, everything is sent in one frame when it
// fits.
type FramedBodyWriter interface {
	// WriteFramed writes before, p and after, any of which may be empty. If b
	// is not nil, p holds the bytes of b, and WriteFramed takes ownership of b,
	// even if it fails.
	WriteFramed(before, p []byte, b Block, after []byte) error
}

// WriteBlock writes b to w and takes ownership of b. The bytes are not copied
// if w is a [BlockWriter].
func WriteBlock(w interface{ Write(p []byte) (int, error) }, b Block) error {
	if bw, ok := w.(BlockWriter); ok {
		return bw.WriteBlock(b)
	}
	_, err := w.Write(b.Bytes())
	b.Free()
	return err
}
