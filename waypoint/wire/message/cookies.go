package message

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// Cookie returns the first value of the named cookie, without surrounding
// quotes. ambiguous reports whether the cookie also has a different value, and
// ok whether it is present.
func (h *Head) Cookie(name string) (value string, ambiguous, ok bool) {
	for i := range h.Fields.Len() {
		f := h.Fields.At(i)
		if f.WellKnownID != header.Cookie {
			continue
		}
		for rest := f.Value; rest != ""; {
			var pair string
			pair, rest, _ = strings.Cut(rest, ";")
			k, v, is := strings.Cut(pair, "=")
			if !is || strings.TrimSpace(k) != name {
				continue
			}
			v = strings.TrimSpace(v)
			if len(v) >= 2 && v[0] == '"' && v[len(v)-1] == '"' {
				v = v[1 : len(v)-1]
			}
			if ok && v != value {
				return value, true, true
			}
			value = v
			ok = true
		}
	}
	return value, false, ok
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
