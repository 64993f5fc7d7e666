package h1

import (
	"bytes"
	"io"
	"net/http"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// reader is the receiving half of a stream: heads, a body, trailers. Only the goroutine that reads uses it, apart from the
// atomic fields.
type reader struct {
	conn          message.Conn
	waiter        Waiter // conn, if it is one
	opts          *Options
	buf           *buffer // nil while nothing is buffered
	reservedBytes int64   // of lim.Room, while the exchange lasts

	kind           bodyKind
	remaining      int64 // of a fixed body
	decoder        chunkDecoder
	trailerScanPos int   // of the trailers; see scan
	headerScanPos  int   // of the next head, which ends there if it is whole
	err            error // what Read returns from now on, io.EOF included

	bodyStarted lazyAtomicBool // a body byte has been given to the caller
	done        lazyAtomicBool // the message is complete
	failed      lazyAtomicBool // the body is malformed or was cut off: what follows it has no meaning
	upgraded    lazyAtomicBool // after an upgrade: read returns raw bytes
}

// buffer returns the read buffer, with what it holds.
func (r *reader) buffer() *buffer {
	if r.buf == nil {
		r.buf = getBuffer()
	}
	return r.buf
}

// unread is what has come and was not taken yet.
func (r *reader) unread() []byte {
	if r.buf == nil {
		return nil
	}
	return r.buf.unread()
}

// more waits for bytes, and takes a buffer for them when they are there: one that another exchange has just left is in the
// processor's cache, while one that lay here during the wait is not.
func (r *reader) awaitAndFill() error {
	if r.buf == nil && r.waiter != nil {
		if err := r.waiter.Await(); err != nil {
			return err
		}
	}
	return r.fill()
}

// fill waits for more bytes behind those in the buffer.
func (r *reader) fill() error {
	b := r.buffer()
	if more := b.growthNeeded(); more > 0 && r.opts.Budget != nil {
		if !r.opts.Budget.Hold(more) {
			return newMalformedError(http.StatusServiceUnavailable, detailOverload,
				"not enough memory for large headers")
		}
		r.reservedBytes += more
	}
	return b.fill(r.conn)
}

// unhold gives back what long heads have taken of the room.
func (r *reader) releaseBudget() {
	if r.reservedBytes > 0 {
		r.opts.Budget.Release(r.reservedBytes)
		r.reservedBytes = 0
	}
}

// release gives the buffer back if nothing is in it.
func (r *reader) releaseBufferIfEmpty() {
	if r.buf != nil && r.buf.pos == len(r.buf.data) {
		putBuffer(r.buf)
		r.buf = nil
	}
}

// section returns the head or the trailers that u begins with; nil without an error: more has to come. See scan for seen.
func (r *reader) findSection(u []byte, scanPos *int) ([]byte, error) {
	switch end, bareLF := findSectionEnd(u, scanPos); {
	case bareLF:
		return nil, badRequest("line ends with LF instead of CRLF")
	case end > 0:
		return u[:end], nil
	case len(u) > r.opts.maxWireBytes():
		return nil, message.HeadersTooLarge("http1", r.opts.MaxHeaderBytes)
	}
	return nil, nil
}

// head waits for a whole head and returns its bytes, which stay valid until the next use of the buffer; skip takes them.
// check looks at an incomplete head once, when its first line has come, to refuse early what may never end.
func (r *reader) readHeaderBlock(check func([]byte) error) ([]byte, error) {
	checked, scanPos := false, r.headerScanPos
	r.headerScanPos = 0
	for {
		u, before := r.unread(), scanPos
		if whole, err := r.findSection(u, &scanPos); whole != nil || err != nil {
			return whole, err
		}
		if !checked && bytes.IndexByte(u[before:], '\n') >= 0 {
			checked = true
			if err := check(u); err != nil {
				return nil, err
			}
		}
		if err := r.awaitAndFill(); err != nil {
			switch {
			case len(u) > 0:
				return nil, truncatedError(err)
			case err != io.EOF:
				return nil, connLostError(err)
			}
			return nil, err
		}
	}
}

// skip takes n bytes of the buffer.
func (r *reader) skip(n int) {
	r.buf.pos += n
	r.releaseBufferIfEmpty()
}

// begin sets the body up that follows a head.
func (r *reader) beginBody(fr *framing) (end bool) {
	r.kind, r.remaining, r.decoder, r.trailerScanPos, r.err = fr.kind, fr.length,
		chunkDecoder{isResponse: fr.isResponse}, 0, nil
	r.bodyStarted.Store(false)
	r.done.Store(false)
	r.failed.Store(false)
	r.upgraded.Store(fr.kind == rawBytes)
	if r.kind == noBody || r.kind == fixedLength && r.remaining == 0 {
		r.finish()
		return true
	}
	return false
}

func (r *reader) fail(err error) error {
	r.err = err
	r.failed.Store(true)
	return err
}

func (r *reader) finish() {
	r.err = io.EOF
	r.done.Store(true)
}

// read is Stream.Read.
func (r *reader) read(p []byte) (n int, err error) {
	switch {
	case r.upgraded.Load():
		if n, err = r.readAvailable(p); err == io.EOF {
			r.done.Store(true)
		} else if err != nil {
			err = connLostError(err)
		}
		return n, err
	case r.err != nil:
		return 0, r.err
	case len(p) == 0:
		return 0, nil
	}
	switch r.kind {
	case fixedLength:
		if n, err = r.readAvailable(p[:min(int64(len(p)), r.remaining)]); err != nil {
			return 0, r.fail(truncatedError(err))
		}
	case untilEOF:
		if n, err = r.readAvailable(p); err == io.EOF {
			r.finish()
			return 0, io.EOF
		} else if err != nil {
			return 0, r.fail(connLostError(err))
		}
	case chunked:
		if n, err = r.readChunks(p); n == 0 {
			return 0, err
		}
	}
	r.countBodyBytes(n)
	return n, nil
}

// gave notes that the caller gets n bytes of the body.
func (r *reader) countBodyBytes(n int) {
	if r.kind == fixedLength && !r.upgraded.Load() {
		if r.remaining -= int64(n); r.remaining == 0 {
			r.finish()
		}
	}
	r.bodyStarted.Store(true)
}

// block gives body bytes as the connection has received them; nil: read has to be used, be it for its error.
func (r *reader) readBlock(limit int64) message.Block {
	blocks, ok := r.conn.(message.BlockReader)
	if !ok || r.buf != nil || r.err != nil {
		return nil
	}
	switch upgraded := r.upgraded.Load(); {
	case upgraded, r.kind == untilEOF:
	case r.kind == fixedLength:
		limit = min(limit, r.remaining)
	case r.kind == chunked && r.decoder.state == inData:
		limit = min(limit, r.decoder.remaining)
	default:
		return nil
	}
	b, err := blocks.ReadBlock(limit)
	if b == nil || err != nil {
		return nil
	}
	if r.kind == chunked && !r.upgraded.Load() {
		r.decoder.consume(len(b.Bytes()))
	}
	r.countBodyBytes(len(b.Bytes()))
	return b
}

// some gives what is buffered, else what the connection gives.
func (r *reader) readAvailable(p []byte) (int, error) {
	if r.buf != nil {
		n := copy(p, r.buf.unread())
		r.skip(n)
		if n > 0 {
			return n, nil
		}
	}
	return readSome(r.conn, p)
}

// readChunks fills p with the data of as many chunks as are buffered, and waits only while it has none.
func (r *reader) readChunks(p []byte) (n int, err error) {
	for {
		b := r.buffer()
		for more := true; more; {
			var data, rest []byte
			data, rest, err = r.decoder.next(b.unread(), len(p)-n)
			b.pos = len(b.data) - len(rest)
			n += copy(p[n:], data)
			more = len(data) > 0
		}
		if r.decoder.state == inTrailers {
			err = r.readTrailers(n == 0)
		}
		if err != nil {
			_ = r.fail(err) // returned below, or by the next call
		}
		r.releaseBufferIfEmpty()
		switch {
		case n > 0:
			return n, nil // an error, or the end, waits for the next call
		case r.err != nil:
			return 0, r.err
		case r.decoder.state == inData && r.decoder.remaining >= int64(len(p)):
			// A long chunk goes from the connection into p.
			if n, err = readSome(r.conn, p); err != nil {
				return 0, r.fail(truncatedError(err))
			}
			r.decoder.consume(n)
			return n, nil
		}
		if err := r.fill(); err != nil {
			return 0, r.fail(truncatedError(err))
		}
	}
}

// readTrailers takes the trailer section, and with it ends the body, if it is there or may be waited for.
func (r *reader) readTrailers(wait bool) error {
	for {
		u, err := r.findSection(r.unread(), &r.trailerScanPos)
		if u != nil {
			return r.consumeTrailers(u)
		}
		if err != nil || !wait {
			return err
		}
		if err := r.fill(); err != nil {
			return truncatedError(err)
		}
	}
}

// takeTrailers checks a trailer section. A field that would change the framing or the routing of a request after the fact is
// refused (RFC 9110, 6.5.1). The others are dropped, as by Envoy without enable_trailers, which istiod never sets.
func (r *reader) consumeTrailers(u []byte) (err error) {
	if r.buf.lines, err = parseHeaderLines(u, 0, r.buf.lines[:0], 0, r.opts); err != nil {
		return err
	}
	for _, l := range r.buf.lines {
		name := string(u[l.nameStart:l.nameEnd])
		switch header.Lookup(name) {
		case header.Host, header.ContentLength, header.TransferEncoding, header.Authorization:
			if !r.decoder.isResponse {
				return badRequest(name + " is not allowed in trailers")
			}
		}
	}
	r.buf.pos += len(u)
	r.finish()
	return nil
}

// buffered is Stream.Buffered.
func (r *reader) buffered() (n int, complete bool) {
	u := r.unread()
	switch {
	case r.upgraded.Load():
		return len(u), false
	case r.err != nil:
		return 0, r.err == io.EOF
	case r.kind == fixedLength:
		n = int(min(int64(len(u)), r.remaining))
		return n, int64(n) == r.remaining
	case r.kind == untilEOF:
		return len(u), false
	}
	for d := r.decoder; ; {
		data, rest, _ := d.next(u, len(u)) // an error is for read
		if d.state == inTrailers {
			end, _ := findSectionEnd(rest, new(int))
			return n, end > 0
		}
		if len(data) == 0 {
			return n, false
		}
		n, u = n+len(data), rest
	}
}
