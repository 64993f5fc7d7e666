package jsontometadata

import (
	"bytes"
	"encoding/json"
	"errors"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"
)

// This file reads JSON in place. A decoded tree would take up to a hundred
// times the size of the body, and a recursive parser as much stack.

// maxDepth is the deepest nesting that Envoy's parser accepts.
const maxDepth = 1000

// trimDocument removes what Envoy's parser skips: a byte order mark, white
// space, and everything from the first NUL byte.
func trimDocument(body []byte) []byte {
	body = bytes.TrimPrefix(body, []byte("\ufeff"))
	body, _, _ = bytes.Cut(body, []byte{0})
	return bytes.Trim(body, " \t\r\n")
}

// A scanner walks through JSON text.
type scanner struct {
	rest []byte
	// irregular is set by text that only some parsers accept. Envoy's does not.
	// That is invalid Unicode, a number that is out of range or not finite, or
	// nesting beyond maxDepth.
	irregular bool
}

// peek skips white space and returns the next byte, or 0 at the end.
func (s *scanner) peek() byte {
	for len(s.rest) > 0 {
		if c := s.rest[0]; c != ' ' && c != '\t' && c != '\r' && c != '\n' {
			return c
		}
		s.rest = s.rest[1:]
	}
	return 0
}

// accept skips white space and then c, and reports whether c was there.
func (s *scanner) accept(c byte) bool {
	if s.peek() != c {
		return false
	}
	s.rest = s.rest[1:]
	return true
}

// value returns the text of the next value, or nil if it is invalid.
func (s *scanner) value() []byte {
	s.peek()
	start := s.rest
	closers := make([]byte, 0, 32) // of the open objects and arrays
	for {
		if len(closers) > 0 && closers[len(closers)-1] == '}' && s.key() == nil {
			return nil
		}
		if c := s.peek(); c == '{' || c == '[' {
			s.rest = s.rest[1:]
			s.irregular = s.irregular || len(closers) >= maxDepth
			closer := c + ('}' - '{')
			if !s.accept(closer) {
				closers = append(closers, closer)
				continue
			}
		} else if !s.scalar() {
			return nil
		}
		for len(closers) > 0 && s.accept(closers[len(closers)-1]) {
			closers = closers[:len(closers)-1]
		}
		if len(closers) == 0 {
			return start[:len(start)-len(s.rest)]
		}
		if !s.accept(',') {
			return nil
		}
	}
}

// key skips a property name and its colon. It returns the quoted name, or nil
// if the text is invalid.
func (s *scanner) key() []byte {
	s.peek()
	start := s.rest
	if !s.quoted() {
		return nil
	}
	name := start[:len(start)-len(s.rest)]
	if !s.accept(':') {
		return nil
	}
	return name
}

// scalar skips a string, number or literal, and reports whether it is valid.
func (s *scanner) scalar() bool {
	switch s.peek() {
	case '"':
		return s.quoted()
	case 't':
		return s.skip("true")
	case 'f':
		return s.skip("false")
	case 'n':
		return s.skip("null")
	}
	// Python's json module reads and writes these by default.
	if s.skip("NaN") || s.skip("Infinity") || s.skip("-Infinity") {
		s.irregular = true
		return true
	}
	return s.number()
}

func (s *scanner) skip(text string) (ok bool) {
	s.rest, ok = bytes.CutPrefix(s.rest, []byte(text))
	return ok
}

func (s *scanner) quoted() bool {
	if !s.accept('"') {
		return false
	}
	for len(s.rest) > 0 && s.rest[0] >= ' ' {
		r, size := utf8.DecodeRune(s.rest)
		s.rest = s.rest[size:]
		switch {
		case r == '"':
			return true
		case r == '\\' && !s.escape():
			return false
		case r == utf8.RuneError && size == 1:
			s.irregular = true
		}
	}
	return false
}

// escape skips what follows a backslash, and reports whether it is valid.
func (s *scanner) escape() bool {
	if len(s.rest) > 0 && bytes.IndexByte([]byte(`"\/bfnrt`), s.rest[0]) >= 0 {
		s.rest = s.rest[1:]
		return true
	}
	r, ok := parseHexEscape(s.rest, "u")
	if !ok {
		return false
	}
	s.rest = s.rest[len("u0000"):]
	if !utf16.IsSurrogate(r) {
		return true
	}
	if low, ok := parseHexEscape(s.rest, `\u`); ok && utf16.DecodeRune(r, low) != utf8.RuneError {
		s.rest = s.rest[len(`\u0000`):]
	} else {
		s.irregular = true
	}
	return true
}

// parseHexEscape returns the value of the four hex digits after prefix.
func parseHexEscape(text []byte, prefix string) (rune, bool) {
	text, ok := bytes.CutPrefix(text, []byte(prefix))
	if !ok || len(text) < 4 {
		return 0, false
	}
	n, err := strconv.ParseUint(string(text[:4]), 16, 16)
	return rune(n), err == nil
}

func (s *scanner) number() bool {
	start := s.rest
	s.skip("-")
	if !s.skip("0") && !s.digits() {
		return false
	}
	if s.skip(".") && !s.digits() {
		return false
	}
	exponent := s.skip("e") || s.skip("E")
	if exponent {
		if !s.skip("+") {
			s.skip("-")
		}
		if !s.digits() {
			return false
		}
	}
	// A number with fewer than 19 digits and no exponent is always in range.
	if text := start[:len(start)-len(s.rest)]; exponent || len(text) >= 19 {
		s.irregular = s.irregular || isOutOfRange(string(text))
	}
	return true
}

// isOutOfRange reports whether Envoy rejects the number, because it overflows a
// float64, or fits a uint64 but not an int64.
func isOutOfRange(number string) bool {
	if n, err := strconv.ParseUint(number, 10, 64); err == nil {
		return n >= 1<<63
	}
	_, err := strconv.ParseFloat(number, 64)
	return errors.Is(err, strconv.ErrRange)
}

// digits skips decimal digits, and reports whether there were any.
func (s *scanner) digits() bool {
	n := 0
	for n < len(s.rest) && '0' <= s.rest[n] && s.rest[n] <= '9' {
		n++
	}
	s.rest = s.rest[n:]
	return n > 0
}

// property returns the text of the named property of a valid JSON value. It
// returns nil if the value is not an object or lacks the property. As in Envoy
// and most applications, the last of several properties with one name wins.
func property(object []byte, name string) (value []byte) {
	s := scanner{rest: object}
	for more := s.accept('{'); more; more = s.accept(',') {
		key := s.key()
		if key == nil {
			break
		}
		if v := s.value(); isName(key, name) {
			value = v
		}
	}
	return value
}

// isName reports whether the valid JSON string quoted stands for name.
func isName(quoted []byte, name string) bool {
	if bytes.IndexByte(quoted, '\\') < 0 {
		return string(quoted[1:len(quoted)-1]) == name
	}
	// An escape stands for at least one byte and takes at most six.
	return len(quoted)-2 <= 6*len(name) && unquote(quoted) == name
}

// unquote returns the value of a valid JSON string.
func unquote(quoted []byte) (text string) {
	_ = json.Unmarshal(quoted, &text) // the scanner has validated it
	return text
}
