package decompressor

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// FuzzBody verifies that any body stays within the inflation limit and returns
// its memory. For zstd, whose frames the filter parses itself, it also compares
// the result with the library's.
func FuzzBody(f *testing.F) {
	encodings := testEncodings()
	for i, e := range encodings {
		f.Add(uint8(i), e.compress(strings.Repeat("a line\n", 100)))
		f.Add(uint8(i), append(e.compress("one"), e.compress("two")...))
	}
	reference, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(64<<20))
	if err != nil {
		f.Fatal(err)
	}
	defer reference.Close()
	f.Fuzz(func(t *testing.T, encoding uint8, body []byte) {
		e := encodings[int(encoding)%len(encodings)]
		budget := h2.NewBudget(1 << 30)
		source, _ := e.startRequest(t, budget, bytes.NewReader(body))
		got, err := io.ReadAll(source)
		if budget.HeldBytes() != 0 {
			t.Errorf("%s: %d bytes are still reserved, want 0", e.name, budget.HeldBytes())
		}
		if limit := defaultMaxInflateRatio*len(body) + defaultChunkSize; len(got) > limit {
			t.Errorf("%s: got %d bytes, want at most %d", e.name, len(got), limit)
		}
		if err != nil || e.name != "zstd" {
			return
		}
		if want, err := reference.DecodeAll(body, nil); err == nil && !bytes.Equal(got, want) {
			t.Errorf("zstd: got %q, want %q", got, want)
		}
	})
}
