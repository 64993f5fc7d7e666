package filter

import (
	"github.com/gowaypoint/gowaypoint/authz/x/redact"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// Redact returns text without the header values, query values and path
// parameters of heads, which may be nil. Use it before you log the error of a
// script or a service. [Reply.Reason] and [Exchange.RecordFailOpen] need no
// such call.
func Redact(text string, heads ...*message.Head) string {
	if text == "" {
		return ""
	}
	m := redact.NewMessage(text)
	for _, h := range heads {
		if h == nil {
			continue
		}
		m.RemoveHeader(":path", h.Path)
		for name, value := range h.Fields.Lines {
			// That header repeats the client's identity, which reasons name.
			if name != "x-forwarded-client-cert" {
				m.RemoveHeader(name, value)
			}
		}
	}
	return m.String()
}
