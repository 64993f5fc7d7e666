package grpcstats

import (
	"encoding/binary"
	"slices"
	"sync/atomic"
	"testing"
)

// FuzzFrameCount verifies that the number of messages in a body does not depend
// on how the network splits it.
func FuzzFrameCount(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x00\x03one\x00\x00\x00\x00\x00\x01"), uint8(1))
	f.Add([]byte("\x00\xff\xff\xff\xffrest"), uint8(6))
	f.Fuzz(func(t *testing.T, body []byte, size uint8) {
		var want uint64
		for rest := body; len(rest) > 0; want++ {
			length := uint64(len(rest))
			if length >= 5 {
				length = min(length, 5+uint64(binary.BigEndian.Uint32(rest[1:])))
			}
			rest = rest[length:]
		}
		counter := frameCounter{grpcMessageCount: new(atomic.Uint64)}
		for chunk := range slices.Chunk(body, int(size)+1) {
			if _, err := counter.Data(chunk, nil); err != nil {
				t.Fatal(err)
			}
		}
		if got := counter.grpcMessageCount.Load(); got != want {
			t.Errorf("counted %d messages in %q, want %d", got, body, want)
		}
	})
}
