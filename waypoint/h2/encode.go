package h2

import (
	"cmp"
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	"golang.org/x/net/http2/hpack"
)

// encoderTableSize is how much HPACK state we keep for a peer that allows more: 4096 bytes, the default of RFC 7541.
const encoderTableSize = 4096

// headEncoder turns heads into header blocks. It belongs to output.mu, since the order of its calls must be the order of the
// frames.
type headerEncoder struct {
	hpack *hpack.Encoder
	out   *output
	cache indexCache
	// resized: the next field is preceded by the size of the table (RFC 7541, 4.2), which package hpack writes.
	sizeUpdatePending bool
}

func (e *headerEncoder) init(o *output) { e.hpack, e.out = hpack.NewEncoder(o), o }

func (e *headerEncoder) setTableSize(n uint32) {
	e.hpack.SetMaxDynamicTableSize(min(n, encoderTableSize))
	e.cache.invalidate()
	e.sizeUpdatePending = true
}

// field writes one field. A field that is in the table, as most are, is one or two bytes that the memo knows; one that stays out
// of it is written here; the table itself is package hpack's.
func (e *headerEncoder) writeField(name, value string, neverIndex bool) {
	b := e.out.pendingBuffer()
	if neverIndex && !e.sizeUpdatePending {
		b.b = appendLiteral(b.b, name, value)
		return
	}
	m := e.cache.slotFor(name, value)
	if e.cache.isHit(m, name, value) {
		b.b = append(b.b, m.encoded[:m.encodedLen]...)
		return
	}
	// What enters the table stays for long, and may be a part of a block that holds a whole head, or several.
	name, value = strings.Clone(name), strings.Clone(value)
	at := len(b.b)
	// Its error is that of output.Write, which has none.
	_ = e.hpack.WriteField(hpack.HeaderField{Name: name, Value: value, Sensitive: neverIndex})
	b = e.out.pendingBuffer()
	e.cache.record(m, name, value, b.b[at:])
	if e.sizeUpdatePending {
		e.sizeUpdatePending = false
		e.cache.invalidate()
	}
}

func (e *headerEncoder) writeRequest(h *message.Head) {
	switch {
	case h.Upgrade != "": // extended CONNECT (RFC 8441, 4)
		e.writeField(":method", "CONNECT", false)
		e.writeField(":protocol", h.Upgrade, false)
		e.writeTarget(h)
	case h.Method == "CONNECT": // RFC 9113, 8.5: nothing else
		e.writeField(":method", h.Method, false)
		e.writeField(":authority", h.Authority, false)
	default:
		e.writeField(":method", h.Method, false)
		e.writeTarget(h)
	}
	e.writeFields(&h.Fields, false)
}

func (e *headerEncoder) writeTarget(h *message.Head) {
	e.writeField(":scheme", cmp.Or(h.Scheme, "http"), false)
	// A path with a query is rarely sent twice; in the table it would only push out what is.
	e.writeField(":path", h.Path, strings.IndexByte(h.Path, '?') >= 0)
	if h.Authority != "" {
		e.writeField(":authority", h.Authority, false)
	}
}

// response writes a response head; tunnel: it answers CONNECT, so that a 2xx has no content (RFC 9110, 9.3.6), and ztunnel
// breaks off if it claims a length.
func (e *headerEncoder) writeResponse(h *message.Head, tunnel bool) {
	e.writeField(":status", formatStatus(h.Status), false)
	e.writeFields(&h.Fields, tunnel && h.Status/100 == 2)
}

func (e *headerEncoder) writeFields(f *header.Fields, noLength bool) {
	list := f.All()
	for i := range list {
		l := &list[i]
		if l.IsConnectionSpecific() || noLength && l.ID == header.ContentLength {
			continue
		}
		if strings.HasPrefix(l.Name, ":") {
			continue // would be read as a pseudo-header
		}
		e.writeField(l.Name, l.Value, isNeverIndexed(l))
	}
}

// neverIndexed tells which fields stay out of the compression state: secrets, since an attacker who can add fields of his own
// could guess them by the size of the frames (RFC 7541, 7.1.3), and values that are new in every message.
func isNeverIndexed(f *header.Field) bool {
	switch f.ID {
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

var statusDigits = func() string {
	var b strings.Builder
	for i := 100; i < 1000; i++ {
		b.Write([]byte{byte('0' + i/100), byte('0' + i/10%10), byte('0' + i%10)})
	}
	return b.String()
}()

// statusText is strconv.Itoa for three digits, without an allocation.
func formatStatus(status int) string {
	if status < 100 || status > 999 {
		status = 500
	}
	i := (status - 100) * 3
	return statusDigits[i : i+3]
}

// fieldMemo remembers how fields that are in the compression table were written last, so that a head that is like the one before
// costs a comparison by field. Package hpack hashes name and value twice for each; that was a seventh of what a gRPC call cost.
//
// An index counts from the newest entry, so all that is known is void once an entry is added (RFC 7541, 2.3.3). That is rare on a
// connection in use: what is new in every message does not go into the table (neverIndexed).
type indexCache struct {
	slots *[indexCacheSlots]indexCacheSlot // nil until the first field
	// generation is the number of times that the table has changed, plus one: an empty slot belongs to none.
	generation uint32
}

// memoSlots is several times the number of fields of a usual request, since where a field goes is a matter of chance, and two that
// share a slot are both written the long way.
const (
	indexCacheBits  = 6
	indexCacheSlots = 1 << indexCacheBits
)

// mix hashes what tells texts in heads apart: their length, last byte, and one in the middle.
func mixHash(h uint32, s string) uint32 {
	h += uint32(len(s)) //nolint:gosec // of a header
	if s != "" {
		h = h<<12 ^ uint32(s[len(s)-1])<<6 ^ uint32(s[len(s)/2])
	}
	return h * 2654435761 // 2^32 over the golden ratio: Knuth's multiplicative hashing
}

type indexCacheSlot struct {
	name, value string
	generation  uint32
	encodedLen  uint8
	encoded     [3]byte // an index of the table that we keep has two bytes at most
}

// slot returns where a field is or would be. Which field is there, knows tells.
func (m *indexCache) slotFor(name, value string) *indexCacheSlot {
	if m.slots == nil {
		m.slots, m.generation = new([indexCacheSlots]indexCacheSlot), m.generation+1
	}
	h := mixHash(mixHash(0, name), value)
	return &m.slots[h>>(32-indexCacheBits)]
}

func (m *indexCache) isHit(s *indexCacheSlot, name, value string) bool {
	return s.generation == m.generation && s.name == name && s.value == value
}

// learn takes what a field has become. It keeps the texts.
func (m *indexCache) record(s *indexCacheSlot, name, value string, code []byte) {
	switch {
	case len(code) == 0:
	case code[0]&0x80 != 0: // indexed (RFC 7541, 6.1)
		if len(code) <= len(s.encoded) {
			s.name, s.value, s.generation = name, value, m.generation
			s.encodedLen = uint8(copy(s.encoded[:], code)) //nolint:gosec // at most 3
		}
	case code[0]&0x40 != 0: // added to the table (6.2.1)
		m.invalidate()
	}
}

func (m *indexCache) invalidate() { m.generation++ }

// appendLiteral writes a field that never enters a table (RFC 7541, 6.2.3), its texts as they are: Huffman's code would save a
// dozen bytes and cost both sides more than it takes to encrypt and copy them.
func appendLiteral(b []byte, name, value string) []byte {
	if i := staticNameIndex(name); i > 0 {
		b = appendHPACKInt(b, 0x10, 4, i)
	} else {
		b = append(b, 0x10)
		b = append(appendHPACKInt(b, 0, 7, uint(len(name))), name...)
	}
	return append(appendHPACKInt(b, 0, 7, uint(len(value))), value...)
}

// staticName returns the index in the static table (RFC 7541, appendix A) of those names whose fields are never indexed; 0: it
// has none.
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

// appendInt writes an integer with a prefix of so many bits (RFC 7541, 5.1); first holds the bits before it.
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
