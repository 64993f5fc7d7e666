package message

import (
	"bytes"
	"testing"
)

// A countedBlock is a [SharedBlock] that counts its owners.
type countedBlock struct {
	data   []byte
	owners int
}

func (b *countedBlock) Bytes() []byte { return b.data }
func (b *countedBlock) Free()         { b.owners-- }

func (b *countedBlock) Retain() int {
	b.owners++
	return cap(b.data)
}

func TestChunkListSharesOnlyLargeUnchangedBlocks(t *testing.T) {
	var list ChunkList
	var want []byte
	var blocks []*countedBlock
	for i, c := range []struct{ size, trimmed, owners int }{
		{size: 1}, {size: 16 << 10, owners: 1}, {size: 3000}, {size: 16 << 10, trimmed: 1}, {size: 8 << 10, owners: 1},
	} {
		data := append(make([]byte, 0, 16<<10), bytes.Repeat([]byte{byte(i)}, c.size)...)
		block := &countedBlock{data: data, owners: 1}
		chunk := Chunk{Bytes: block.data[c.trimmed:], zeroCopyBlock: block}
		want = append(want, chunk.Bytes...)
		list.Keep(chunk)
		chunk.Free()
		if block.owners != c.owners {
			t.Errorf("after keeping %d bytes, their block has %d owners, want %d", len(chunk.Bytes), block.owners, c.owners)
		}
		blocks = append(blocks, block)
	}
	if got := list.AppendTo(nil); !bytes.Equal(got, want) {
		t.Errorf("AppendTo() returned %d bytes that differ from the %d bytes kept", len(got), len(want))
	}
	if list.Len() != len(want) {
		t.Errorf("Len() = %d, want %d", list.Len(), len(want))
	}
	if list.Cap() < len(want) {
		t.Errorf("Cap() = %d, want at least %d", list.Cap(), len(want))
	}
	list.Free()
	for i, block := range blocks {
		if block.owners != 0 {
			t.Errorf("after Free, block %d has %d owners, want 0", i, block.owners)
		}
	}
}
