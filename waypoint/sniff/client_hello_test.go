package sniff

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"
)

// A helloBuilder builds a ClientHello. It is well formed unless a test modifies
// it.
type helloBuilder struct {
	version                          uint16
	sessionID, ciphers, compressions []byte
	extensions                       []byte // if nil, the extension block is omitted
	bytesAfterExtensions             []byte
	recordSize                       int // 0 for the maximum record size
	recordVersion                    uint16
}

func newValidHello(extensions ...[]byte) helloBuilder {
	all := []byte{0x0a, 0x0a, 0, 0} // GREASE (RFC 8701)
	for _, e := range extensions {
		all = append(all, e...)
	}
	return helloBuilder{
		version:       tls.VersionTLS12,
		ciphers:       []byte{0x13, 1, 0xc0, 0x2f},
		compressions:  []byte{0},
		extensions:    all,
		recordVersion: tls.VersionTLS10,
	}
}

func withLengthPrefix(size int, b []byte) []byte {
	n := binary.BigEndian.AppendUint32(nil, uint32(len(b)))
	return append(n[4-size:], b...)
}

func encodeExtension(number uint16, data []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, number), withLengthPrefix(2, data)...)
}

func sniExtension(names ...string) []byte {
	var list []byte
	for _, n := range names {
		list = append(append(list, 0), withLengthPrefix(2, []byte(n))...)
	}
	return encodeExtension(extensionServerName, withLengthPrefix(2, list))
}

func (h *helloBuilder) handshakeMessage() []byte {
	b := binary.BigEndian.AppendUint16(nil, h.version)
	b = append(b, make([]byte, 32)...)
	b = append(append(append(b, withLengthPrefix(1, h.sessionID)...), withLengthPrefix(2, h.ciphers)...),
		withLengthPrefix(1, h.compressions)...)
	if h.extensions != nil {
		b = append(b, withLengthPrefix(2, h.extensions)...)
	}
	return append([]byte{typeClientHello}, withLengthPrefix(3, append(b, h.bytesAfterExtensions...))...)
}

func (h helloBuilder) tlsRecordBytes() []byte {
	return encodeRecords(h.handshakeMessage(), h.recordSize, h.recordVersion)
}

func encodeRecords(message []byte, size int, version uint16) (out []byte) {
	if size == 0 {
		size = maxRecordSize
	}
	for len(message) > 0 {
		n := min(size, len(message))
		out = append(append(append(out, recordTypeHandshake), byte(version>>8), byte(version)),
			withLengthPrefix(2, message[:n])...)
		message = message[n:]
	}
	return out
}

func inspectHello(in []byte, readSize int) (Hello, []byte, error) {
	o := NewInspector(&chunkedConn{r: bytes.NewReader(in), readSize: readSize}, 0)
	h, err := o.ReadClientHello()
	return h, o.BufferedBytes(), err
}

// TestClientHelloParsingMatchesEnvoy uses inputs that were also sent to the
// tls_inspector of Envoy 1.40. Where Envoy finds a name, this package must find
// the same name. Where Envoy treats an unparsable ClientHello as plaintext or
// closes the connection, the result must be UnreadableHello.
func TestClientHelloParsingMatchesEnvoy(t *testing.T) {
	edit := func(f func(*helloBuilder), extensions ...[]byte) []byte {
		h := newValidHello(extensions...)
		f(&h)
		return h.tlsRecordBytes()
	}
	as := func(f func(*helloBuilder)) []byte { return edit(f, sniExtension("app.example")) }
	padding := func(n int) []byte { return encodeExtension(21, make([]byte, n)) }
	app := newValidHello(sniExtension("app.example"))
	warning, empty := []byte{21, 3, 1, 0, 2, 1, 0}, []byte{recordTypeHandshake, 3, 1, 0, 0}
	for _, c := range []struct {
		title string
		in    []byte
		want  Hello
	}{
		{"a name", app.tlsRecordBytes(), Hello{TLS, "app.example"}},
		{"capitals", newValidHello(sniExtension("APP.Example")).tlsRecordBytes(), Hello{TLS, "app.example"}},
		{"a dot at the end", newValidHello(sniExtension("app.example.")).tlsRecordBytes(), Hello{TLS, "app.example."}},
		{"an address", newValidHello(sniExtension("10.0.0.1")).tlsRecordBytes(), Hello{TLS, "10.0.0.1"}},
		{"no name", newValidHello().tlsRecordBytes(), Hello{TLS, ""}},
		{"no extensions", as(func(h *helloBuilder) { h.extensions = nil }), Hello{TLS, ""}},
		{"a record for each byte", as(func(h *helloBuilder) { h.recordSize = 1 }), Hello{TLS, "app.example"}},
		{"an empty record", append(empty, app.tlsRecordBytes()...), Hello{TLS, "app.example"}},
		{
			"records of another version", as(func(h *helloBuilder) { h.recordVersion = 0x0300 }),
			Hello{TLS, "app.example"},
		},
		{"early data behind it", append(app.tlsRecordBytes(), 23, 3, 3, 0, 1, 0), Hello{TLS, "app.example"}},
		{
			"Encrypted Client Hello: the outer name", newValidHello(sniExtension("outer.example"),
				encodeExtension(0xfe0d, make([]byte, 200))).tlsRecordBytes(), Hello{TLS, "outer.example"},
		},
		{
			"a post-quantum key share", newValidHello(encodeExtension(51, make([]byte, 1260)),
				sniExtension("app.example"), padding(400)).tlsRecordBytes(), Hello{TLS, "app.example"},
		},
		{
			"16 KiB", newValidHello(sniExtension("app.example"),
				padding(maxHelloSize-len(newValidHello(sniExtension("app.example"),
					padding(0)).tlsRecordBytes()))).tlsRecordBytes(),
			Hello{TLS, "app.example"},
		},
		{
			"a byte more", newValidHello(sniExtension("app.example"),
				padding(maxHelloSize+
					1-len(newValidHello(sniExtension("app.example"), padding(0)).tlsRecordBytes()))).tlsRecordBytes(),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"17 KiB in small records", edit(func(h *helloBuilder) { h.recordSize = 100 }, sniExtension("app.example"),
				padding(17000)), Hello{DetectionResult: UnreadableHello},
		},
		{
			"15 KiB, with headers longer than 16", edit(func(h *helloBuilder) { h.recordSize = 10 },
				sniExtension("app.example"), padding(14000)), Hello{DetectionResult: UnreadableHello},
		},
		{
			"two names", newValidHello(sniExtension("app.example", "b.example")).tlsRecordBytes(),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"an extension with a name twice",
			newValidHello(sniExtension("app.example"), sniExtension("b.example")).tlsRecordBytes(),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"another extension twice", newValidHello(sniExtension("app.example"), encodeExtension(999, nil),
				encodeExtension(999, nil)).tlsRecordBytes(), Hello{DetectionResult: UnreadableHello},
		},
		{"an empty name", newValidHello(sniExtension("")).tlsRecordBytes(), Hello{DetectionResult: UnreadableHello}},
		{"an empty list", newValidHello(sniExtension()).tlsRecordBytes(), Hello{DetectionResult: UnreadableHello}},
		{"no list", newValidHello(encodeExtension(0, nil)).tlsRecordBytes(), Hello{DetectionResult: UnreadableHello}},
		{
			"a name that is no host's", newValidHello(encodeExtension(0,
				append([]byte{0, 4, 1}, withLengthPrefix(2, []byte("a"))...))).tlsRecordBytes(),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"a NUL", newValidHello(sniExtension("app.example\x00.b")).tlsRecordBytes(),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"255 bytes", newValidHello(sniExtension(strings.Repeat("a", 255))).tlsRecordBytes(),
			Hello{TLS, strings.Repeat("a", 255)},
		},
		{
			"256 bytes", newValidHello(sniExtension(strings.Repeat("a", 256))).tlsRecordBytes(),
			Hello{DetectionResult: UnreadableHello},
		},
		{"SSL 3.0", as(func(h *helloBuilder) { h.version = 0x0300 }), Hello{DetectionResult: UnreadableHello}},
		{"TLS 1.4", as(func(h *helloBuilder) { h.version = 0x0305 }), Hello{DetectionResult: UnreadableHello}},
		{"no ciphers", as(func(h *helloBuilder) { h.ciphers = nil }), Hello{DetectionResult: UnreadableHello}},
		{
			"half a cipher", as(func(h *helloBuilder) { h.ciphers = []byte{1, 2, 3} }),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"no compressions", as(func(h *helloBuilder) { h.compressions = nil }),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"a long session id", as(func(h *helloBuilder) { h.sessionID = make([]byte, 33) }),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"bytes behind the extensions", as(func(h *helloBuilder) { h.bytesAfterExtensions = []byte{0} }),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"extensions that are cut off", as(func(h *helloBuilder) { h.extensions = h.extensions[:9] }),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"another message in its record", encodeRecords(append(app.handshakeMessage(), 0, 0, 0, 0), 0, 0x0301),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"another message before it",
			encodeRecords(append([]byte{0, 0, 0, 0}, app.handshakeMessage()...), 0, 0x0301),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"a warning before it, which servers skip", append(warning, app.tlsRecordBytes()...),
			Hello{DetectionResult: UnreadableHello},
		},
		{
			"a record of version 4, which Go's server takes", as(func(h *helloBuilder) { h.recordVersion = 0x0401 }),
			Hello{DetectionResult: UnreadableHello},
		},
		{"half a hello", app.tlsRecordBytes()[:70], Hello{DetectionResult: UnreadableHello}},
		{"one byte", []byte{recordTypeHandshake}, Hello{DetectionResult: UnreadableHello}},
		{"HTTP", []byte("GET / HTTP/1.1\r\n\r\n"), Hello{}},
		{"SSL 2.0, which has no names", []byte{0x80, 46, 1, 3, 1}, Hello{}},
		{"PROXY before it", append([]byte("PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n"), app.tlsRecordBytes()...), Hello{}},
	} {
		for _, readSize := range []int{1, 7, 1000, 1 << 20} {
			got, read, err := inspectHello(c.in, readSize)
			if got != c.want || err != nil {
				t.Errorf("%s, %d bytes at once: %+v, want %+v; %v", c.title, readSize, got, c.want, err)
			} else if !bytes.HasPrefix(c.in, read) {
				t.Errorf("%s, %d bytes at once: read %q, want a prefix of the input", c.title, readSize, read)
			}
		}
	}
	if _, _, err := inspectHello(nil, 1); !errors.Is(err, io.EOF) {
		t.Errorf("inspectHello() without data = %v, want EOF", err)
	}
}

// A recordingConn captures the bytes that a TLS client writes.
type recordingConn struct {
	net.Conn
	written bytes.Buffer
}

func (r *recordingConn) Write(p []byte) (int, error)      { return r.written.Write(p) }
func (r *recordingConn) Read([]byte) (int, error)         { return 0, io.EOF }
func (r *recordingConn) SetWriteDeadline(time.Time) error { return nil }
func (r *recordingConn) Close() error                     { return nil }

// goClientHello returns the ClientHello of Go's TLS client, which has a
// post-quantum key share.
func goClientHello(name string) []byte {
	r := &recordingConn{}
	_ = tls.Client(r, &tls.Config{
		ServerName: name,
		NextProtos: []string{"h2", "http/1.1"},
		MinVersion: tls.VersionTLS12,
	}).Handshake() // fails because no server responds
	return r.written.Bytes()
}

func TestGoClientHelloIsParsed(t *testing.T) {
	got, _, err := inspectHello(goClientHello("Shop.Example"), 100)
	if got != (Hello{TLS, "shop.example"}) || err != nil {
		t.Errorf("inspectHello() = %+v, %v, want TLS with the server name shop.example", got, err)
	}
}

// A replayConn feeds fixed bytes to a TLS server.
type replayConn struct {
	recordingConn
	r io.Reader
}

func (c *replayConn) Read(p []byte) (int, error) { return c.r.Read(p) }

// FuzzHello verifies that if Go's TLS server parses a ClientHello, it sees the
// same server name as policies do. It also verifies that the result does not
// depend on how the input is split into reads.
func FuzzHello(f *testing.F) {
	f.Add(goClientHello("app.example"))
	f.Add(newValidHello(sniExtension("app.example")).tlsRecordBytes())
	f.Add(newValidHello(sniExtension("a.example", "b.example")).tlsRecordBytes())
	f.Add(append([]byte{21, 3, 1, 0, 2, 1, 0}, newValidHello(sniExtension("app.example")).tlsRecordBytes()...))
	f.Add([]byte("GET / HTTP/1.1\r\n"))
	f.Fuzz(func(t *testing.T, in []byte) {
		whole, read, err := inspectHello(in, len(in)+1)
		if !bytes.HasPrefix(in, read) || (err != nil) != (len(in) == 0) {
			t.Fatalf("inspectHello() of %d bytes read %q with error %v, want a prefix, and an error only for empty input",
				len(in), read, err)
		}
		for _, readSize := range []int{1, 7} {
			if h, _, _ := inspectHello(in, readSize); h != whole {
				t.Errorf("result in reads of %d bytes = %+v, want %+v", readSize, h, whole)
			}
		}
		if whole.DetectionResult == UnreadableHello {
			return
		}
		understood := errors.New("understood")
		err = tls.Server(&replayConn{r: bytes.NewReader(in)},
			&tls.Config{MinVersion: tls.VersionTLS12,
				GetConfigForClient: func(i *tls.ClientHelloInfo) (*tls.Config, error) {
					if name := LowercaseSNI(i.ServerName); whole.DetectionResult != TLS || whole.ServerName != name {
						t.Errorf("inspectHello() = %+v, want TLS with the name that crypto/tls parsed, %q", whole, name)
					}
					return nil, understood
				}}).Handshake()
		if err == nil {
			t.Error("the handshake without a client succeeded, want an error")
		}
	})
}
