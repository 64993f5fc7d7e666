package h2

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"golang.org/x/net/http2/hpack"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestHeaderEncodingRoundTrip verifies that package hpack's decoder, which is
// independent of the index cache, recovers random sequences of headers across
// table size changes.
func TestHeaderEncodingRoundTrip(t *testing.T) {
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 1))
		var fw frameWriter
		fw.init(nil, nil)
		d := hpack.NewDecoder(4096, nil)
		for i := range 300 {
			if r.IntN(40) == 0 {
				// Resize at most once per block. Package hpack's decoder treats
				// a second size update as one in the middle of the block.
				fw.headerEncoder.setTableSize(uint32(r.IntN(300))) // the value is small
			}
			h := message.Head{Method: "GET", Path: fmt.Sprint("/", r.IntN(4)), Authority: "a"}
			if r.IntN(3) == 0 {
				h.Path += "?q"
			}
			want := []hpack.HeaderField{
				{Name: ":method", Value: "GET"}, {Name: ":scheme", Value: "http"}, {Name: ":path", Value: h.Path},
				{Name: ":authority", Value: "a"},
			}
			for range r.IntN(12) {
				name := []string{
					"x-request-id", "user-agent", "content-type", "cookie", "authorization", "x-other", "y-other",
					"content-length", "etag",
				}[r.IntN(9)]
				length := []int{0, 1, 2, 30, 126, 127, 128, 300}[r.IntN(8)]
				if r.IntN(100) == 0 {
					length = 5000 // more than the table holds
				}
				value := strings.Repeat(string(rune('a'+r.IntN(3))), length)
				h.Fields.Append(name, value)
				want = append(want, hpack.HeaderField{Name: name, Value: value})
			}
			fw.headerEncoder.writeRequest(&h)
			got, err := d.DecodeFull(fw.buf.b)
			if err != nil {
				t.Fatalf("seed %d: decoding header block %d: %v", seed, i, err)
			}
			fw.buf.b = fw.buf.b[:0]
			if len(got) != len(want) {
				t.Fatalf("seed %d, head %d: %v, want %v", seed, i, got, want)
			}
			for k := range got {
				if got[k].Name != want[k].Name || got[k].Value != want[k].Value {
					t.Fatalf("seed %d, head %d: %v, want %v", seed, i, got[k], want[k])
				}
			}
		}
	}
}

// TestHPACKIndexCacheIsUsed verifies that repeated headers are encoded as one
// index each, and that sensitive headers are marked as never indexed.
func TestHPACKIndexCacheIsUsed(t *testing.T) {
	var fw frameWriter
	fw.init(nil, nil)
	h := message.Head{Method: "POST", Path: "/hello.World/Hi", Authority: "hello:80"}
	h.Fields.AppendByID(header.UserAgent, "grpc-go/1.80")
	h.Fields.Append("grpc-encoding", "identity")
	for range 3 {
		fw.headerEncoder.writeRequest(&h)
		fw.buf.b = fw.buf.b[:0]
	}
	fw.headerEncoder.writeRequest(&h)
	if n := len(fw.buf.b); n != 6 {
		t.Errorf("six indexed fields were encoded in %d bytes, want 6: %x", n, fw.buf.b)
	}
	known := 0
	for i := range fw.headerEncoder.cache.slots {
		if fw.headerEncoder.cache.slots[i].tableGeneration == fw.headerEncoder.cache.tableGeneration {
			known++
		}
	}
	if known < 4 {
		t.Errorf("the index cache has %d of 6 fields, want at least 4", known)
	}
	h.Fields.AppendByID(header.Authorization, "secret")
	fw.buf.b = fw.buf.b[:0]
	fw.headerEncoder.writeRequest(&h)
	d := hpack.NewDecoder(4096, func(f hpack.HeaderField) {
		if f.Sensitive != (f.Name == "authorization") {
			t.Errorf("decoded field = %v, want only authorization marked as sensitive", f)
		}
	})
	// This decoder has not seen the table entries, but the last header does not
	// refer to any.
	if _, err := d.Write(fw.buf.b[6:]); err != nil {
		t.Error(err)
	}
}
