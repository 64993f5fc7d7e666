// Package httpsyntax reads query parameters, cookies and repeated headers as Envoy
// does. The proxy and the policy library share it, so that both find the same token
// in a request.
package httpsyntax

import (
	"strconv"
	"strings"
)

// A Match is the result of a search for a name that a request may repeat.
type Match struct {
	Value     string // the first value
	Found     bool
	Ambiguous bool // the name also has a different value
}

func (m *Match) add(value string) {
	if m.Found {
		m.Ambiguous = m.Ambiguous || value != m.Value
		return
	}
	m.Value = value
	m.Found = true
}

// AddCookies searches one Cookie header for the named cookie, and adds its
// values to m without their surrounding quotes.
func (m *Match) AddCookies(line, name string) {
	for line != "" && !m.Ambiguous {
		var pair string
		pair, line, _ = strings.Cut(line, ";")
		k, v, hasValue := strings.Cut(pair, "=")
		if !hasValue || strings.TrimSpace(k) != name {
			continue
		}
		v = strings.TrimSpace(v)
		if len(v) >= 2 && v[0] == '"' && v[len(v)-1] == '"' {
			v = v[1 : len(v)-1]
		}
		m.add(v)
	}
}

// QueryParam searches the query of target for the named parameter. It decodes
// names and values with the given function.
func QueryParam(target, name string, decode func(string) string) (m Match) {
	_, query, _ := strings.Cut(target, "?")
	for query != "" && !m.Ambiguous {
		var pair string
		pair, query, _ = strings.Cut(query, "&")
		if k, v, _ := strings.Cut(pair, "="); k == name || decode(k) == name {
			m.add(decode(v))
		}
	}
	return m
}

// WithoutQueryParam returns target without the named query parameter. The rest
// of the query keeps the form in which the client sent it.
func WithoutQueryParam(target, name string) string {
	path, query, _ := strings.Cut(target, "?")
	out, separator := strings.Builder{}, byte('?')
	out.WriteString(path)
	for pair := range strings.SplitSeq(query, "&") {
		if k, _, _ := strings.Cut(pair, "="); PercentDecode(k) != name && pair != "" {
			out.WriteByte(separator)
			out.WriteString(pair)
			separator = '&'
		}
	}
	return out.String()
}

// PercentDecode decodes the %XX escapes in s. As in Envoy, everything else,
// including "+", is left unchanged.
func PercentDecode(s string) string {
	if strings.IndexByte(s, '%') < 0 {
		return s
	}
	b := make([]byte, 0, len(s))
	for i := 0; i < len(s); i++ {
		if s[i] == '%' && i+2 < len(s) && isHex(s[i+1]) && isHex(s[i+2]) {
			c, _ := strconv.ParseUint(s[i+1:i+3], 16, 8)
			b = append(b, byte(c))
			i += 2
			continue
		}
		b = append(b, s[i])
	}
	return string(b)
}

func isHex(c byte) bool {
	return ('0' <= c && c <= '9') || ('a' <= c && c <= 'f') || ('A' <= c && c <= 'F')
}

// IsFramingHeader reports whether the header with the given lowercase name
// delimits the message or applies only to the connection.
func IsFramingHeader(name string) bool {
	switch name {
	case "content-length", "transfer-encoding", "connection", "proxy-connection", "keep-alive", "upgrade",
		"te", "trailer":
		return true
	}
	return false
}
