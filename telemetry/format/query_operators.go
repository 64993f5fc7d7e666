package format

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
)

// rawQuery returns the query string of the request path, without the question
// mark. ok is false if the path has no query.
func rawQuery(r *record) (query string, ok bool) {
	path, _ := r.RequestHeader(":path")
	_, query, ok = strings.Cut(path, "?")
	return query, ok
}

// compileQueryParam compiles %QUERY_PARAM(name)%, which prints the first value
// of the named parameter, percent-decoded. In text formats, control characters
// stay encoded. Otherwise a client could inject lines into the log, as it can
// with Envoy.
func compileQueryParam(p formatToken, _ Options) (compiledCommand, error) {
	if p.arg == "" {
		return compiledCommand{}, errors.New("the operator requires a query parameter name in parentheses")
	}
	name := p.arg
	value := func(decodeControls bool) operator {
		return truncateOperator(func(dst []byte, r *record) ([]byte, valueKind) {
			query, ok := rawQuery(r)
			if !ok {
				return dst, kindAbsent
			}
			for pair := range strings.SplitSeq(query, "&") {
				key, value, _ := strings.Cut(pair, "=")
				if percentDecode(key, true) == name {
					return append(dst, percentDecode(value, decodeControls)...), kindString
				}
			}
			return dst, kindAbsent
		}, p.maxOutputLength, false)
	}
	return compiledCommand{textOperator: value(false), appendJSONValue: value(true)}, nil
}

// compileQueryParams compiles %QUERY_PARAMS(ORIG)%, which prints the query
// unchanged, and %QUERY_PARAMS(DECODED)%, which percent-decodes it.
func compileQueryParams(p formatToken, _ Options) (operator, error) {
	switch p.arg {
	case "", "ORIG", "DECODED":
	default:
		return nil, fmt.Errorf("invalid argument %q: expected ORIG or DECODED", p.arg)
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		query, ok := rawQuery(r)
		switch {
		case !ok:
			return dst, kindAbsent
		case p.arg != "DECODED":
			return append(dst, query...), kindString
		}
		return appendUnescaped(dst, query), kindString
	}, nil
}

// appendUnescaped appends s to dst, decoding percent escapes in the same
// limited way as Envoy. Escapes for letters, digits and most punctuation are
// decoded. Escapes for spaces, control characters, non-ASCII bytes and the
// characters "<>\^{|} are not. If a "%" is followed by two characters that are
// not hexadecimal digits, the "%" is dropped.
func appendUnescaped(dst []byte, s string) []byte {
	for i := 0; i < len(s); i++ {
		if s[i] != '%' || i+2 >= len(s) {
			dst = append(dst, s[i])
			continue
		}
		b, err := hex.DecodeString(s[i+1 : i+3])
		switch {
		case err != nil:
		case b[0] > ' ' && b[0] < 0x7f && strings.IndexByte(`"<>\^{|}`, b[0]) < 0:
			dst = append(dst, b[0])
			i += 2
		default:
			dst = append(dst, '%')
		}
	}
	return dst
}

// percentDecode returns s with percent-encoding removed. Control characters
// stay encoded unless decodeControls is true. A percent sign that does not
// start a valid escape is kept.
func percentDecode(s string, decodeControls bool) string {
	if !strings.Contains(s, "%") {
		return s
	}
	out := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] == '%' && i+2 < len(s) {
			b, err := hex.DecodeString(s[i+1 : i+3])
			if err == nil && (decodeControls || (b[0] >= ' ' && b[0] != 0x7f)) {
				out = append(out, b[0])
				i += 2
				continue
			}
		}
		out = append(out, s[i])
	}
	return string(out)
}

// sanitizedSNI returns the server name that a TLS client requested. As in
// Envoy, a name with characters that are invalid in a host name gets the prefix
// "invalid:", and those characters are replaced with underscores. This prevents
// log injection.
func sanitizedSNI(r *record) string {
	name := r.RequestedServerName
	if strings.IndexFunc(name, isInvalidHostChar) < 0 {
		return name
	}
	b := []byte("invalid:" + name)
	for i := len("invalid:"); i < len(b); i++ {
		if isInvalidHostChar(rune(b[i])) {
			b[i] = '_'
		}
	}
	return string(b)
}

func isInvalidHostChar(c rune) bool {
	return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '.' && c != '_'
}

// compileRequestedServerName compiles %REQUESTED_SERVER_NAME(X:Y)%, which
// prints the SNI or the request's host, as selected by the argument.
func compileRequestedServerName(p formatToken, _ Options) (operator, error) {
	which, source, _ := strings.Cut(p.arg, ":")
	var names []string
	switch source {
	case "", "ORIG_OR_HOST":
		names = []string{"x-envoy-original-host", ":authority"}
	case "ORIG":
		names = []string{"x-envoy-original-host"}
	case "HOST":
		names = []string{":authority"}
	default:
		return nil, fmt.Errorf("invalid argument %q: expected ORIG, HOST or ORIG_OR_HOST", p.arg)
	}
	host := func(r *record) string {
		for _, n := range names {
			if v, ok := r.RequestHeader(n); ok {
				return v
			}
		}
		return ""
	}
	switch which {
	case "", "SNI_ONLY":
		return stringOperator(sanitizedSNI), nil
	case "SNI_FIRST":
		return stringOperator(func(r *record) string { return cmp.Or(sanitizedSNI(r), host(r)) }), nil
	case "HOST_FIRST":
		return stringOperator(func(r *record) string { return cmp.Or(host(r), sanitizedSNI(r)) }), nil
	}
	return nil, fmt.Errorf("invalid argument %q: expected SNI_ONLY, SNI_FIRST or HOST_FIRST", p.arg)
}
