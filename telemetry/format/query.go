package format

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
)

// queryOf is the query of the path, without its question mark.
func rawQuery(r *record) (query string, ok bool) {
	path, _ := r.RequestHeader(":path")
	_, query, ok = strings.Cut(path, "?")
	return query, ok
}

// queryParam is %QUERY_PARAM(name)%: the first value of that name, percent-decoded. In text control characters stay encoded: a client could
// write lines of its own into the log, as it can into Envoy's.
func compileQueryParam(p token, _ Options) (compiledCommand, error) {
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
		}, p.maxLen, false)
	}
	return compiledCommand{textOp: value(false), jsonOp: value(true)}, nil
}

// queryParams is %QUERY_PARAMS(ORIG)%, the query as it is, or %QUERY_PARAMS(DECODED)%.
func compileQueryParams(p token, _ Options) (operator, error) {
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
		return appendSafelyDecoded(dst, query), kindString
	}, nil
}

// appendReadable decodes the characters that cannot be mistaken for something else, as Envoy does: letters, digits and most signs. A
// percent sign that two other characters follow is left out.
func appendSafelyDecoded(dst []byte, s string) []byte {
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

// decoded removes percent-encoding, that of control characters if they are wanted; a percent sign that begins none stays.
func percentDecode(s string, decodeControls bool) string {
	if !strings.Contains(s, "%") {
		return s
	}
	out := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] == '%' && i+2 < len(s) {
			if b, err := hex.DecodeString(s[i+1 : i+3]); err == nil && (decodeControls || b[0] >= ' ' && b[0] != 0x7f) {
				out = append(out, b[0])
				i += 2
				continue
			}
		}
		out = append(out, s[i])
	}
	return string(out)
}

// sni is the name that a TLS client asked for. As in Envoy, one that can be no host's is marked, and characters that hosts do not have are replaced:
// a client can't write into the log.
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

// serverName is %REQUESTED_SERVER_NAME(X:Y)%: the SNI, or the host that was asked for.
func compileRequestedServerName(p token, _ Options) (operator, error) {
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
		return stringOperator(func(r *record) string { return firstNonEmpty(sanitizedSNI(r), host(r)) }), nil
	case "HOST_FIRST":
		return stringOperator(func(r *record) string { return firstNonEmpty(host(r), sanitizedSNI(r)) }), nil
	}
	return nil, fmt.Errorf("invalid argument %q: expected SNI_ONLY, SNI_FIRST or HOST_FIRST", p.arg)
}
