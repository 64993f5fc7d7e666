package sniff

import (
	"encoding/binary"
	"slices"
)

// A TLSDetectionResult classifies the first bytes of a connection with respect
// to TLS.
type TLSDetectionResult uint8

// The possible results of TLS inspection.
const (
	// NotTLS means that the client uses another protocol or has sent nothing.
	NotTLS TLSDetectionResult = iota
	// TLS means that a ClientHello was parsed.
	TLS
	// UnreadableHello means that the input starts like TLS but is not a
	// ClientHello that can be parsed. The upstream server may still accept it.
	UnreadableHello
)

// Hello is the result of inspecting a client's TLS ClientHello (RFC 8446,
// 4.1.2).
type Hello struct {
	DetectionResult TLSDetectionResult
	// ServerName is the SNI, in lower case as in Envoy, or "" if there is none.
	// With Encrypted Client Hello it is the outer name.
	ServerName string
}

// maxHelloSize is the largest size of a ClientHello, including record headers.
// Envoy has the same limit and closes the connection beyond it. A ClientHello
// with post-quantum key shares has about 2 KiB.
const maxHelloSize = 16 << 10

// ReadClientHello reads until it can determine whether the client uses TLS, and
// returns the ClientHello's server name. It returns [ErrTimeout] or a
// connection error only if the client has sent nothing. An incomplete
// ClientHello is [UnreadableHello].
func (in *Inspector) ReadClientHello() (Hello, error) {
	for {
		if h, done := in.helloParser.parse(in.buf); done {
			return h, nil
		}
		if err := in.readMore(); err != nil {
			if len(in.buf) == 0 {
				return Hello{}, err
			}
			return Hello{DetectionResult: UnreadableHello}, nil
		}
	}
}

// A helloParser reassembles a ClientHello that may be split across any number
// of reads and TLS records.
type helloParser struct {
	offset           int // first byte that has not been parsed
	recordLeft       int
	handshakeMessage []byte // so far, without record headers
}

const (
	recordHeaderLen     = 5 // type, version, length
	messageHeaderLen    = 4 // type, length
	recordTypeHandshake = 22
	typeClientHello     = 1
	maxRecordSize       = 1 << 14
	minRecordType       = 20 // change_cipher_spec
	maxRecordType       = 24 // heartbeat
	extensionServerName = 0
)

// parse processes the bytes that were added to b since the last call. b must
// hold all bytes from the start of the connection. done is false if more bytes
// are needed.
func (h *helloParser) parse(b []byte) (hello Hello, done bool) {
	if len(b) == 0 {
		return Hello{}, false
	}
	// No text protocol starts with a TLS record type. Only the type is checked
	// here, because not all servers are strict about the other record fields.
	if b[0] < minRecordType || b[0] > maxRecordType {
		return Hello{}, true
	}
	bad := Hello{DetectionResult: UnreadableHello}
	for {
		if h.recordLeft == 0 {
			if h.offset < len(b) && b[h.offset] != recordTypeHandshake {
				return bad, true
			}
			if len(b) < h.offset+recordHeaderLen {
				return bad, len(b) >= maxHelloSize
			}
			head := b[h.offset:]
			h.recordLeft = int(binary.BigEndian.Uint16(head[3:]))
			if head[1] != 3 || h.recordLeft > maxRecordSize {
				return bad, true
			}
			h.offset += recordHeaderLen
			continue // an empty record is allowed
		}
		n := min(h.recordLeft, len(b)-h.offset)
		h.handshakeMessage = append(h.handshakeMessage, b[h.offset:h.offset+n]...)
		h.offset += n
		h.recordLeft -= n
		if len(h.handshakeMessage) >= messageHeaderLen {
			length := messageHeaderLen + int(binary.BigEndian.Uint32(h.handshakeMessage)&0xffffff)
			switch {
			case h.handshakeMessage[0] != typeClientHello, length > maxHelloSize, len(h.handshakeMessage) > length,
				len(h.handshakeMessage) == length && h.recordLeft > 0:
				// The ClientHello must end together with its record.
				return bad, true
			case len(h.handshakeMessage) == length && h.offset <= maxHelloSize:
				name, ok := parseServerName(h.handshakeMessage[messageHeaderLen:])
				h.handshakeMessage = nil
				if !ok {
					return bad, true
				}
				return Hello{TLS, name}, true
			}
		}
		if h.offset == len(b) {
			return bad, len(b) >= maxHelloSize
		}
	}
}

// parseServerName returns the SNI of a ClientHello message. ok is false if
// Envoy's TLS library would fail to parse the message or would close the
// connection.
func parseServerName(message []byte) (name string, ok bool) {
	b := tlsFieldReader(message)
	version := b.readBytes(2)
	b.readBytes(32) // random
	session := b.takeLengthPrefixed(1)
	ciphers := b.takeLengthPrefixed(2)
	compressions := b.takeLengthPrefixed(1)
	if b == nil || version[0] != 3 || version[1] < 1 || version[1] > 4 || len(session) > 32 || len(ciphers) == 0 ||
		len(ciphers)%2 != 0 || len(compressions) == 0 {
		return "", false
	}
	if len(b) == 0 {
		return "", true // extensions are optional
	}
	extensions := b.takeLengthPrefixed(2)
	if b == nil || len(b) > 0 {
		return "", false
	}
	var seen []uint16
	for len(extensions) > 0 {
		number := extensions.readBytes(2)
		data := extensions.takeLengthPrefixed(2)
		if extensions == nil {
			return "", false
		}
		n := binary.BigEndian.Uint16(number)
		seen = append(seen, n)
		if n == extensionServerName {
			if name, ok = parseSNIExtension(data); !ok {
				return "", false
			}
		}
	}
	slices.Sort(seen)
	if len(slices.Compact(seen)) < len(seen) {
		// Servers could disagree on which of the duplicate extensions applies.
		return "", false
	}
	return name, true
}

// parseSNIExtension parses the server_name extension (RFC 6066, 3), which must
// be a list of exactly one host name.
func parseSNIExtension(b tlsFieldReader) (string, bool) {
	list := b.takeLengthPrefixed(2)
	kind := list.readBytes(1)
	name := list.takeLengthPrefixed(2)
	if b == nil || list == nil || len(b)+len(list) > 0 || kind[0] != 0 || len(name) == 0 || len(name) > 255 ||
		slices.Contains(name, 0) {
		return "", false
	}
	return LowercaseSNI(string(name)), true
}

// LowercaseSNI converts the ASCII letters in name to lower case, as Envoy does,
// and leaves all other bytes unchanged. Unicode case mapping would turn the
// Kelvin sign into "k", which would let a client send a name that a policy
// mistakes for another.
func LowercaseSNI(name string) string {
	b := []byte(name)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] = c + ('a' - 'A')
		}
	}
	return string(b)
}

// A tlsFieldReader is the unread part of a TLS message, from which fields are
// consumed in order. A read past the end sets it to nil permanently, which
// signals an error. After all bytes have been read successfully, it is empty
// but not nil.
type tlsFieldReader []byte

func (f *tlsFieldReader) readBytes(n int) tlsFieldReader {
	if *f == nil || len(*f) < n {
		*f = nil
		return nil
	}
	part := (*f)[:n:n]
	*f = (*f)[n:]
	return part
}

// takeLengthPrefixed consumes a vector whose length is given by a prefix of
// size bytes, and returns its contents.
func (f *tlsFieldReader) takeLengthPrefixed(size int) tlsFieldReader {
	n := 0
	for _, c := range f.readBytes(size) {
		n = n<<8 | int(c)
	}
	return f.readBytes(n)
}
