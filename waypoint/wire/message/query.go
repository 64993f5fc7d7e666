package message

import (
	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
)

// QueryParam returns the first value of the named query parameter. ambiguous
// reports whether the parameter also has a different value, and ok whether it
// is present.
//
// Names and values are decoded with the given function, which is [KeepEncoded]
// or [PercentDecode]. Envoy's routes compare the raw query, while its filters
// compare the decoded query.
func (h *Head) QueryParam(name string, decode func(string) string) (value string, ambiguous, ok bool) {
	m := httpsyntax.QueryParam(h.Path, name, decode)
	return m.Value, m.Ambiguous, m.Found
}

// DelQueryParam removes all values of the named query parameter. The rest of
// the query keeps the form in which the client sent it.
func (h *Head) DelQueryParam(name string) { h.Path = httpsyntax.WithoutQueryParam(h.Path, name) }

// KeepEncoded returns s unchanged. It is a decoder for [Head.QueryParam].
func KeepEncoded(s string) string { return s }

// PercentDecode decodes the %XX escapes in s. As in Envoy, everything else,
// including "+", is left unchanged.
func PercentDecode(s string) string { return httpsyntax.PercentDecode(s) }
