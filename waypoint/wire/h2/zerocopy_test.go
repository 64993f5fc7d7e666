package h2

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestGatherBuffersPreservesBytes verifies that the slices from
// buildVectoredWriteBuffers contain exactly the input bytes, in order. For
// consecutive full-size DATA payloads, it also verifies that the slice lengths
// are multiples of the TLS record size.
func TestGatherBuffersPreservesBytes(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var b, want []byte
		var blocks []zeroCopyPayload
		between := func(n int) {
			for range n {
				b = append(b, byte(r.Uint32()))
			}
			want = append(want, b[len(b)-n:]...)
		}
		for range r.IntN(12) {
			between([]int{frameHeaderLen, 30, 3000, frameHeaderLen, 0}[r.IntN(5)])
			c := newChunk(largeChunkSize)
			if c.writePos += minZeroCopyBytes + r.IntN(len(c.freeSpace())-minZeroCopyBytes+1); r.IntN(3) > 0 {
				// With the preceding bytes, a full block exceeds one record, so
				// its remainder moves into the next block's headroom.
				c.writePos = len(c.buf)
			}
			c.readPos += r.IntN(2) * r.IntN(100) // some blocks are partly read
			for i := range c.Bytes() {
				c.Bytes()[i] = byte(r.Uint32())
			}
			want = append(want, c.Bytes()...)
			blocks = append(blocks, zeroCopyPayload{len(b), c})
		}
		between(r.IntN(2) * 17)
		if got := bytes.Join(buildVectoredWriteBuffers(nil, b, blocks), nil); !bytes.Equal(got, want) {
			t.Fatalf("%d blocks: the gathered bytes differ from the input", len(blocks))
		}
	}

	var b []byte
	var blocks []zeroCopyPayload
	for range 8 {
		c := newChunk(largeChunkSize)
		c.writePos = len(c.buf)
		b = appendFrameHeader(b, c.len(), frameData, 0, 1)
		blocks = append(blocks, zeroCopyPayload{len(b), c})
	}
	bufs := buildVectoredWriteBuffers(nil, b, blocks)
	for i, p := range bufs {
		if whole := len(p)%tlsRecordSize == 0; whole == (i == len(bufs)-1) {
			t.Errorf("buffer %d of %d has %d bytes, want whole TLS records in all but the last", i+1, len(bufs), len(p))
		}
	}
}

// TestByteQueuePopsEntireBufferOrNothing verifies that popChunk returns a chunk
// entirely or not at all, including the remainder of a partly read chunk.
func TestByteQueuePopsEntireBufferOrNothing(t *testing.T) {
	var q pooledByteQueue
	text := bytes.Repeat([]byte("0123456789"), 3000)
	q.push(text[:20000])
	c := newChunk(largeChunkSize)
	c.writePos += copy(c.freeSpace(), text[20000:])
	q.pushChunk(c)
	if q.queuedBytes != len(text) {
		t.Fatalf("queuedBytes = %v, want %v", q.queuedBytes, len(text))
	}
	got := make([]byte, 5)
	got = got[:q.pop(got)]
	if q.popChunk(100) != nil {
		t.Error("popChunk(100) returned a larger block, want nil")
	}
	for q.queuedBytes > 0 {
		k := q.popChunk(1 << 20)
		got = append(got, k.Bytes()...)
		k.Free()
	}
	if !bytes.Equal(got, text) {
		t.Errorf("the %d popped bytes differ from the %d queued bytes", len(got), len(text))
	}
	if q.head != nil || q.tail != nil {
		t.Errorf("head, tail of the drained queue = %p, %p, want both nil", q.head, q.tail)
	}
	if q.popChunk(1) != nil {
		t.Error("popChunk() on the drained queue returned a chunk, want nil")
	}
}

// TestVectoredWriteDoesNotOverflowBufferHeadroom tests an edge case of
// buildVectoredWriteBuffers. Each DATA payload buffer has chunkHeadroom spare
// bytes in front, and the function copies the preceding output there to fill
// whole TLS records. The preceding output must be copied if it fits exactly,
// and not if it is one byte too long.
func TestVectoredWriteDoesNotOverflowBufferHeadroom(t *testing.T) {
	for _, c := range []struct {
		beyond, between, trailing int
		want                      []int
	}{
		{1, chunkHeadroom - 1, 0, []int{tlsRecordSize, tlsRecordSize, chunkHeadroom}},
		{1, chunkHeadroom, 1, []int{tlsRecordSize, 1, chunkHeadroom, tlsRecordSize, 1}},
		{0, chunkHeadroom + 1, 0, []int{tlsRecordSize, chunkHeadroom + 1, tlsRecordSize}},
		{0, 1, 0, []int{tlsRecordSize, tlsRecordSize, 1}},
	} {
		first, second := newChunk(largeChunkSize), newChunk(largeChunkSize)
		first.writePos = len(first.buf)
		second.writePos = len(second.buf)
		var got []int
		for _, p := range buildVectoredWriteBuffers(nil, make([]byte, c.beyond+c.between+c.trailing),
			[]zeroCopyPayload{{c.beyond, first}, {c.beyond + c.between, second}}) {
			got = append(got, len(p))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%+v: buffer lengths = %d, want %v", c, got, c.want)
		}
	}
}

// TestOutputBufferGrowsBySizeClass verifies that the output buffer moves to a
// larger size class when necessary and keeps its contents.
func TestOutputBufferGrowsBySizeClass(t *testing.T) {
	var fw frameWriter
	fw.init(nil, nil)
	_, _ = fw.Write([]byte("x"))
	largest := outputBufferSizes[len(outputBufferSizes)-1]
	for _, c := range []struct{ more, size int }{
		{4*kib - 1, 4 * kib}, {4 * kib, 18 * kib}, {largest, 18 * kib}, {largest - 1, largest},
	} {
		fw.reserveBufferSpace(c.more)
		if cap(fw.buf.b) != c.size || string(fw.buf.b) != "x" {
			t.Errorf(`after reserveBufferSpace(%d), the buffer has %q and capacity %d, want "x" and %d`,
				c.more, fw.buf.b, cap(fw.buf.b), c.size)
		}
	}
}

// TestWriterDropsSentZeroCopyBuffers verifies that the frame writer keeps no
// reference to a zero-copy buffer after sending it, because another connection
// may reuse that buffer.
func TestWriterDropsSentZeroCopyBuffers(t *testing.T) {
	mt := newMemoryTransport(func([]byte) {}, nil)
	var fw frameWriter
	fw.init(mt, nil)
	c := newChunk(largeChunkSize)
	c.writePos += minZeroCopyBytes
	blocks := []zeroCopyPayload{{1, c}}
	n, err := fw.writeBatch(mt, []byte("x"), blocks)
	if err != nil {
		t.Fatalf("writeBatch(): %v", err)
	}
	if n != minZeroCopyBytes+1 {
		t.Errorf("writeBatch() = %d, want %d", n, minZeroCopyBytes+1)
	}
	if blocks[0].pooledBuffer != nil {
		t.Error("writeBatch() retained the block, want it released")
	}
	if fw.vectoredWriteBufs[0] != nil {
		t.Error("writeBatch() retained the written bytes, want them released")
	}
}

// TestErrWouldBlockIsTemporary verifies that ErrWouldBlock is a temporary
// timeout, because crypto/tls can continue reading only after such an error.
func TestErrWouldBlockIsTemporary(t *testing.T) {
	if e := (wouldBlockError{}); !e.Timeout() || !e.Temporary() {
		t.Errorf("Timeout(), Temporary() = %v, %v, want true, true", e.Timeout(), e.Temporary())
	}
}
