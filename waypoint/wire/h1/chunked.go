package h1

import (
	"github.com/gowaypoint/gowaypoint/internal/shared/failurereason"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// A chunkDecoder incrementally decodes the chunked transfer coding (RFC 9112,
// 7.1). It is a plain value, so a copy can be used to look ahead.
//
//	┌─ size line ──────────┐     ┌─ data ─┐
//	1*HEXDIG [";" …] CR LF ────► n bytes CR LF ──► size line … size 0 ──► trailer section
type chunkDecoder struct {
	isResponse     bool // allows padding; see parseAfterSizeDigits
	state          chunkState
	remaining      int64 // unconsumed data bytes of this chunk
	sizeDigitCount int
	sizeLineLen    int
	overheadBytes  int64 // see maxChunkOverhead
}

type chunkState uint8

const (
	chunkAtSize      chunkState = iota // before the first digit
	chunkInSize                        // after a digit
	chunkInPadding                     // after whitespace following the digits
	chunkInExtension                   // in an extension, which is dropped
	chunkAtSizeLF                      // after the CR of the size line
	chunkInData                        // remaining > 0
	chunkAtDataCR                      // after the data
	chunkAtDataLF                      //
	chunkInTrailers                    // after the last chunk; the caller continues
)

// nextChunkData decodes chunked transfer encoding from the input b. It skips
// any chunk size lines and CRLFs, and returns up to maxData bytes of body data,
// followed by the unconsumed input. Empty data means that more input is needed,
// or that the trailers come next (the state is chunkInTrailers).
func (d *chunkDecoder) nextChunkData(b []byte, maxData int) (data, rest []byte, err error) {
	for ; d.state != chunkInData; b = b[1:] {
		if len(b) == 0 || d.state == chunkInTrailers {
			return nil, b, nil
		}
		if err := d.decodeFramingByte(b[0]); err != nil {
			return nil, b, err
		}
	}
	n := int(min(int64(min(len(b), maxData)), d.remaining))
	d.consume(n)
	return b[:n], b[n:], nil
}

// consume records that n bytes of chunk data have been read.
func (d *chunkDecoder) consume(n int) {
	d.remaining -= int64(n)
	if d.remaining == 0 {
		d.state = chunkAtDataCR
	}
}

func (d *chunkDecoder) decodeFramingByte(c byte) error {
	if d.state <= chunkInExtension {
		d.sizeLineLen++
		if d.sizeLineLen > maxChunkLineBytes {
			return badRequest("a chunk-size line is too long")
		}
	}
	switch d.state {
	case chunkAtSize, chunkInSize:
		if v := header.Unhex(c); v < 16 {
			if d.remaining > 0 || v > 0 || !d.isResponse { // a server may pad with zeros
				d.sizeDigitCount++
			}
			if d.sizeDigitCount > 15 { // a 16th digit could overflow int64
				return badRequest(failurereason.LongChunkSize)
			}
			d.remaining = d.remaining<<4 | int64(v)
			d.state = chunkInSize
			return nil
		}
		if d.state == chunkAtSize {
			return badRequest("a chunk size is not hexadecimal")
		}
		return d.parseAfterSizeDigits(c)
	case chunkInPadding:
		return d.parseAfterSizeDigits(c)
	case chunkInExtension:
		if c == '\r' {
			d.state = chunkAtSizeLF
		} else if (c < ' ' && c != '\t') || c == 0x7f {
			return badRequest(failurereason.ControlInChunk)
		}
	case chunkAtSizeLF:
		return d.finishSizeLine(c)
	case chunkAtDataCR:
		if c != '\r' {
			return badRequest(failurereason.UnterminatedChunk)
		}
		d.state = chunkAtDataLF
	case chunkAtDataLF:
		if c != '\n' {
			return badRequest(failurereason.UnterminatedChunk)
		}
		d.state = chunkAtSize
		d.remaining = 0
		d.sizeDigitCount = 0
		d.sizeLineLen = 0
	}
	return nil
}

func (d *chunkDecoder) parseAfterSizeDigits(c byte) error {
	switch {
	case c == '\r':
		d.state = chunkAtSizeLF
	case c == ';':
		d.state = chunkInExtension
	case isSpace(c) && d.isResponse:
		d.state = chunkInPadding // old servers pad the size to a fixed width
	case isSpace(c):
		// RFC 9112, 7.1.1 allows "bad whitespace" before a semicolon, but
		// parsers disagree about it and no client sends it.
		return badRequest(failurereason.WhitespaceInChunkSize)
	default:
		return badRequest("a chunk size is not hexadecimal")
	}
	return nil
}

func (d *chunkDecoder) finishSizeLine(c byte) error {
	if c != '\n' {
		return badRequest("chunk-size line has a CR without an LF")
	}
	if d.remaining == 0 {
		d.state = chunkInTrailers
		return nil
	}
	d.state = chunkInData
	d.overheadBytes += int64(d.sizeLineLen) - 16 - 2*d.remaining
	if d.overheadBytes < 0 {
		d.overheadBytes = 0
	}
	if d.overheadBytes > maxChunkOverhead {
		return badRequest("too much chunk framing overhead for the amount of data")
	}
	return nil
}
