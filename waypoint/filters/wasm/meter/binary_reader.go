package meter

import "errors"

// A binaryReader decodes values in the Wasm binary format from a byte slice.
// After an error, all reads return zero values and err holds the first error.
type binaryReader struct {
	remainingBytes []byte
	err            error
}

var errTruncated = errors.New("unexpected end of module")

func (r *binaryReader) fail(err error) {
	if r.err == nil {
		r.err = err
	}
	r.remainingBytes = nil
}

func (r *binaryReader) readByte() byte {
	if len(r.remainingBytes) == 0 {
		r.fail(errTruncated)
		return 0
	}
	c := r.remainingBytes[0]
	r.remainingBytes = r.remainingBytes[1:]
	return c
}

// readU32 reads an unsigned LEB128 number of at most 32 bits.
func (r *binaryReader) readU32() uint32 {
	var v uint64
	for shift := 0; shift < 35; shift += 7 {
		c := r.readByte()
		v |= uint64(c&0x7f) << shift
		if c < 0x80 {
			if r.err != nil || v > 1<<32-1 {
				break
			}
			return uint32(v)
		}
	}
	r.fail(errors.New("integer exceeds 32 bits"))
	return 0
}

// skipLEB128 skips a signed or unsigned LEB128 number of at most maxBytes
// bytes.
func (r *binaryReader) skipLEB128(maxBytes int) {
	for range maxBytes {
		if r.readByte() < 0x80 {
			return
		}
	}
	r.fail(errors.New("integer encoding is too long"))
}

func (r *binaryReader) readBytes(n uint32) []byte {
	if uint64(n) > uint64(len(r.remainingBytes)) {
		r.fail(errTruncated)
		return nil
	}
	out := r.remainingBytes[:n]
	r.remainingBytes = r.remainingBytes[n:]
	return out
}

// readLengthPrefixed reads a length-prefixed sequence of bytes.
func (r *binaryReader) readLengthPrefixed() []byte { return r.readBytes(r.readU32()) }

// readLimits reads the initial and the maximum size of a memory or a table.
func (r *binaryReader) readLimits() (initial, limit uint64) {
	flags := r.readByte()
	initial = uint64(r.readU32())
	limit = 1<<32 - 1
	if flags&1 != 0 {
		limit = uint64(r.readU32())
	}
	return initial, limit
}
