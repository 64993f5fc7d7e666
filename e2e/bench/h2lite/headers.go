package h2lite

import (
	"bytes"

	"golang.org/x/net/http2/hpack"
)

// Heads are header blocks in the order in which a connection first sends them. They are immutable: connections share them.
type HeaderBlocks struct {
	firstUse, repeatUse, unindexed [][]byte
}

// EncodeHeads encodes lists of fields, names in lower case, pseudo-header fields first.
func EncodeHeaders(lists ...[]hpack.HeaderField) *HeaderBlocks {
	var h HeaderBlocks
	var b bytes.Buffer
	enc := hpack.NewEncoder(&b)
	for _, blocks := range []*[][]byte{&h.firstUse, &h.repeatUse} {
		for _, list := range lists {
			*blocks = append(*blocks, encodeBlock(&b, enc, list, false))
		}
	}
	for _, list := range lists {
		h.unindexed = append(h.unindexed, encodeBlock(&b, hpack.NewEncoder(&b), list, true))
	}
	return &h
}

// encode returns one block. plain: nothing is put into the dynamic table, and nothing taken from it.
func encodeBlock(b *bytes.Buffer, enc *hpack.Encoder, list []hpack.HeaderField, plain bool) []byte {
	b.Reset()
	for _, f := range list {
		f.Sensitive = plain
		_ = enc.WriteField(f) // a buffer takes everything
	}
	return bytes.Clone(b.Bytes())
}

// block returns block i of h for c: the dynamic table belongs to the heads that were sent first.
func (c *Conn) encodedBlock(h *HeaderBlocks, i int) []byte {
	if c.indexedBlocks == nil {
		c.indexedBlocks = h
	}
	switch {
	case c.indexedBlocks != h || i > c.blocksSent:
		return h.unindexed[i]
	case i == c.blocksSent:
		c.blocksSent++
		return h.firstUse[i]
	default:
		return h.repeatUse[i]
	}
}
