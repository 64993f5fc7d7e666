package h2

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// TestPseudoHeaderValidCharacters tests every byte as the first and as a later
// character of each pseudo-header value.
func TestPseudoHeaderValidCharacters(t *testing.T) {
	const (
		capitals = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
		letters  = capitals + "abcdefghijklmnopqrstuvwxyz"
		digits   = "0123456789"
		host     = letters + digits + "!$%&'()*+,-.:;=[]_~"
		method   = capitals + digits + "!#$%&'*+-.^_`|~"
	)
	var high []byte
	for c := 0x80; c <= 0xff; c++ {
		high = append(high, byte(c))
	}
	for name, c := range map[string]struct {
		valid       func(string) bool
		first, rest string
	}{
		":method":    {validMethod, method, method},
		":scheme":    {validScheme, letters, letters + digits + "+-."},
		":authority": {validAuthority, host, host},
		":path": {
			func(s string) bool { return validPath(s, "GET") }, "/", host + "\"#/<>?@\\^`{|}" + string(high),
		},
	} {
		for i := range 256 {
			one := string([]byte{byte(i)})
			if got := c.valid(one); got != strings.Contains(c.first, one) {
				t.Errorf("%s: valid with %q as the first byte = %v, want %v", name, one, got, !got)
			}
			if got := c.valid(c.first[:1] + one); got != strings.Contains(c.rest, one) {
				t.Errorf("%s: valid with %q as the second byte = %v, want %v", name, one, got, !got)
			}
		}
	}
}

func TestFrameHeaderEncoding(t *testing.T) {
	b := appendFrameHeader(nil, 0x010203, frameData, 5, 0x06070809)
	want := http2.FrameHeader{Length: 0x010203, Flags: 5, StreamID: 0x06070809}
	for _, length := range []int{0x010203, 0x0a0b0c} {
		h, err := http2.ReadFrameHeader(bytes.NewReader(b))
		if err != nil {
			t.Fatalf("ReadFrameHeader(% x): %v", b, err)
		}
		if int(h.Length) != length {
			t.Errorf("ReadFrameHeader(% x): Length = %d, want %d", b, h.Length, length)
		}
		if h.Type != want.Type {
			t.Errorf("ReadFrameHeader(% x): Type = %v, want %v", b, h.Type, want.Type)
		}
		if h.Flags != want.Flags {
			t.Errorf("ReadFrameHeader(% x): Flags = %v, want %v", b, h.Flags, want.Flags)
		}
		if h.StreamID != want.StreamID {
			t.Errorf("ReadFrameHeader(% x): StreamID = %d, want %d", b, h.StreamID, want.StreamID)
		}
		if got := parseFrameHeader(b); got != (frameHeader{length, frameData, 5, want.StreamID}) {
			t.Errorf("parseFrameHeader(% x) = %+v, want DATA with length %v, flags 5 and stream %v",
				b, got, length, want.StreamID)
		}
		putFrameLength(b, 0x0a0b0c)
	}
}

// TestLast256LocallyResetStreamsAreRemembered verifies that the last 256
// locally reset streams are remembered, no matter how many streams close in
// other ways.
func TestLast256LocallyResetStreamsAreRemembered(t *testing.T) {
	var c closedStreamHistory
	for _, cause := range []closeCause{causeLocalReset, causeCompleted, causePeerReset} {
		first := uint32(cause)*10000 + 1
		for i := range uint32(600) {
			c.add(first+2*i, cause, 0)
		}
		for i := range uint32(600) {
			want := cause
			if i < 600-256 {
				want = causeUnknown
			}
			if got := c.causeOf(first + 2*i); got != want {
				t.Fatalf("stream %d of cause %d: causeOf() = %d, want %v", i, cause, got, want)
			}
		}
	}
	if got := c.causeOf(uint32(causeLocalReset)*10000 + 1199); got != causeLocalReset {
		t.Errorf("causeOf() of a recent reset = %d, want causeLocalReset", got)
	}
}

// TestLiteralUsesStaticNameIndex verifies that a name from the HPACK static
// table is encoded as its index (RFC 7541, 6.2.3 and appendix A).
func TestLiteralUsesStaticNameIndex(t *testing.T) {
	for name, want := range map[string]string{":path": "\x14\x01v", "cookie": "\x1f\x11\x01v", "x": "\x10\x01x\x01v"} {
		if got := appendLiteral(nil, literalNeverIndexed, name, "v"); string(got) != want {
			t.Errorf("appendLiteral(%q) = %q, want %q", name, got, want)
		}
	}
}

// TestUniqueValuesStayOutOfFullTable sends a new ID in each header block, next
// to a value that changes once.
func TestUniqueValuesStayOutOfFullTable(t *testing.T) {
	var fw frameWriter
	fw.init(nil, nil)
	e := &fw.headerEncoder
	decoder := hpack.NewDecoder(encoderTableSize, nil)
	const blocks = 1000
	indexed := 0
	for i := range blocks {
		if i == 700 {
			e.setTableSize(1024)
		}
		want := []hpack.HeaderField{
			{Name: "x-order", Value: strconv.Itoa(i)},
			{Name: "x-version", Value: "v" + strconv.Itoa(i/500)},
		}
		fw.buf = nil
		e.writeField(want[0].Name, want[0].Value, false)
		n := len(fw.buf.b)
		e.writeField(want[1].Name, want[1].Value, false)
		if len(fw.buf.b)-n <= 2 {
			indexed++
		}
		if got, err := decoder.DecodeFull(fw.buf.b); err != nil || !slices.Equal(got, want) {
			t.Fatalf("block %d decodes to %v, %v, want %v", i, got, err, want)
		}
	}
	// The margins allow for hash collisions.
	if want := blocks - 20; indexed < want {
		t.Errorf("the recurring value was sent as an index %d times, want at least %d", indexed, want)
	}
	if got, want := e.cache.tableGeneration, uint32(busyTableChanges+20); got > want {
		t.Errorf("the table changed %d times, want at most %d", got, want)
	}
}
