package h1

import "github.com/gowaypoint/gowaypoint/waypoint/header"

// A chunkDecoder incrementally decodes the chunked transfer coding (RFC 9112,
// 7.1). It is a plain value, so a copy can be used to look ahead.
//
//	┌─ size line ──────────┐     ┌─ data ─┐
//	1*HEXDIG [";" …] CR LF ────► n bytes CR LF ──► size line … size 0 ──► trailer section
type chunkDecoder struct {
	isResponse bool // allows padding; see afterDigits
	state      chunkState
	remaining  int64 // unconsumed data bytes of this chunk
	digits     int
	lineLen    int   // length of the current size line
	overhead   int64 // see maxChunkOverhead
}

type chunkState uint8

const (
	atSize      chunkState = iota // before the first digit
	inSize                        // after a digit
	inPadding                     // after whitespace following the digits
	inExtension                   // in an extension, which is dropped
	atSizeLF                      // after the CR of the size line
	inData                        // remaining > 0
	atDataCR                      // after the data
	atDataLF                      //
	inTrailers                    // after the last chunk; the caller continues
)

// next consumes the framing bytes at the start of b, and returns up to maxData
// bytes of the chunk data that follows, along with the rest of b. If data is
// empty, either the trailer section has been reached (inTrailers) or more input
// is needed.
func (d *chunkDecoder) next(b []byte, maxData int) (data, rest []byte, err error) {
	for ; d.state != inData; b = b[1:] {
		if len(b) == 0 || d.state == inTrailers {
			return nil, b, nil
		}
		if err := d.step(b[0]); err != nil {
			return nil, b, err
		}
	}
	n := int(min(int64(min(len(b), maxData)), d.remaining))
	d.consume(n)
	return b[:n], b[n:], nil
}

// consume records that n bytes of chunk data have been read.
func (d *chunkDecoder) consume(n int) {
	if d.remaining -= int64(n); d.remaining == 0 {
		d.state = atDataCR
	}
}

func (d *chunkDecoder) step(c byte) error {
	if d.state <= inExtension {
		if d.lineLen++; d.lineLen > maxChunkLine {
			return badRequest("a chunk-size line is too long")
		}
	}
	switch d.state {
	case atSize, inSize:
		if v := header.Unhex(c); v < 16 {
			if d.digits++; d.digits > 15 { // a 16th digit could overflow int64
				return badRequest("a chunk size is too long")
			}
			d.remaining = d.remaining<<4 | int64(v)
			d.state = inSize
			return nil
		}
		if d.state == atSize {
			return badRequest("a chunk size is not hexadecimal")
		}
		return d.afterDigits(c)
	case inPadding:
		return d.afterDigits(c)
	case inExtension:
		if c == '\r' {
			d.state = atSizeLF
		} else if c < ' ' && c != '\t' || c == 0x7f {
			return badRequest("control character in a chunk extension")
		}
	case atSizeLF:
		return d.endLine(c)
	case atDataCR:
		if c != '\r' {
			return badRequest("chunk data is not followed by CRLF")
		}
		d.state = atDataLF
	case atDataLF:
		if c != '\n' {
			return badRequest("chunk data is not followed by CRLF")
		}
		d.state, d.remaining, d.digits, d.lineLen = atSize, 0, 0, 0
	}
	return nil
}

func (d *chunkDecoder) afterDigits(c byte) error {
	switch {
	case c == '\r':
		d.state = atSizeLF
	case c == ';':
		d.state = inExtension
	case isSpace(c) && d.isResponse:
		d.state = inPadding // old servers pad the size to a fixed width
	case isSpace(c):
		// RFC 9112, 7.1.1 allows "bad whitespace" before a semicolon, but
		// parsers disagree about it and no client sends it.
		return badRequest("invalid whitespace after a chunk size")
	default:
		return badRequest("a chunk size is not hexadecimal")
	}
	return nil
}

func (d *chunkDecoder) endLine(c byte) error {
	if c != '\n' {
		return badRequest("chunk-size line has a CR without an LF")
	}
	if d.remaining == 0 {
		d.state = inTrailers
		return nil
	}
	d.state = inData
	if d.overhead += int64(d.lineLen) - 16 - 2*d.remaining; d.overhead < 0 {
		d.overhead = 0
	}
	if d.overhead > maxChunkOverhead {
		return badRequest("too much chunk framing overhead for the amount of data")
	}
	return nil
}
