package format

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// xfccKeys lists the keys that an element of the x-forwarded-client-cert header
// may contain.
var xfccKeys = []string{"by", "hash", "cert", "chain", "subject", "uri", "dns"}

// compileXFCCValue compiles %XFCC_VALUE(key)%, which prints the first non-empty
// value of key in the x-forwarded-client-cert header. A value may be quoted,
// with embedded quotes escaped by a backslash.
func compileXFCCValue(p formatToken, _ Options) (operator, error) {
	key := strings.ToLower(p.arg)
	if !slices.Contains(xfccKeys, key) {
		return nil, fmt.Errorf("invalid argument %q: expected %s", p.arg, strings.Join(xfccKeys, ", "))
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		rest, ok := telemetry.First(r.RequestHeaders, "x-forwarded-client-cert")
		for ok && rest != "" {
			var name string
			if name, rest, ok = strings.Cut(rest, "="); !ok {
				break
			}
			var value string
			value, rest = cutXFCCValue(rest)
			if strings.EqualFold(strings.TrimSpace(name), key) && value != "" {
				return append(dst, value...), kindString
			}
		}
		return dst, kindAbsent
	}, nil
}

// cutXFCCValue parses the possibly quoted x-forwarded-client-cert value at the
// start of s. It returns the unquoted value and the rest of s after the
// separator.
func cutXFCCValue(s string) (value, rest string) {
	if !strings.HasPrefix(s, `"`) {
		end := strings.IndexAny(s, ";,")
		if end < 0 {
			return s, ""
		}
		return s[:end], s[end+1:]
	}
	var b strings.Builder
	for i := 1; i < len(s); i++ {
		switch {
		case s[i] == '\\' && i+1 < len(s):
			i++
		case s[i] == '"':
			return b.String(), strings.TrimLeft(s[i+1:], ";,")
		}
		b.WriteByte(s[i])
	}
	return "", "" // unterminated quoted value
}
