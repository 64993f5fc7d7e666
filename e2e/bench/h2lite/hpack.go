package h2lite

import (
	"bytes"

	"golang.org/x/net/http2/hpack"
)

// PreencodedHeaders holds HPACK-encoded header blocks, in the order in which a
// connection first sends them. It is immutable, so connections can share it.
type PreencodedHeaders struct {
	firstUseEncodings, repeatUseEncodings, unindexedEncodings [][]byte
}

// EncodeHeaders encodes each header list as one block. Names must be in lower
// case, and pseudo-headers must precede the other headers.
func EncodeHeaders(lists ...[]hpack.HeaderField) *PreencodedHeaders {
	var h PreencodedHeaders
	var b bytes.Buffer
	enc := hpack.NewEncoder(&b)
	for _, blocks := range []*[][]byte{&h.firstUseEncodings, &h.repeatUseEncodings} {
		for _, list := range lists {
			*blocks = append(*blocks, encodeBlock(&b, enc, list, false))
		}
	}
	for _, list := range lists {
		h.unindexedEncodings = append(h.unindexedEncodings, encodeBlock(&b, hpack.NewEncoder(&b), list, true))
	}
	return &h
}

// encodeBlock returns the HPACK encoding of list. If plain is true, the block
// neither adds to the dynamic table nor refers to it.
func encodeBlock(b *bytes.Buffer, enc *hpack.Encoder, list []hpack.HeaderField, plain bool) []byte {
	b.Reset()
	for _, f := range list {
		f.Sensitive = plain
		_ = enc.WriteField(f) // writing to a buffer cannot fail
	}
	return bytes.Clone(b.Bytes())
}

// encodedBlock returns the encoding of block i of h that matches the state of
// c's dynamic table. Only the first PreencodedHeaders sent on c uses the
// dynamic table.
func (c *Conn) encodedBlock(h *PreencodedHeaders, i int) []byte {
	if c.headersUsingHPACKTable == nil {
		c.headersUsingHPACKTable = h
	}
	switch {
	case c.headersUsingHPACKTable != h || i > c.indexedBlocks:
		return h.unindexedEncodings[i]
	case i == c.indexedBlocks:
		c.indexedBlocks++
		return h.firstUseEncodings[i]
	default:
		return h.repeatUseEncodings[i]
	}
}

// Value returns the value of the named header, or "" if fields has none.
func Value(fields []hpack.HeaderField, name string) string {
	for _, f := range fields {
		if f.Name == name {
			return f.Value
		}
	}
	return ""
}
