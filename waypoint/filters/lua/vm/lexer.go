package vm

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// A token is a keyword or an operator as it is spelled in the source, or one of
// the following constants.
type token string

const (
	tokenEOF    token = "<eof>"
	tokenName   token = "<name>"
	tokenNumber token = "<number>"
	tokenString token = "<string>"
)

// A lexer splits Lua source code into tokens. A caller can save the current
// position by copying the lexer.
type lexer struct {
	thread    *Thread
	chunkName string
	source    string
	pos       int
	line      int

	token             token
	tokenStart        int
	tokenText         string // the value of a name or a string
	tokenNumber       float64
	previousTokenLine int
}

// raiseSyntaxError raises a syntax error at the current token.
func (l *lexer) raiseSyntaxError(format string, args ...any) {
	near := l.source[l.tokenStart:min(l.pos, l.tokenStart+80)]
	if l.tokenStart == len(l.source) {
		near = string(tokenEOF)
	}
	l.errorAt(l.line, "%s near '%s'", fmt.Sprintf(format, args...), near)
}

func (l *lexer) errorAt(line int, format string, args ...any) {
	l.thread.Raise(l.thread.String(fmt.Sprintf("%s:%d: %s", l.chunkName, line, fmt.Sprintf(format, args...))))
}

// peek returns the byte at an offset from the current position, or 0 at the end
// of the source.
func (l *lexer) peek(offset int) byte {
	if l.pos+offset < len(l.source) {
		return l.source[l.pos+offset]
	}
	return 0
}

func isNewline(c byte) bool { return c == '\n' || c == '\r' }
func isIdentifierByte(c byte) bool {
	return isLetter(c) || isDigit(c) || c == '_' || c >= utf8.RuneSelf
}

// skipNewline skips a line break, which is LF, CR, CRLF or LFCR.
func (l *lexer) skipNewline() {
	if next := l.peek(1); isNewline(next) && next != l.peek(0) {
		l.pos++
	}
	l.pos++
	l.line++
}

func (l *lexer) skipSpace() {
	for isSpace(l.peek(0)) {
		if isNewline(l.peek(0)) {
			l.skipNewline()
		} else {
			l.pos++
		}
	}
}

func (l *lexer) skipLine() {
	for l.pos < len(l.source) && !isNewline(l.peek(0)) {
		l.pos++
	}
}

// next advances to the next token.
func (l *lexer) next() {
	l.previousTokenLine = l.line
	for l.skipSpace(); strings.HasPrefix(l.source[l.pos:], "--"); l.skipSpace() {
		l.pos += 2
		if level := l.longBracketLevel(); level >= 0 {
			l.readLongString(level, "comment")
		} else {
			l.skipLine()
		}
	}
	l.tokenStart = l.pos
	c := l.peek(0)
	switch {
	case l.pos == len(l.source):
		l.token = tokenEOF
	case isDigit(c), c == '.' && isDigit(l.peek(1)):
		l.readNumber()
	case isIdentifierByte(c):
		l.readName()
	case c == '"', c == '\'':
		l.tokenText = l.readQuotedString(c)
		l.token = tokenString
	case l.longBracketLevel() >= 0:
		l.tokenText = l.readLongString(l.longBracketLevel(), "string")
		l.token = tokenString
	default:
		size := 1
		for _, operator := range [...]string{"...", "..", "==", "~=", "<=", ">=", "::"} {
			if strings.HasPrefix(l.source[l.pos:], operator) {
				size = len(operator)
				break
			}
		}
		l.pos += size
		l.token = token(l.source[l.tokenStart:l.pos])
	}
}

func (l *lexer) readName() {
	for isIdentifierByte(l.peek(0)) {
		l.pos++
	}
	l.tokenText = l.source[l.tokenStart:l.pos]
	switch l.tokenText {
	case "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in", "local", "nil",
		"not", "or", "repeat", "return", "then", "true", "until", "while":
		l.token = token(l.tokenText)
	default:
		l.token = tokenName
	}
}

func (l *lexer) readNumber() {
	exponent := byte('e')
	if l.peek(0) == '0' && toLowerASCII(l.peek(1)) == 'x' {
		exponent = 'p'
	}
	isSign := func(c byte) bool { return (c == '-' || c == '+') && toLowerASCII(l.peek(-1)) == exponent }
	for c := l.peek(0); isIdentifierByte(c) || c == '.' || isSign(c); c = l.peek(0) {
		l.pos++
	}
	text := l.source[l.tokenStart:l.pos]
	var ok bool
	if l.tokenNumber, ok = parseNumber(text); !ok {
		if strings.HasSuffix(strings.ToUpper(text), "LL") {
			l.raiseSyntaxError("64-bit integer literals are not supported")
		}
		l.raiseSyntaxError("malformed number")
	}
	l.token = tokenNumber
}

// longBracketLevel returns the number of equal signs in an opening long bracket
// such as "[==[", or -1 if there is no long bracket at the current position.
func (l *lexer) longBracketLevel() int {
	if l.peek(0) != '[' {
		return -1
	}
	level := 0
	for l.peek(1+level) == '=' {
		level++
	}
	if l.peek(1+level) != '[' {
		return -1
	}
	return level
}

// readLongString reads a string or a comment in long brackets of the given
// level. kind names the construct in error messages.
func (l *lexer) readLongString(level int, kind string) string {
	l.pos += level + 2
	length := strings.Index(l.source[l.pos:], "]"+strings.Repeat("=", level)+"]")
	if length < 0 {
		l.errorAt(l.line, "unfinished long %s near '%s'", kind, tokenEOF)
	}
	end := l.pos + length
	if isNewline(l.peek(0)) {
		l.skipNewline()
	}
	text := make([]byte, 0, end-l.pos)
	for l.pos < end {
		if c := l.peek(0); isNewline(c) {
			text = append(text, '\n')
			l.skipNewline()
		} else {
			text = append(text, c)
			l.pos++
		}
	}
	l.pos += level + 2
	return unsafeString(text)
}

func (l *lexer) readQuotedString(quote byte) string {
	var text []byte
	for l.pos++; l.peek(0) != quote; {
		c := l.peek(0)
		switch {
		case l.pos >= len(l.source), isNewline(c):
			l.raiseSyntaxError("unfinished string")
		case c == '\\':
			l.pos++
			text = l.readEscape(text)
		default:
			text = append(text, c)
			l.pos++
		}
	}
	l.pos++
	return unsafeString(text)
}

// readEscape reads the escape sequence that follows a backslash and appends its
// value to text.
func (l *lexer) readEscape(text []byte) []byte {
	c := l.peek(0)
	if i := strings.IndexByte(`abfnrtv\"'`, c); i >= 0 {
		l.pos++
		return append(text, "\a\b\f\n\r\t\v\\\"'"[i])
	}
	switch {
	case isNewline(c):
		l.skipNewline()
		return append(text, '\n')
	case c == 'z':
		l.pos++
		l.skipSpace()
		return text
	case c == 'x' && isHex(l.peek(1)) && isHex(l.peek(2)):
		l.pos++
		return append(text, byte(l.readDigits(isHex, 16, 2, 0xff)))
	case isDigit(c):
		return append(text, byte(l.readDigits(isDigit, 10, 3, 0xff)))
	case c == 'u' && l.peek(1) == '{':
		l.pos += 2
		if r := rune(l.readDigits(isHex, 16, 16, utf8.MaxRune)); l.peek(0) == '}' && utf8.ValidRune(r) {
			l.pos++
			return utf8.AppendRune(text, r)
		}
	}
	l.raiseSyntaxError("invalid escape sequence")
	return nil
}

// readDigits reads the number in a string escape sequence, which has a limited
// number of digits in the given base. It raises a syntax error if the number is
// invalid or exceeds largest.
func (l *lexer) readDigits(valid func(byte) bool, base, length int, largest uint64) uint64 {
	start := l.pos
	for l.pos < start+length && valid(l.peek(0)) {
		l.pos++
	}
	n, err := strconv.ParseUint(l.source[start:l.pos], base, 64)
	if err != nil || n > largest {
		l.raiseSyntaxError("invalid escape sequence")
	}
	return n
}
