package message

import (
	"io"
	"slices"
	"sync"
)

// Piece is some bytes on their way from one connection to another: a [Block] as it was received, or a copy in a lent buffer. Its owner sends it or
// frees it, once.
type Chunk struct {
	// Bytes are what is sent. Filters may put others in their place.
	Bytes []byte

	block Block
	buf   *[]byte
}

// Lent buffers: a small one takes the body of most answers, a middling one what came with the head of a long body that is handed on in blocks,
// and a large one two TLS records while much is moving.
const (
	SmallChunkSize  = 2 << 10
	MediumChunkSize = 8 << 10
	LargeChunkSize  = 32 << 10
)

// The pools may be shared by all connections; they hold memory, no state.
var (
	chunkSizes = [...]int{SmallChunkSize, MediumChunkSize, LargeChunkSize}
	chunkPools [len(chunkSizes)]sync.Pool
)

// ReadPiece reads once, into a buffer for size bytes, as far as there are buffers of that size. With an error there is a piece, too.
func ReadChunk(read func([]byte) (int, error), size int) (Chunk, error) {
	i, _ := slices.BinarySearch(chunkSizes[:], size)
	i = min(i, len(chunkSizes)-1)
	buf, ok := chunkPools[i].Get().(*[]byte)
	if !ok {
		buf = new(make([]byte, chunkSizes[i]))
	}
	n, err := read(*buf)
	return Chunk{Bytes: (*buf)[:n], buf: buf}, err
}

// TakeBlock waits for a block of limit bytes at most; from may be nil. false: Read has to be used, be it for its error.
func ReadBlockChunk(from BlockReader, limit int64) (Chunk, bool) {
	if from != nil {
		if b, err := from.ReadBlock(limit); err == nil && b != nil {
			return Chunk{Bytes: b.Bytes(), block: b}, true
		}
	}
	return Chunk{}, false
}

// Send writes p, if there is anything in it, and frees it.
func (p Chunk) Send(to io.Writer) (err error) {
	if p.block != nil && SameSlice(p.Bytes, p.block.Bytes()) {
		return WriteBlock(to, p.block)
	}
	if len(p.Bytes) > 0 {
		_, err = to.Write(p.Bytes)
	}
	p.Free()
	return err
}

// Free gives the memory of p back.
func (p Chunk) Free() {
	if p.block != nil {
		p.block.Free()
	} else if p.buf != nil {
		chunkPools[slices.Index(chunkSizes[:], len(*p.buf))].Put(p.buf)
	}
}

// Same tells whether a filter has left bytes where they were.
func SameSlice(a, b []byte) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }
