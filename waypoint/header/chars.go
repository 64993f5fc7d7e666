package header

import "encoding/binary"

// lower maps the bytes that a field name may have (RFC 9110, 5.6.2: token) to lower case, every other byte to 0.
var tokenToLower = func() (t [256]byte) {
	for c := byte('a'); c <= 'z'; c++ {
		t[c], t[c-'a'+'A'] = c, c
	}
	for _, c := range []byte("0123456789!#$%&'*+-.^_`|~") {
		t[c] = c
	}
	return t
}()

// Lower returns a byte of a name in lower case; 0: no name has it.
func ToLower(c byte) byte { return tokenToLower[c] }

// ValidName tells whether name is a field name in lower case.
func ValidName(name string) bool {
	for i := 0; i < len(name); i++ {
		if c := name[i]; tokenToLower[c] != c || c == 0 {
			return false
		}
	}
	return name != ""
}

// ValidToken is ValidName for any case, as of a method.
func ValidToken(s string) bool {
	for i := 0; i < len(s); i++ {
		if tokenToLower[s[i]] == 0 {
			return false
		}
	}
	return s != ""
}

const (
	byteLowBits  = 0x0101010101010101
	byteHighBits = 0x8080808080808080
)

// ValidValue tells whether b is a legal field value: no control character but the tab (RFC 9110, 5.5; obs-text passes, as in
// Envoy). Eight bytes at a time, because most of a head is values.
func ValidValue(b []byte) bool {
	for ; len(b) >= 8; b = b[8:] {
		x := binary.LittleEndian.Uint64(b)
		del := x ^ 0x7f*byteLowBits
		if ((x-0x20*byteLowBits)&^x|(del-byteLowBits)&^del)&byteHighBits != 0 && !validValueBytes(b[:8]) {
			return false
		}
	}
	return validValueBytes(b)
}

func validValueBytes(b []byte) bool {
	for _, c := range b {
		if c < ' ' && c != '\t' || c == 0x7f {
			return false
		}
	}
	return true
}

// ParseLength reads a content-length: digits only, below 2^63.
func ParseContentLength(s string) (int64, bool) {
	if s == "" || len(s) > 19 {
		return 0, false
	}
	n := uint64(0)
	for i := 0; i < len(s); i++ {
		if s[i] < '0' || s[i] > '9' {
			return 0, false
		}
		n = n*10 + uint64(s[i]-'0')
	}
	return int64(n), n < 1<<63
}

// Unhex is the value of a hexadecimal digit; 16: it is none.
func Unhex(c byte) byte {
	switch {
	case '0' <= c && c <= '9':
		return c - '0'
	case 'a' <= c && c <= 'f':
		return c - 'a' + 10
	case 'A' <= c && c <= 'F':
		return c - 'A' + 10
	}
	return 16
}
