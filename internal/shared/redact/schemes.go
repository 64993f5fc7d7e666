package redact

import "strings"

// This file finds the token after the authentication scheme "Bearer" or "Basic".

// maskSchemeTokens masks the token after each "Bearer " or "Basic " in text. Each of
// terminators ends a token.
func maskSchemeTokens(text, terminators string) string {
	if !containsAny(text, " ", "+", "%2") {
		return text
	}
	s := schemeScanner{text: text, terminators: terminators}
	var masked strings.Builder
	copied := 0
	for i := 0; i < len(text); i++ {
		if text[i]|0x20 != 'b' {
			continue
		}
		start, end := s.findToken(i)
		if start < 0 {
			continue
		}
		masked.WriteString(text[copied:start])
		masked.WriteString(ReplaceText(text[start:end], Placeholder))
		copied = end
		i = end - 1
	}
	return masked.String() + text[copied:]
}

// A schemeScanner examines the schemes of one text, from left to right. The word after a
// scheme can contain further schemes, whose space is spelled differently. The scanner
// remembers what it has seen, so that it judges each byte only once.
type schemeScanner struct {
	text, terminators string

	// valueEnd is the position of the first terminator after the latest scheme.
	valueEnd int
	// ordinaryEnd is the end of the text in which hasSecret has found nothing.
	ordinaryEnd int
}

// findToken returns the position of the token after the authentication scheme at
// s.text[i]. Both results are -1 if there is none.
func (s *schemeScanner) findToken(i int) (start, end int) {
	text := s.text
	afterScheme, isBasic := skipScheme(text, i)
	if afterScheme < 0 {
		return -1, -1
	}
	start = skipSpaces(text, afterScheme)
	if start == afterScheme || start == len(text) || !isTokenStart(text[start]) {
		return -1, -1
	}
	if start >= s.valueEnd {
		s.valueEnd = start + len(before(text[start:], s.terminators))
	}

	// Other spellings of a space do not end the word, because a token in base64 can have a
	// plus sign.
	space := text[afterScheme:skipSpace(text, afterScheme)]
	word, _, _ := strings.Cut(text[start:s.valueEnd], space)

	var isToken bool
	if isBasic {
		isToken = encodesPassword(word)
	} else {
		wordEnd := start + len(word)
		isToken = s.hasSecret(start, wordEnd) || isWholeCredential(text[:i], space, word, text[wordEnd:])
	}
	if !isToken {
		return -1, -1
	}
	return start, s.valueEnd
}

// skipScheme returns the position after the word "bearer" or "basic" at text[i], or -1 if
// neither starts there.
func skipScheme(text string, i int) (end int, isBasic bool) {
	followsEscape := i >= len("%3D") && text[i-len("%3D")] == '%'
	if i > 0 && isLetter(text[i-1]) && !followsEscape {
		return -1, false
	}
	end = i + span(text[i:min(len(text), i+len("bearer"))], isLetter)
	isBasic = strings.EqualFold(text[i:end], "basic")
	if !isBasic && !strings.EqualFold(text[i:end], "bearer") {
		return -1, false
	}
	return end, isBasic
}

// hasSecret reports whether the word at s.text[start:end] looks generated or calls itself a
// secret. It skips the part that an earlier word has covered. That loses nothing, because
// words end at spaces, which no secret contains.
func (s *schemeScanner) hasSecret(start, end int) bool {
	if end <= s.ordinaryEnd {
		return false
	}
	// The new part starts with the space that ended the earlier word, which needs no decoding.
	start = skipSpaces(s.text[:end], max(start, s.ordinaryEnd))
	unseen := decodeForm(s.text[start:end])
	s.ordinaryEnd = end
	return looksGenerated(unseen) || hasSecretWord(strings.ToLower(unseen))
}

// isWholeCredential reports whether "bearer", space and word are a whole value between prefix
// and rest. As in [HoldsCredential], any word is then a token, unlike in "ring bearer pillow".
// The exception is a search, such as q=bearer+bonds.
func isWholeCredential(prefix, space, word, rest string) bool {
	if strings.HasPrefix(rest, space) || !startsValue(prefix) {
		return false
	}
	isSearch := space == "+" && isLabel(decodeForm(word))
	return !isSearch
}

// maxValueStartBytes is the length of the longest encoding of the ": " before a header's value.
const maxValueStartBytes = len("%25253A%252520")

// startsValue reports whether a segment, a parameter's value, a header's value or a quoted
// text starts after prefix.
func startsValue(prefix string) bool {
	last := decodeForm(prefix[max(len(prefix)-maxValueStartBytes, 0):])
	last = strings.TrimRight(last, " +")
	return last == "" || strings.IndexByte(`/?#&;=:,"'[`, last[len(last)-1]) >= 0
}

// isTokenStart reports whether c can start a token, unlike a wildcard or a [Placeholder].
func isTokenStart(c byte) bool { return isBase64URL(c) || strings.IndexByte(".~%", c) >= 0 }

// skipSpaces returns the position after the spaces at text[i], in any spelling of a URL.
func skipSpaces(text string, i int) int {
	for {
		next := skipSpace(text, i)
		if next < 0 {
			return i
		}
		i = next
	}
}

// skipSpace is like [skipSpaces] for one space, and returns -1 if there is none.
func skipSpace(text string, i int) int {
	return max(skipEncoded(text, i, ' ', "20"), skipEncoded(text, i, '+', "2b"))
}

// encodesPassword reports whether text starts with USER:PASSWORD in base64, which may have
// escapes. That tells a token from the rest of a name such as "Basic Plan". It decodes only as
// far as the text can be a user name.
func encodesPassword(text string) bool {
	var bits, bitCount uint
	for i := 0; i < len(text); {
		var digit byte
		digit, i = decodedByteAt(text, i)
		value, ok := base64Value(digit)
		if !ok {
			return false
		}
		bits = bits<<6 | uint(value)
		bitCount += 6
		if bitCount < 8 {
			continue
		}

		bitCount -= 8
		c := byte(bits >> bitCount)
		if c == ':' {
			return true
		}
		if c < ' ' || c > '~' {
			return false
		}
	}
	return false
}

// decodedByteAt returns the byte or the value of the escape at text[i], and the position after it.
func decodedByteAt(text string, i int) (c byte, next int) {
	isEscape := text[i] == '%' && i+2 < len(text) && isHexDigit(text[i+1]) && isHexDigit(text[i+2])
	if !isEscape {
		return text[i], i + 1
	}
	return hexValue(text[i+1])<<4 | hexValue(text[i+2]), i + len("%2B")
}

func hexValue(digit byte) byte {
	if isDigit(digit) {
		return digit - '0'
	}
	return (digit | 0x20) - 'a' + 10
}

// base64Value returns the value of a digit of base64. It returns false for any other byte, and
// for the slash, which may end a path's segment.
func base64Value(digit byte) (value byte, ok bool) {
	switch {
	case isUpper(digit):
		return digit - 'A', true
	case isLower(digit):
		return digit - 'a' + 26, true
	case isDigit(digit):
		return digit - '0' + 52, true
	}
	return 62, digit == '+'
}
