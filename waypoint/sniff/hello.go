package sniff

import (
	"encoding/binary"
	"slices"
)

// Kind says what a connection's first bytes are to TLS.
type HelloKind uint8

// The kinds.
const (
	// NotTLS: another protocol, or a client that has not said anything.
	NotTLS HelloKind = iota
	// TLS: a hello that was understood.
	TLS
	// Unreadable: the client began as TLS does and did not say a hello that can be understood. Its server may understand it all the same.
	Unreadable
)

// Hello is what a client's TLS hello says (RFC 8446, 4.1.2).
type Hello struct {
	Kind HelloKind
	// ServerName is the SNI, with small letters as Envoy has it; "" if there is none. With Encrypted Client Hello it is the outer one.
	ServerName string
}

// maxHello is how many bytes a hello may take, with its record headers: as in Envoy, which closes the connection when it is longer. Hellos with
// post-quantum key shares are some 2 KiB long.
const maxHelloSize = 16 << 10

// Hello reads on until it is clear whether the client speaks TLS, and what its hello says. An error is ErrLate or that of the connection, if the
// client has said nothing; one that stops within its hello is Unreadable.
func (o *Inspector) Hello() (Hello, error) {
	for {
		if h, done := o.parser.parse(o.buf); done {
			return h, nil
		}
		if err := o.readMore(); err != nil {
			if len(o.buf) == 0 {
				return Hello{}, err
			}
			return Hello{Kind: Unreadable}, nil
		}
	}
}

// helloReader puts a hello together, which may come in any number of reads and TLS records.
type helloParser struct {
	offset          int    // the first byte that it has not looked at
	recordRemaining int    // what is left of the record there
	message         []byte // the handshake message so far, without record headers
}

const (
	recordHeaderLen     = 5 // type, version, length
	messageHeaderLen    = 4 // type, length
	recordTypeHandshake = 22
	typeClientHello     = 1
	maxRecordSize       = 1 << 14
	minRecordType       = 20 // change_cipher_spec
	maxRecordType       = 24 // heartbeat
	extensionServerName = 0  // of the extension
)

// read looks at what has come since the last call; b has all bytes from the connection's beginning. clear is false while more are needed.
func (h *helloParser) parse(b []byte) (hello Hello, done bool) {
	if len(b) == 0 {
		return Hello{}, false
	}
	// No text begins like this. Of a record's other fields servers are not all strict.
	if b[0] < minRecordType || b[0] > maxRecordType {
		return Hello{}, true
	}
	bad := Hello{Kind: Unreadable}
	for {
		if h.recordRemaining == 0 {
			if h.offset < len(b) && b[h.offset] != recordTypeHandshake {
				return bad, true
			}
			if len(b) < h.offset+recordHeaderLen {
				return bad, len(b) >= maxHelloSize
			}
			head := b[h.offset:]
			h.recordRemaining = int(binary.BigEndian.Uint16(head[3:]))
			if head[1] != 3 || h.recordRemaining > maxRecordSize {
				return bad, true
			}
			h.offset += recordHeaderLen
			continue // an empty record is allowed
		}
		n := min(h.recordRemaining, len(b)-h.offset)
		h.message = append(h.message, b[h.offset:h.offset+n]...)
		h.offset += n
		h.recordRemaining -= n
		if len(h.message) >= messageHeaderLen {
			length := messageHeaderLen + int(binary.BigEndian.Uint32(h.message)&0xffffff)
			switch {
			case h.message[0] != typeClientHello, length > maxHelloSize, len(h.message) > length,
				len(h.message) == length && h.recordRemaining > 0:
				return bad, true // nothing may stand behind the hello in its record
			case len(h.message) == length && h.offset <= maxHelloSize:
				name, ok := parseServerName(h.message[messageHeaderLen:])
				h.message = nil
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

// serverName finds the SNI in a ClientHello. ok is false where Envoy's TLS library does not understand the hello, or closes the connection for it.
func parseServerName(message []byte) (name string, ok bool) {
	b := tlsCursor(message)
	version := b.take(2)
	b.take(32) // random
	session := b.takeVector(1)
	ciphers := b.takeVector(2)
	compressions := b.takeVector(1)
	if b == nil || version[0] != 3 || version[1] < 1 || version[1] > 4 || len(session) > 32 || len(ciphers) == 0 ||
		len(ciphers)%2 != 0 || len(compressions) == 0 {
		return "", false
	}
	if len(b) == 0 {
		return "", true // extensions are optional
	}
	extensions := b.takeVector(2)
	if b == nil || len(b) > 0 {
		return "", false
	}
	var seen []uint16
	for len(extensions) > 0 {
		number := extensions.take(2)
		data := extensions.takeVector(2)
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
		return "", false // one server might go by the first, another by the last
	}
	return name, true
}

// hostName reads the extension server_name (RFC 6066, 3): a list that holds one name.
func parseSNIExtension(b tlsCursor) (string, bool) {
	list := b.takeVector(2)
	kind := list.take(1)
	name := list.takeVector(2)
	if b == nil || list == nil || len(b)+len(list) > 0 || kind[0] != 0 || len(name) == 0 || len(name) > 255 ||
		slices.Contains(name, 0) {
		return "", false
	}
	return LowerServerName(string(name)), true
}

// LowerName puts the ASCII letters of a server name in lower case, as Envoy does, and leaves every other byte alone: with Unicode's
// rules the Kelvin sign is a k, and a client could send a name that a policy takes for another.
func LowerServerName(name string) string {
	b := []byte(name)
	for i, c := range b {
		if 'A' <= c && c <= 'Z' {
			b[i] = c + ('a' - 'A')
		}
	}
	return string(b)
}

// fields takes a TLS structure apart. When it is too short for what is asked it becomes nil, and stays so; an empty one is not nil.
type tlsCursor []byte

func (f *tlsCursor) take(n int) tlsCursor {
	if *f == nil || len(*f) < n {
		*f = nil
		return nil
	}
	part := (*f)[:n:n]
	*f = (*f)[n:]
	return part
}

// vector takes bytes that have their number before them, in size bytes.
func (f *tlsCursor) takeVector(size int) tlsCursor {
	n := 0
	for _, c := range f.take(size) {
		n = n<<8 | int(c)
	}
	return f.take(n)
}
