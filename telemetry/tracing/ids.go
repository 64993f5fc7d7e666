package tracing

import (
	"encoding/binary"
	"math/rand/v2"
	"sync"
)

// stock hands out random texts of one length. They are made many at once, as parts of one string: an allocation for each is a third of
// what a request allocates. Who keeps a text keeps the others' bytes, too.
type idPool struct {
	idLength int
	generate func(g *rand.ChaCha8) string // some of them, one after the other
	unused   sync.Pool                    // *string: what nobody has had yet
}

func newIDPool(length int, fill func(g *rand.ChaCha8) string) *idPool {
	return &idPool{idLength: length, generate: fill, unused: sync.Pool{New: func() any { return new(string) }}}
}

func (s *idPool) nextID() string {
	left := s.unused.Get().(*string)
	if *left == "" {
		g := rngPool.Get().(*rand.ChaCha8)
		*left = s.generate(g)
		rngPool.Put(g)
	}
	text := (*left)[:s.idLength]
	*left = (*left)[s.idLength:]
	s.unused.Put(left)
	return text
}

// idsAtOnce is how many texts a stock makes in one go.
const idsPerBatch = 16

// Most traces that begin here are not sampled, and all that comes of them are headers that tell others so. Their ids are made as the text
// of a traceparent that is not sampled; the other forms are parts of it, and the numbers are read back for a span that is exported.
const (
	traceparentLength = 55 // 00-<32 digits>-<16 digits>-00
	traceIDOffset     = 3
	traceIDLowOffset  = 19
	spanIDOffset      = 36
	spanIDEnd         = 52
)

// Roots of Envoy's Zipkin tracer have the lower half of the trace id as their span id; those of OpenTelemetry have one of their own.
var (
	zipkinRootIDs = newIDPool(traceparentLength, func(g *rand.ChaCha8) string {
		return generateRootTraceparents(g, false)
	})
	otelRootIDs = newIDPool(traceparentLength, func(g *rand.ChaCha8) string {
		return generateRootTraceparents(g, true)
	})
)

func generateRootTraceparents(g *rand.ChaCha8, separateSpanID bool) string {
	var text [idsPerBatch * traceparentLength]byte
	for i := range idsPerBatch {
		s := text[i*traceparentLength:][:traceparentLength]
		copy(s, "00-")
		putHex64(s[traceIDOffset:], randomNonZero(g))
		putHex64(s[traceIDLowOffset:], randomNonZero(g))
		s[spanIDOffset-1] = '-'
		if separateSpanID {
			putHex64(s[spanIDOffset:], randomNonZero(g))
		} else {
			copy(s[spanIDOffset:], s[traceIDLowOffset:spanIDOffset-1])
		}
		copy(s[spanIDEnd:], "-00")
	}
	return string(text[:])
}

// nonZero is a random number that is not zero, which means "no id" in every trace context format.
func randomNonZero(g *rand.ChaCha8) uint64 {
	for {
		if v := g.Uint64(); v != 0 {
			return v
		}
	}
}

func randomID() uint64 {
	g := rngPool.Get().(*rand.ChaCha8)
	defer rngPool.Put(g)
	return randomNonZero(g)
}

// readText fills in the numbers of a root that newRoots has made.
func (c *spanContext) parseRootIDs() {
	c.traceHigh, _ = parseHex64(c.rootTraceparent[traceIDOffset:traceIDLowOffset])
	c.traceLow, _ = parseHex64(c.rootTraceparent[traceIDLowOffset : spanIDOffset-1])
	c.id, _ = parseHex64(c.rootTraceparent[spanIDOffset:spanIDEnd])
}

// appendHex writes 16 digits.
func putHex64(dst []byte, v uint64) {
	binary.BigEndian.PutUint64(dst, hexDigits32(uint32(v>>32)))
	binary.BigEndian.PutUint64(dst[8:16], hexDigits32(uint32(v))) //nolint:gosec // the lower half
}

// hex8 is a number's eight digits, the first one in the highest byte. They are made side by side: each request has two dozen and more of
// them, in its id and in that of its trace.
func hexDigits32(v uint32) uint64 {
	x := uint64(v)
	x = (x | x<<16) & 0x0000ffff0000ffff
	x = (x | x<<8) & 0x00ff00ff00ff00ff
	x = (x | x<<4) & 0x0f0f0f0f0f0f0f0f // a digit in each byte
	letters := (x + 0x0606060606060606) >> 4 & 0x0101010101010101
	return x + 0x3030303030303030 + letters*('a'-'0'-10)
}
