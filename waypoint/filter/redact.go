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

// Redact calls [Redact] with more, the response and the request, both as it is
// now and as it was before a filter removed or replaced a value.
func (x *Exchange) Redact(text string, more ...*message.Head) string {
	heads := append([]*message.Head{x.Request, x.Response}, more...)
	if c, ok := x.Callbacks.(interface{ ReceivedHeaders() *message.Head }); ok {
		heads = append(heads, c.ReceivedHeaders())
	}
	return Redact(text, heads...)
}
