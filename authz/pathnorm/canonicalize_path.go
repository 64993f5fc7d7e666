package pathnorm

import (
	"slices"
	"strings"
)

// A pathByteClass specifies how path normalization treats one byte of a URL
// path, for example whether the byte is percent-encoded. The classification is
// the same as in Envoy's URL library. That library parses paths according to
// the WHATWG URL standard and also decodes unreserved characters.
type pathByteClass uint8

const (
	byteClassUnchanged     pathByteClass = iota // unchanged, whether escaped or not
	byteClassPercentEncode                      // written as %XX; an escape is kept
	byteClassPercentDecode                      // unreserved; an escape is decoded
	byteClassDot                                // ".", which may form a dot segment
	byteClassInvalid                            // NUL, escaped or not; rejects the path
)

var pathByteClasses = func() (t [256]pathByteClass) {
	for c := range t {
		if c < 0x21 || c > 0x7e {
			t[c] = byteClassPercentEncode
		}
	}
	for _, c := range []byte("\"#<>?\\^`{|}%") {
		t[c] = byteClassPercentEncode
	}
	for c := '0'; c <= '9'; c++ {
		t[c] = byteClassPercentDecode
	}
	for c := 'a'; c <= 'z'; c++ {
		t[c] = byteClassPercentDecode
		t[c-'a'+'A'] = byteClassPercentDecode
	}
	for _, c := range []byte("-_~") {
		t[c] = byteClassPercentDecode
	}
	t['.'] = byteClassDot
	t[0] = byteClassInvalid
	return t
}()

// isCanonical is a fast check for whether canonicalize would leave path
// unchanged. It returns true only if that is certain.
func isCanonical(path string) bool {
	if path[0] != '/' {
		return false
	}
	for i := 0; i < len(path); i++ {
		switch pathByteClasses[path[i]] {
		case byteClassPercentEncode, byteClassInvalid: // includes "%"
			return false
		case byteClassDot:
			// This may be a dot segment. A name that merely starts with a dot
			// also takes the slow path.
			if path[i-1] == '/' {
				return false
			}
		}
	}
	return true
}

// canonicalize normalizes path according to RFC 3986, sections 5.2.4 and 6.2.2,
// in the way that browsers do. It returns false if path contains a NUL, escaped
// or not. If keepsSegments is true, it only normalizes the escapes.
func canonicalize(path string, keepsSegments bool) (string, bool) {
	out := make([]byte, 0, len(path)+8)
	ok := true
	percentIndex := -1 // index in out of the last stray "%"
	if path[0] != '/' && path[0] != '\\' {
		out = append(out, '/')
	}
	for i := 0; i < len(path); {
		c := path[i]
		switch {
		case c == '/' || (c == '\\' && !keepsSegments):
			out = append(out, '/')
			i++

		case !keepsSegments && len(out) > 0 && out[len(out)-1] == '/' && dotPrefixLen(path[i:]) > 0:
			// The segment starts with a dot, which may be escaped.
			rest := path[i:]
			one := dotPrefixLen(rest)
			two := dotPrefixLen(rest[one:])
			switch {
			case atSegmentEnd(rest[one:]): // ".": drop the segment and its slash
				i += one
				if i < len(path) {
					i++
				}
			case two > 0 && atSegmentEnd(rest[one+two:]): // "..": also drop the previous segment
				out = out[:parentPathLen(out)]
				if percentIndex >= len(out) {
					percentIndex = -1
				}
				i += one + two
				if i < len(path) {
					i++
				}
			default: // a name that starts with a dot
				out = append(out, '.')
				i += one
			}

		case c == '%':
			v, valid := byte(0), false
			if i+2 < len(path) {
				v, valid = unhex(path[i+1], path[i+2])
			}
			switch {
			case !valid:
				percentIndex = len(out)
				out = append(out, '%')
				i++
			case pathByteClasses[v] == byteClassPercentDecode || pathByteClasses[v] == byteClassDot:
				out = append(out, v)
				i += 3
				out = escapeStrayPercent(out, percentIndex, path[i:])
			default:
				ok = ok && pathByteClasses[v] != byteClassInvalid
				out = append(out, path[i:i+3]...)
				i += 3
			}

		case pathByteClasses[c] == byteClassPercentEncode || pathByteClasses[c] == byteClassInvalid:
			ok = ok && pathByteClasses[c] != byteClassInvalid
			const hex = "0123456789ABCDEF"
			out = append(out, '%', hex[c>>4], hex[c&15])
			i++

		default:
			out = append(out, c)
			i++
		}
	}
	return string(out), ok
}

// NormalizeEscapes escapes and decodes the characters of path as [Base] does, but keeps all
// of its segments, including "..". path must be empty or start with a slash, and must have
// no query and no NUL.
func NormalizeEscapes(path string) string {
	if path == "" || isCanonical(path) {
		return path
	}
	normalized, _ := canonicalize(path, true)
	return normalized
}

// escapeStrayPercent prevents path decoding from creating a new percent escape.
// For example, decoding %34 in "%%34e" would give "%4e". The function encodes
// the first "%" as well, so that the result is "%254e".
//
// The slice out is the path decoded so far, and out[percentIndex] is a "%" that
// did not start a valid escape. The string rest is the unread input. The
// function returns the updated out.
func escapeStrayPercent(out []byte, percentIndex int, rest string) []byte {
	if percentIndex < 0 || percentIndex < len(out)-3 {
		return out
	}
	digits := string(out[percentIndex+1:])
	if len(digits) == 1 && rest != "" {
		digits += rest[:1]
	}
	if len(digits) != 2 {
		return out
	}
	if _, escape := unhex(digits[0], digits[1]); !escape {
		return out
	}
	return slices.Insert(out, percentIndex+1, '2', '5')
}

// dotPrefixLen returns the length of a leading "." or "%2e" in
// s, or 0 if there is none.
func dotPrefixLen(s string) int {
	switch {
	case s != "" && s[0] == '.':
		return 1
	case len(s) >= 3 && s[0] == '%' && s[1] == '2' && s[2]|0x20 == 'e':
		return 3
	}
	return 0
}

func atSegmentEnd(s string) bool { return s == "" || s[0] == '/' || s[0] == '\\' }

// parentPathLen returns the length of out without its last segment. The slice
// out must end with a slash. The root is its own parent.
func parentPathLen(out []byte) int {
	i := len(out) - 1
	for i > 0 && out[i-1] != '/' {
		i--
	}
	return max(i, 1)
}

func unhex(a, b byte) (byte, bool) {
	x, y := hexValues[a], hexValues[b]
	return x<<4 | y, x|y < 16
}

// hexValues holds the value of each hexadecimal digit, and 255 for the other bytes.
var hexValues = func() (t [256]byte) {
	for c := range t {
		t[c] = 255
	}
	for value := range byte(16) {
		t["0123456789abcdef"[value]] = value
		t["0123456789ABCDEF"[value]] = value
	}
	return t
}()

// PlainPath returns target without its query, if target has no fragment and [Base]
// leaves it unchanged. It is a quick test, so ok may be false for such a target.
func PlainPath(target string) (path string, ok bool) {
	path = target
	if i := strings.IndexByte(target, '?'); i >= 0 {
		if strings.Contains(target[i:], "#") {
			return "", false
		}
		path = target[:i]
	}
	if path == "" || !isCanonical(path) {
		return "", false
	}
	return path, true
}
