package message

import (
	"bytes"
	"io"
	"strings"
	"testing"
)

// oneBlock is a connection that has one block, and counts how often that is freed.
type oneBlock struct {
	text  []byte
	freed int
}

func (b *oneBlock) ReadBlock(int64) (Block, error) { return b, nil }
func (b *oneBlock) Bytes() []byte                  { return b.text }
func (b *oneBlock) Free()                          { b.freed++ }

// takesBlocks notes what it gets, blocks in brackets.
type takesBlocks struct{ bytes.Buffer }

func (w *takesBlocks) WriteBlock(b Block) error {
	w.WriteString("[" + string(b.Bytes()) + "]")
	b.Free()
	return nil
}

// A block goes on as a block unless a filter has put other bytes in its place, and is freed once either way.
func TestPieceOfABlock(t *testing.T) {
	for want, filter := range map[string]func([]byte) []byte{
		"[body]": func(p []byte) []byte { return p },
		"body":   bytes.Clone,
		"bo":     func(p []byte) []byte { return p[:2] },
		"":       func([]byte) []byte { return nil },
	} {
		from, to := &oneBlock{text: []byte("body")}, &takesBlocks{}
		p, ok := TakeBlock(from, 10)
		p.Bytes = filter(p.Bytes)
		if err := p.Send(to); !ok || err != nil || to.String() != want || from.freed != 1 {
			t.Errorf("%q, want %q; freed %d times; %v", to.String(), want, from.freed, err)
		}
	}
	if _, ok := TakeBlock(nil, 10); ok {
		t.Error("a block of nobody")
	}
}

// A piece is read into the smallest buffer that is enough, and costs no allocation.
func TestPieceInALentBuffer(t *testing.T) {
	text := strings.Repeat("x", 2*LargePiece)
	for size, want := range map[int]int{0: SmallPiece, SmallPiece: SmallPiece, SmallPiece + 1: MiddlePiece, MiddlePiece + 1: LargePiece, len(text): LargePiece} {
		from := &strings.Reader{}
		allocations := testing.AllocsPerRun(100, func() {
			from.Reset(text)
			p, err := ReadPiece(from.Read, size)
			if len(p.Bytes) != want || err != nil || p.Send(io.Discard) != nil {
				t.Fatalf("for %d bytes: %d, %v", size, len(p.Bytes), err)
			}
		})
		if allocations > 0 {
			t.Errorf("for %d bytes: %v allocations", size, allocations)
		}
	}
}
