package message

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// Cookie returns the first value of the named cookie, without surrounding
// quotes. ambiguous reports whether the cookie also has a different value, and
// ok whether it is present.
func (h *Head) Cookie(name string) (value string, ambiguous, ok bool) {
	var m httpsyntax.Match
	for i := range h.Fields.Len() {
		if f := h.Fields.At(i); f.WellKnownID == header.Cookie {
			m.AddCookies(f.Value, name)
		}
	}
	return m.Value, m.Ambiguous, m.Found
}

// DelCookie removes all values of the named cookie. Other cookies keep the form
// in which the client sent them.
func (h *Head) DelCookie(name string) {
	for i := range h.Fields.Len() {
		f := h.Fields.At(i)
		if f.WellKnownID != header.Cookie {
			continue
		}
		var left []string
		for pair := range strings.SplitSeq(f.Value, ";") {
			if k, _, _ := strings.Cut(pair, "="); strings.TrimSpace(k) != name {
				left = append(left, strings.TrimSpace(pair))
			}
		}
		f.Value = strings.Join(left, "; ")
	}
	h.Fields.DelFunc(func(f *header.Field) bool { return f.WellKnownID == header.Cookie && f.Value == "" })
}
