package message

import (
	"io"
	"slices"
	"sync"
)

// A Chunk holds a part of a body, or of a byte stream, on its way from one
// connection to another. The bytes are either in the connection's own receive
// buffer (a [Block]) or in a pooled buffer that they were copied to. The owner
// of a Chunk must call Send or Free exactly once.
type Chunk struct {
	// Bytes is the data to send. Filters may replace it.
	Bytes []byte

	zeroCopyBlock Block
	pooledBuf     *[]byte
}

// These are the sizes of the pooled buffers for body data, in bytes. A small
// buffer fits most response bodies. A medium buffer fits the start of a large
// body, which arrives with the headers; the rest of that body is forwarded
// without copying. A large buffer fits two TLS records of a bulk transfer.
const (
	SmallChunkSize  = 2 << 10
	MediumChunkSize = 8 << 10
	LargeChunkSize  = 32 << 10
)

// chunkSizes lists the sizes of the pooled buffers for body data. chunkPools
// has one pool for each size. Buffers hold no state, so all connections share
// the pools.
var (
	chunkSizes = [...]int{SmallChunkSize, MediumChunkSize, LargeChunkSize}
	chunkPools [len(chunkSizes)]sync.Pool
)

// ReadChunk calls the given read function once and returns the data as a Chunk.
// It reads into the smallest pooled buffer that holds size bytes, or into the
// largest if none does. It returns a Chunk even if the read fails.
func ReadChunk(read func([]byte) (int, error), size int) (Chunk, error) {
	buf := getChunkBuffer(size)
	n, err := read(*buf)
	return Chunk{Bytes: (*buf)[:n], pooledBuf: buf}, err
}

// getChunkBuffer returns the smallest pooled buffer that holds size bytes, or
// the largest if none does.
func getChunkBuffer(size int) *[]byte {
	i, _ := slices.BinarySearch(chunkSizes[:], size)
	i = min(i, len(chunkSizes)-1)
	if buf, ok := chunkPools[i].Get().(*[]byte); ok {
		return buf
	}
	return new(make([]byte, chunkSizes[i]))
}

// ReadChunkZeroCopy waits for up to limit bytes from the given reader and
// returns them as a Chunk, without copying. It returns false if the reader is
// nil, cannot provide the bytes without copying, or fails. The caller must then
// use Read, which also reports the error.
func ReadChunkZeroCopy(from ZeroCopyReader, limit int64) (Chunk, bool) {
	if from != nil {
		if b, err := from.ReadBlock(limit); err == nil && b != nil {
			return Chunk{Bytes: b.Bytes(), zeroCopyBlock: b}, true
		}
	}
	return Chunk{}, false
}

// Send writes the bytes of c, if any, and frees c.
func (c Chunk) Send(to io.Writer) (err error) {
	if c.zeroCopyBlock != nil && SameSlice(c.Bytes, c.zeroCopyBlock.Bytes()) {
		return WriteBlock(to, c.zeroCopyBlock)
	}
	if len(c.Bytes) > 0 {
		_, err = to.Write(c.Bytes)
	}
	c.Free()
	return err
}

// Free releases the memory of c.
func (c Chunk) Free() {
	if c.zeroCopyBlock != nil {
		c.zeroCopyBlock.Free()
	} else if c.pooledBuf != nil {
		chunkPools[slices.Index(chunkSizes[:], len(*c.pooledBuf))].Put(c.pooledBuf)
	}
}

// SameSlice reports whether two slices have the same length and start at the
// same address. Callers use it to detect whether a filter replaced a chunk.
func SameSlice(a, b []byte) bool {
	return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0])
}
