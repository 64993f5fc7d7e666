package format

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
)

// queryOf is the query of the path, without its question mark.
func queryOf(r *record) (query string, ok bool) {
	path, _ := r.RequestHeader(":path")
	_, query, ok = strings.Cut(path, "?")
	return query, ok
}

// queryParam is %QUERY_PARAM(name)%: the first value of that name, percent-decoded. In text control characters stay encoded: a client could
// write lines of its own into the log, as it can into Envoy's.
func queryParam(p part, _ Options) (built, error) {
	if p.arg == "" {
		return built{}, errors.New("the operator requires a query parameter name in parentheses")
	}
	name := p.arg
	value := func(controls bool) operator {
		return limit(func(dst []byte, r *record) ([]byte, kind) {
			query, ok := queryOf(r)
			if !ok {
				return dst, absent
			}
			for pair := range strings.SplitSeq(query, "&") {
				key, value, _ := strings.Cut(pair, "=")
				if decoded(key, true) == name {
					return append(dst, decoded(value, controls)...), text
				}
			}
			return dst, absent
		}, p.max, false)
	}
	return built{text: value(false), json: value(true)}, nil
}

// queryParams is %QUERY_PARAMS(ORIG)%, the query as it is, or %QUERY_PARAMS(DECODED)%.
func queryParams(p part, _ Options) (operator, error) {
	switch p.arg {
	case "", "ORIG", "DECODED":
	default:
		return nil, fmt.Errorf("invalid argument %q: expected ORIG or DECODED", p.arg)
	}
	return func(dst []byte, r *record) ([]byte, kind) {
		query, ok := queryOf(r)
		switch {
		case !ok:
			return dst, absent
		case p.arg != "DECODED":
			return append(dst, query...), text
		}
		return appendReadable(dst, query), text
	}, nil
}

// appendReadable decodes the characters that cannot be mistaken for something else, as Envoy does: letters, digits and most signs. A
// percent sign that two other characters follow is left out.
func appendReadable(dst []byte, s string) []byte {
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
func decoded(s string, controls bool) string {
	if !strings.Contains(s, "%") {
		return s
	}
	out := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] == '%' && i+2 < len(s) {
			if b, err := hex.DecodeString(s[i+1 : i+3]); err == nil && (controls || b[0] >= ' ' && b[0] != 0x7f) {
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
func sni(r *record) string {
	name := r.RequestedServerName
	if strings.IndexFunc(name, noHostCharacter) < 0 {
		return name
	}
	b := []byte("invalid:" + name)
	for i := len("invalid:"); i < len(b); i++ {
		if noHostCharacter(rune(b[i])) {
			b[i] = '_'
		}
	}
	return string(b)
}

func noHostCharacter(c rune) bool {
	return (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '.' && c != '_'
}

// serverName is %REQUESTED_SERVER_NAME(X:Y)%: the SNI, or the host that was asked for.
func serverName(p part, _ Options) (operator, error) {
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
		return str(sni), nil
	case "SNI_FIRST":
		return str(func(r *record) string { return orElse(sni(r), host(r)) }), nil
	case "HOST_FIRST":
		return str(func(r *record) string { return orElse(host(r), sni(r)) }), nil
	}
	return nil, fmt.Errorf("invalid argument %q: expected SNI_ONLY, SNI_FIRST or HOST_FIRST", p.arg)
}
