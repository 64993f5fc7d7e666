package h2

import (
	"testing"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// FuzzHeads verifies that package hpack's decoder recovers any sequence of
// encoded headers, whatever table size changes occur between blocks. Every
// three input bytes form one step, which adds a header, ends a block or changes
// the table size.
func FuzzHeads(f *testing.F) {
	f.Add([]byte{1, 5, 9, 2, 5, 9, 0, 0, 0, 1, 5, 9, 2, 5, 9, 0, 0, 0})
	f.Add([]byte{1, 200, 0, 0, 0, 0, 255, 3, 0, 1, 200, 0, 0, 0, 0, 1, 200, 0, 0, 0, 0})
	f.Add([]byte{8, 250, 1, 7, 250, 1, 0, 1, 1, 8, 250, 1, 0, 1, 1, 255, 0, 0, 8, 250, 1, 0, 0, 0})
	names := []string{
		"", "x-request-id", "user-agent", "content-type", "cookie", "authorization", "x-other", "etag", "grpc-timeout",
	}
	// Header values are slices of text. Their content does not matter to the
	// table.
	text := string(make([]byte, 1024))
	f.Fuzz(func(t *testing.T, steps []byte) {
		var fw frameWriter
		fw.init(nil, nil)
		d := hpack.NewDecoder(encoderTableSize, nil)
		h := &message.Head{Status: 200}
		resized := false
		for ; len(steps) >= 3; steps = steps[3:] {
			kind, a, b := steps[0], steps[1], steps[2]
			switch {
			case kind == 0:
				h.Status = 200 + int(a)
				fw.headerEncoder.writeResponse(h, false)
				got, err := d.DecodeFull(fw.buf.b)
				if err != nil {
					t.Fatal(err)
				}
				if len(got) != h.Fields.Len()+1 || got[0].Value != formatStatus(h.Status) {
					t.Fatalf("decoded fields = %v, want %+v", got, h)
				}
				for i, f := range h.Fields.All() {
					if got[i+1].Name != f.Name || got[i+1].Value != f.Value {
						t.Fatalf("field %d is %v, want %v", i, got[i+1], f)
					}
				}
				fw.buf.b = fw.buf.b[:0]
				resized = false
				h.Reset()
			case kind == 255:
				// Resize at most once per block. Package hpack's decoder treats
				// a second size update as one in the middle of the block.
				if !resized {
					fw.headerEncoder.setTableSize(uint32(a) * uint32(b))
				}
				resized = true
			case h.Fields.Len() < 50:
				h.Fields.Append(names[1+int(kind)%(len(names)-1)], text[:4*int(a)]+string(rune('a'+b%8)))
			}
		}
	})
}
