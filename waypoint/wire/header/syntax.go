package header

import "encoding/binary"

// lowercaseTokenByteTable maps each byte that is valid in a header name (RFC
// 9110, 5.6.2: token) to its lower-case form, and every other byte to 0.
var lowercaseTokenByteTable = func() (t [256]byte) {
	for c := byte('a'); c <= 'z'; c++ {
		t[c] = c
		t[c-'a'+'A'] = c
	}
	for _, c := range []byte("0123456789!#$%&'*+-.^_`|~") {
		t[c] = c
	}
	return t
}()

// ToLower returns c in lower case, or 0 if c is not valid in a header name.
func ToLower(c byte) byte { return lowercaseTokenByteTable[c] }

// ValidName reports whether name is a valid lower-case header name.
func ValidName(name string) bool {
	for i := 0; i < len(name); i++ {
		if c := name[i]; lowercaseTokenByteTable[c] != c || c == 0 {
			return false
		}
	}
	return name != ""
}

// ValidToken reports whether s is a valid HTTP token, such as a method. Unlike
// [ValidName], it allows upper-case letters.
func ValidToken(s string) bool {
	for i := 0; i < len(s); i++ {
		if lowercaseTokenByteTable[s[i]] == 0 {
			return false
		}
	}
	return s != ""
}

const (
	lowBits           = 0x0101010101010101
	highBitOfEachByte = 0x8080808080808080
)

// ValidValue reports whether b is a valid header value, which has no control
// characters other than tab (RFC 9110, 5.5). As in Envoy, obs-text is allowed.
// It checks eight bytes at a time, because values make up most of a header
// block.
func ValidValue(b []byte) bool {
	for ; len(b) >= 8; b = b[8:] {
		x := binary.LittleEndian.Uint64(b)
		del := x ^ 0x7f*lowBits
		if ((x-0x20*lowBits)&^x|(del-lowBits)&^del)&highBitOfEachByte != 0 &&
			!validValueBytes(b[:8]) {
			return false
		}
	}
	return validValueBytes(b)
}

func validValueBytes(b []byte) bool {
	for _, c := range b {
		if (c < ' ' && c != '\t') || c == 0x7f {
			return false
		}
	}
	return true
}

// ParseContentLength parses a Content-Length value. It returns false unless s
// consists only of digits and is less than 2^63.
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

// Unhex returns the value of the hexadecimal digit c, or 16 if c is not a
// hexadecimal digit.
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
