package exchange

import (
	"github.com/gowaypoint/gowaypoint/authz/x/redact"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// maskCredentials removes the credentials in URLs from the telemetry record. The
// record gets a copy of the request if there are any, so that filters and rechecks
// never see a masked value.
func (e *exchange) maskCredentials() {
	r, request := &e.fwd.rec, &e.fwd.req
	if r.GRPCMessage != "" && e.span.Sampled() {
		decoded := message.PercentDecode(r.GRPCMessage)
		if text := e.x.Redact(decoded); text != decoded {
			r.GRPCMessage = text
		}
	}
	tokenParams := r.TokenParams()
	var masked *message.Head
	copyRequest := func() {
		if masked == nil {
			masked = &message.Head{}
			masked.CopyFrom(request)
			r.RequestHeaders = (*headerView)(masked)
		}
	}
	if path := redact.MaskCredentials(request.Path, tokenParams...); path != request.Path {
		copyRequest()
		masked.Path = path
		r.Path = path
	}
	if host := redact.Host(request.Authority); host != request.Authority {
		copyRequest()
		masked.Authority = host
		r.Authority = host
	}
	for i := range request.Fields.Len() {
		field := request.Fields.At(i)
		// These hold a path or URL, and some logs contain them by default.
		if field.WellKnownID != header.XEnvoyOriginalPath && field.Name != "referer" {
			continue
		}
		if value := redact.MaskCredentials(field.Value, tokenParams...); value != field.Value {
			copyRequest()
			masked.Fields.At(i).Value = value
		}
	}
}

// TokenParams is called by [telemetry.Record.TokenParams].
func (s *accessLogFilterState) TokenParams() (names []string) {
	for i := range s.hcm.Filters {
		if own := s.hcm.Filters[i].TokenParams; names == nil {
			names = own
		} else {
			names = append(names, own...) // copies, because own has no spare capacity
		}
	}
	return names
}
