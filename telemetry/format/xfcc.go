package format

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// clientCertKeys are what an element of x-forwarded-client-cert may hold.
var xfccKeys = []string{"by", "hash", "cert", "chain", "subject", "uri", "dns"}

// clientCert is %XFCC_VALUE(key)%: one value of x-forwarded-client-cert, the first of that key in the first element that has one. A value
// may be in quotes, in which a backslash stands before a quote.
func compileXFCCValue(p token, _ Options) (operator, error) {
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

// clientCertValue reads a value up to its separator.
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
	return "", "" // the quotes do not end
}
