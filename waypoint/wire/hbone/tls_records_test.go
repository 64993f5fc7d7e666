package hbone

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestRecordReaderStopsAtEachRecord sends records in random pieces, and reads
// them with buffers of random sizes.
func TestRecordReaderStopsAtEachRecord(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var stream []byte
	var ends []int
	for range 200 {
		n := []int{0, 1, 100, maxRecordSize}[rng.IntN(4)]
		stream = binary.BigEndian.AppendUint16(append(stream, 23, 3, 3), uint16(n))
		stream = append(stream, bytes.Repeat([]byte{byte(len(ends))}, n)...)
		ends = append(ends, len(stream))
	}
	sizes := []int{1, 3, 500, 100_000}
	s, peer := newSocketPair(t)
	go func() {
		rng := rand.New(rand.NewPCG(3, 4))
		for rest := stream; len(rest) > 0; {
			n, err := peer.Write(rest[:min(len(rest), sizes[rng.IntN(len(sizes))])])
			if err != nil {
				return // the reader has failed
			}
			rest = rest[n:]
		}
	}()

	var r tlsRecordReader
	var got []byte
	for len(got) < len(stream) {
		next, _ := slices.BinarySearch(ends, len(got)+1)
		p := make([]byte, sizes[rng.IntN(len(sizes))])
		n, err := r.read(s, p, true)
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, p[:n]...)
		if len(got) > ends[next] {
			t.Fatalf("a read ended at byte %d, after the end of its record at %d", len(got), ends[next])
		}
	}
	if !bytes.Equal(got, stream) {
		i := 0
		for i < len(stream) && got[i] == stream[i] {
			i++
		}
		t.Errorf("the %d bytes read differ from the %d bytes sent, starting at offset %d", len(got), len(stream), i)
	}
	if r.buf != nil {
		t.Error("the reader holds a buffer although it has no data")
	}
}
