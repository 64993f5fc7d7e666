package message

import (
	"bytes"
	"io"
	"strings"
	"testing"
)

// A singleBlockReader is a fake for testing zero-copy body reads. It implements
// both [ZeroCopyReader] and [Block], the buffer type that a ZeroCopyReader
// returns. A read returns the singleBlockReader itself, holding all the data.
// It counts how often the buffer is freed.
type singleBlockReader struct {
	data      []byte
	freeCount int
}

func (b *singleBlockReader) ReadBlock(int64) (Block, error) { return b, nil }
func (b *singleBlockReader) Bytes() []byte                  { return b.data }
func (b *singleBlockReader) Free()                          { b.freeCount++ }

// A recordingBlockWriter records all written data. It puts brackets around the
// data that is written without copying, through WriteBlock.
type recordingBlockWriter struct{ bytes.Buffer }

func (w *recordingBlockWriter) WriteBlock(b Block) error {
	w.WriteString("[" + string(b.Bytes()) + "]")
	b.Free()
	return nil
}

// TestChunkForwardsPooledBufferWithoutCopy verifies that a received buffer is
// forwarded without copying unless a filter has replaced its bytes. In both
// cases the buffer must be freed exactly once.
func TestChunkForwardsPooledBufferWithoutCopy(t *testing.T) {
	for want, filter := range map[string]func([]byte) []byte{
		"[body]": func(p []byte) []byte { return p },
		"body":   bytes.Clone,
		"bo":     func(p []byte) []byte { return p[:2] },
		"":       func([]byte) []byte { return nil },
	} {
		from, to := &singleBlockReader{data: []byte("body")}, &recordingBlockWriter{}
		c, ok := ReadChunkZeroCopy(from, 10)
		c.Bytes = filter(c.Bytes)
		if err := c.Send(to); err != nil {
			t.Errorf("chunk %q: Send(): %v", want, err)
			continue
		}
		if to.String() != want {
			t.Errorf("chunk %q: sent %q, want %q", want, to.String(), want)
		}
		if from.freeCount != 1 {
			t.Errorf("chunk %q: the block was freed %d times, want 1", want, from.freeCount)
		}
		if !ok {
			t.Errorf("chunk %q: no chunk was read without copying, want one", want)
		}
	}
	if _, ok := ReadChunkZeroCopy(nil, 10); ok {
		t.Error("ReadChunkZeroCopy(nil) = true, want false")
	}
}

// TestReadChunkUsesPooledBuffer verifies that ReadChunk picks the smallest
// sufficient buffer and does not allocate.
func TestReadChunkUsesPooledBuffer(t *testing.T) {
	text := strings.Repeat("x", 2*LargeChunkSize)
	for size, want := range map[int]int{
		0:                   SmallChunkSize,
		SmallChunkSize:      SmallChunkSize,
		SmallChunkSize + 1:  MediumChunkSize,
		MediumChunkSize + 1: LargeChunkSize,
		len(text):           LargeChunkSize,
	} {
		from := &strings.Reader{}
		allocations := testing.AllocsPerRun(100, func() {
			from.Reset(text)
			c, err := ReadChunk(from.Read, size)
			if len(c.Bytes) != want || err != nil {
				t.Fatalf("ReadChunk(%d) = %d bytes, %v, want %v", size, len(c.Bytes), err, want)
			} else if c.Send(io.Discard) != nil {
				t.Fatalf("Send() of the chunk for size %d failed", size)
			}
		})
		if allocations > 0 {
			t.Errorf("ReadChunk(%d): got %v allocations, want 0", size, allocations)
		}
	}
}
