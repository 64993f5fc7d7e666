package h1

import (
	"bytes"
	"strconv"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// maxCoalescedWriteBytes is the maximum size of a body chunk that is copied
// into the write buffer. Copying lets the chunk share one write with the
// headers or the chunk-size line. For a larger chunk, the copy costs more than
// a separate write.
const maxCoalescedWriteBytes = 4 << 10

// A messageWriter is the sending half of a stream. Only the writing goroutine
// may use it.
type messageWriter struct {
	conn message.TransportConn
	opts *Options
	buf  *connBuffer // buffered headers, or nil

	bodyKind           bodyKind
	remainingBodyBytes int64
	headersWritten     bool
	err                error

	done singleWriterAtomicBool
}

// beginMessage prepares w for the next message.
func (w *messageWriter) beginMessage() {
	w.bodyKind = noBody
	w.remainingBodyBytes = 0
	w.headersWritten = false
	w.err = nil
	w.done.Store(false)
}

// A headerBuilder serializes a header block. It counts the lines that it
// writes, so that a line break inside a name or value can be detected.
type headerBuilder struct {
	serialized []byte
	casing     *header.NameCasing
	lineCount  int
	invalid    bool
}

// addFields writes the headers in f, except content-length and the
// connection-specific headers, which the writer sets itself.
func (b *headerBuilder) addFields(f *header.Fields) {
	for i := range f.All() {
		e := f.At(i)
		if e.IsConnectionSpecific() || e.WellKnownID == header.ContentLength {
			continue
		}
		b.invalid = b.invalid || (e.WellKnownID == header.Other && !header.ValidName(e.Name))
		b.addField(e.Name, e.Value)
	}
}

func (b *headerBuilder) addField(name, value string) {
	if b.casing != nil {
		name = b.casing.Format(name)
	}
	b.serialized = append(b.serialized, name...)
	b.serialized = append(b.serialized, ": "...)
	b.serialized = append(b.serialized, value...)
	b.endLine()
}

func (b *headerBuilder) addContentLength(n int64) {
	b.serialized = append(b.serialized, b.casing.Format("content-length")...)
	b.serialized = append(b.serialized, ": "...)
	b.serialized = strconv.AppendInt(b.serialized, n, 10)
	b.endLine()
}

func (b *headerBuilder) endLine() {
	b.serialized = append(b.serialized, "\r\n"...)
	b.lineCount++
}

// isValid reports whether the serialized header block has exactly one CR and
// one LF per line, no NUL, and only valid names. It is the final defense
// against header injection, and covers names and values from every source.
func (b *headerBuilder) isValid() bool {
	return !b.invalid && bytes.Count(b.serialized, lf) == b.lineCount &&
		bytes.Count(b.serialized, carriageReturn) == b.lineCount &&
		bytes.IndexByte(b.serialized, 0) < 0
}

var carriageReturn, lf, crlf = []byte("\r"), []byte("\n"), []byte("\r\n")

// declaredContentLength returns the content-length in f, or -1 if there is
// none. It returns an error if the header is invalid or repeated.
func declaredContentLength(f *header.Fields) (int64, error) {
	switch f.Count(header.ContentLength) {
	case 0:
		return -1, nil
	case 1:
		if n, ok := header.ParseContentLength(f.Value(header.ContentLength)); ok {
			return n, nil
		}
	}
	return 0, ErrInvalidHeaders
}

// beginHeaders starts a header block in the buffer. casing is the message's
// recorded header name case, or nil if it has none.
func (w *messageWriter) beginHeaders(casing *header.NameCasing) headerBuilder {
	if w.buf == nil {
		w.buf = getBuffer()
	}
	if casing == nil && w.opts.HeaderCase.ProperCase {
		casing = header.TitleCase
	}
	return headerBuilder{serialized: w.buf.data[:0], casing: casing}
}

// finishHeaders adds the Content-Length or Transfer-Encoding header that
// w.bodyKind requires, and ends the header block. declaredLen is the body's
// length, or -1 if it is unknown. If flushNow is true the headers are sent
// immediately, and otherwise they stay buffered until the body is written.
func (w *messageWriter) finishHeaders(h *headerBuilder, declaredLen int64, flushNow bool) error {
	if w.bodyKind == chunkedBody {
		h.addField("transfer-encoding", "chunked")
	} else if declaredLen >= 0 {
		h.addContentLength(declaredLen)
	}
	h.endLine()
	w.buf.data = h.serialized
	if !h.isValid() {
		return w.discardHeaders(ErrInvalidHeaders)
	}
	if flushNow {
		return w.flush()
	}
	return nil
}

// write sends the body bytes p. If the bytes are in a pooled buffer, the caller
// may pass that buffer as b, and the writer takes ownership of it. Otherwise b
// is nil.
func (w *messageWriter) write(p []byte, b message.Block) error {
	drop, err := w.checkBodyWrite(len(p))
	if !drop && err == nil {
		if w.bodyKind == chunkedBody || w.buf != nil {
			w.appendChunkPrefix(len(p))
		}
		if len(p) > maxCoalescedWriteBytes {
			return w.writeBodyBypassingBuffer(p, b)
		}
		if w.buf == nil {
			err = w.send(p)
		} else {
			w.buf.data = append(w.buf.data, p...)
			if w.bodyKind == chunkedBody {
				w.buf.data = append(w.buf.data, "\r\n"...)
			}
			err = w.flush()
		}
	}
	if b != nil {
		b.Free()
	}
	return err
}

// writeBodyBypassingBuffer sends the body bytes p without copying them into the
// write buffer, which is faster for large writes. It first sends any buffered
// bytes. With chunked encoding, it also sends the CRLF that follows p.
func (w *messageWriter) writeBodyBypassingBuffer(p []byte, b message.Block) (err error) {
	var after []byte
	if w.bodyKind == chunkedBody {
		after = crlf
	}
	if framed, ok := w.conn.(message.FramedBodyWriter); ok && w.buf != nil {
		before := w.buf
		w.buf = nil
		err = framed.WriteFramed(before.data, p, b, after)
		putBuffer(before)
		return w.recordWriteErr(err)
	}
	if err = w.flush(); err != nil {
		if b != nil {
			b.Free()
		}
		return err
	}
	if b != nil {
		err = message.WriteBlock(w.conn, b)
	} else {
		_, err = w.conn.Write(p)
	}
	if err != nil || after == nil {
		return w.recordWriteErr(err)
	}
	return w.send(after)
}

// checkBodyWrite verifies that n body bytes may be written now, and counts them
// against content-length. drop is true if n is 0 or the message must not have a
// body.
func (w *messageWriter) checkBodyWrite(n int) (drop bool, err error) {
	switch {
	case w.err != nil:
		return false, w.err
	case !w.headersWritten:
		return false, errNoHeaders
	case w.done.Load():
		return false, errWriteAfterEnd
	case w.bodyKind == discardedBody:
		return true, nil
	case w.bodyKind == fixedLengthBody && int64(n) > w.remainingBodyBytes:
		return false, w.abort(errBodyTooLong)
	case n == 0:
		return true, nil // an empty chunk would end the body
	}
	if w.bodyKind == fixedLengthBody {
		w.remainingBodyBytes -= int64(n)
	}
	return false, nil
}

// appendChunkPrefix makes sure that w has a buffer. If the body is chunked, it
// appends the chunk-size line for n bytes.
func (w *messageWriter) appendChunkPrefix(n int) {
	if w.buf == nil {
		w.buf = getBuffer()
	}
	if w.bodyKind == chunkedBody {
		w.buf.data = append(strconv.AppendUint(w.buf.data, uint64(n), 16), "\r\n"...)
	}
}

// flush implements [message.Stream.Flush].
func (w *messageWriter) flush() error {
	if w.buf == nil {
		return w.err
	}
	b := w.buf
	w.buf = nil
	err := w.send(b.data)
	putBuffer(b)
	return err
}

func (w *messageWriter) send(p []byte) error {
	_, err := w.conn.Write(p)
	return w.recordWriteErr(err)
}

// recordWriteErr stores a non-nil connection error, which makes all later
// writes fail. It returns the stored error.
func (w *messageWriter) recordWriteErr(err error) error {
	if err != nil {
		w.err = connLostError(err)
	}
	return w.err
}

// close ends the body and flushes it.
func (w *messageWriter) close() error {
	switch {
	case w.err != nil:
		return w.err
	case !w.headersWritten:
		return errNoHeaders
	case w.bodyKind == upgradedConnectionBody: // the headers were already flushed
		w.done.Store(true)
		return w.conn.CloseWrite()
	case w.done.Load():
		return nil
	case w.bodyKind == fixedLengthBody && w.remainingBodyBytes > 0:
		return w.abort(errBodyTooShort)
	case w.bodyKind == chunkedBody:
		if w.buf == nil {
			w.buf = getBuffer()
		}
		w.buf.data = append(w.buf.data, "0\r\n\r\n"...)
	}
	w.done.Store(true)
	return w.flush()
}

// discardHeaders drops the buffered headers of the current message, so that the
// caller can write different headers instead. It returns err unchanged, for use
// in a return statement.
func (w *messageWriter) discardHeaders(err error) error {
	w.releaseBuffer()
	w.beginMessage()
	return err
}

// abort resets the connection when the message being written cannot be
// completed, so that the peer does not mistake the truncated message for a
// complete one. It returns err.
func (w *messageWriter) abort(err error) error {
	w.releaseBuffer()
	w.err = err
	w.conn.Reset(message.InternalError)
	return err
}

func (w *messageWriter) releaseBuffer() {
	putBuffer(w.buf)
	w.buf = nil
}
