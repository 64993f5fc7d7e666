package h1

import (
	"bytes"
	"strconv"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// copyLimit is the largest piece of a body that is copied behind a head or a chunk size, to leave in one write. A longer
// one costs more to copy than the write it saves.
const maxCoalescedWrite = 4 << 10

// writer is the sending half of a stream. Only the goroutine that writes uses it.
type writer struct {
	conn message.Conn
	opts *Options
	buf  *buffer // a head that waits for the body; else nil

	kind           bodyKind
	remaining      int64 // of a fixed body
	headersWritten bool  // the final head was written
	err            error

	done lazyAtomicBool // the message is complete
}

// begin makes w ready for the next message.
func (w *writer) begin() {
	w.kind, w.remaining, w.headersWritten, w.err = noBody, 0, false, nil
	w.done.Store(false)
}

// headWriter builds a head. It counts the lines, so that a value which would break out of its line is noticed.
type headerBuilder struct {
	b         []byte
	casing    *header.NameCasing
	lineCount int
	invalid   bool
}

// fields writes the field lines, without those that the writer decides on.
func (w *headerBuilder) addFields(f *header.Fields) {
	for i := range f.All() {
		e := f.At(i)
		if e.IsConnectionSpecific() || e.ID == header.ContentLength {
			continue
		}
		w.invalid = w.invalid || e.ID == header.Other && !header.ValidName(e.Name)
		w.addField(e.Name, e.Value)
	}
}

func (w *headerBuilder) addField(name, value string) {
	if w.casing != nil {
		name = w.casing.Format(name)
	}
	w.b = append(w.b, name...)
	w.b = append(w.b, ": "...)
	w.b = append(w.b, value...)
	w.endLine()
}

func (w *headerBuilder) addContentLength(n int64) {
	w.b = append(w.b, w.casing.Format("content-length")...)
	w.b = append(w.b, ": "...)
	w.b = strconv.AppendInt(w.b, n, 10)
	w.endLine()
}

func (w *headerBuilder) endLine() {
	w.b = append(w.b, "\r\n"...)
	w.lineCount++
}

// ok is the last guard against injection, wherever a name or value came from: as many CR and LF as lines, no NUL, and names
// that are names.
func (w *headerBuilder) isValid() bool {
	return !w.invalid && bytes.Count(w.b, lf) == w.lineCount && bytes.Count(w.b, cr) == w.lineCount &&
		bytes.IndexByte(w.b, 0) < 0
}

var cr, lf, crlf = []byte("\r"), []byte("\n"), []byte("\r\n")

// length returns the content-length that a head declares, -1 for none.
func declaredLength(f *header.Fields) (int64, error) {
	switch f.Count(header.ContentLength) {
	case 0:
		return -1, nil
	case 1:
		if n, ok := header.ParseContentLength(f.Value(header.ContentLength)); ok {
			return n, nil
		}
	}
	return 0, errInvalidHeaders
}

// head begins a head in the buffer. names is how the message spells its names; nil: it does not say.
func (w *writer) beginHeaders(casing *header.NameCasing) headerBuilder {
	if w.buf == nil {
		w.buf = getBuffer()
	}
	if casing == nil && w.opts.Case.ProperCase {
		casing = header.ProperCase
	}
	return headerBuilder{b: w.buf.data[:0], casing: casing}
}

// finishHead writes the framing fields for a body of kind w.kind, of which declared is the length (-1: not known), and sends
// the head if now says so. Else it waits for the body.
func (w *writer) finishHeaders(h *headerBuilder, declared int64, now bool) error {
	if w.kind == chunked {
		h.addField("transfer-encoding", "chunked")
	} else if declared >= 0 {
		h.addContentLength(declared)
	}
	h.endLine()
	w.buf.data = h.b
	if !h.isValid() {
		return w.rejectHeaders(errInvalidHeaders)
	}
	if now {
		return w.flush()
	}
	return nil
}

// write sends a part of the body: p, which may be the bytes of a block. That belongs to w from now on.
func (w *writer) write(p []byte, b message.Block) error {
	drop, err := w.checkWrite(len(p))
	if !drop && err == nil {
		if w.kind == chunked || w.buf != nil {
			w.appendChunkPrefix(len(p))
		}
		if len(p) > maxCoalescedWrite {
			return w.writeUncopied(p, b)
		}
		if w.buf == nil {
			err = w.send(p)
		} else {
			w.buf.data = append(w.buf.data, p...)
			if w.kind == chunked {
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

// writeLong sends a part that is not worth copying, with what waits in the buffer before it, and in chunks the line end after it.
func (w *writer) writeUncopied(p []byte, b message.Block) (err error) {
	var after []byte
	if w.kind == chunked {
		after = crlf
	}
	if framed, ok := w.conn.(message.FramedWriter); ok && w.buf != nil {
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

// begins checks that n bytes may be written now, and counts them. drop: the message has no body to carry them, or there are none.
func (w *writer) checkWrite(n int) (drop bool, err error) {
	switch {
	case w.err != nil:
		return false, w.err
	case !w.headersWritten:
		return false, errNoHeaders
	case w.done.Load():
		return false, errWriteAfterEnd
	case w.kind == discardedBody:
		return true, nil
	case w.kind == fixedLength && int64(n) > w.remaining:
		return false, w.abort(errBodyTooLong)
	case n == 0:
		return true, nil // an empty chunk would end the body
	}
	if w.kind == fixedLength {
		w.remaining -= int64(n)
	}
	return false, nil
}

// before puts what goes before n bytes of the body behind what waits in the buffer.
func (w *writer) appendChunkPrefix(n int) {
	if w.buf == nil {
		w.buf = getBuffer()
	}
	if w.kind == chunked {
		w.buf.data = append(strconv.AppendUint(w.buf.data, uint64(n), 16), "\r\n"...)
	}
}

// flush is Stream.Flush.
func (w *writer) flush() error {
	if w.buf == nil {
		return w.err
	}
	b := w.buf
	w.buf = nil
	err := w.send(b.data)
	putBuffer(b)
	return err
}

func (w *writer) send(p []byte) error {
	_, err := w.conn.Write(p)
	return w.recordWriteErr(err)
}

// wrote notes an error of the connection: nothing can be written any more.
func (w *writer) recordWriteErr(err error) error {
	if err != nil {
		w.err = connLostError(err)
	}
	return w.err
}

// close ends the body.
func (w *writer) close() error {
	switch {
	case w.err != nil:
		return w.err
	case !w.headersWritten:
		return errNoHeaders
	case w.kind == rawBytes: // its head has left at once
		w.done.Store(true)
		return w.conn.CloseWrite()
	case w.done.Load():
		return nil
	case w.kind == fixedLength && w.remaining > 0:
		return w.abort(errBodyTooShort)
	case w.kind == chunked:
		if w.buf == nil {
			w.buf = getBuffer()
		}
		w.buf.data = append(w.buf.data, "0\r\n\r\n"...)
	}
	w.done.Store(true)
	return w.flush()
}

// reject refuses a head of which nothing was sent: another may take its place.
func (w *writer) rejectHeaders(err error) error {
	w.releaseBuffer()
	w.begin()
	return err
}

// abort ends a message that cannot be ended properly: the peer must not take it for whole.
func (w *writer) abort(err error) error {
	w.releaseBuffer()
	w.err = err
	w.conn.Reset(message.InternalError)
	return err
}

func (w *writer) releaseBuffer() {
	putBuffer(w.buf)
	w.buf = nil
}
