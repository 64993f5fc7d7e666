package filter

import (
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A Redactor holds the header values that the extensions of one request have
// seen, because an extension can remove a value and then quote it in an error.
// It is safe for concurrent use. A nil Redactor holds nothing.
type Redactor struct {
	mu       sync.Mutex
	fields   []header.Field
	trailers *header.Fields // the last ones added; a script can ask for them in a loop
}

// Remember adds the values of h to x.Seen. A filter must call it on the
// request's goroutine before it shows h to the user's code or service.
func (x *Exchange) Remember(h *message.Head) {
	if x.Seen == nil {
		x.Seen = new(Redactor)
	}
	r := x.Seen
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fields = append(r.fields, header.Field{Name: ":path", Value: h.Path})
	r.fields = append(r.fields, h.Fields.All()...)
}

// AddTrailers is like [Exchange.Remember] for trailers, which may be nil.
func (r *Redactor) AddTrailers(trailers *header.Fields) {
	if r == nil || trailers == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.trailers != trailers {
		r.trailers = trailers
		r.fields = append(r.fields, trailers.All()...)
	}
}

func (r *Redactor) reset() {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.fields)
	r.fields = r.fields[:0]
	r.trailers = nil
}

// Redact returns text without the header values, query values and path
// parameters in r and in heads, which may be nil.
func (r *Redactor) Redact(text string, heads ...*message.Head) string {
	if text == "" {
		return ""
	}
	m := redact.NewMessage(text)
	remove := func(fields []header.Field) {
		for _, f := range fields {
			// Reasons name the client's identity and quote the gRPC message.
			if f.Name != "x-forwarded-client-cert" && f.Name != "grpc-message" {
				m.RemoveHeader(f.Name, f.Value)
			}
		}
	}
	for _, h := range heads {
		if h != nil {
			m.RemoveHeader(":path", h.Path)
			remove(h.Fields.All())
		}
	}
	if r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		remove(r.fields)
	}
	return m.String()
}

// Redact returns text without the values that the request and the response have
// or had. Call it before you log anything that an extension or a service says.
// [Reply.Reason] and [Exchange.RecordFailOpen] need no such call. Outside the
// request's goroutine, use x.Seen instead.
func (x *Exchange) Redact(text string, more ...*message.Head) string {
	heads := append([]*message.Head{x.Request, x.Response}, more...)
	if c, ok := x.Callbacks.(interface{ ReceivedHeaders() *message.Head }); ok {
		heads = append(heads, c.ReceivedHeaders())
	}
	return x.Seen.Redact(text, heads...)
}
