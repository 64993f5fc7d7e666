package h1

import (
	"bytes"
	"io"
	"net/http"

	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A messageReader is the receiving half of a stream. It reads headers, a body
// and trailers. Only the reading goroutine may use it, except for the atomic
// fields.
type messageReader struct {
	conn          message.TransportConn
	readWaiter    ConnWithWaitReadable // conn, if it implements ConnWithWaitReadable
	opts          *Options
	buf           *connBuffer // nil while nothing is buffered
	reservedBytes int64       // held from opts.Budget for this exchange

	bodyKind               bodyKind
	remainingBodyBytes     int64
	decoder                chunkDecoder
	trailerEndSearchOffset int   // see findHeaderSectionEnd
	headerScanPos          int   // scan position in the next header block
	acceptsBareLF          bool  // see readRepairedResponse
	err                    error // sticky error for Read, including io.EOF

	bodyStarted        singleWriterAtomicBool // a body byte has been returned
	isMessageFullyRead singleWriterAtomicBool
	// hasBodyFramingError is true if the body was malformed or truncated, so
	// that later bytes on the connection are meaningless.
	hasBodyFramingError singleWriterAtomicBool
	isConnUpgraded      singleWriterAtomicBool // read returns raw bytes
}

// buffer returns the read buffer, and takes one from the pool if r has none.
func (r *messageReader) buffer() *connBuffer {
	if r.buf == nil {
		r.buf = getBuffer()
	}
	return r.buf
}

// bufferedBytes returns the bytes that have been received but not yet consumed.
func (r *messageReader) bufferedBytes() []byte {
	if r.buf == nil {
		return nil
	}
	return r.buf.unread()
}

// awaitData reads more bytes from the connection into the read buffer. If the
// connection is a [ConnWithWaitReadable], it waits for data before it takes a
// buffer from the pool. This is faster because a buffer fresh from the pool is
// probably still in the CPU cache, unlike one held during a long wait.
func (r *messageReader) awaitData() error {
	if r.buf == nil && r.readWaiter != nil {
		if err := r.readWaiter.WaitReadable(); err != nil {
			return err
		}
	}
	return r.fillBuffer()
}

// fillBuffer blocks until it has read more bytes from the connection into the
// read buffer. If the buffer must grow, the additional memory is reserved from
// [Options.Budget].
func (r *messageReader) fillBuffer() error {
	b := r.buffer()
	if more := b.growthNeededForNextRead(); more > 0 && r.opts.Budget != nil {
		if !r.opts.Budget.TryReserve(more) {
			return newMalformedError(http.StatusServiceUnavailable, detailOverload,
				"not enough memory for large headers")
		}
		r.reservedBytes += more
	}
	return b.fill(r.conn)
}

// releaseBudget releases the memory that was reserved for large headers.
func (r *messageReader) releaseBudget() {
	if r.reservedBytes > 0 {
		r.opts.Budget.Release(r.reservedBytes)
		r.reservedBytes = 0
	}
}

// releaseBuffer returns the buffer to the pool if it has no unread bytes.
func (r *messageReader) releaseBuffer() {
	if r.buf != nil && r.buf.readPos == len(r.buf.data) {
		putBuffer(r.buf)
		r.buf = nil
	}
}

// findHeaderSection returns the header or trailer section at the start of the
// received bytes u. It returns nil and no error if the section is incomplete.
// *scanPos records where the search stopped, so that the next call can continue
// from there.
func (r *messageReader) findHeaderSection(u []byte, scanPos *int) ([]byte, error) {
	end, bareLF := 0, false
	if r.acceptsBareLF {
		end = findLenientSectionEnd(u, scanPos)
	} else {
		end, bareLF = findHeaderSectionEnd(u, scanPos)
	}
	switch {
	case bareLF:
		return nil, badRequest(reasonBareLF)
	case end > 0:
		return u[:end], nil
	case len(u) > r.opts.maxHeaderWireBytes():
		return nil, message.HeadersTooLarge("http1", r.opts.MaxHeaderBytes)
	}
	return nil, nil
}

// readHeaderBlock reads until the whole HTTP/1 header section has arrived, and
// returns its bytes. The bytes stay in the read buffer until the caller calls
// r.skip, and are valid until the buffer is next used.
//
// If the headers arrive in parts, the function check is called once, as soon as
// the first line is complete. It can reject invalid input early, instead of
// waiting for an end that may never arrive.
func (r *messageReader) readHeaderBlock(check func([]byte) error) ([]byte, error) {
	checked, scanPos := false, r.headerScanPos
	r.headerScanPos = 0
	for {
		u, before := r.bufferedBytes(), scanPos
		if whole, err := r.findHeaderSection(u, &scanPos); whole != nil || err != nil {
			return whole, err
		}
		if !checked && bytes.IndexByte(u[before:], '\n') >= 0 {
			checked = true
			if err := check(u); err != nil {
				return nil, err
			}
		}
		if err := r.awaitData(); err != nil {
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

// skip consumes n bytes of the buffer.
func (r *messageReader) skip(n int) {
	r.buf.readPos += n
	r.releaseBuffer()
}

// beginBody prepares r to read a body with the framing fr. It reports whether
// the body is empty.
func (r *messageReader) beginBody(fr *framing) (end bool) {
	r.bodyKind = fr.bodyKind
	r.remainingBodyBytes = fr.contentLength
	r.decoder = chunkDecoder{isResponse: fr.isResponse}
	r.trailerEndSearchOffset = 0
	r.err = nil
	r.bodyStarted.Store(false)
	r.isMessageFullyRead.Store(false)
	r.hasBodyFramingError.Store(false)
	r.isConnUpgraded.Store(fr.bodyKind == upgradedConnectionBody)
	if r.bodyKind == noBody || (r.bodyKind == fixedLengthBody && r.remainingBodyBytes == 0) {
		r.finish()
		return true
	}
	return false
}

func (r *messageReader) fail(err error) error {
	r.err = err
	r.hasBodyFramingError.Store(true)
	return err
}

func (r *messageReader) finish() {
	r.err = io.EOF
	r.isMessageFullyRead.Store(true)
}

// read implements [message.Stream.Read].
func (r *messageReader) read(p []byte) (n int, err error) {
	switch {
	case r.isConnUpgraded.Load():
		if n, err = r.readRaw(p); err == io.EOF {
			r.isMessageFullyRead.Store(true)
		} else if err != nil {
			err = connLostError(err)
		}
		return n, err
	case r.err != nil:
		return 0, r.err
	case len(p) == 0:
		return 0, nil
	}
	switch r.bodyKind {
	case fixedLengthBody:
		if n, err = r.readRaw(p[:min(int64(len(p)), r.remainingBodyBytes)]); err != nil {
			return 0, r.fail(truncatedError(err))
		}
	case bodyUntilEOF:
		if n, err = r.readRaw(p); err == io.EOF {
			r.finish()
			return 0, io.EOF
		} else if err != nil {
			return 0, r.fail(connLostError(err))
		}
	case chunkedBody:
		if n, err = r.readChunks(p); n == 0 {
			return 0, err
		}
	}
	r.countBodyBytes(n)
	return n, nil
}

// countBodyBytes records that n body bytes are being returned to the caller.
func (r *messageReader) countBodyBytes(n int) {
	if r.bodyKind == fixedLengthBody && !r.isConnUpgraded.Load() {
		r.remainingBodyBytes -= int64(n)
		if r.remainingBodyBytes == 0 {
			r.finish()
		}
	}
	r.bodyStarted.Store(true)
}

// readBodyZeroCopy returns up to limit bytes of the body in the buffer in which
// the connection received them, without copying. If it returns nil, the caller
// must call [messageReader.read] instead, which also reports any error.
func (r *messageReader) readBodyZeroCopy(limit int64) message.Block {
	blocks, ok := r.conn.(message.ZeroCopyReader)
	if !ok || r.buf != nil || r.err != nil {
		return nil
	}
	upgraded := r.isConnUpgraded.Load()
	switch {
	case upgraded, r.bodyKind == bodyUntilEOF:
		// No framing limits the read.
	case r.bodyKind == fixedLengthBody:
		limit = min(limit, r.remainingBodyBytes)
	case r.bodyKind == chunkedBody && r.decoder.state == chunkInData:
		limit = min(limit, r.decoder.remaining)
	default:
		return nil
	}
	b, err := blocks.ReadBlock(limit)
	if b == nil || err != nil {
		return nil
	}
	if r.bodyKind == chunkedBody && !r.isConnUpgraded.Load() {
		r.decoder.consume(len(b.Bytes()))
	}
	r.countBodyBytes(len(b.Bytes()))
	return b
}

// readRaw reads from the buffer if it has data, and otherwise from the
// connection.
func (r *messageReader) readRaw(p []byte) (int, error) {
	if r.buf != nil {
		n := copy(p, r.buf.unread())
		r.skip(n)
		if n > 0 {
			return n, nil
		}
	}
	return readSome(r.conn, p)
}

// readChunks fills p with the data of all buffered chunks. It blocks only if no
// data is available.
func (r *messageReader) readChunks(p []byte) (n int, err error) {
	for {
		b := r.buffer()
		for more := true; more; {
			var data, rest []byte
			data, rest, err = r.decoder.nextChunkData(b.unread(), len(p)-n)
			b.readPos = len(b.data) - len(rest)
			n += copy(p[n:], data)
			more = len(data) > 0
		}
		if r.decoder.state == chunkInTrailers {
			err = r.readTrailers(n == 0)
		}
		if err != nil {
			_ = r.fail(err) // returned below, or by the next call
		}
		r.releaseBuffer()
		switch {
		case n > 0:
			return n, nil // the next call reports any error or EOF
		case r.err != nil:
			return 0, r.err
		case r.decoder.state == chunkInData && r.decoder.remaining >= int64(len(p)):
			// Read a large chunk directly from the connection into p.
			if n, err = readSome(r.conn, p); err != nil {
				return 0, r.fail(truncatedError(err))
			}
			r.decoder.consume(n)
			return n, nil
		}
		if err := r.fillBuffer(); err != nil {
			return 0, r.fail(truncatedError(err))
		}
	}
}

// readTrailers consumes the trailer section, which ends the body. If the
// section is incomplete, it blocks if wait is true and otherwise returns nil.
func (r *messageReader) readTrailers(wait bool) error {
	for {
		u, err := r.findHeaderSection(r.bufferedBytes(), &r.trailerEndSearchOffset)
		if u != nil {
			err = r.consumeTrailers(u)
		}
		if m := message.AsMalformed(err); m != nil && (m.IsHeadersTooLarge() || m.IsTooManyHeaders()) {
			return m.InTrailers()
		}
		if u != nil || err != nil || !wait {
			return err
		}
		if err := r.fillBuffer(); err != nil {
			return truncatedError(err)
		}
	}
}

// consumeTrailers parses u, the trailer section of a chunked HTTP/1 body, and
// discards it. Envoy also drops trailers unless enable_trailers is set, which
// istiod never does.
//
// It returns an error if a request's trailers include Host, Content-Length,
// Transfer-Encoding or Authorization. Those would change framing, routing or
// authorization too late (RFC 9110, 6.5.1).
func (r *messageReader) consumeTrailers(u []byte) (err error) {
	if r.buf.headerLines, err = parseHeaderLines(u, 0, r.buf.headerLines[:0], 0, r.opts); err != nil {
		return err
	}
	for _, l := range r.buf.headerLines {
		name := string(u[l.nameStart:l.nameEnd])
		switch header.Lookup(name) {
		case header.Host, header.ContentLength, header.TransferEncoding, header.Authorization:
			if !r.decoder.isResponse {
				return badRequest(name + failurereason.NotAllowedInTrailers)
			}
		}
	}
	r.buf.readPos += len(u)
	r.finish()
	return nil
}

// buffered implements [message.Stream.Buffered].
func (r *messageReader) buffered() (n int, complete bool) {
	u := r.bufferedBytes()
	switch {
	case r.isConnUpgraded.Load():
		return len(u), false
	case r.err != nil:
		return 0, r.err == io.EOF
	case r.bodyKind == fixedLengthBody:
		n = int(min(int64(len(u)), r.remainingBodyBytes))
		return n, int64(n) == r.remainingBodyBytes
	case r.bodyKind == bodyUntilEOF:
		return len(u), false
	}
	for d := r.decoder; ; {
		data, rest, _ := d.nextChunkData(u, len(u)) // read reports any error
		if d.state == chunkInTrailers {
			end, _ := findHeaderSectionEnd(rest, new(int))
			return n, end > 0
		}
		if len(data) == 0 {
			return n, false
		}
		n += len(data)
		u = rest
	}
}
