package message

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// Parameter returns the first value of a query parameter; more: there is another one. Names and values are taken as read gives them, which is [AsSent] or
// [Decoded]: Envoy's routes compare what was sent, its filters what is decoded.
func (h *Head) QueryParam(name string, decode func(string) string) (value string, more, ok bool) {
	_, query, _ := strings.Cut(h.Path, "?")
	for query != "" {
		var pair string
		pair, query, _ = strings.Cut(query, "&")
		k, v, _ := strings.Cut(pair, "=")
		if k != name && decode(k) != name {
			continue
		}
		if ok {
			return value, true, true
		}
		value, ok = decode(v), true
	}
	return value, false, ok
}

// DelParameter removes all values of a query parameter, and leaves the rest as the client wrote it.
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

// AsSent returns s.
func NoDecode(s string) string { return s }

// Decoded decodes %XX and leaves all else, "+" too, as Envoy does.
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
