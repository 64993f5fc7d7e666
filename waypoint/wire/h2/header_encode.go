package h2

import (
	"cmp"
	"hash/maphash"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	"golang.org/x/net/http2/hpack"
)

// encoderTableSize is the maximum size of the HPACK encoder's dynamic table, in
// bytes, even if the peer allows more. It is the default of RFC 7541.
const encoderTableSize = 4096

// A headerEncoder encodes headers as HPACK header blocks. It is guarded by
// frameWriter.mu, because blocks must be encoded in the order in which their
// frames are sent.
type headerEncoder struct {
	hpack *hpack.Encoder
	out   *frameWriter
	cache encodedHeaderCache
	seen  *seenValues // nil until the table has changed busyTableChanges times
	// resizePending is set when a dynamic table size update (RFC 7541, 4.2)
	// must precede the next header. Package hpack writes that update.
	resizePending bool
}

func (e *headerEncoder) init(fw *frameWriter) {
	e.hpack = hpack.NewEncoder(fw)
	e.out = fw
}

func (e *headerEncoder) setTableSize(n uint32) {
	e.hpack.SetMaxDynamicTableSize(min(n, encoderTableSize))
	e.cache.invalidate()
	e.resizePending = true
}

// writeField encodes one header with HPACK. Most headers are already in the
// HPACK table, so their index of one or two bytes is copied from a cache. If
// neverIndex is true or the value is unlikely to recur, the header is written
// as a literal. All other headers are encoded by package hpack, which maintains
// the table.
func (e *headerEncoder) writeField(name, value string, neverIndex bool) {
	b := e.out.ensureBuffer()
	if neverIndex && !e.resizePending {
		b.b = appendLiteral(b.b, literalNeverIndexed, name, value)
		return
	}
	m := e.cache.slotFor(name, value)
	if e.cache.slotMatchesHeader(m, name, value) {
		b.b = append(b.b, m.encoded[:m.encodedLen]...)
		return
	}
	if !e.resizePending && !e.shouldIndex(value) {
		b.b = appendLiteral(b.b, literalNotIndexed, name, value)
		return
	}
	// Copy the strings. Table entries are long-lived, and a substring could
	// keep alive a buffer that holds the headers of one or more whole messages.
	name = strings.Clone(name)
	value = strings.Clone(value)
	at := len(b.b)
	// WriteField can only return errors from output.Write, which never fails.
	_ = e.hpack.WriteField(hpack.HeaderField{Name: name, Value: value, Sensitive: neverIndex})
	b = e.out.ensureBuffer()
	e.cache.recordEncoding(m, name, value, b.b[at:])
	if e.resizePending {
		e.resizePending = false
		e.cache.invalidate()
	}
}

// busyTableChanges is about the number of entries that fill the HPACK table.
const busyTableChanges = 64

// seenValues holds the hashes of recent header values.
type seenValues struct {
	seed   maphash.Seed
	hashes [256]uint16
}

// shouldIndex reports whether value is worth an entry in the HPACK table. Once
// the table is full, a value has to recur first. Otherwise an application's IDs
// would evict the useful entries, and invalidate the cache in every message.
func (e *headerEncoder) shouldIndex(value string) bool {
	if e.cache.tableGeneration < busyTableChanges {
		return true
	}
	if e.seen == nil {
		e.seen = &seenValues{seed: maphash.MakeSeed()}
	}
	h := maphash.String(e.seen.seed, value)
	slot := &e.seen.hashes[uint8(h>>16)]
	seen := *slot == uint16(h)
	*slot = uint16(h)
	return seen
}

func (e *headerEncoder) writeRequest(h *message.Head) {
	switch {
	case h.Upgrade != "": // extended CONNECT (RFC 8441, 4)
		e.writeField(":method", "CONNECT", false)
		e.writeField(":protocol", h.Upgrade, false)
		e.writeRequestTarget(h)
	case h.Method == "CONNECT": // no :scheme or :path (RFC 9113, 8.5)
		e.writeField(":method", h.Method, false)
		e.writeField(":authority", h.Authority, false)
	default:
		e.writeField(":method", h.Method, false)
		e.writeRequestTarget(h)
	}
	e.writeFields(&h.Fields, false)
}

func (e *headerEncoder) writeRequestTarget(h *message.Head) {
	e.writeField(":scheme", cmp.Or(h.Scheme, "http"), false)
	// A path with a query is rarely sent twice. Indexing it would only evict
	// more useful table entries.
	e.writeField(":path", h.Path, strings.IndexByte(h.Path, '?') >= 0)
	if h.Authority != "" {
		e.writeField(":authority", h.Authority, false)
	}
}

// writeResponse encodes response headers. If tunnel is true, they respond to a
// CONNECT request, and Content-Length is omitted from a 2xx response. Such a
// response has no content (RFC 9110, 9.3.6), and ztunnel aborts if it declares
// a length.
func (e *headerEncoder) writeResponse(h *message.Head, tunnel bool) {
	e.writeField(":status", formatStatus(h.Status), false)
	e.writeFields(&h.Fields, tunnel && h.Status/100 == 2)
}

func (e *headerEncoder) writeFields(f *header.Fields, noLength bool) {
	list := f.All()
	for i := range list {
		l := &list[i]
		if l.IsConnectionSpecific() || (noLength && l.WellKnownID == header.ContentLength) {
			continue
		}
		if strings.HasPrefix(l.Name, ":") {
			continue // would be parsed as a pseudo-header
		}
		e.writeField(l.Name, l.Value, isNeverIndexed(l))
	}
}

// isNeverIndexed reports whether f must stay out of the HPACK table. This
// applies to values that differ in every message, and to secrets, which an
// attacker who can add headers could guess from frame sizes (RFC 7541, 7.1.3).
func isNeverIndexed(f *header.Field) bool {
	switch f.WellKnownID {
	case header.Authorization, header.Cookie:
		return true
	case header.XRequestID, header.XClientTraceID, header.Traceparent, header.B3, header.XB3TraceID, header.XB3SpanID,
		header.XB3ParentSpanID, header.ContentLength, header.XEnvoyUpstreamServiceTime:
		return true
	case header.Other:
		switch f.Name {
		case "set-cookie", "proxy-authorization", "x-api-key", "etag", "if-none-match":
			return true
		}
	}
	return false
}

var statusCodeDigitsTable = func() string {
	var b strings.Builder
	for i := 100; i < 1000; i++ {
		b.Write([]byte{byte('0' + i/100), byte('0' + i/10%10), byte('0' + i%10)})
	}
	return b.String()
}()

// formatStatus returns the three-digit status code as a string, without
// allocating. It returns "500" if status is out of range.
func formatStatus(status int) string {
	if status < 100 || status > 999 {
		status = 500
	}
	i := (status - 100) * 3
	return statusCodeDigitsTable[i : i+3]
}

// An encodedHeaderCache speeds up HPACK encoding by remembering the encoded
// form of headers that are already in the HPACK table. A repeated header then
// costs only a comparison. Without the cache, package hpack hashes each name
// and value twice, which took a seventh of the CPU time of a gRPC call.
//
// Adding an entry to the HPACK table shifts the indexes of existing entries
// (RFC 7541, 2.3.3), so it invalidates the whole cache. That is rare on an
// established connection, because values that change with every message are
// not added to the table (see isNeverIndexed and shouldIndex).
type encodedHeaderCache struct {
	slots *[indexCacheSlots]hpackIndexCacheSlot // allocated on first use
	// tableGeneration is the number of times that the HPACK table has changed,
	// plus one, so that an empty slot is never valid.
	tableGeneration uint32
}

// The cache has several times as many slots as a typical request has headers.
// Slots are chosen by hash, and two headers that collide both take the slow
// path.
const (
	indexCacheBits  = 6
	indexCacheSlots = 1 << indexCacheBits
)

// mixStringIntoHash adds s to the hash h. It uses only the length, the last
// byte and the middle byte, which are usually enough to distinguish header
// strings.
func mixStringIntoHash(h uint32, s string) uint32 {
	h += uint32(len(s)) // a header length fits
	if s != "" {
		h = h<<12 ^ uint32(s[len(s)-1])<<6 ^ uint32(s[len(s)/2])
	}
	return h * 2654435761 // Knuth's constant, 2^32 / golden ratio
}

type hpackIndexCacheSlot struct {
	name, value     string
	tableGeneration uint32
	encodedLen      uint8
	encoded         [3]byte // an index needs at most two bytes
}

// slotFor returns the cache slot for a header. The slot may hold a different
// header; use slotMatchesHeader to check.
func (c *encodedHeaderCache) slotFor(name, value string) *hpackIndexCacheSlot {
	if c.slots == nil {
		c.slots = new([indexCacheSlots]hpackIndexCacheSlot)
		c.tableGeneration++
	}
	h := mixStringIntoHash(mixStringIntoHash(0, name), value)
	return &c.slots[h>>(32-indexCacheBits)]
}

func (c *encodedHeaderCache) slotMatchesHeader(s *hpackIndexCacheSlot, name, value string) bool {
	return s.tableGeneration == c.tableGeneration && s.name == name && s.value == value
}

// recordEncoding updates the cache after package hpack has encoded a header.
// code holds the encoded bytes. If they are a table index, they are stored in
// the slot s. If they add the header to the HPACK table, the whole cache is
// invalidated. The cache retains name and value.
func (c *encodedHeaderCache) recordEncoding(s *hpackIndexCacheSlot, name, value string, code []byte) {
	if len(code) == 0 {
		return
	}
	if code[0]&0x80 != 0 { // indexed (RFC 7541, 6.1)
		if len(code) <= len(s.encoded) {
			s.name = name
			s.value = value
			s.tableGeneration = c.tableGeneration
			s.encodedLen = uint8(copy(s.encoded[:], code)) // at most 3
		}
	} else if code[0]&0x40 != 0 { // added to the table (RFC 7541, 6.2.1)
		c.invalidate()
	}
}

func (c *encodedHeaderCache) invalidate() { c.tableGeneration++ }

// These bits start a literal that stays out of the HPACK table (RFC 7541, 6.2.2
// and 6.2.3).
const (
	literalNotIndexed   = 0x00
	literalNeverIndexed = 0x10
)

// appendLiteral appends a header as a literal of the given kind. It does not
// use Huffman coding, which would save a dozen bytes but cost both sides more
// than encrypting and copying those bytes.
func appendLiteral(b []byte, kind byte, name, value string) []byte {
	if i := staticNameIndex(name); i > 0 {
		b = appendHPACKInt(b, kind, 4, i)
	} else {
		b = append(b, kind)
		b = append(appendHPACKInt(b, 0, 7, uint(len(name))), name...)
	}
	return append(appendHPACKInt(b, 0, 7, uint(len(value))), value...)
}

// staticNameIndex returns the index in the HPACK static table (RFC 7541,
// appendix A) of a header name that is sent as a never-indexed literal. It
// returns 0 for any other name.
func staticNameIndex(name string) uint {
	switch name {
	case ":path":
		return 4
	case "authorization":
		return 23
	case "content-length":
		return 28
	case "cookie":
		return 32
	case "etag":
		return 34
	case "if-none-match":
		return 41
	case "proxy-authorization":
		return 49
	case "set-cookie":
		return 55
	}
	return 0
}

// appendHPACKInt appends n as an HPACK integer with a prefix of the given
// number of bits (RFC 7541, 5.1). first holds the bits that precede the prefix
// in the first byte.
func appendHPACKInt(b []byte, first byte, bits, n uint) []byte {
	limit := uint(1)<<bits - 1
	if n < limit {
		return append(b, first|byte(n))
	}
	b = append(b, first|byte(limit))
	for n -= limit; n >= 0x80; n >>= 7 {
		b = append(b, byte(n)|0x80)
	}
	return append(b, byte(n))
}
