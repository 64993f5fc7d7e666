package authz

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"
)

// In Latin-1 mode, RE2 applies (?i) to ASCII letters only. It does not equate é
// with É, nor the first UTF-8 byte of 日 with that of ¥. Go's regexp package
// applies full Unicode case folding, and a parsed expression no longer shows
// which of the two characters was written. This file therefore expands (?i)
// before parsing: each affected letter and character class becomes a class of
// all the bytes that match it.

// expandCaseFolding returns an equivalent of expr in which (?i) is replaced by
// explicit character classes. The expression must be valid for Go's regexp
// package. An expression without (?i) is returned unchanged.
func expandCaseFolding(expr string) (string, error) {
	r := regexIgnoreCaseRewriter{remainingExpr: expr}
	for r.remainingExpr != "" {
		if err := r.rewriteNextToken(); err != nil {
			return "", err
		}
	}
	if !r.sawIgnoreCaseFlag {
		return expr, nil
	}
	return r.out.String(), nil
}

// A regexIgnoreCaseRewriter rewrites a regular expression so that it does not
// use the case-insensitive flag (?i). For example, (?i)ab becomes "[aA][bB]".
// It reads the expression token by token, following the grammar of
// regexp/syntax.
type regexIgnoreCaseRewriter struct {
	remainingExpr     string
	out               strings.Builder
	ignoreCase        bool   // (?i) is in effect
	savedFlags        []bool // ignoreCase from before each open group
	sawIgnoreCaseFlag bool
}

func (r *regexIgnoreCaseRewriter) rewriteNextToken() error {
	s := r.remainingExpr
	switch {
	case strings.HasPrefix(s, `\Q`):
		return r.expandQuotedLiteral()
	case s[0] == '\\':
		n := regexEscapeSequenceLen(s)
		if strings.IndexByte("AbBzC", s[1]) >= 0 { // escapes that need no folding
			r.copyBytes(n)
			return nil
		}
		return r.rewriteNext(n)
	case s[0] == '[':
		return r.rewriteNext(charClassLen(s))
	case s[0] == '(':
		r.parseGroupOpenOrFlags()
	case s[0] == ')':
		if last := len(r.savedFlags) - 1; last >= 0 {
			r.ignoreCase = r.savedFlags[last]
			r.savedFlags = r.savedFlags[:last]
		}
		r.copyBytes(1)
	case 'a' <= s[0]|0x20 && s[0]|0x20 <= 'z':
		return r.rewriteNext(1)
	default:
		_, n := utf8.DecodeRuneInString(s)
		r.copyBytes(n)
	}
	return nil
}

// copyBytes copies the next n bytes of the expression to the output unchanged.
func (r *regexIgnoreCaseRewriter) copyBytes(n int) {
	r.out.WriteString(r.remainingExpr[:n])
	r.remainingExpr = r.remainingExpr[n:]
}

// rewriteNext moves the next n bytes of the regular expression to the output.
// Those bytes must match exactly one character: they are a letter (n is 1), an
// escape or a character class. If the flag (?i) is active, they are replaced
// with a class that contains both cases, such as "[aA]" for "a".
func (r *regexIgnoreCaseRewriter) rewriteNext(n int) error {
	if !r.ignoreCase {
		r.copyBytes(n)
		return nil
	}
	if n == 1 { // the common case
		c := r.remainingExpr[0]
		r.out.WriteString("[" + string([]byte{c, c ^ 0x20}) + "]")
		r.remainingExpr = r.remainingExpr[1:]
		return nil
	}
	class, err := caseFoldedCharClass(r.remainingExpr[:n])
	r.out.WriteString(class)
	r.remainingExpr = r.remainingExpr[n:]
	return err
}

// expandQuotedLiteral consumes a \Q...\E section, in which every character is
// literal.
func (r *regexIgnoreCaseRewriter) expandQuotedLiteral() error {
	text, rest, _ := strings.Cut(r.remainingExpr[2:], `\E`)
	for _, c := range text {
		r.remainingExpr = regexp.QuoteMeta(string(c))
		if r.remainingExpr == string(c) {
			if err := r.rewriteNextToken(); err != nil {
				return err
			}
		} else {
			r.copyBytes(len(r.remainingExpr))
		}
	}
	r.remainingExpr = rest
	return nil
}

// parseGroupOpenOrFlags processes the next token of the regular expression,
// which starts with "(". The token either opens a group, as in "(" and
// "(?i-s:", or sets flags for the rest of the current group, as in "(?is)". The
// method tracks whether case-insensitive matching is active.
func (r *regexIgnoreCaseRewriter) parseGroupOpenOrFlags() {
	if strings.HasPrefix(r.remainingExpr, "(?P<") || strings.HasPrefix(r.remainingExpr, "(?<") {
		r.savedFlags = append(r.savedFlags, r.ignoreCase)
		r.copyBytes(strings.IndexByte(r.remainingExpr, '>') + 1)
		return
	}
	flags, isFlags := strings.CutPrefix(r.remainingExpr, "(?")
	n := strings.IndexAny(flags, ":)")
	if !isFlags || n < 0 || strings.Trim(flags[:n], "imsU-") != "" { // a plain group
		r.savedFlags = append(r.savedFlags, r.ignoreCase)
		r.copyBytes(1)
		return
	}
	on, off, _ := strings.Cut(flags[:n], "-")
	if flags[n] == ':' {
		r.savedFlags = append(r.savedFlags, r.ignoreCase)
	}
	switch {
	case strings.Contains(off, "i"):
		r.ignoreCase = false
	case strings.Contains(on, "i"):
		r.ignoreCase = true
		r.sawIgnoreCaseFlag = true
	}
	r.out.WriteString("(?" + strings.ReplaceAll(on, "i", ""))
	if off = strings.ReplaceAll(off, "i", ""); off != "" {
		r.out.WriteString("-" + off)
	}
	r.out.WriteByte(flags[n])
	r.remainingExpr = flags[n+1:]
}

// regexEscapeSequenceLen returns the length in bytes of the escape sequence at
// the start of s.
func regexEscapeSequenceLen(s string) int {
	c := s[1]
	switch {
	case (c == 'x' || c == 'p' || c == 'P') && len(s) > 2 && s[2] == '{':
		return strings.IndexByte(s, '}') + 1
	case c == 'x':
		return 4
	case c == 'p' || c == 'P':
		return 3
	case '0' <= c && c <= '7':
		n := 2
		for n < min(len(s), 4) && '0' <= s[n] && s[n] <= '7' {
			n++
		}
		return n
	}
	_, n := utf8.DecodeRuneInString(s[1:])
	return 1 + n
}

// charClassLen returns the length in bytes of the bracketed character class at
// the start of s.
func charClassLen(s string) int {
	n := 1
	if strings.HasPrefix(s[n:], "^") {
		n++
	}
	for first := true; first || s[n] != ']'; first = false { // a leading ']' is literal
		switch {
		case strings.HasPrefix(s[n:], "[:") && strings.Contains(s[n+2:], ":]"):
			n += 2 + strings.Index(s[n+2:], ":]") + 2
		case s[n] == '\\' && strings.IndexByte("dDsSwWpP", s[n+1]) >= 0:
			// A class cannot start a range.
			n += regexEscapeSequenceLen(s[n:])
		default:
			n += characterLen(s[n:])
			// The end of a range is always a single character, even if it is a
			// "[" before a colon.
			if s[n] == '-' && s[n+1] != ']' {
				n += 1 + characterLen(s[n+1:])
			}
		}
	}
	return n + 1
}

// characterLen returns the length in bytes of the character, escaped or not, at
// the start of s.
func characterLen(s string) int {
	if s[0] == '\\' {
		return regexEscapeSequenceLen(s)
	}
	_, n := utf8.DecodeRuneInString(s)
	return n
}

// caseFoldedCharClass returns a character class of all bytes that atom, a
// character or a class, matches under RE2's (?i). For ASCII characters, Go's
// case folding is the same as RE2's.
func caseFoldedCharClass(atom string) (string, error) {
	ascii, err := regexp.Compile(`\A(?i:` + atom + `)\z`)
	if err != nil {
		return "", err
	}
	other, err := regexp.Compile(`\A(?:` + atom + `)\z`)
	if err != nil {
		return "", err
	}
	matches := func(c int) bool {
		if c < utf8.RuneSelf {
			return ascii.MatchString(string(rune(c)))
		}
		return c <= 0xff && other.MatchString(string(rune(c)))
	}
	var b strings.Builder
	for c := 0; c <= 0xff; c++ {
		if !matches(c) {
			continue
		}
		from := c
		for matches(c + 1) {
			c++
		}
		fmt.Fprintf(&b, `\x{%x}-\x{%x}`, from, c)
	}
	if b.Len() == 0 {
		return `[^\x{0}-\x{10ffff}]`, nil
	}
	return "[" + b.String() + "]", nil
}
