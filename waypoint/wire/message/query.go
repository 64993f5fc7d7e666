package message

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// QueryParam returns the first value of the named query parameter. ambiguous
// reports whether the parameter also has a different value, and ok whether it
// is present.
//
// Names and values are decoded with the given function, which is [KeepEncoded]
// or [PercentDecode]. Envoy's routes compare the raw query, while its filters
// compare the decoded query.
func (h *Head) QueryParam(name string, decode func(string) string) (value string, ambiguous, ok bool) {
	_, query, _ := strings.Cut(h.Path, "?")
	for query != "" {
		var pair string
		pair, query, _ = strings.Cut(query, "&")
		k, v, _ := strings.Cut(pair, "=")
		if k != name && decode(k) != name {
			continue
		}
		v = decode(v)
		if ok && v != value {
			return value, true, true
		}
		value = v
		ok = true
	}
	return value, false, ok
}

// DelQueryParam removes all values of the named query parameter. The rest of
// the query keeps the form in which the client sent it.
func (h *Head) DelQueryParam(name string) {
	path, query, _ := strings.Cut(h.Path, "?")
	out, separator := strings.Builder{}, byte('?')
	out.WriteString(path)
	for pair := range strings.SplitSeq(query, "&") {
		if k, _, _ := strings.Cut(pair, "="); PercentDecode(k) != name && pair != "" {
			out.WriteByte(separator)
			out.WriteString(pair)
			separator = '&'
		}
	}
	h.Path = out.String()
}

// KeepEncoded returns s unchanged. It is a decoder for [Head.QueryParam].
func KeepEncoded(s string) string { return s }

// PercentDecode decodes the %XX escapes in s. As in Envoy, everything else,
// including "+", is left unchanged.
func PercentDecode(s string) string {
	if strings.IndexByte(s, '%') < 0 {
		return s
	}
	b := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] == '%' && i+2 < len(s) && header.Unhex(s[i+1]) < 16 && header.Unhex(s[i+2]) < 16 {
			b = append(b, header.Unhex(s[i+1])<<4|header.Unhex(s[i+2]))
			i += 2
			continue
		}
		b = append(b, s[i])
	}
	return string(b)
}
