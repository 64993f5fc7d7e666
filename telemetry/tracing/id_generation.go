package tracing

import (
	"encoding/binary"
	"math/rand/v2"
	"sync"
)

// A randomIDPool provides random ID strings of a fixed length. It generates a
// batch of IDs as one string and hands out substrings of it. Allocating each ID
// separately would account for a third of a request's allocations. Retaining
// one ID keeps its whole batch in memory.
type randomIDPool struct {
	idLength                int
	generateConcatenatedIDs func(g *rand.ChaCha8) string
	unusedIDs               sync.Pool // *string: the rest of a batch
}

func newIDPool(length int, fill func(g *rand.ChaCha8) string) *randomIDPool {
	return &randomIDPool{
		idLength:                length,
		generateConcatenatedIDs: fill,
		unusedIDs:               sync.Pool{New: func() any { return new(string) }},
	}
}

func (p *randomIDPool) nextID() string {
	left := p.unusedIDs.Get().(*string)
	if *left == "" {
		g := rngPool.Get().(*rand.ChaCha8)
		*left = p.generateConcatenatedIDs(g)
		rngPool.Put(g)
	}
	text := (*left)[:p.idLength]
	*left = (*left)[p.idLength:]
	p.unusedIDs.Put(left)
	return text
}

// idsPerBatch is the number of IDs that a [randomIDPool] generates at a time.
const idsPerBatch = 16

// These constants give the length of a W3C traceparent header value and the
// offsets of the IDs in it.
//
// The IDs of a B3 root span are generated directly as the text of an unsampled
// traceparent value. That is cheaper because most traces that start at the
// proxy are not sampled, so their IDs appear only in headers. B3 headers use
// substrings of that text. The numeric IDs are parsed from it only for a span
// that is exported.
const (
	traceparentLength           = 55 // 00-<32 digits>-<16 digits>-00
	traceparentTraceIDOffset    = 3
	traceparentTraceIDLowOffset = 19
	traceparentSpanIDOffset     = 36
	traceparentSpanIDEnd        = 52
)

// zipkinRootSpanIDPool provides the IDs of new root spans for B3 propagation. As
// in Envoy, the span ID is the lower half of the trace ID.
var zipkinRootSpanIDPool = newIDPool(traceparentLength, generateRootTraceparents)

func generateRootTraceparents(g *rand.ChaCha8) string {
	var text [idsPerBatch * traceparentLength]byte
	for i := range idsPerBatch {
		s := text[i*traceparentLength:][:traceparentLength]
		copy(s, "00-")
		putHex64(s[traceparentTraceIDOffset:], randomNonZeroUint64(g))
		putHex64(s[traceparentTraceIDLowOffset:], randomNonZeroUint64(g))
		s[traceparentSpanIDOffset-1] = '-'
		copy(s[traceparentSpanIDOffset:], s[traceparentTraceIDLowOffset:traceparentSpanIDOffset-1])
		copy(s[traceparentSpanIDEnd:], "-00")
	}
	return string(text[:])
}

// randomNonZeroUint64 returns a random number from g that is not zero, because
// zero means "no ID" in every trace context format.
func randomNonZeroUint64(g *rand.ChaCha8) uint64 {
	for {
		if v := g.Uint64(); v != 0 {
			return v
		}
	}
}

func randomNonZeroID() uint64 {
	g := rngPool.Get().(*rand.ChaCha8)
	defer rngPool.Put(g)
	return randomNonZeroUint64(g)
}

// parseIDsFromTraceparent sets the numeric trace ID and span ID of a root span.
// It parses them from c.cachedTraceparent, the traceparent header value that
// was generated for the span.
func (c *spanContext) parseIDsFromTraceparent() {
	c.traceIDHigh, _ = parseHex64(c.cachedTraceparent[traceparentTraceIDOffset:traceparentTraceIDLowOffset])
	c.traceIDLow, _ = parseHex64(c.cachedTraceparent[traceparentTraceIDLowOffset : traceparentSpanIDOffset-1])
	c.id, _ = parseHex64(c.cachedTraceparent[traceparentSpanIDOffset:traceparentSpanIDEnd])
}

// putHex64 writes v to the first 16 bytes of dst as hexadecimal digits.
func putHex64(dst []byte, v uint64) {
	binary.BigEndian.PutUint64(dst, encodeHexAsUint64(uint32(v>>32)))
	binary.BigEndian.PutUint64(dst[8:16], encodeHexAsUint64(uint32(v))) // the lower 32 bits
}

// encodeHexAsUint64 returns the eight ASCII hexadecimal digits of v packed into
// a uint64, with the most significant digit in the highest byte. It computes
// all digits in parallel, because each request needs dozens of digits for its
// request ID and trace ID.
func encodeHexAsUint64(v uint32) uint64 {
	x := uint64(v)
	x = (x | x<<16) & 0x0000ffff0000ffff
	x = (x | x<<8) & 0x00ff00ff00ff00ff
	x = (x | x<<4) & 0x0f0f0f0f0f0f0f0f // one nibble per byte
	letters := (x + 0x0606060606060606) >> 4 & 0x0101010101010101
	return x + 0x3030303030303030 + letters*('a'-'0'-10)
}
