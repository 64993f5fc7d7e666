package authz

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"regexp/syntax"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"
)

// Envoy 1.40 runs RE2 in Latin-1 mode, in which every byte of the expression
// and of the value is one character. So "." matches only one of the two bytes
// of "é", [é] matches either byte, and a byte that is not valid UTF-8 is an
// ordinary character. Go's regexp package reads UTF-8. To get RE2's behavior,
// each byte of both the expression and the value is converted to a rune from
// U+0000 to U+00FF.

// toLatin1Regex rewrites expr so that Go's regexp package interprets it as RE2
// does in Latin-1 mode. It returns an error for an expression that RE2 rejects
// in that mode.
func toLatin1Regex(expr string) (string, error) {
	if escape, ok := findNonLatin1Escape(expr); ok {
		return "", fmt.Errorf("invalid escape %s: regular expressions match bytes, so the value must not exceed 255",
			escape)
	}
	expr = latin1ToUTF8(expr)
	if _, err := syntax.Parse(expr, syntax.Perl); err != nil {
		return "", fmt.Errorf("error parsing regexp: %w", trimRegexpErrorPrefix(err))
	}
	return expandCaseFolding(expr)
}

// trimRegexpErrorPrefix removes the "error parsing regexp" prefix from a regexp
// syntax error.
func trimRegexpErrorPrefix(err error) error {
	if e, ok := errors.AsType[*syntax.Error](err); ok {
		return fmt.Errorf("%s: `%s`", e.Code, e.Expr)
	}
	return err
}

// latin1ToUTF8 returns a string with one rune for each byte of s. utf8ToLatin1
// reverses it.
func latin1ToUTF8(s string) string {
	if isASCII(s) {
		return s
	}
	var b strings.Builder
	for i := range len(s) {
		b.WriteRune(rune(s[i]))
	}
	return b.String()
}

func utf8ToLatin1(s string) string {
	b := make([]byte, 0, len(s))
	for _, c := range s {
		b = append(b, byte(c)) // Latin-1 has no rune above 0xff
	}
	return string(b)
}

func isASCII(s string) bool {
	for i := range len(s) {
		if s[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// findNonLatin1Escape returns the first escape in expr whose value does not fit
// in a byte, such as \x{100}. It returns false if there is none.
func findNonLatin1Escape(expr string) (string, bool) {
	for i := 0; i+1 < len(expr); i++ {
		if expr[i] != '\\' {
			continue
		}
		i++
		if expr[i] == 'Q' { // everything up to \E is literal
			end := strings.Index(expr[i:], `\E`)
			if end < 0 {
				return "", false
			}
			i += end + 1
			continue
		}
		digits, ok := strings.CutPrefix(expr[i:], "x{")
		if !ok {
			continue
		}
		if digits, _, ok = strings.Cut(digits, "}"); !ok {
			continue
		}
		if n, err := strconv.ParseUint(digits, 16, 64); err == nil && n > 0xff {
			return `\x{` + digits + "}", true
		}
	}
	return "", false
}

// matchLatin1 reports whether re matches v, treating each byte of v as one
// character. It does not allocate.
func matchLatin1(re *regexp.Regexp, v string) bool {
	if isASCII(v) {
		return re.MatchString(v)
	}
	r := latin1ReaderPool.Get().(*latin1Reader)
	defer latin1ReaderPool.Put(r)
	r.unread = v
	matched := re.MatchReader(r)
	r.unread = "" // do not retain request data
	return matched
}

var latin1ReaderPool = sync.Pool{New: func() any { return new(latin1Reader) }}

// A latin1Reader is an io.RuneReader that returns each byte of a string as one
// rune.
type latin1Reader struct{ unread string }

func (r *latin1Reader) ReadRune() (rune, int, error) {
	if r.unread == "" {
		return 0, 0, io.EOF
	}
	c := r.unread[0]
	r.unread = r.unread[1:]
	return rune(c), 1, nil
}
