package redact

import (
	"iter"
	"strings"
)

// This file finds the forms that matter in a request's path. Any client can send 60 KiB
// there, and a regular expression would take milliseconds for that much text.

// encodedAt returns the end of the escape at s[i], if it is one of codes, such as "3f".
// The percent sign may itself be encoded, up to maxDepth times. encodedAt returns -1
// if there is no such escape.
func encodedAt(s string, i, maxDepth int, codes ...string) int {
	if i >= len(s) || s[i] != '%' {
		return -1
	}
	i++
	for depth := 0; depth < maxDepth && strings.HasPrefix(s[i:], "25"); depth++ {
		i += len("25")
	}
	if i+2 > len(s) {
		return -1
	}
	for _, code := range codes {
		isUppercase := code[1] >= 'a' && s[i+1] == code[1]-'a'+'A'
		if s[i] == code[0] && (s[i+1] == code[1] || isUppercase) {
			return i + 2
		}
	}
	return -1
}

// findEncoded returns the position of the first escape in s[from:] that is one of codes,
// at any depth of encoding. Both results are -1 if there is none.
func findEncoded(s string, from int, codes ...string) (start, end int) {
	for start = from; start < len(s); start++ {
		if s[start] != '%' {
			continue
		}
		if end = encodedAt(s, start, len(s), codes...); end >= 0 {
			return start, end
		}
	}
	return -1, -1
}

// encodedQueryMark is like queryMark, but finds only an encoded mark. Clients that encode
// a whole URL as a path send it. An equals sign must follow, because a name such as
// What%3F has no query.
func encodedQueryMark(path string) (start, end int) {
	start, end = findEncoded(path, 0, "3f", "23")
	if start < 0 || strings.Contains(path[end:], "=") {
		return start, end
	}
	if equals, _ := findEncoded(path, end, "3d"); equals < 0 {
		return -1, -1
	}
	return start, end
}

// pathSeparators yields the start and end of each text in part that some backend takes
// for the end of a path's segment, even if it is encoded; see [pathnorm.Readings].
func pathSeparators(part string) iter.Seq2[int, int] {
	return func(yield func(start, end int) bool) {
		for i := 0; i < len(part); i++ {
			end := -1
			switch part[i] {
			case '/', ';', '\\':
				end = i + 1
			case '%':
				end = encodedAt(part, i, 1, "2f", "3b", "5c", "3f", "23")
			}
			if end >= 0 && !yield(i, end) {
				return
			}
		}
	}
}

// isBase64URL reports whether c is in the alphabet of a JWT's parts.
func isBase64URL(c byte) bool { return isAlphanumeric(c) || c == '_' || c == '-' }

func isAlphanumeric(c byte) bool { return isLetter(c) || isDigit(c) }
func isLetter(c byte) bool       { return isLower(c) || isUpper(c) }
func isLower(c byte) bool        { return 'a' <= c && c <= 'z' }
func isUpper(c byte) bool        { return 'A' <= c && c <= 'Z' }
func isDigit(c byte) bool        { return '0' <= c && c <= '9' }
func isHexDigit(c byte) bool     { return isDigit(c) || ('a' <= c|0x20 && c|0x20 <= 'f') }

// span returns the number of bytes at the start of s that are in a class.
func span(s string, isInClass func(byte) bool) (n int) {
	for n < len(s) && isInClass(s[n]) {
		n++
	}
	return n
}

// isNumber reports whether s has only digits.
func isNumber(s string) bool { return span(s, isDigit) == len(s) }

// isLabel reports whether text is a short value such as "canary", "v2" or "team-a".
func isLabel(text string) bool {
	if len(text) > maxLabelBytes {
		return false
	}
	for text != "" {
		length := span(text, isAlphanumeric)
		switch {
		case length > 0 && isWord(text[:length]):
			text = text[length:]
		case length == 0 && strings.IndexByte("-_.:,=\x00", text[0]) >= 0:
			text = text[1:]
		default:
			return false
		}
	}
	return true
}

// isWord reports whether s, which has only letters and digits, matches the expression [word].
func isWord(s string) bool {
	letters := span(s, isLetter)
	if digits := s[letters:]; digits != "" {
		return letters <= 2 && len(digits) <= 4 && isNumber(digits)
	}
	isName := len(s) <= 13 && span(s[1:], isLower) == len(s)-1
	isAbbreviation := len(s) <= 6 && span(s, isUpper) == len(s)
	return isName || isAbbreviation
}

// hasUUID reports whether text contains a UUID.
func hasUUID(text string) bool {
	const form = "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx"
	for ; len(text) >= len(form); text = text[1:] {
		// The hyphens rule out most positions.
		isUUID := text[8] == '-' && text[13] == '-' && text[18] == '-' && text[23] == '-'
		for i := 0; isUUID && i < len(form); i++ {
			isUUID = form[i] == '-' || isHexDigit(text[i])
		}
		if isUUID {
			return true
		}
	}
	return false
}

// hasUserInfo reports whether text contains a URL with a user name.
func hasUserInfo(text string) bool {
	if !strings.Contains(text, "@") {
		return false
	}
	for found := true; found; {
		_, text, found = strings.Cut(text, "://")
		if strings.Contains(before(text, `/?#"`), "@") {
			return true
		}
	}
	return false
}

// skipBase64 returns the end of the base64 text at s[i], without and with its padding.
func skipBase64(s string, i int) (end, paddedEnd int) {
	for i < len(s) && isBase64URL(s[i]) {
		i++
	}
	end = i
	for next := skipByte(s, i, '=', "3d"); next >= 0; next = skipByte(s, i, '=', "3d") {
		i = next
	}
	return end, i
}

// skipByte returns the position after s[i] if that is c or its escape, and otherwise -1.
func skipByte(s string, i int, c byte, code string) int {
	if i < len(s) && s[i] == c {
		return i + 1
	}
	return encodedAt(s, i, 0, code)
}

// minJWTHeaderBytes is the length of the shortest first part of a JWT.
const minJWTHeaderBytes = len(JWTPrefix) + 8

// findJWT returns the position of the first JWT in text. Both results are -1 if there is
// none. It requires a JWT's dots, because a page cursor is often JSON in base64.
func findJWT(text string) (start, end int) {
	for from := 0; ; {
		offset := strings.Index(text[from:], JWTPrefix)
		if offset < 0 {
			return -1, -1
		}
		start = from + offset
		from, end = skipBase64(text, start)
		if from-start < minJWTHeaderBytes {
			continue
		}
		dots := 0
		for next := skipByte(text, end, '.', "2e"); next >= 0; next = skipByte(text, end, '.', "2e") {
			_, end = skipBase64(text, next)
			dots++
		}
		if dots >= 2 {
			return start, end
		}
	}
}

// An assignment is a name that gets a value, as in JSON, YAML or a list of NAME=VALUE.
type assignment struct {
	name       string
	start, end int // of the name and its colon or equals sign
}

// assignments yields the assignments in text.
func assignments(text string) iter.Seq[assignment] {
	return func(yield func(assignment) bool) {
		for i := 0; i < len(text); i++ {
			start := i
			for i < len(text) && (isBase64URL(text[i]) || text[i] == '.') {
				i++
			}
			if i == start {
				continue
			}
			length := operatorLength(text[i:])
			if length > 0 && !yield(assignment{text[start:i], start, i + length}) {
				return
			}
		}
	}
}

// operatorLength returns the length of the text at the start of s that assigns a value to
// the name before it, or 0 if there is none.
func operatorLength(s string) int {
	if strings.HasPrefix(s, "=") {
		return len("=")
	}
	if len(s) > 1 && s[0] == ':' && isSpace(s[1]) {
		return len(": ")
	}
	i := len(s) - len(strings.TrimPrefix(s, `\`))
	if i == len(s) || (s[i] != '"' && s[i] != '\'') {
		return 0
	}
	for i++; i < len(s) && isSpace(s[i]); {
		i++
	}
	if i == len(s) || s[i] != ':' {
		return 0
	}
	return i + len(":")
}

func isSpace(c byte) bool { return c == ' ' || c == '\t' || c == '\n' || c == '\f' || c == '\r' }
