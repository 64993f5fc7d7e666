package authz

import (
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"unicode"
)

// maxRegexLength is the maximum length of a regular expression, in bytes. The
// longest expression that istiod generates contains two names of 253 bytes. RE2
// and Go's regexp package limit repetition themselves.
const maxRegexLength = 16 << 10

// A compiledRegex is a regular expression that must match a whole string. It is
// evaluated as a few globs if its form allows that, and with the regexp package
// otherwise.
type compiledRegex struct {
	globs         []glob // alternatives; nil if re is used
	re            *regexp.Regexp
	literalPrefix string // literal prefix of every match of re
	// ignoringCase caches the form of re that ignores case.
	ignoringCase atomic.Pointer[Pattern]
}

func compileRegex(expr string) (*compiledRegex, error) {
	if len(expr) > maxRegexLength {
		return nil, fmt.Errorf("regular expression is too long: %d bytes, the limit is %d", len(expr), maxRegexLength)
	}
	expr, err := toLatin1Regex(expr)
	if err != nil {
		return nil, err
	}
	if globs, ok := regexToGlobs(expr); ok {
		return &compiledRegex{globs: globs}, nil
	}
	// Compile the bare expression first, because wrapping it in a group would
	// make "a)|(b" valid.
	alone, err := regexp.Compile(expr)
	if err != nil {
		return nil, err
	}
	re, err := regexp.Compile(`\A(?:` + expr + `)\z`)
	if err != nil {
		return nil, err
	}
	prefix, _ := alone.LiteralPrefix()
	return &compiledRegex{re: re, literalPrefix: utf8ToLatin1(prefix)}, nil
}

// match reports whether the expression matches all of v.
func (x *compiledRegex) match(v string) bool {
	if x.re != nil {
		return matchLatin1(x.re, v)
	}
	if strings.IndexByte(v, '\n') >= 0 {
		// A dot does not match a newline, and regexToGlobs rejects literals
		// that contain one.
		return false
	}
	for i := range x.globs {
		if x.globs[i].match(v) {
			return true
		}
	}
	return false
}

// asciiPrefix returns a string of ASCII characters with which every match starts.
func (x *compiledRegex) asciiPrefix() string {
	prefix := x.literalPrefix
	if x.re == nil && len(x.globs) == 1 {
		prefix = x.globs[0].literals[0]
	}
	if end := strings.IndexFunc(prefix, func(c rune) bool { return c > unicode.MaxASCII }); end >= 0 {
		return prefix[:end]
	}
	return prefix
}
