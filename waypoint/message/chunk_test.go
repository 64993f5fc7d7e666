package message

import (
	"bytes"
	"io"
	"strings"
	"testing"
)

// oneBlock is a connection that has one block, and counts how often that is freed.
type singleBlockReader struct {
	data      []byte
	freeCount int
}

func (b *singleBlockReader) ReadBlock(int64) (Block, error) { return b, nil }
func (b *singleBlockReader) Bytes() []byte                  { return b.data }
func (b *singleBlockReader) Free()                          { b.freeCount++ }

// takesBlocks notes what it gets, blocks in brackets.
type recordingBlockWriter struct{ bytes.Buffer }

func (w *recordingBlockWriter) WriteBlock(b Block) error {
	w.WriteString("[" + string(b.Bytes()) + "]")
	b.Free()
	return nil
}

// A block goes on as a block unless a filter has put other bytes in its place, and is freed once either way.
func TestChunkForwardsBlockWithoutCopy(t *testing.T) {
	for want, filter := range map[string]func([]byte) []byte{
		"[body]": func(p []byte) []byte { return p },
		"body":   bytes.Clone,
		"bo":     func(p []byte) []byte { return p[:2] },
		"":       func([]byte) []byte { return nil },
	} {
		from, to := &singleBlockReader{data: []byte("body")}, &recordingBlockWriter{}
		p, ok := ReadBlockChunk(from, 10)
		p.Bytes = filter(p.Bytes)
		if err := p.Send(to); !ok || err != nil || to.String() != want || from.freeCount != 1 {
			t.Errorf("%q, want %q; freed %d times; %v", to.String(), want, from.freeCount, err)
		}
	}
	if _, ok := ReadBlockChunk(nil, 10); ok {
		t.Error("a block of nobody")
	}
}

// A piece is read into the smallest buffer that is enough, and costs no allocation.
func TestReadChunkUsesPooledBuffer(t *testing.T) {
	text := strings.Repeat("x", 2*LargeChunkSize)
	for size, want := range map[int]int{
		0: SmallChunkSize, SmallChunkSize: SmallChunkSize, SmallChunkSize + 1: MediumChunkSize,
		MediumChunkSize + 1: LargeChunkSize, len(text): LargeChunkSize,
	} {
		from := &strings.Reader{}
		allocations := testing.AllocsPerRun(100, func() {
			from.Reset(text)
			p, err := ReadChunk(from.Read, size)
			if len(p.Bytes) != want || err != nil || p.Send(io.Discard) != nil {
				t.Fatalf("for %d bytes: %d, %v", size, len(p.Bytes), err)
			}
		})
		if allocations > 0 {
			t.Errorf("for %d bytes: %v allocations", size, allocations)
		}
	}
}
